// Many clients that have much to say at once (docs/decisions/153-fleets-that-flush.md,
// 163-uploads.md).

import { expect, test, vi } from "vitest";
import { type Clock, SimClock } from "../../../src/base/index.ts";
import { InboundTotal, lookMs, silentMs } from "../../../src/broker/inbound-total.ts";
import {
  holdMsEach,
  Intake,
  type IntakeParts,
  intakeBytesMax,
  intakeMsMax,
  portionWaitersMax,
  shortHoldMs,
  stuckMs,
  watchedBytesMin,
} from "../../../src/broker/intake.ts";
import { busyBytesPerMs, leaseMs } from "../../../src/broker/uploads.ts";
import { ChunkPool, encodePacket } from "../../../src/mqtt/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { connecting, publishing } from "../../support/raw-mqtt.ts";

const mib = 1024 * 1024;

/** So many PUBLISHes at QoS 1, of this size each. */
function burst(count: number, sizeBytes = 1024, topic = "t"): Buffer {
  const one = (n: number) =>
    encodePacket(publishing(topic, "x".repeat(sizeBytes - 9), { id: n }), 5);
  return Buffer.concat(Array.from({ length: count }, (_, n) => one(n + 1)));
}

/** Connections whose bytes arrive when the test says, all in one turn. */
async function start(count: number, more = {}) {
  const settings = { inboundTotalBytesMax: mib, ...more };
  const world = await BrokerWorld.start({ isWhole: true, settings });
  const reader = await world.connect("s", { properties: { sessionExpiryS: 60 } });
  reader.subscribe("t/#").autoAck = false;
  const ended: number[] = [];
  const nothing = (): void => undefined;
  const calls = { write: nothing, pause: nothing, resume: nothing, destroy: nothing };
  const fleet = Array.from({ length: count }, (_, n) => {
    const end = (): void => void ended.push(n);
    const handlers = world.broker.accept({
      remote: `10.0.0.${n}:1`,
      unsentBytes: 0,
      end,
      ...calls,
    });
    handlers.onData(encodePacket(connecting(`d${n}`, { cleanStart: true }), 5));
    return handlers;
  });
  await world.advance();
  return { world, fleet, ended, counters: world.broker.counters };
}

/** Of 32 KiB, that spend a turn. */
const turnBursts = intakeBytesMax / (32 * 1024);

test("a turn reads some megabytes of bursts, and then only who has little to say", async () => {
  const { world, fleet, counters } = await start(102);
  for (const one of fleet.slice(2)) one.onData(burst(32));
  fleet[0]!.onData(burst(2, 100));
  fleet[1]!.onData(burst(20, 100));
  expect(counters.publishesQos1).toBe(32 * turnBursts + 2);
  await world.advance(1000);
  expect(counters.publishesStored).toBe(3222);
});

test("a large packet that is begun is read to its end, whoever waits", async () => {
  const { fleet, counters } = await start(100);
  const large = burst(1, 100_000);
  fleet[0]!.onData(large.subarray(0, 50_000));
  for (const one of fleet.slice(1)) one.onData(burst(32));
  const before = counters.publishesQos1;
  fleet[0]!.onData(large.subarray(50_000));
  expect(counters.publishesQos1).toBe(before + 1);
});

test.each([2, 40])("a line of %i waits for a busy store, by its length", async (waiting) => {
  const { world, fleet, counters } = await start(turnBursts + waiting);
  Object.assign(world.store, { room: { isBusy: true } });
  for (const one of fleet) one.onData(burst(32));
  await world.advance((waiting - 1) * holdMsEach);
  expect(counters.publishesQos1).toBe(32 * turnBursts);
  await world.advance(2 * holdMsEach);
  expect(counters).toMatchObject({ publishesQos1: 32 * fleet.length, intakeHoldsOver: 1 });
});

