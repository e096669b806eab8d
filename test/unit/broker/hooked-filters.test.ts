// What a client says behind a request that `authorizeSubscribe` decides, without waiting for the answer.

import { describe, expect, test } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, subscribing, unsubscribing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const message = publishing("a/b", "x", { qos: 0 });
const goodbye = { type: "disconnect", reasonCode: 0, properties: {} } as const;

/** Its hook answers after so long; 0: without a promise. */
async function start(hookMs: number, fields: object = durable) {
  const authorizeSubscribe = (_client: unknown, { filter }: { filter: string }) => {
    const isAllowed = filter !== "a/b";
    if (hookMs === 0 || filter === "#") return isAllowed;
    return sleep(world.clock, hookMs).then(() => isAllowed);
  };
  const hooks = [{ authorizeSubscribe }];
  const world: BrokerWorld = await BrokerWorld.start({ isWhole: true, hooks });
  const witness = (await world.connect("witness")).subscribe("#", { qos: 0 });
  const client = await world.connect("c", fields);
  witness.take();
  return { world, client, witness };
}

describe.each([
  ["in memory", {}],
  ["durable", durable],
])("a session that is %s", (_kind, fields) => {
  test.each([0, 100])("gets what it publishes behind a hook of %i ms", async (hookMs) => {
    const { world, client } = await start(hookMs, fields);
    client.say(subscribing(["a/+"]), ...Array(50).fill(message));
    await world.advance(300);
    expect(client.take().sort()).toEqual([...Array(50).fill("publish a/b x q0"), "suback #1 0x01"]);
  });

  test("does not get it behind an UNSUBSCRIBE that waits for another filter's hook", async () => {
    const { world, client, witness } = await start(100, fields);
    client.subscribe("a/+");
    await world.advance(300);
    client.say(subscribing(["other"], {}, 2), unsubscribing(["a/+"], 3), message);
    await world.advance(300);
    expect(client.take()).toEqual(["suback #1 0x01", "suback #2 0x01", "unsuback #3 0x00"]);
    expect(witness.take()).toEqual(["publish a/b x q0"]);
  });

  test("is read on as soon as its filter is refused", async () => {
    const { world, client, witness } = await start(100, fields);
    client.say(subscribing(["a/b"]), message);
    await world.advance(110);
    expect(client.take()).toEqual(["suback #1 0x87"]);
    expect(witness.take()).toEqual(["publish a/b x q0"]);
  });
});

test("only a publish that the filter matches waits for a hook, and for a second at most", async () => {
  const { world, client, witness } = await start(4000);
  client.say(subscribing(["a/+"]), publishing("b", "x", { qos: 0 }), message, message);
  await world.advance(990);
  expect(witness.take()).toEqual(["publish b x q0"]);
  await world.advance(20);
  expect(witness.take()).toHaveLength(2);
});

test.each(["left", "taken over", "stopped"])("what waits is read when it has %s", async (end) => {
  const { world, client, witness } = await start(4000, {});
  client.say(subscribing(["a/+"]), message, subscribing(["a/+"], {}, 2), message);
  if (end === "left") client.disconnect().transport.end();
  await world.advance(5);
  if (end === "taken over") (await world.dial()).connect("c");
  if (end === "stopped") void world.broker.close();
  await world.advance(2500);
  expect(witness.take().slice(0, 2)).toEqual(["publish a/b x q0", "publish a/b x q0"]);
});

test("what waits is read before its client is sent to another node", async () => {
  const { world, client } = await start(4000, {});
  client.say(subscribing(["a/+"]), message);
  await world.advance(5);
  await world.broker.shutDoor(false);
  world.broker.moveSome(2);
  expect(world.broker.counters.publishesQos0).toBe(1);
});

test("what needs no waiting takes effect although DISCONNECT comes with it", async () => {
  const { world, client } = await start(0);
  client.subscribe("old");
  await world.advance();
  client.say(subscribing(["new"], {}, 2), unsubscribing(["old"], 3), goodbye);
  await world.advance();
  expect([...world.broker.sessions.inspector.filtersOf("c")]).toEqual(["new"]);
});
