// A subscription at QoS 0 of a durable session gets by its cursor what another session has stored, and
// all else straight from the publisher. Where a topic changes between the two, its order holds.

import { describe, expect, test, vi } from "vitest";
import { StepLine } from "../../../src/broker/step-line.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { type PublishFields, publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

const sessionExpiryS = 3600;
const none = new Map<number, number>();
/** It comes by itself, not in a run. */
const odd = { properties: { messageExpiryS: 60 } };

/** `s` has `t` at QoS 0, and `own` at QoS 1 through a window of one. Another session wants `t`. */
async function start(options: BrokerWorldOptions = {}) {
  const world = await BrokerWorld.start({ isWhole: true, ...options });
  const connect = () => world.connect("s", { properties: { sessionExpiryS, receiveMaximum: 1 } });
  const s = await connect();
  s.subscribe("t", { qos: 0 }).subscribe("live", { qos: 0 }, 2).subscribe("own", {}, 3);
  const p = await world.connect("p");
  const { interest } = world.store;
  interest.add("t", none);
  let id = 0;
  const packet = (topic: string, payload: string, fields: PublishFields = {}) =>
    publishing(topic, payload, fields.qos === 0 ? fields : { id: ++id, ...fields });
  const publish = async (topic: string, payload: string, fields?: PublishFields) => {
    p.say(packet(topic, payload, fields));
    await world.advance();
  };
  const fallBehind = async () => {
    await publish("own", "a");
    await publish("own", "b");
  };
  return { world, s, p, interest, connect, packet, publish, fallBehind };
}

function payloadsOf(client: RawMqtt): string {
  const all = client.packets.splice(0);
  return all.map((each) => (each.type === "publish" ? each.payload.toString() : "")).join("");
}

describe("a session that is behind", () => {
  test.each<[string, 0 | 1 | 2]>([
    ["QoS 1", 1],
    ["QoS 2", 2],
    ["QoS 0, where that is stored", 0],
  ])("gets an unstored message between the stored ones around it: %s", async (_, qos) => {
    const both = { storeQos0: qos === 0 };
    const { world, s, interest, publish, fallBehind } = await start({
      settings: both,
      sessions: both,
    });
    await fallBehind();
    await publish("t", "1", { qos });
    interest.remove("t");
    await publish("t", "2", { qos });
    interest.add("t", none);
    await publish("t", "3", { qos });
    interest.remove("t");
    await publish("t", "4", { qos });
    s.ack("puback", 1);
    await world.advance();
    expect(payloadsOf(s)).toBe("ab1234");
  });

  test("gets at once what has nothing stored before it under its filter, and QoS 0", async () => {
    const { s, publish, fallBehind } = await start();
    await fallBehind();
    await publish("t", "1");
    await publish("live", "2");
    await publish("t", "3", { qos: 0 });
    expect(payloadsOf(s)).toBe("a23");
  });

  /** Of two messages that were in flight the second is still to be sent again; a third waits. */
  async function startResuming() {
    const started = await start();
    const { world, s, connect, publish } = started;
    s.drop();
    const wide = await world.connect("s", { properties: { sessionExpiryS } });
    await publish("own", "a");
    await publish("own", "b");
    wide.drop();
    await world.advance();
    await publish("own", "c");
    const back = await connect();
    const ackLast = async () => {
      back.ack("puback", back.packets.findLast((each) => each.type === "publish")!.packetId);
      await world.advance();
    };
    return { ...started, back, ackLast };
  }

  test("keeps the order while it is still sent what was in flight", async () => {
    const { back, interest, publish, ackLast } = await startResuming();
    interest.add("other", none);
    await publish("t", "1");
    await publish("other", "x");
    interest.remove("t");
    await publish("t", "2");
    interest.add("t", none);
    await publish("t", "3");
    await ackLast();
    await ackLast();
    expect(payloadsOf(back)).toBe("abc123");
  });

  test("gets what came meanwhile ahead of the backlog from before its return", async () => {
    const { back, publish, ackLast } = await startResuming();
    await publish("live", "1");
    await ackLast();
    expect(payloadsOf(back)).toBe("ab1");
  });

  test("keeps the order behind QoS 2 that waits for its record", async () => {
    const { world, s, interest, publish } = await start();
    s.subscribe("two", { qos: 2 }, 4);
    await world.advance();
    // No record is written from now on.
    const write = vi.spyOn(world.store.state("s"), "write").mockImplementation(() => undefined);
    await publish("two", "a", { qos: 2 });
    await publish("t", "1");
    interest.remove("t");
    await publish("t", "2");
    const kept = [...write.mock.calls];
    write.mockRestore();
    for (const call of kept) world.store.state("s").write(...call);
    await world.advance();
    expect(payloadsOf(s)).toBe("a12");
  });

  test("keeps no more than a queue in memory takes: the oldest are dropped and counted", async () => {
    const { world, s, interest, publish, fallBehind } = await start({
      sessions: { memoryQueueMax: 2 },
    });
    await fallBehind();
    await publish("t", "1");
    interest.remove("t");
    for (const payload of "234") await publish("t", payload);
    s.ack("puback", 1);
    await world.advance();
    expect(payloadsOf(s)).toBe("ab134");
    expect(world.broker.sessions).toHaveProperty("counters.qos0Dropped", 1);
  });

  test("loses what waits with its subscription or its connection", async () => {
    const { world, s, interest, publish, fallBehind } = await start();
    interest.add("live", none);
    await fallBehind();
    for (const topic of ["t", "live"]) {
      await publish(topic, "1");
      interest.remove(topic);
      await publish(topic, "2");
    }
    s.say({ type: "unsubscribe", packetId: 9, filters: ["t"], properties: {} });
    await world.advance();
    s.drop();
    await world.advance();
    expect(payloadsOf(s)).toBe("a");
    expect(world.broker.sessions).toHaveProperty("counters.qos0Dropped", 2);
  });
});

