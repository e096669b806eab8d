// Broadcasts that follow each other leave together, in order and to those whom they were acked for.

import { expect, test, vi } from "vitest";
import { SimProcessClock } from "../../../src/base/sim-clock.ts";
import { broadcastReceiversMin } from "../../../src/broker/fan-out.ts";
import { WriteTurn } from "../../../src/broker/write-path.ts";
import type { Packet } from "../../../src/mqtt/index.ts";
import type { SessionSettings } from "../../../src/session/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { type PublishFields, publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

/** Enough for a packet and its answer, and less than a broadcast waits. */
const stepMs = 0.5;
const receivers = 4 * broadcastReceiversMin;

function payloadsOf(client: RawMqtt): string[] {
  const all = client.packets.splice(0);
  return all.flatMap((each) => (each.type === "publish" ? [each.payload.toString()] : []));
}

/** One client is many receivers where it is in many groups. */
async function open(limits: Partial<SessionSettings> = {}) {
  const sessions = { subscriptionsMax: receivers, inflightMax: 65_535, memoryQueueMax: 1e6 };
  const world = await BrokerWorld.start({ isWhole: true, sessions: { ...sessions, ...limits } });
  const reader = async (name: string, filter: string, sessionExpiryS = 0) => {
    const client = await world.connect(name, { properties: { sessionExpiryS } });
    client.autoAck = true;
    client.subscribe(filter);
    await world.advance();
    return client;
  };
  const crowd = await world.connect("crowd");
  for (let n = 1; n < receivers; n++) crowd.subscribe(`$share/g${n}/all/#`, { qos: 0 }, n);
  await world.advance(1000);
  const first = await reader("first", "#");
  const publisher = await world.connect("publisher");
  let id = 0;
  const say = async (from: RawMqtt, ...sent: Array<[string, string, PublishFields?]>) => {
    const packets = sent.map(
      ([topic, payload, fields]): Packet =>
        publishing(topic, payload, fields?.qos === 0 ? fields : { id: ++id, ...fields }),
    );
    from.say(...packets);
    await world.advance(stepMs);
  };
  const burst = (from: RawMqtt, ...payloads: string[]) =>
    say(from, ...payloads.map((payload): [string, string] => ["all/x", payload]));
  return { world, reader, first, publisher, say, burst };
}

test("bursts for very many are acked at once, and leave together a moment later", async () => {
  const { world, first, publisher, say, burst } = await open();
  await burst(publisher, "1", "2");
  expect(publisher.take()).toEqual(["puback #1", "puback #2"]);
  await say(publisher, ["all/longer", "3"], ["all/x", "4"]);
  expect(first.packets.filter(({ type }) => type === "publish")).toEqual([]);
  first.take();
  await world.advance(5);
  expect(first.take()).toEqual([
    "publish all/x 1 q1 #1",
    "publish all/x 2 q1 #2",
    "publish all/longer 3 q1 #3",
    "publish all/x 4 q1 #4",
  ]);
  expect(world.broker.counters.broadcastsGathered).toBe(2);
});

test("their wait begins when the crowd has been written to that was told before", async () => {
  const { world, first, publisher, burst } = await open();
  using left = vi.spyOn(WriteTurn.prototype, "turnsLeft", "get");
  left.mockReturnValue(10);
  using soon = vi.spyOn(SimProcessClock.prototype, "soon");
  soon.mockImplementation((task) => void world.clock.schedule(10, task));
  await burst(publisher, "1", "2");
  await world.advance(100);
  expect(payloadsOf(first)).toEqual([]);
  await world.advance(50);
  expect(payloadsOf(first)).toEqual(["1", "2"]);
});

test("a message by itself waits only right behind another broadcast", async () => {
  const { world, first, publisher, burst } = await open();
  await burst(publisher, "1");
  expect(payloadsOf(first)).toEqual(["1"]);
  await burst(publisher, "2");
  expect(payloadsOf(first)).toEqual([]);
  await world.advance(1000);
  await burst(publisher, "3");
  expect(payloadsOf(first)).toEqual(["2", "3"]);
});

