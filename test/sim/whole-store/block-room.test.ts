import { expect, test, vi } from "vitest";
import { groupSettingsDefault, type LocalStore } from "../../../src/store/index.ts";
import { shardDir } from "../../support/lost-block.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const mib = 2 ** 20;
const capacityBytes = 2 ** 40;
const none = { usedShare: 1, freeBytes: 0 };

function machine(seed: number, segmentBytes = 8 * mib, shards = 1) {
  const store = { shards, watermarks: { low: none, critical: none } };
  const m = new StoreMachine({ seed, store, segmentBytes, syncMs: 0.01 });
  const leaveFree = (freeBytes: number): void => {
    m.disk.setCapacity(capacityBytes);
    m.disk.setCapacity(capacityBytes - m.disk.freeBytes + freeBytes);
  };
  const put = async (to: LocalStore, count: number, publisher = "p"): Promise<void> => {
    const request = appendRequest("a", "x".repeat(mib / 4), { publisher });
    for (let n = 0; n < count; n++) {
      await m.clock.runUntil(() => to.refusal === undefined);
      await m.clock.complete(append(to, request));
    }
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

test.each(["kill", "crash"] as const)(
  "what is dropped meanwhile goes before its checkpoint, and a start behind a %s misses nothing",
  async (end) => {
    const { m, leaveFree, put, read, hold } = machine(4);
    const { store } = await m.boot();
    await put(store, 2);
    await m.clock.complete(store.rotate());
    await hold(store, 8, mib);
    // This one is the current generation of the last checkpoint: a start needs it.
    store.rotate().catch(() => undefined);
    await m.clock.advance(1_000);
    const kept = () => m.kv.paths.flatMap((path) => /g0+(\d)\/blocks$/.exec(path)?.[1] ?? []);
    await m.clock.complete(store.dropUntil(Number.MAX_SAFE_INTEGER), 500);
    await put(store, 1);
    await m.clock.advance(1_000);
    expect(kept()).toEqual(["2", "3"]);

    m[end]();
    leaveFree(100 * mib);
    const next = await m.boot();
    await m.clock.advance(5_000);
    expect(kept()).toEqual(["3"]);
    expect(await read(next.store)).toBe(1);
    expect(next.store.operator.alarms()).toEqual([]);
    expect(m.events.filter(({ event }) => /mended|set_aside|lost/.test(event))).toEqual([]);
  },
);

test("a checkpoint that removes a generation goes ahead where its own blocks have room", async () => {
  const { m, leaveFree, put, written, hold } = machine(8, 8 * mib, 2);
  const { store } = await m.boot();
  const names = ["a", "b", "c", "d"];
  const other = names.find((name) => store.shardOf("a", name) !== store.shardOf("a", "a"));
  await put(store, 2, "a");
  await put(store, 2, other);
  await m.clock.complete(store.rotate());
  await hold(store, 0, 0);
  await put(store, 4, "a");
  await put(store, 4, other);
  const before = m.phases.get("checkpoint.committed") ?? 0;
  const taken = (): number => (m.phases.get("checkpoint.committed") ?? 0) - before;
  const writes = written();
  await m.clock.complete(store.dropUntil(Number.MAX_SAFE_INTEGER), 500);
  await m.clock.advance(2_000);
  expect([taken(), written()]).toEqual([0, writes]);
  // Room for one of the two. The other goes when a look has seen what that has left.
  leaveFree(3 * mib);
  await m.clock.runUntil(() => taken() > 0);
  await m.clock.advance(10);
  expect(taken()).toBe(1);
  await m.clock.advance(2_000);
  expect(taken()).toBe(2);
});

test("near its quota a group drops what was consumed, though no checkpoint has room", async () => {
  const { m, put, hold } = machine(11);
  const groups = [{ ...groupSettingsDefault, quotaBytes: 64 * mib }];
  const { store } = await m.clock.complete(m.open({ groups }));
  await m.clock.complete(store.start());
  await put(store, 120);
  await m.clock.complete(store.rotate());
  await m.clock.complete(store.checkpoint());
  await hold(store, 4, mib);
  const before = m.kv.paths.length;
  store.useConsumed(async () => store.tail());
  await m.clock.advance(3_000);
  expect(m.kv.paths.length).toBeLessThan(before);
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

test("nor does it write rows of maps that their store has", async () => {
  const { m, leaveFree } = machine(9);
  const { store } = await m.boot();
  const set = (key: string, text: string): Promise<void> =>
    new Promise((resolve) => {
      store.state("x").write([{ key, value: Buffer.from(text) }], [], () => resolve());
    });
  await m.clock.complete(Promise.all([set("written", "1"), set("changed", "1")]));
  await m.clock.advance(2_000);
  await m.clock.complete(Promise.all([set("changed", "2"), set("new", "2")]));
  m.kill();
  leaveFree(4 * mib);
  const next = await m.clock.complete(m.open());
  const state = next.store.state("x");
  const probe = await m.clock.complete(m.kv.open("probe"));
  const puts = vi.spyOn(Object.getPrototypeOf(probe.batch()), "put");
  const rows = await m.clock.complete(state.list("", { countMax: 10 }));
  const putCount = puts.mock.calls.length;
  puts.mockRestore();
  expect(rows.map(({ key, value }) => `${key} ${value}`)).toEqual([
    "changed 2",
    "new 2",
    "written 1",
  ]);
  expect(putCount).toBe(2);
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

test("on a small volume little may wait for the log", async () => {
  const { m } = machine(10);
  m.disk.setCapacity(128 * mib);
  const { store } = await m.boot();
  let count = 0;
  for (; store.refusal === undefined; count++) {
    store.append(appendRequest("a", "x".repeat(mib / 2)), () => undefined);
  }
  expect(count).toBe(4);
});
