// QoS 0 under `storeQos0`: in runs both ways, and kept for a session until it has room.

import { expect, test, vi } from "vitest";
import { PublishPath } from "../../../src/broker/publish-path.ts";
import { ClientLink } from "../../../src/broker/session-link.ts";
import type { Qos } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

const durable = { cleanStart: false, properties: { sessionExpiryS: 1000 } };
const numbers = (count: number): number[] => Array.from({ length: count }, (_, n) => n);

function numbersOf({ packets }: RawMqtt): number[] {
  const got = packets.filter((packet) => packet.type === "publish");
  return got.map(({ payload }) => Number.parseInt(payload.toString(), 10));
}

/** A session that subscribes at QoS 1 is away. */
async function open(outboundBufferBytesMax = 1024 * 1024) {
  const settings = { storeQos0: true, outboundBufferBytesMax };
  const world = await BrokerWorld.start({ isWhole: true, settings });
  const reader = await world.connect("reader", durable);
  reader.subscribe("t", { qos: 1 });
  await world.advance();
  reader.disconnect();
  const publisher = await world.connect("publisher");
  const publish = async (count: number, sizeBytes: number, qos: Qos = 0): Promise<void> => {
    const textOf = (n: number): string => `${n}`.padEnd(sizeBytes);
    publisher.say(
      ...numbers(count).map((n) => publishing("t", textOf(n), { qos, id: qos && n + 1 })),
    );
    await world.advance(500);
  };
  return { world, publisher, publish };
}

test("a backlog at QoS 0 that is larger than the outbound buffer comes whole", async () => {
  const { world, publish } = await open(16 * 1024);
  await publish(500, 1000);
  const reader = await world.connect("reader", durable);
  await world.advance(2000);
  expect(numbersOf(reader)).toEqual(numbers(500));
});

test.each(["in runs", "retained"])(
  "a backlog at QoS 0 stays in the store while nothing is read: %s",
  async (manner) => {
    const { world, publisher, publish } = await open(4 * 1024 * 1024);
    // A message that is retained goes by itself.
    if (manner === "in runs") await publish(2000, 1000);
    else
      publisher.say(
        ...numbers(2000).map((n) => publishing("t", `${n}`.padEnd(1000), { qos: 0, retain: true })),
      );
    await world.advance(2000);
    const reader = await world.dial();
    reader.transport.pause();
    reader.connect("reader", durable);
    await world.advance(1000);
    expect(world.broker.counters.deliveriesQos0).toBeLessThan(1000);
    reader.transport.resume();
    await world.advance(2000);
    expect(numbersOf(reader)).toEqual(numbers(2000));
  },
);

test("what is owed has its share of a network that unstored QoS 0 keeps full", async () => {
  const { world, publisher, publish } = await open(4 * 1024 * 1024);
  const reader = await world.connect("reader", durable);
  reader.subscribe("flood", { qos: 0 });
  await world.advance();
  const flood = Array(30).fill(publishing("flood", "x".repeat(10_000), { qos: 0 }));
  reader.transport.pause();
  for (let round = 0; round < 3; round++) publisher.say(...flood);
  await publish(1, 1);
  reader.onPacket = () => publisher.say(flood[0]);
  reader.transport.resume();
  await world.advance(20);
  expect(reader.packets.some((one) => one.type === "publish" && one.topic === "t")).toBe(true);
});

test("who subscribes at QoS 0 and does not read is owed nothing", async () => {
  const { world, publish } = await open(16 * 1024);
  const slow = await world.connect("slow", durable);
  slow.subscribe("t", { qos: 0 });
  await world.advance();
  slow.transport.pause();
  await publish(500, 1000);
  slow.transport.resume();
  await world.advance(2000);
  expect(numbersOf(slow).length).toBeLessThan(250);
});

test("a burst at QoS 0 is stored as one batch, and its publisher hears nothing", async () => {
  const { publisher, publish } = await open();
  using recording = vi.spyOn(PublishPath.prototype, "recordBatch");
  publisher.take();
  await publish(100, 10);
  expect(recording.mock.calls.map(([{ topics }]) => topics.length)).toEqual([100]);
  expect(publisher.take()).toEqual([]);
});

test.each([0, 2] as const)("a backlog that was published at QoS %i goes in runs", async (qos) => {
  const { world, publish } = await open();
  await publish(100, 10, qos);
  using single = vi.spyOn(ClientLink.prototype, "publish");
  const reader = await world.connect("reader", durable);
  await world.advance(500);
  expect(numbersOf(reader)).toEqual(numbers(100));
  expect(single).not.toHaveBeenCalled();
});

test("a run at QoS 0 that may have been sent is not sent again behind a kill", async () => {
  const { world, publish } = await open();
  await publish(100, 10);
  const first = await world.connect("reader", durable);
  await world.advance(5);
  expect(numbersOf(first)).toEqual(numbers(100));
  await world.crash();
  const second = await world.connect("reader", durable);
  await world.advance(500);
  expect(numbersOf(second)).toEqual([]);
});