test("bursts that come one after the other wait for a busy store too", async () => {
  const { world, fleet, counters } = await start(20);
  const room = { isBusy: true };
  Object.assign(world.store, { room });
  for (const one of fleet) {
    one.onData(burst(32));
    await world.advance(2);
  }
  expect(counters.publishesQos1).toBe(32);
  room.isBusy = false;
  await world.advance(2);
  expect(counters.publishesQos1).toBe(32 * 20);
});

test("a small burst does not wait for large ones, unless it grows", async () => {
  const { world, fleet, counters } = await start(200);
  Object.assign(world.store, { room: { isBusy: true } });
  for (const one of fleet.slice(2)) one.onData(burst(32));
  const growing = burst(20);
  fleet[0]!.onData(growing.subarray(0, 8000));
  fleet[0]!.onData(growing.subarray(8000));
  fleet[1]!.onData(burst(10));
  await world.advance(3 * holdMsEach);
  expect(counters.publishesQos1).toBe(32 * turnBursts + 10);
});

test("a small burst does not wait for a few kilobytes of very many messages", async () => {
  const { world, fleet, counters } = await start(200);
  Object.assign(world.store, { room: { isBusy: true } });
  for (const one of fleet.slice(-turnBursts)) one.onData(burst(32));
  for (const one of fleet.slice(1, -turnBursts)) one.onData(burst(900, 10));
  fleet[0]!.onData(burst(10));
  await world.advance(3 * holdMsEach);
  expect(counters.publishesQos1).toBe(32 * turnBursts + 10);
});

test("what aliases stand for spends a turn as if it had come", async () => {
  const { fleet, counters } = await start(100);
  const aliased = Array.from({ length: 32 }, (_, n) => {
    const topic = n === 0 ? "t/".padEnd(1024, "x") : "";
    return encodePacket(publishing(topic, "", { id: n + 1, properties: { topicAlias: 1 } }), 5);
  });
  for (const one of fleet) one.onData(Buffer.concat(aliased));
  expect(counters.publishesQos1).toBe(32 * turnBursts);
});

test("a stop stores the bursts that wait, at the pace of the store", async () => {
  const { world, fleet, counters } = await start(200);
  Object.assign(world.store, { room: { isBusy: true } });
  for (const one of fleet) one.onData(burst(32));
  const closing = world.broker.close();
  await world.advance(100);
  fleet[0]!.onData(burst(32));
  expect(counters).toMatchObject({ publishesQos1: 32 * turnBursts, publishesAtStop: 32 });
  await world.clock.complete(closing);
  expect(counters.publishesStored).toBe(32 * 200);
  expect(world.events("broker.bursts_unread_at_stop")).toEqual([]);
});

test("a stop does not wait for them for ever, and says how many were left", async () => {
  const { world, fleet } = await start(turnBursts + 400);
  Object.assign(world.store, { room: { isBusy: true } });
  for (const one of fleet) one.onData(burst(32));
  await world.clock.complete(world.broker.close());
  expect(world.events("broker.bursts_unread_at_stop")).toHaveLength(1);
});

function intakeOf(clock: SimClock, others: Partial<IntakeParts> = {}): Intake {
  const [path, portions] = [{ isWanted: () => true }, { waitingCount: 0 }];
  const counters = { intakeWaits: 0, intakeHoldsOver: 0 };
  return new Intake({ clock, counters, store: {}, portions, path, ...others });
}

/** So many of which each spends a turn. */
function lineUp(intake: Intake, count: number): void {
  for (let n = 0; n < count; n++)
    intake.wait({ isUrgent: false, takeBurst: () => intakeBytesMax }, 1);
}

test("bursts do not join a long line of portions, unless it stays so", async () => {
  const [clock, portions] = [new SimClock(), { waitingCount: portionWaitersMax }];
  const intake = intakeOf(clock, { portions });
  expect(intake.isShut).toBe(true);
  lineUp(intake, 100);
  await clock.advance(1.5 * shortHoldMs);
  expect(intake.waitingCount).toBe(99);
  portions.waitingCount--;
  await clock.advance(10);
  expect([intake.waitingCount, intake.isShut]).toEqual([0, false]);
});

