import { expect, test, vi } from "vitest";
import { SeededRandom } from "../../../src/base/index.ts";
import { kvErrors } from "../../../src/kv/index.ts";
import type { BlockRow } from "../../../src/store/layout/index-row.ts";
import { RowPageBudget, RowPages } from "../../../src/store/pools/row-pages.ts";
import { SlabStores } from "../../../src/store/slab/slab-stores.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

test.each([1, 2, 3])(
  "pages answer as the index does or not at all, within their bound: seed %i",
  (seed) => {
    const random = new SeededRandom(seed);
    const pages = new RowPages(new RowPageBudget({ rowPagesEvicted: 0 }, 20_000));
    const rows: BlockRow[] = [];
    for (let nowUs = 1; nowUs < 2000; nowUs++) {
      if (random.chance(0.2)) {
        rows.push({
          stream: random.below(2),
          lastTimeUs: nowUs,
          summary: new Uint8Array(8),
        } as BlockRow);
      }
      if (random.chance(0.002)) pages.forget();
      const [stream, afterUs] = [random.below(2), random.below(nowUs)];
      const page = rows
        .filter((row) => row.stream === stream && row.lastTimeUs > afterUs)
        .slice(0, 8);
      pages.add(stream, afterUs, page);
      expect(pages.find(stream, afterUs)).toBe(page[0]);
      // As a reader goes on, or one of the other stream from the same time.
      const [nextStream, nextUs] = [random.below(2), page[0]?.lastTimeUs ?? 0];
      const next = rows.find((row) => row.stream === nextStream && row.lastTimeUs > nextUs);
      expect(pages.find(nextStream, nextUs) ?? next).toBe(next);
    }
    expect(rows.filter((row) => pages.find(row.stream, row.lastTimeUs - 1)).length).toBeLessThan(
      50,
    );
  },
);

test("nothing is answered from a page that was forgotten or evicted", () => {
  const rows = [1, 2].map((lastTimeUs) => ({ stream: 0, lastTimeUs, summary: [] }) as never);
  const budget = new RowPageBudget({ rowPagesEvicted: 0 }, 2000);
  const pages = new RowPages(budget);
  for (const lose of [() => pages.forget(), () => new RowPages(budget).add(0, 0, rows)]) {
    pages.add(0, 0, rows);
    expect(pages.find(0, 0)).toBe(rows[0]);
    lose();
    expect(pages.find(0, 1)).toBeUndefined();
  }
});

test("pages that are forgotten make room at once, and those of other slabs stay", () => {
  const rows = [{ stream: 0, lastTimeUs: 1, summary: [] }] as never[];
  const budget = new RowPageBudget({ rowPagesEvicted: 0 }, 2000);
  const [first, second, third] = [1, 2, 3].map(() => new RowPages(budget));
  first!.add(0, 0, rows);
  second!.add(0, 0, rows);
  second!.forget();
  third!.add(0, 0, rows);
  expect([first!.find(0, 0), third!.find(0, 0)]).toEqual([rows[0], rows[0]]);
});

test("the sessions of a fleet look the rows of their stream up once, and pass them in turns", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  // Two of them are a block.
  const send = (n: number) => append(store, appendRequest(`d/${n}`, `${n}`.padEnd(30_000)));
  for (let n = 0; n < 400; n++) await m.clock.complete(send(n));
  await m.clock.complete(store.checkpoint());
  const seeks: number[] = [];
  for (const n of [399, 150, 300]) {
    const reader = new Reader(store, [`d/${n}`], new Map());
    await m.clock.advance(1000);
    expect(reader.values.map(Number)).toEqual([n]);
    seeks.push(store.slabCounters.rowSeeks);
  }
  expect(seeks).toEqual([4, 4, 4]);
  // All that it needs is in memory.
  expect(new Reader(store, ["d/399"], new Map()).values).toEqual([]);
});

test("bodies of one stream that are fetched together share a look-up", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const reader = new Reader(store, ["t"], new Map());
  for (let n = 0; n < 40; n++) await m.clock.complete(append(store, appendRequest("t", `${n}`)));
  await m.clock.complete(store.checkpoint());
  const bodies = await m.clock.complete(store.fetch(reader.received.map(({ ref }) => ref)));
  expect(bodies.map((ttv) => String(ttv?.frame))).toEqual(reader.values);
  expect(store.slabCounters.rowSeeks).toBe(1);
});