test("within one flush an unstored message stays behind the stored one before it", async () => {
  const { world, s, p, interest, packet } = await start();
  p.say(packet("t", "1"));
  while (world.store.appended.length === 0) await world.advance(0.01);
  interest.remove("t");
  p.say(packet("t", "2"));
  await world.advance();
  expect(payloadsOf(s)).toBe("12");
});

test.each<[string, PublishFields]>([
  ["in a batch", {}],
  ["by itself", odd],
])("a message that is stored %s stays behind an unstored one that waits", async (_, fields) => {
  const { world, s, p, interest, publish } = await start();
  // As if its database were a slower one.
  world.store.keepsAnswers = true;
  await publish("t", "slow");
  world.store.keepsAnswers = false;
  await publish("live", "1");
  interest.add("live", none);
  await publish("live", "2", fields);
  world.store.kept[0]!.commit();
  await world.advance();
  expect(payloadsOf(s)).toBe("12");
  expect(p.take()).toEqual(["puback #1", "puback #2", "puback #3"]);
});

test("a repeat at QoS 2, which nobody is sent, holds nothing back", async () => {
  const { world, publish } = await start();
  world.store.keepsAnswers = true;
  await publish("t", "1", { qos: 2, id: 1 });
  await publish("t", "1", { qos: 2, id: 1 });
  await publish("t", "2", { qos: 2, id: 2 });
  expect(world.store.kept).toHaveLength(2);
});

test("what comes behind a message that waits so does not walk through the line, each for itself", async () => {
  const { world, s, p, interest, packet, publish } = await start();
  world.store.keepsAnswers = true;
  await publish("t", "slow");
  world.store.keepsAnswers = false;
  await publish("live", "1");
  interest.add("live", none);
  const walks = vi.spyOn(StepLine.prototype, "list");
  p.say(...Array.from({ length: 50 }, () => packet("live", "2")));
  await world.advance();
  expect(walks).toHaveBeenCalledOnce();
  walks.mockRestore();
  world.store.kept[0]!.commit();
  await world.advance();
  expect(payloadsOf(s)).toBe(`1${"2".repeat(50)}`);
});