test("neither QoS 0 nor what is for few waits", async () => {
  const { first, publisher, say } = await open();
  await say(publisher, ["all/x", "1", { qos: 0 }], ["all/x", "2", { qos: 0 }]);
  expect(payloadsOf(first)).toEqual(["1", "2"]);
  await say(publisher, ["few", "3"], ["few", "4"]);
  expect(payloadsOf(first)).toEqual(["3", "4"]);
});

test("what has gathered leaves as soon as no more fits", async () => {
  const { first, publisher, burst } = await open();
  const large = "x".repeat(1200);
  await burst(publisher, large, large);
  await burst(publisher, large, large);
  expect(payloadsOf(first)).toEqual([]);
  await burst(publisher, large, large);
  expect(payloadsOf(first)).toHaveLength(6);
});

test.each<[string, string, PublishFields]>([
  ["for few", "few", {}],
  ["at QoS 0", "all/x", { qos: 0 }],
  ["at QoS 2, for few", "few", { qos: 2 }],
  ["with an expiry", "all/x", { properties: { messageExpiryS: 60 } }],
  ["with an alias", "all/x", { properties: { topicAlias: 1 } }],
  ["that is retained", "all/x", { retain: true }],
])("a later message of the publisher %s stays behind what waits", async (_, topic, fields) => {
  const { world, first, publisher, say, burst } = await open();
  await burst(publisher, "1", "2");
  await say(publisher, [topic, "3", fields]);
  await world.advance();
  expect(payloadsOf(first)).toEqual(["1", "2", "3"]);
});

test.each<[string, PublishFields]>([
  ["in a batch", {}],
  ["by itself", { retain: true }],
])("what waits has left before a later one is stored %s", async (_, fields) => {
  const { world, reader, first, publisher, say, burst } = await open();
  await reader("durable", "kept", 100);
  await burst(publisher, "1", "2");
  const { deliveriesQos1 } = world.broker.counters;
  let atAppend: number | undefined;
  const { store } = world;
  for (const call of ["append", "appendRun"] as const) {
    const real = store[call]!.bind(store) as (...all: unknown[]) => void;
    store[call] = (...all: unknown[]) => {
      atAppend ??= world.broker.counters.deliveriesQos1 - deliveriesQos1;
      real(...all);
    };
  }
  await say(publisher, ["kept", "3", fields]);
  await world.advance();
  expect(atAppend).toBe(2);
  expect(payloadsOf(first)).toEqual(["1", "2", "3"]);
});

test.each<[string, PublishFields]>([
  ["plain", {}],
  ["expiring", { properties: { messageExpiryS: 60 } }],
  ["odd", { properties: { topicAlias: 1 } }],
])("another's %s broadcast stays behind what was acked before it", async (_, fields) => {
  const { world, first, publisher, say, burst } = await open();
  const other = await world.connect("other");
  await burst(publisher, "1", "2");
  await say(other, ["all/x", "3", fields]);
  await world.advance();
  expect(payloadsOf(first)).toEqual(["1", "2", "3"]);
  expect(world.broker.counters.broadcastsGathered).toBe(0);
});

test("what others publish for few neither waits for a broadcast nor ends its wait", async () => {
  const { world, first, publisher, say, burst } = await open();
  const other = await world.connect("other");
  await burst(publisher, "1", "2");
  await say(other, ["few", "3"]);
  expect(payloadsOf(first)).toEqual(["3"]);
});

test("who subscribes meanwhile gets only what is published afterwards", async () => {
  const { world, first, publisher, burst } = await open();
  const late = await world.connect("late");
  await burst(publisher, "1", "2");
  late.subscribe("all/x");
  await world.advance(stepMs);
  await burst(publisher, "3", "4");
  await world.advance();
  expect(payloadsOf(late)).toEqual(["3", "4"]);
  expect(payloadsOf(first)).toEqual(["1", "2", "3", "4"]);
});

