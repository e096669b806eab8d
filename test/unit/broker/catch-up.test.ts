// Durable sessions that are behind: what their backlog costs, and what they cost others.

import { expect, test, vi } from "vitest";
import { ClientLink } from "../../../src/broker/session-link.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import {
  type ConnectFields,
  publishing,
  type RawMqtt,
  subscribing,
} from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };

function publishMany(publisher: RawMqtt, count: number, payload = "x"): void {
  publisher.say(
    ...Array.from({ length: count }, (_, n) => publishing("t", payload, { id: n + 1 })),
  );
}

function received({ packets }: RawMqtt) {
  return packets.filter((packet) => packet.type === "publish");
}

/** A session that is away, and so many of MQTT 3.1.1 that wait for it. */
async function backlog(count: number, fields: ConnectFields, subscriptionIdentifiers?: number[]) {
  const world = await BrokerWorld.start({ isWhole: true });
  const s = await world.connect("s", fields);
  s.say(subscribing(["t"], { qos: 1 }, 1, subscriptionIdentifiers && { subscriptionIdentifiers }));
  await world.advance();
  s.disconnect();
  const p = await world.connect("p", { level: 4, cleanStart: true });
  publishMany(p, count);
  await world.advance(300);
  return { world, p };
}

const narrow = { properties: { ...durable.properties, receiveMaximum: 30 } };

test.each([
  ["as it was published", { level: 4 }, undefined],
  ["in another form", narrow, undefined],
  ["with an identifier", narrow, [7]],
] as const)("a backlog goes in runs %s, also with DUP behind a kill", async (_, fields, ids) => {
  const { world } = await backlog(300, fields, ids && [...ids]);
  const byItself = vi.spyOn(ClientLink.prototype, "publish");
  const first = await world.connect("s", fields);
  await world.crash();
  const second = await world.dial();
  second.autoAck = true;
  second.connect("s", fields);
  await world.advance(1000);
  const singles = byItself.mock.calls.length;
  byItself.mockRestore();
  expect(received(first).length).toBeGreaterThan(0);
  const got = received(second).map(({ dup, properties }) => [
    dup,
    properties.subscriptionIdentifiers,
  ]);
  expect([singles, got]).toEqual([0, Array(300).fill([true, ids])]);
});

test("a reader that reads nothing holds no more than its window, and stops nobody", async () => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { inflightBytesMax: 50_000 } });
  const [slow, quick] = [await world.connect("slow", durable), await world.connect("q", durable)];
  for (const each of [slow, quick]) each.subscribe("t", { qos: 1 }).autoAck = true;
  const p = await world.connect("p");
  slow.transport.pause();
  const store = world.store.inner as LocalStore;
  for (let round = 1; round <= 8; round++) {
    publishMany(p, 40, "x".repeat(1000));
    await world.advance(300);
    expect([p.take().length, received(quick).length]).toEqual([40, 40 * round]);
    expect(world.broker.counters.deliveriesQos1 - 40 * round).toBeLessThanOrEqual(50);
    expect(store.readAhead.usedBytes).toBe(0);
    // The block that it stands in.
    expect(store.blockCache.counters.blocksRead).toBeLessThanOrEqual(1);
  }
  slow.transport.resume();
  await world.advance(1000);
  expect(received(slow)).toHaveLength(320);
});

test.each([
  [1, durable],
  [2, durable],
  [1, {}],
] as const)(
  "nor a window of messages with a thousand identifiers: QoS %i, %j",
  async (qos, fields) => {
    const world = await BrokerWorld.start({ isWhole: true });
    const s = await world.connect("s", fields);
    const filters = Array.from({ length: 1000 }, (_, n) =>
      [...n.toString(2).padStart(10, "0")].join("/").replaceAll("1", "+"),
    );
    s.say(subscribing(filters, { qos }, 1, { subscriptionIdentifiers: [5] })).autoAck = false;
    const p = await world.connect("p");
    const payloads = Array.from({ length: 40 }, (_, n) => `${n}`);
    p.say(...payloads.map((payload, n) => publishing(filters[0]!, payload, { qos, id: n + 1 })));
    await world.advance(300);
    expect(received(s)).toHaveLength(16);
    s.autoAck = true;
    for (const { packetId } of received(s)) s.ack(qos === 1 ? "puback" : "pubrec", packetId);
    await world.advance(1000);
    expect(received(s).map(({ payload }) => `${payload}`)).toEqual(payloads);
  },
);

test("a reader that is behind gains on a publisher that never rests, and reaches the tail", async () => {
  const { world, p } = await backlog(1000, durable);
  let published = 1000;
  p.onPacket = (packet) => {
    if (packet.type === "puback") p.publish("t", `${published++}`, { id: packet.packetId });
  };
  publishMany(p, 100);
  published += 100;
  const s = await world.dial();
  s.autoAck = true;
  s.connect("s", { properties: { ...durable.properties, receiveMaximum: 100 } });
  const { counters } = world.store.inner as LocalStore;
  await world.clock.runUntil(() => counters.realtimeTtvs > 0 || published > 4000);
  expect(published).toBeLessThan(4000);
  expect(published - received(s).length).toBeLessThanOrEqual(300);
});

test("a value that the store took under no legal topic is passed over, and counted", async () => {
  const world = await BrokerWorld.start({ isWhole: true });
  const s = await world.connect("s", durable);
  s.subscribe("#");
  await world.advance();
  const plain = { publisher: "", form: "raw", qos: 1, retain: false, keep: true } as const;
  const rest = { expiryUs: 0, expiryOffset: 0, evidence: undefined, frame: Buffer.from("x") };
  for (const topic of ["a+b", "a"])
    world.store.append({ topic, ...plain, ...rest }, () => undefined);
  await world.advance(200);
  expect(received(s).map(({ topic }) => topic)).toEqual(["a"]);
  expect(world.broker.counters.deliveriesDenied).toBe(1);
});