test("a store that is busy for good holds a line only shortly", async () => {
  const clock = new SimClock();
  const intake = intakeOf(clock, { store: { room: { isBusy: true } } });
  lineUp(intake, 1000);
  await clock.advance(stuckMs + 2.5 * shortHoldMs);
  expect(intake.waitingCount).toBe(997);
});

test("small bursts and large ones take turns", async () => {
  const clock = new SimClock();
  const intake = intakeOf(clock);
  const served: number[] = [];
  for (const size of [1, 2, 3, mib, 2 * mib]) {
    const client = { isUrgent: false, takeBurst: () => served.push(size) * intakeBytesMax };
    intake.wait(client, 1);
    intake.weigh(client, size);
  }
  await clock.advance(10);
  expect(served).toEqual([1, mib, 2, 2 * mib, 3]);
});

test("who has become urgent passes the line", async () => {
  const clock = new SimClock();
  const intake = intakeOf(clock);
  const served: number[] = [];
  intake.spend(intakeBytesMax);
  for (let n = 0; n < 4; n++) {
    intake.wait({ isUrgent: n === 3, takeBurst: () => served.push(n) * intakeBytesMax }, 1);
  }
  await clock.advance(10);
  expect(served).toEqual([0, 3, 1, 2]);
});

test("a turn is spent by its time too", () => {
  let nowMs = 1000;
  const clock = Object.assign(new SimClock(), { elapsedMs: () => nowMs });
  const intake = intakeOf(clock);
  intake.spend(watchedBytesMin);
  expect(intake.isShut).toBe(false);
  nowMs += intakeMsMax;
  intake.spend(100);
  expect(intake.isShut).toBe(true);
});

test("a burst that needs no store does not wait, wherever its reads end", async () => {
  const { fleet, counters } = await start(100);
  for (const one of fleet.slice(1)) one.onData(burst(32));
  const bytes = burst(100, 1024, "u");
  for (const piece of [bytes.subarray(0, 50_000), bytes.subarray(50_000)]) fleet[0]!.onData(piece);
  expect(counters.publishesQos1).toBe(32 * turnBursts + 100);
});

test("who has more than a portion stands in line once for it", async () => {
  const { world, fleet, counters } = await start(200);
  for (const [n, one] of fleet.entries()) one.onData(burst(n === turnBursts ? 200 : 32));
  await world.advance(1000);
  expect(counters).toMatchObject({
    intakeWaits: 200 - turnBursts,
    publishesStored: 199 * 32 + 200,
  });
});

test("of a burst that the store does not take a few are held, and the rest stays bytes", async () => {
  const { world, fleet, counters } = await start(1);
  world.store.refusal = storeErrors.bufferFull({ limitBytes: 1 });
  fleet[0]!.onData(burst(500, 50));
  await world.advance(100);
  expect(counters.publishesHeld).toBe(17);
  world.store.recover();
  await world.advance(100);
  expect(counters.publishesStored).toBe(500);
});

test("above the total of packets that have come in part, the longest silent is cut", async () => {
  const { world, fleet, ended, counters } = await start(5);
  const large = burst(1, 500_000);
  const send = async (n: number, from: number, to?: number): Promise<void> => {
    fleet[n]!.onData(large.subarray(from, to));
    await world.advance();
  };
  // Neither one that is whole counts, nor one whose connection has gone.
  await send(3, 0);
  await send(4, 0, 400_000);
  fleet[4]!.onClose(undefined);
  await send(0, 0, 300_000);
  await send(1, 0, 400_000);
  await send(0, 300_000, 400_000);
  await send(2, 0, 400_000);
  expect(counters.inboundCuts).toBe(0);
  // Nobody sends a byte more.
  await world.advance(silentMs + lookMs);
  expect([ended, counters.inboundCuts]).toEqual([[4, 1], 1]);
});