test("a will stays behind what its client has published", async () => {
  const { world, first, burst } = await open();
  const will = { topic: "few", payload: Buffer.from("gone"), qos: 0, retain: false } as const;
  const leaving = await world.connect("leaving", { will: { ...will, properties: {} } });
  await burst(leaving, "1", "2");
  leaving.drop();
  await world.advance(200);
  expect(payloadsOf(first)).toEqual(["1", "2", "gone"]);
});

test("who unsubscribes meanwhile gets what was acked first, also as the last of a group", async () => {
  const { world, reader, publisher, burst } = await open();
  const filter = "$share/workers/all/x";
  const member = await reader("member", filter);
  await burst(publisher, "1", "2");
  member.take();
  member.say({ type: "unsubscribe", packetId: 9, filters: [filter], properties: {} });
  await world.advance();
  expect(member.take()).toEqual([
    "publish all/x 1 q1 #1",
    "publish all/x 2 q1 #2",
    "unsuback #9 0x00",
  ]);
});

test("who gives up another filter meanwhile does not end the wait", async () => {
  const { world, reader, first, publisher, burst } = await open();
  const other = await reader("other", "all/y");
  await burst(publisher, "1", "2");
  other.say({ type: "unsubscribe", packetId: 9, filters: ["all/y"], properties: {} });
  await burst(publisher, "3", "4");
  expect(other.take().at(-1)).toBe("unsuback #9 0x00");
  expect(payloadsOf(first)).toEqual([]);
  await world.advance(200);
  expect(payloadsOf(first)).toEqual(["1", "2", "3", "4"]);
});

test("what waited for a group whose last member has gone is counted as dropped", async () => {
  const { world, reader, publisher, burst } = await open();
  const member = await reader("member", "$share/workers/all/x");
  await burst(publisher, "1", "2");
  member.disconnect();
  await world.advance();
  expect(world.broker.sessions).toHaveProperty("counters.groupMessagesDropped", 2);
});

test("a run that waits behind a write while the broker stops is not left in a gathering", async () => {
  const { world, reader, first, publisher, say } = await open();
  // For nobody who would make the stop wait.
  await reader("keeper", "$kept", 3600);
  world.store.keepsAnswers = true;
  await say(publisher, ["$kept", "0"], ...[..."1234"].map((n): [string, string] => ["all/x", n]));
  const closed = world.broker.close();
  await world.advance(1);
  world.store.kept[0]!.commit();
  await world.clock.complete(closed);
  expect(payloadsOf(first)).toEqual(["1", "2", "3", "4"]);
});

test("a broker that stops leaves time to take what has waited, also through a small window", async () => {
  const { world, publisher, burst } = await open();
  const narrow = await world.connect("narrow", { properties: { receiveMaximum: 1 } });
  narrow.autoAck = true;
  narrow.subscribe("all/x");
  await world.advance();
  await burst(publisher, "1", "2", "3");
  await world.clock.complete(world.broker.close());
  expect(payloadsOf(narrow)).toEqual(["1", "2", "3"]);
});

test("a run goes on where it ends a client whose last message flushes a broadcast", async () => {
  const { world, reader, first, publisher, say } = await open({ memoryQueueMax: 2 });
  await reader("keeper", "$kept", 3600);
  const slow = await world.connect("slow", { properties: { receiveMaximum: 1 } });
  slow.subscribe("few");
  await world.advance();
  const last = await reader("last", "few");
  world.store.refusal = storeErrors.quotaExceeded({
    group: "default",
    usedBytes: 2,
    quotaBytes: 1,
  });
  await say(slow, ["all/x", "1"], ["all/x", "2"], ["$kept", "held"], ["own", "3", { qos: 0 }]);
  await say(publisher, ...[..."abcde"].map((n): [string, string] => ["few", n]));
  await world.advance();
  expect(world.events("session.memory_queue_full")).toHaveLength(1);
  expect(payloadsOf(last).join("")).toBe("abcde");
  expect(payloadsOf(first).sort().join("")).toBe("123abcde");
});
