import { expect, test, vi } from "vitest";
import { BlockCache, type CachedBatch } from "../../../src/store/pools/block-cache.ts";
import { SlabStores } from "../../../src/store/slab/slab-stores.ts";
import { collectGarbage } from "../../support/heap-size.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const batch = (memoryBytes: number): CachedBatch => ({ memoryBytes }) as CachedBatch;

test("decoded blocks never take more than their budget, the least used go first", async () => {
  const cache = new BlockCache(1_000);
  for (const key of ["a", "b", "c"]) await cache.get(key, async () => batch(300));
  await cache.get("a", async () => batch(300));
  await cache.get("d", async () => batch(300));
  expect(cache.sizeBytes).toBe(900);
  const { blocksRead } = cache.counters;
  await cache.get("a", async () => batch(300));
  expect(cache.counters.blocksRead).toBe(blocksRead);
  await cache.get("b", async () => batch(300));
  expect(cache.counters.blocksRead).toBe(blocksRead + 1);
  // One that is larger than all of it is given to whoever asked, and not kept.
  expect(await cache.get("large", async () => batch(2_000))).toMatchObject({ memoryBytes: 2_000 });
  expect(cache.sizeBytes).toBeLessThanOrEqual(1_000);
});

test("what several ask for at once is read once; a read that failed is tried again", async () => {
  const cache = new BlockCache(1_000);
  let reads = 0;
  const read = async (): Promise<CachedBatch> => {
    if (++reads === 1) throw new Error("EIO");
    return batch(10);
  };
  const failed = await Promise.allSettled([cache.get("a", read), cache.get("a", read)]);
  expect(failed.map(({ status }) => status)).toEqual(["rejected", "rejected"]);
  await Promise.all([cache.get("a", read), cache.get("a", read), cache.get("a", read)]);
  expect([reads, cache.counters.blocksRead, cache.counters.blocksShared]).toEqual([2, 2, 3]);
  expect(cache.sharingRatio).toBe(3 / 5);
});

test("many readers of much more than fits keep the decoded blocks of a store within the budget", async () => {
  const budget = 100_000;
  const store = { shards: 1, blockCacheBytesMax: budget, readAheadBytesMax: 0 };
  const m = new StoreMachine({ seed: 4, store });
  const { store: opened } = await m.boot();
  for (let block = 0; block < 20; block++) {
    const part = Array.from({ length: 32 }, (_, n) => `${block * 32 + n}|`.padEnd(1_000, "x"));
    const all = part.map((value) => append(opened, appendRequest(`t/${block % 5}`, value)));
    await m.clock.complete(Promise.all(all));
    await m.clock.complete(opened.checkpoint());
  }
  let mostBytes = 0;
  const readers = Array.from({ length: 8 }, (_, n) => {
    const reader = new Reader(opened, [n % 2 === 0 ? "#" : `t/${n % 5}`], new Map());
    reader.onOffer = () => {
      mostBytes = Math.max(mostBytes, opened.blockCache.sizeBytes);
    };
    return reader;
  });
  await m.clock.runUntil(() => readers.every(({ subscriber }) => subscriber.atTail));
  expect(readers.map(({ received }) => received.length)).toEqual(
    readers.map((_, n) => (n % 2 === 0 ? 640 : 128)),
  );
  expect(mostBytes).toBeGreaterThan(budget / 2);
  expect(mostBytes).toBeLessThanOrEqual(budget);
});

test("blocks that are not written yet are read where they lie, and never enter the cache", async () => {
  const m = new StoreMachine({ seed: 4, store: { shards: 1 } });
  const { store } = await m.boot();
  const stuck = vi
    .spyOn(SlabStores.prototype, "write")
    .mockReturnValue(new Promise(() => undefined));
  const all = Array.from({ length: 600 }, () => append(store, appendRequest("t", "x")));
  await m.clock.complete(Promise.all(all));
  const reader = new Reader(store, ["#"], new Map());
  await m.clock.advance(100);
  const writes = stuck.mock.calls.length;
  stuck.mockRestore();
  expect([writes, reader.received.length, store.blockCache.sizeBytes]).toEqual([1, 600, 0]);
});

/** Room for eighty blocks, of which ten are the newest. `pass` says how many it had to read. */
function drained() {
  const cache = new BlockCache(8_000);
  const pass = async (from: number, to: number): Promise<number> => {
    const { blocksRead } = cache.counters;
    for (let key = from; key < to; key++) await cache.get(`${key}`, async () => batch(100));
    return cache.counters.blocksRead - blocksRead;
  };
  return { counters: cache.counters, pass };
}

test("a long drain keeps only its newest blocks, which its readers share", async () => {
  const { counters, pass } = drained();
  for (let key = 0; key < 200; key += 10) {
    expect([await pass(key, key + 10), await pass(key, key + 10)]).toEqual([10, 0]);
  }
  expect(counters.blocksDropped).toBe(120);
});

test("a reader that comes back behind a drain reads again once, and from then on all is kept", async () => {
  const { pass } = drained();
  await pass(0, 200);
  expect([await pass(150, 200), await pass(150, 200)]).toEqual([40, 0]);
  // However long it follows another at that distance.
  for (let key = 200; key < 1000; key += 50) {
    expect([await pass(key, key + 50), await pass(key, key + 50)]).toEqual([50, 0]);
  }
});

test("a new block that is evicted before older ones is let go", async () => {
  const cache = new BlockCache(1_000);
  const get = (key: string, sizeBytes: number) => cache.get(key, async () => batch(sizeBytes));
  await get("old", 900);
  const evicted = new WeakRef(await get("new", 60));
  await get("old", 900);
  await get("next", 60);
  await collectGarbage();
  expect([cache.sizeBytes, evicted.deref()]).toEqual([960, undefined]);
});

test("nothing stays of the reads of blocks that have left the cache", async () => {
  const cache = new BlockCache(1_000);
  const usedBytes = () => collectGarbage().then(() => process.memoryUsage().heapUsed);
  const before = await usedBytes();
  // Names of 16 MB in all.
  for (let n = 0; n < 2_000; n++) {
    await cache.get(Buffer.alloc(8_000, `${n} `).toString(), async () => batch(300));
  }
  expect((await usedBytes()) - before).toBeLessThan(8_000_000);
  expect(cache.sizeBytes).toBe(900);
});
