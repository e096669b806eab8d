// A large message for many is written over several turns, and nobody can tell but by the time.

import { expect, onTestFinished, test, vi } from "vitest";
import { largeWaitMsMax } from "../../../src/broker/packet-part.ts";
import { ConnectionOutput, largeTurnBytesMax } from "../../../src/broker/write-path.ts";
import { ChunkPool, encodePacket, type Packet } from "../../../src/mqtt/index.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import {
  type ConnectFields,
  connecting,
  publishing,
  type RawMqtt,
  subscribing,
} from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const filler = "x".repeat(500_000);
const readerCount = Math.ceil((4 * largeTurnBytesMax) / filler.length);
/** What is written at once, and the share of the line. */
const fewBytes = 2 * (largeTurnBytesMax + filler.length);

const large = (id: number, qos: 0 | 1 = 1) =>
  publishing("t", `${id}${filler}${id}`, { qos, id: id * qos });
const small = (qos: 0 | 1 = 1) => publishing("t", "small", { qos, id: 99 * qos });

function marksOf({ packets }: RawMqtt): string {
  const payloads = packets.flatMap((one) => (one.type === "publish" ? `${one.payload}` : []));
  return payloads.map((text) => text.replace(filler, "-").slice(0, 9)).join();
}

async function open(fields: ConnectFields = {}, settings: BrokerWorldOptions["settings"] = {}) {
  const world = await BrokerWorld.start({ isWhole: true, settings });
  const readers: RawMqtt[] = [];
  while (readers.length < readerCount) {
    const reader = await world.connect(`r${readers.length}`, fields);
    reader.subscribe("t").autoAck = true;
    readers.push(reader);
  }
  // Not over the simulated network: it brings all in one turn, as a real one may.
  const nothing = (): void => undefined;
  const unread: Buffer[] = [];
  const written: Buffer[] = [];
  let isPaused = false;
  const read = (): void => {
    while (!isPaused && unread.length > 0) handlers.onData(unread.shift()!);
  };
  const pause = (): void => {
    isPaused = true;
  };
  const resume = (): void => {
    isPaused = false;
    world.clock.soon(read);
  };
  const handlers = world.broker.accept({
    ...{
      remote: "10.0.0.1:1",
      unsentBytes: 0,
      write: (bytes) => void written.push(Buffer.from(bytes)),
    },
    ...{ pause, resume, end: nothing, destroy: nothing },
  });
  handlers.onData(encodePacket(connecting("p"), 5));
  await world.advance();
  const { counters } = world.broker;
  let sentBytes = counters.bytesSent;
  const say = (...packets: Packet[]): void => {
    const bytes = Buffer.concat(packets.map((packet) => encodePacket(packet, 5)));
    for (let at = 0; at < bytes.length; at += 65_536) unread.push(bytes.subarray(at, at + 65_536));
    read();
  };
  /** Until each has so many messages; the most that was written in one task. */
  const deliver = async (count: number): Promise<number> => {
    let mostBytes = 0;
    await world.clock.runUntil(() => {
      mostBytes = Math.max(mostBytes, counters.bytesSent - sentBytes);
      sentBytes = counters.bytesSent;
      return readers.every(({ packets }) => packets.length >= 2 + count);
    });
    return mostBytes;
  };
  const heard = () => [...new Set(readers.map(marksOf))];
  return { world, readers, say, written, deliver, heard, close: () => handlers.onClose(undefined) };
}

test.each([
  ["in memory", {}, 1],
  ["at QoS 0", {}, 0],
  ["of MQTT 3.1.1", { level: 4, cleanStart: true }, 1],
  ["that are durable", durable, 1],
] as const)("a turn writes a few megabytes to readers %s, in order", async (_name, fields, qos) => {
  const { world, say, deliver, heard } = await open(fields);
  say(large(1, qos), small(qos));
  expect(await deliver(2)).toBeLessThan(fewBytes);
  expect(heard()).toEqual(["1-1,small"]);
  await world.advance();
  expect(world.broker.outboundBytes).toBe(0);
});

test("the next large message is read when the last is written", async () => {
  const { say, deliver, heard } = await open();
  say(large(1), large(2), large(3));
  expect(await deliver(3)).toBeLessThan(fewBytes);
  expect(heard()).toEqual(["1-1,2-2,3-3"]);
});

test("a line that is never empty holds each large packet back for a while only", async () => {
  const { world, say } = await open();
  vi.spyOn(ConnectionOutput.prototype, "awaitsLarge").mockReturnValue(true);
  onTestFinished(() => void vi.restoreAllMocks());
  say(...[1, 2].map((id) => publishing("for/nobody", filler, { id })));
  const counts: number[] = [];
  while (counts.length < 3) {
    await world.advance(0.9 * largeWaitMsMax);
    counts.push(world.broker.counters.publishesUnmatched);
  }
  expect(counts).toEqual([0, 1, 2]);
});

