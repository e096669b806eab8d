// A durable client that has a filter at QoS 0, and subscribes it or one that overlaps it above that.

import { expect, test } from "vitest";
import type { Qos } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";

const durable = { properties: { sessionExpiryS: 3600 } };

/** `c` is sent a message at each QoS in turn; another session has all of them stored. */
async function receive(filter: string, levels: readonly Qos[]) {
  const world = await BrokerWorld.start();
  (await world.connect("keeper", durable)).subscribe("t");
  const publisher = await world.connect("p");
  const client = await world.connect("c", durable);
  client.autoAck = true;
  for (const [at, qos] of levels.entries()) {
    client.subscribe(filter, { qos });
    await world.advance(2000);
    publisher.publish("t", `${at}`);
    await world.advance(2000);
  }
  return { world, client };
}

test("a group that begins when its member rises from QoS 0 deals nothing again", async () => {
  const { client } = await receive("$share/g/t", [1, 0, 1]);
  const messages = client.take().filter((line) => line.startsWith("publish"));
  expect(messages).toEqual(["publish t 0 q1 #1", "publish t 1 q0", "publish t 2 q1 #2"]);
});

test("what a filter had at QoS 0 before it rose is not owed after a crash", async () => {
  const { world, client } = await receive("t", [0]);
  client.subscribe("t", { qos: 2 });
  await world.advance(100);
  await world.crash();
  const next = await world.connect("c", durable);
  await world.advance(2000);
  expect(next.take()).toEqual(["connack 0x00 present"]);
});

test("a filter at QoS 0 keeps its message where a later one above QoS 0 matches it too", async () => {
  const world = await BrokerWorld.start({ store: { commitMs: 10 } });
  const client = (await world.connect("c", durable)).subscribe("t", { qos: 0 });
  (await world.connect("keeper", durable)).subscribe("kept/slowly");
  const publisher = await world.connect("p");
  // Nobody durable wants the second yet, and it waits for the first.
  world.store.keepsAnswers = true;
  publisher.publish("kept/slowly", "first").publish("t", "second", { id: 2 });
  await world.advance(5);
  client.subscribe("+", {}, 2);
  await world.advance(100);
  for (const kept of world.store.kept) kept.commit();
  await world.advance(100);
  expect(client.take()).toEqual(["suback #1 0x00", "suback #2 0x01", "publish t second q0"]);
});