test("the end of a stream is forgotten with the pages, also while it is looked up", async () => {
  const pages = new RowPages(new RowPageBudget({ rowPagesEvicted: 0 }));
  for (const afterUs of [7, 5, 9]) await pages.keep(0, afterUs, Promise.resolve([]));
  expect([pages.endUsOf(0), pages.endUsOf(1)]).toEqual([5, Infinity]);
  const late = pages.keep(1, 5, Promise.resolve([]));
  pages.forget();
  await late;
  expect([pages.endUsOf(0), pages.endUsOf(1)]).toEqual([Infinity, Infinity]);
});

test("behind a start the end of a stream is looked up once, and what is written later is found", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  let { store } = await m.boot();
  const sent: string[] = [];
  const sendToEach = async (): Promise<void> => {
    for (const site of "abcde") {
      sent.push(`${sent.length}`);
      await m.clock.complete(append(store, appendRequest(`${site}/d`, sent.at(-1)!)));
    }
  };
  const seeksOfReader = async (): Promise<number> => {
    const before = store.slabCounters.rowSeeks;
    const reader = new Reader(store, ["+/d"], new Map());
    await m.clock.advance(1000);
    expect(reader.values).toEqual(sent);
    return store.slabCounters.rowSeeks - before;
  };
  await sendToEach();
  await m.clock.complete(store.checkpoint());
  m.kill();
  ({ store } = await m.boot());
  expect([await seeksOfReader(), await seeksOfReader()]).toEqual([9, 0]);
  await sendToEach();
  expect(await seeksOfReader()).toBe(0);
  await m.clock.complete(store.checkpoint());
  expect(await seeksOfReader()).toBe(5);
});

/** Behind a start, with "a" and then "b" on disk. */
async function restarted() {
  const m = new StoreMachine({ seed: 1, store: { shards: 1, openSlabsMax: 1 } });
  let { store } = await m.boot();
  const send = (topic: string) => m.clock.complete(append(store, appendRequest(topic, topic)));
  for (const topic of "ab") await send(topic);
  await m.clock.complete(store.checkpoint());
  m.kill();
  ({ store } = await m.boot());
  const read = async (afterUs = 0): Promise<Reader> => {
    const reader = new Reader(store, ["+"], new Map([[store.logShards[0]!, afterUs]]));
    await m.clock.advance(1000);
    return reader;
  };
  return { m, store, send, read };
}

test("a reader right before the known end of a stream gets its last TTV", async () => {
  const { read } = await restarted();
  const [first] = (await read()).received;
  expect((await read(first!.timeUs - 1)).values).toEqual(["a", "b"]);
});

test("a block that is written while the end of its stream is looked up is read", async () => {
  const { m, store, send, read } = await restarted();
  await send("a");
  const { rowsAfter } = SlabStores.prototype;
  using lookUp = vi.spyOn(SlabStores.prototype, "rowsAfter");
  lookUp.mockImplementation(async function (this: SlabStores, ...range) {
    const rows = await rowsAfter.apply(this, range);
    if (rows.length === 0) await store.checkpoint();
    return rows;
  });
  const reader = await read();
  await m.clock.runUntil(() => reader.subscriber.atTail);
  expect(reader.values).toEqual(["a", "b", "a"]);
});

test("a look-up that meets damage is told as a loss, and is no end", async () => {
  const { read } = await restarted();
  using lookUp = vi.spyOn(SlabStores.prototype, "rowsAfter");
  lookUp.mockRejectedValueOnce(kvErrors.corrupt({ path: "index", reason: "rot" }));
  expect((await read()).missedReports).toMatchObject([{ reason: "damaged" }]);
  expect((await read()).values).toEqual(["a", "b"]);
});

test("a slab that has rested, and so may be mended, looks its rows up again", async () => {
  const { m, store, send, read } = await restarted();
  for (const topic of "cd") {
    await m.clock.complete(store.rotate());
    await send(topic);
  }
  await read();
  const before = store.slabCounters.rowSeeks;
  expect((await read()).values).toEqual([..."abcd"]);
  expect(store.slabCounters.rowSeeks - before).toBeGreaterThanOrEqual(3);
});
