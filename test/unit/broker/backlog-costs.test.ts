// What a backlog costs where the window is small, or its messages have expired: counted, not timed.

import { expect, test, vi } from "vitest";
import { Dispatch } from "../../../src/session/dispatch.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, type RawMqtt, subscribing } from "../../support/raw-mqtt.ts";

const durable = { cleanStart: false, properties: { sessionExpiryS: 1000 } };

/** A message for each of these expiries waits for "reader". */
async function withBacklog(intervalsS: readonly (number | undefined)[]): Promise<BrokerWorld> {
  const world = await BrokerWorld.start({ isWhole: true });
  const reader = await world.connect("reader", durable);
  reader.say(subscribing(["t"], { qos: 1 }));
  await world.advance();
  reader.disconnect();
  const publisher = await world.connect("publisher");
  const packets = intervalsS.map((messageExpiryS, at) =>
    publishing("t", String(at), {
      id: at + 1,
      properties: messageExpiryS ? { messageExpiryS } : {},
    }),
  );
  while (packets.length > 0) {
    publisher.say(...packets.splice(0, 100));
    await world.advance(20);
  }
  await world.advance(10_000);
  return world;
}

function counted(world: BrokerWorld, name: string): number {
  const counters: Record<string, number> = world.broker.sessions.counters;
  return counters[name]!;
}

/** Acks what has come, and gives its numbers. */
function ackAll(reader: RawMqtt): number[] {
  const got = reader.packets.splice(0).filter((packet) => packet.type === "publish");
  for (const { packetId } of got) reader.ack("puback", packetId);
  return got.map(({ payload }) => Number(Buffer.from(payload).toString()));
}

test("a fast reader with a small window does not take a sync for every few windows", async () => {
  const count = 4000;
  const world = await withBacklog(new Array(count).fill(500));
  const properties = { ...durable.properties, receiveMaximum: 10 };
  const reader = await world.connect("reader", { ...durable, properties });
  const writesBefore = counted(world, "checkpointWrites");
  const got: number[] = [];
  for (let round = 0; round < count && got.length < count; round++) {
    got.push(...ackAll(reader));
    await world.advance(1);
  }
  expect(got).toEqual([...new Array(count).keys()]);
  expect(counted(world, "checkpointWrites") - writesBefore).toBeLessThan(15);
});

test("what has expired in a backlog is passed in runs, and counted", async () => {
  const world = await withBacklog([...new Array(500).fill(3), 500, ...new Array(9).fill(3)]);
  using offering = vi.spyOn(Dispatch.prototype, "offer");
  const reader = await world.connect("reader", durable);
  await world.advance(200);
  expect(ackAll(reader)).toEqual([500]);
  expect(counted(world, "expiredDropped")).toBe(509);
  expect(offering.mock.calls.length).toBeLessThanOrEqual(10);
});

test("the cursor is written behind a backlog that has expired whole", async () => {
  const world = await withBacklog(new Array(50).fill(3));
  await world.connect("reader", durable);
  await world.advance(2000);
  expect(counted(world, "expiredDropped")).toBe(50);
  await world.crash();
  await world.connect("reader", durable);
  await world.advance(2000);
  expect(counted(world, "expiredDropped")).toBe(0);
});

test("a message behind expired ones comes in its last second", async () => {
  const world = await withBacklog([3, 3, 11]);
  const reader = await world.connect("reader", durable);
  await world.advance(200);
  expect(ackAll(reader)).toEqual([2]);
});

test("the cursor does not pass a message that waits for the window behind expired ones", async () => {
  const world = await withBacklog([undefined, 3, 3, 500]);
  const properties = { ...durable.properties, receiveMaximum: 1 };
  await world.connect("reader", { ...durable, properties });
  await world.advance(2000);
  await world.crash();
  const reader = await world.connect("reader", durable);
  await world.advance(200);
  expect(ackAll(reader)).toEqual([0, 3]);
});