test("one that the broker does not read is not silent", async () => {
  const { world, fleet, ended } = await start(2, { publishWaitMs: 2 * silentMs });
  world.store.refusal = storeErrors.bufferFull({ limitBytes: 1 });
  fleet[0]!.onData(burst(1));
  await world.advance();
  for (const one of fleet) one.onPart?.(600_000);
  await world.advance(silentMs + 2 * lookMs);
  expect(ended).toEqual([1]);
});

test("the last that has stopped within a packet is not cut, though it is above the total", async () => {
  const { world, fleet, ended } = await start(2);
  for (const one of fleet) one.onData(burst(1, mib, "u").subarray(0, 100_000));
  await world.advance();
  for (const one of fleet) one.onPart?.(mib);
  await world.advance(silentMs + 5 * lookMs);
  expect(ended).toEqual([0]);
});

test("one that the broker has not read is silent only from when it is read again", async () => {
  const { world, fleet, ended } = await start(2, { publishWaitMs: 2 * silentMs });
  world.store.refusal = storeErrors.bufferFull({ limitBytes: 1 });
  fleet[0]!.onData(burst(1));
  await world.advance();
  // Of WebSocket: it waits in the transport, so that nothing of it is read when the pause ends.
  fleet[0]!.onPart?.(600_000);
  await world.advance(silentMs - lookMs);
  fleet[1]!.onPart?.(600_000);
  await world.advance(lookMs / 2);
  world.store.recover();
  await world.advance(silentMs - lookMs);
  expect(ended).toEqual([]);
  await world.advance(2 * lookMs);
  expect(ended).toHaveLength(1);
});

/** Two senders above a total of ten bytes, on a clock that can stall. */
function overTotal() {
  const sim = new SimClock();
  let stalledMs = 0;
  const clock: Clock = {
    wallUs: () => sim.wallUs(),
    elapsedMs: () => sim.elapsedMs() + stalledMs,
    schedule: (delayMs, task) => sim.schedule(delayMs, task),
    soon: (task) => void afterReading.push(task),
  };
  const afterReading: Array<() => void> = [];
  const counters = { inboundCuts: 0 };
  const total = new InboundTotal(10, { clock, counters, log: { warn: () => undefined } });
  const senders = ["a", "b"].map((remote) => ({ remote, isBehind: false, cut: () => undefined }));
  const read = () => {
    for (const sender of senders) total.count(sender, 6);
  };
  const stall = () => {
    stalledMs += silentMs;
  };
  const endTurn = () => {
    for (const task of afterReading.splice(0)) task();
  };
  read();
  return { counters, read, stall, endTurn, ring: () => sim.advance(lookMs) };
}

test.each([
  ["stall", "read", "ring", "endTurn"],
  ["stall", "ring", "read", "endTurn"],
  ["ring", "read", "stall", "endTurn"],
] as const)("a stall of the event loop is nobody's silence: %s, %s, %s", async (...steps) => {
  const over = overTotal();
  for (const step of steps) await over[step]();
  expect(over.counters.inboundCuts).toBe(0);
});

test("far above that total one is cut that has not been silent", async () => {
  const { world, fleet, ended } = await start(5);
  const part = burst(1, mib, "u").subarray(0, 900_000);
  for (const one of fleet) {
    one.onData(part);
    await world.advance();
  }
  expect(ended).toEqual([0]);
});

test("chunks that large packets came in are let go, though nothing is written any more", async () => {
  const { world, fleet } = await start(3);
  const acquire = vi.spyOn(ChunkPool.prototype, "acquire");
  const large = encodePacket(publishing("u", "x".repeat(200_000), { qos: 0 }), 5);
  for (const one of fleet) one.onData(large.subarray(0, -1));
  for (const one of fleet) one.onData(large.subarray(-1));
  await world.advance();
  const pool = acquire.mock.contexts[0] as ChunkPool;
  acquire.mockRestore();
  expect(pool.surplusBytes).toBeGreaterThan(large.length);
  await world.advance(10_000);
  expect(pool.surplusBytes).toBe(0);
});

