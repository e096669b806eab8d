import { expect, test } from "vitest";
import type { LocalStore } from "../../../src/store/index.ts";
import { shardDir } from "../../support/lost-block.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const mib = 2 ** 20;
const capacityBytes = 2 ** 40;
const none = { usedShare: 1, freeBytes: 0 };

function machine(seed: number, segmentBytes = 8 * mib) {
  const store = { shards: 1, watermarks: { low: none, critical: none } };
  const m = new StoreMachine({ seed, store, segmentBytes, syncMs: 0.01 });
  const leaveFree = (freeBytes: number): void => {
    m.disk.setCapacity(capacityBytes);
    m.disk.setCapacity(capacityBytes - m.disk.freeBytes + freeBytes);
  };
  const put = async (to: LocalStore, count: number): Promise<void> => {
    const request = appendRequest("a", "x".repeat(mib / 4));
    for (let n = 0; n < count; n++) await m.clock.complete(append(to, request));
  };
  const read = async (from: LocalStore): Promise<number> => {
    const reader = new Reader(from, ["#"], new Map());
    await m.clock.advance(1_000);
    reader.subscriber.close();
    return reader.values.length;
  };
  const written = (): number => m.phases.get("slab.written") ?? 0;
  /** Leaves so many TTVs unwritten, and so much room. */
  const hold = async (store: LocalStore, count: number, freeBytes: number): Promise<void> => {
    await m.clock.advance(5_000);
    leaveFree(0);
    await m.clock.advance(1_100);
    await put(store, count);
    await m.clock.advance(1_000);
    leaveFree(freeBytes);
    await m.clock.advance(1_100);
  };
  return { m, leaveFree, put, read, written, hold };
}

test("blocks and their checkpoint wait until all have room, and are read meanwhile", async () => {
  const { m, leaveFree, read, written, hold } = machine(1);
  const { store } = await m.boot();
  await hold(store, 8, 3 * mib);
  const before = written();
  let isTaken = false;
  const checkpoint = store.checkpoint().then(() => (isTaken = true));
  await m.clock.advance(5_000);
  expect([isTaken, written()]).toEqual([false, before]);
  expect(await read(store)).toBe(8);
  expect(store.operator.alarms().map(({ message }) => message)).toEqual([
    expect.stringMatching(/^3\.0 MiB are free: checkpoints wait for 4\.\d MiB$/),
  ]);
  expect(m.events.filter(({ event }) => event === "store.blocks_wait")).toHaveLength(1);

  leaveFree(5 * mib);
  await m.clock.complete(checkpoint, 500);
  expect(store.operator.alarms()).toEqual([]);
});

test("they go on without a checkpoint too", async () => {
  const { m, leaveFree, written, hold } = machine(2);
  const { store } = await m.boot();
  await hold(store, 8, 0);
  const before = written();
  leaveFree(5 * mib);
  await m.clock.advance(500);
  expect(written()).toBeGreaterThan(before);
});

test("spare segments of the log make room for them", async () => {
  const { m, put, hold } = machine(3, 2 * mib);
  const { store, log } = await m.boot();
  await put(store, 40);
  await m.clock.complete(store.checkpoint());
  await m.clock.advance(1_000);
  const sizeBytes = log.sizeBytes;
  await hold(store, 2, 0);
  expect(log.sizeBytes).toBeLessThan(sizeBytes);
});

test("a checkpoint that drops a generation takes the last room, also one that waits", async () => {
  const { m, put, read, hold } = machine(4);
  const { store } = await m.boot();
  await put(store, 2);
  const untilUs = Math.max(...store.tail().values());
  await m.clock.complete(store.rotate());
  await hold(store, 8, mib);
  const waiting = store.checkpoint();
  await m.clock.advance(1_000);
  await m.clock.complete(Promise.all([store.dropUntil(untilUs + 1_000_000), waiting]), 2_000);
  expect(await read(store)).toBe(8);
});

test("a start without room keeps all that it replays in memory", async () => {
  const { m, leaveFree, put, read, written } = machine(5);
  const { store } = await m.boot();
  // More than a replay otherwise keeps, and less than makes a checkpoint due.
  await put(store, 160);
  m.kill();
  leaveFree(12 * mib);
  const before = written();
  const next = await m.boot();
  await m.clock.advance(5_000);
  expect(written()).toBe(before);
  expect(await read(next.store)).toBe(160);
});

test("a start that has to record a loss takes what room there is", async () => {
  const { m, leaveFree, put, read } = machine(7);
  const { store } = await m.boot();
  await put(store, 2);
  await m.clock.complete(store.checkpoint());
  await put(store, 2);
  m.kill();

  m.kv.damage(`${shardDir(m)}/g00000001/index`);
  leaveFree(4 * mib);
  const before = m.phases.get("checkpoint.committed") ?? 0;
  const next = await m.boot();
  expect(m.phases.get("checkpoint.committed")).toBeGreaterThan(before);
  expect(await read(next.store)).toBe(4);
});

test("a close ends the wait, and leaves no timer", async () => {
  const { m, hold } = machine(6);
  const process = await m.boot();
  await hold(process.store, 8, 0);
  const checkpoint = process.store.checkpoint().catch((error: unknown) => error);
  await m.clock.advance(1_000);
  await m.stop(process);
  expect(await m.clock.complete(checkpoint, 200)).toMatchObject({ code: "STORE_CLOSED" });
  await m.clock.advance(60_000);
  expect(m.clock.pendingCount).toBe(0);
});