test("a client that has gone while it waited for the line is forgotten", async () => {
  const { world, readers, say, close } = await open();
  const woken = vi.spyOn(ConnectionOutput.prototype, "wake");
  onTestFinished(() => void vi.restoreAllMocks());
  say(large(1), large(2));
  world.broker.clients.kick("p");
  close();
  await world.advance();
  expect([marksOf(readers.at(-1)!), woken.mock.calls.length]).toEqual(["1-1", 0]);
});

test.each([
  ["in memory", { properties: { receiveMaximum: 1 } }],
  ["that are durable", durable],
])("what waits for readers %s has nothing of memory that is given back", async (_name, fields) => {
  const { release } = ChunkPool.prototype;
  vi.spyOn(ChunkPool.prototype, "release").mockImplementation(function (this: ChunkPool, chunk) {
    release.call(this, chunk.fill("?"));
  });
  onTestFinished(() => void vi.restoreAllMocks());
  const { say, deliver, heard } = await open(fields);
  say(small(), large(1), large(2));
  await deliver(3);
  expect(heard()).toEqual(["small,1-1,2-2"]);
});

test("large messages that are stored together keep their order", async () => {
  const { say, deliver, heard } = await open(durable);
  say(large(1), large(2), small(), large(3));
  await deliver(4);
  expect(heard()).toEqual(["1-1,2-2,small,3-3"]);
});

test("what is put off counts as waiting, and leaves before the end of its connection", async () => {
  const { world, say, written } = await open();
  say(subscribing(["t"]));
  await world.advance();
  written.length = 0;
  say(large(1, 0));
  // The first copies, the shared one, and its own: its transport may copy.
  expect(world.broker.outboundBytes).toBeGreaterThan(largeTurnBytesMax + 2 * filler.length);
  expect(written).toEqual([]);
  say({ type: "disconnect", reasonCode: 0, properties: {} });
  expect(Buffer.concat(written).equals(encodePacket(large(1, 0), 5))).toBe(true);
});

test("nothing is put off from half of the total on", async () => {
  const outboundTotalBytesMax = 1.5 * readerCount * filler.length;
  const { world, say } = await open({}, { outboundTotalBytesMax });
  const { counters } = world.broker;
  say(large(1));
  const putOffBytes = readerCount * filler.length - counters.bytesSent;
  expect(putOffBytes).toBeGreaterThan(0);
  expect(putOffBytes + largeTurnBytesMax).toBeLessThan(outboundTotalBytesMax / 2);
});

test.each([
  ["behind a busy network", [1, 2], 10],
  ["from half of the total on", [1], 1.5],
])("few stalled readers have their own copy of a large message %s", async (_name, ids, room) => {
  const outboundTotalBytesMax = room * readerCount * filler.length;
  const { world, readers, say, heard } = await open({}, { outboundTotalBytesMax });
  const lent = new Set<Buffer>();
  const { acquire, release } = ChunkPool.prototype;
  vi.spyOn(ChunkPool.prototype, "acquire").mockImplementation(function (this: ChunkPool, bytes) {
    const chunk = acquire.call(this, bytes);
    if (bytes > filler.length) lent.add(chunk);
    return chunk;
  });
  vi.spyOn(ChunkPool.prototype, "release").mockImplementation(function (this: ChunkPool, chunk) {
    lent.delete(chunk);
    release.call(this, chunk.fill("?"));
  });
  onTestFinished(() => void vi.restoreAllMocks());
  for (const reader of readers) reader.transport.pause();
  for (const id of ids) {
    say(large(id), small());
    await world.advance(100);
  }
  expect(world.broker.outboundBytes).toBeGreaterThan(ids.length * readerCount * filler.length);
  expect(lent.size).toBeLessThanOrEqual(ids.length * Math.ceil(largeTurnBytesMax / filler.length));
  for (const reader of readers) reader.transport.resume();
  await world.advance(1000);
  expect(heard()).toEqual([ids.map((id) => `${id}-${id},small`).join()]);
  expect([lent.size, world.broker.outboundBytes]).toEqual([0, 0]);
});

test("large messages are put together in memory that is used again", async () => {
  const { world, say } = await open();
  const made = vi.spyOn(Buffer, "allocUnsafeSlow");
  for (let id = 1; id <= 10; id++) say(publishing("for/nobody", filler, { id }));
  await world.advance();
  const count = made.mock.calls.filter(([sizeBytes]) => sizeBytes > filler.length).length;
  made.mockRestore();
  expect([world.broker.counters.publishesUnmatched, count]).toEqual([10, 1]);
});