/** One takes all the room of these tests. */
const upload = burst(1, 600_000);
const busyMs = Math.ceil(upload.length / busyBytesPerMs);

test.each([0, 1, 10, 3000])("uploads go one behind the other, cut at byte %i", async (cut) => {
  const { world, fleet, counters } = await start(20);
  if (cut > 0) for (const one of fleet) one.onData(upload.subarray(0, cut));
  for (const one of fleet) one.onData(upload.subarray(cut));
  await world.advance(leaseMs - 1);
  expect(counters).toMatchObject({ publishesQos1: 20, uploadWaits: 19, inboundCuts: 0 });
});

test("an upload that stalls holds up the next for its lease, and nothing else", async () => {
  const { world, fleet, counters } = await start(4);
  fleet[0]!.onData(upload.subarray(0, 50_000));
  fleet[1]!.onData(upload);
  fleet[2]!.onData(burst(1, 600_000, "u"));
  fleet[3]!.onData(burst(32));
  await world.advance(leaseMs - 5);
  expect(counters).toMatchObject({ publishesQos1: 33, uploadWaits: 1 });
  await world.advance(10);
  expect(counters.publishesQos1).toBe(34);
});

test("an upload whose connection has gone leaves its room at once", async () => {
  const { world, fleet, counters } = await start(2);
  fleet[0]!.onData(upload.subarray(0, 50_000));
  fleet[1]!.onData(upload);
  for (const one of fleet) one.onClose(undefined);
  await world.advance(10);
  expect(counters.publishesQos1).toBe(1);
});

test("uploads wait for a busy store, by their size", async () => {
  const { world, fleet, counters } = await start(10);
  Object.assign(world.store, { room: { isBusy: true } });
  for (const one of fleet) one.onData(upload);
  await world.advance(2.5 * busyMs);
  expect(counters.publishesQos1).toBe(3);
});

test("slow uploads that end together wait for the store, and none begins before them", async () => {
  const { world, fleet, counters } = await start(4);
  for (const one of fleet.slice(1)) one.onData(upload.subarray(0, -10));
  await world.advance(4 * leaseMs);
  Object.assign(world.store, { room: { isBusy: true } });
  for (const one of fleet.slice(1)) one.onData(upload.subarray(-10));
  fleet[0]!.onData(encodePacket(publishing("t", "x".repeat(600_000), { id: 1, qos: 2 }), 5));
  await world.advance(1.5 * busyMs);
  expect(counters).toMatchObject({ publishesQos1: 2, publishesQos2: 0 });
  await world.advance(2 * busyMs);
  expect(counters.publishesQos2).toBe(1);
});

test("an upload that the store does not take keeps its lease", async () => {
  const { world, fleet, counters } = await start(10);
  world.store.refusal = storeErrors.bufferFull({ limitBytes: 1 });
  for (const one of fleet) one.onData(upload);
  await world.advance(1.5 * leaseMs);
  expect(counters.publishesHeld).toBe(2);
});

test("each upload of a client stands in line", async () => {
  const { world, fleet, counters } = await start(2);
  for (const one of fleet) one.onData(burst(3, 600_000));
  await world.advance(100);
  expect(counters).toMatchObject({ publishesQos1: 6, uploadWaits: 5 });
});

test("an upload that waits is read before its session is taken over", async () => {
  const { world, fleet, counters } = await start(10);
  for (const one of fleet.slice(1)) one.onData(upload.subarray(0, 50_000));
  fleet[0]!.onData(upload);
  await world.connect("d0");
  expect(counters.publishesQos1).toBe(1);
});

test("a stop stores the uploads that wait", async () => {
  const { world, fleet, counters } = await start(10);
  Object.assign(world.store, { room: { isBusy: true } });
  for (const one of fleet) one.onData(upload);
  await world.clock.complete(world.broker.close());
  expect(counters.publishesStored).toBe(10);
});
