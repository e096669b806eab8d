// Messages with a Message Expiry Interval go in runs, and each keeps its own.

import { expect, test, vi } from "vitest";
import { ClientLink } from "../../../src/broker/session-link.ts";
import type { Packet, Properties } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, type RawMqtt, subscribing } from "../../support/raw-mqtt.ts";
import type { MachineLives } from "../../support/store-lives.ts";

const durable = { cleanStart: false, properties: { sessionExpiryS: 1000 } };

/** Their expiries stand at different places; undefined: it has none. */
function burst(...intervalsS: Array<number | undefined>): Packet[] {
  return intervalsS.map((messageExpiryS, at) => {
    const properties: Properties = messageExpiryS === undefined ? {} : { messageExpiryS };
    return publishing("t", "x".repeat(at * 70), { id: at + 1, properties });
  });
}

function intervalsOf(client: RawMqtt): Array<number | undefined> {
  const got = client.packets.splice(0).filter((packet) => packet.type === "publish");
  return got.map(({ properties }) => properties.messageExpiryS);
}

function watchRuns() {
  const sending = vi.spyOn(ClientLink.prototype, "publishRun");
  return {
    counts: () => sending.mock.calls.map(([, count]) => count),
    [Symbol.dispose]: () => sending.mockRestore(),
  };
}

async function away(world: BrokerWorld, properties: Properties = {}): Promise<void> {
  const reader = await world.connect("reader", durable);
  reader.say(subscribing(["t"], { qos: 1 }, 1, properties));
  await world.advance();
  reader.disconnect();
  await world.advance();
}

test.each([0, 1000])("a session of expiry %i gets a burst as one run", async (sessionExpiryS) => {
  const world = await BrokerWorld.start({ isWhole: true });
  const reader = await world.connect("reader", { properties: { sessionExpiryS } });
  reader.subscribe("t");
  const publisher = await world.connect("publisher");
  await world.advance(200);
  using runs = watchRuns();
  publisher.say(...burst(5, 60, 7));
  await world.advance(200);
  expect(runs.counts()).toEqual([3]);
  expect(intervalsOf(reader)).toEqual([5, 60, 7]);
});

test.each<[string, Properties]>([
  ["as it is", {}],
  ["with identifiers", { subscriptionIdentifiers: [7] }],
])("a backlog that leaves %s tells what is left of each interval", async (_, properties) => {
  const world = await BrokerWorld.start({ isWhole: true });
  await away(world, properties);
  (await world.connect("publisher")).say(...burst(50, 60, 70, undefined, undefined, 80));
  await world.advance(10_100);
  using runs = watchRuns();
  const reader = await world.connect("reader", durable);
  await world.advance(200);
  expect(intervalsOf(reader)).toEqual([40, 50, 60, undefined, undefined, 70]);
  expect(runs.counts()).toEqual([3, 2, 1]);
});

test.each(["running", "killed"])("what has expired amid a run is not sent: %s", async (fate) => {
  const world = await BrokerWorld.start({ isWhole: true });
  await away(world);
  (await world.connect("publisher")).say(...burst(50, 3, 70));
  await world.advance(200);
  if (fate === "killed") await world.crash();
  await world.advance(10_000);
  const reader = await world.connect("reader", durable);
  await world.advance(200);
  expect(intervalsOf(reader)).toEqual([40, 60]);
});

test.each([
  ["unstored", false],
  ["stored for another", true],
])("what waits in memory of a run that is %s expires there", async (_, isStored) => {
  const world = await BrokerWorld.start({ isWhole: true });
  if (isStored) await away(world);
  const slow = await world.connect("slow", { properties: { receiveMaximum: 1 } });
  slow.subscribe("t");
  const publisher = await world.connect("publisher");
  await world.advance(200);
  publisher.say(...burst(50, 3, 70));
  await world.advance(10_100);
  const first = slow.packets.find((packet) => packet.type === "publish");
  slow.ack("puback", first!.packetId);
  await world.advance(200);
  expect(intervalsOf(slow)).toEqual([50, 60]);
});

test.each([0, 1000])("a session of expiry %i gets its part of a burst", async (sessionExpiryS) => {
  const world = await BrokerWorld.start({ isWhole: true });
  await away(world);
  (await world.connect("keeper", durable)).subscribe("u");
  const reader = await world.connect("part", { properties: { sessionExpiryS } });
  reader.subscribe("u");
  const publisher = await world.connect("publisher");
  await world.advance(200);
  const expiring = (topic: string, at: number) =>
    publishing(topic, "x", { id: at + 1, properties: { messageExpiryS: 10 + at } });
  publisher.say(...["t", "t", "u", "u", "t"].map(expiring));
  await world.advance(200);
  expect(intervalsOf(reader)).toEqual([12, 13]);
});

test("the longest interval stays the longest behind a clock that has gone back", async () => {
  const world = await BrokerWorld.start({ isWhole: true });
  await away(world);
  const longest = { properties: { messageExpiryS: 0xffff_ffff } };
  const single = publishing("t", "x", { id: 9, retain: true, ...longest });
  (await world.connect("publisher")).say(...burst(0xffff_ffff), single);
  await world.advance(200);
  world.clock.stepWall(-5_000_000);
  const reader = await world.connect("reader", durable);
  await world.advance(200);
  expect(intervalsOf(reader)).toEqual([0xffff_ffff, 0xffff_ffff]);
});

test.each([
  ["in a run", "t", false],
  ["one by one", "t", true],
  ["to a group", "$share/g/t", false],
])("what expires while it is stored does not go out live %s", async (_, filter, retain) => {
  const world = await BrokerWorld.start({ isWhole: true });
  await away(world);
  const reader = (await world.connect("live")).subscribe(filter);
  const publisher = await world.connect("publisher");
  await world.advance(200);
  (world.lives as MachineLives).machine.disk.inject({ on: "fdatasync", delayMs: 2500 });
  publisher.say(...burst(50, 1, 70).map((packet) => ({ ...packet, retain })));
  await world.advance(10_000);
  expect(intervalsOf(reader)).toEqual([expect.any(Number), expect.any(Number)]);
  expect(world.broker.counters.deliveriesExpired).toBe(1);
  const counters: Record<string, number> = world.broker.sessions.counters;
  expect(counters.tooLargeDropped).toBe(0);
  expect(counters.expiredDropped).toBeGreaterThan(0);
});

test("an interval of 0 reaches a session in memory that has room", async () => {
  const world = await BrokerWorld.start({ isWhole: true });
  const reader = (await world.connect("live")).subscribe("t");
  (await world.connect("publisher")).say(...burst(0, 0, 5));
  await world.advance(200);
  expect(intervalsOf(reader)).toEqual([0, 0, 5]);
});
