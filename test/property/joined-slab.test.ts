// Two slabs of one history, cut as each replica liked, and what is made of them.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import type { KvEntry } from "../../src/kv/index.ts";
import { pagesOf, putRows, type SlabPages } from "../../src/store/copies/copy-source.ts";
import { copyOwnBlocks, joinIndex, type SlabJoin } from "../../src/store/copies/joined-slab.ts";
import type { Generation } from "../../src/store/core/generations.ts";
import { decodeBlock } from "../../src/store/layout/block.ts";
import {
  type BlockRow,
  encodeBlockKey,
  encodeBlockRow,
  gapOf,
  gapSizes,
  writeBlock,
} from "../../src/store/layout/index-row.ts";
import { OpenBlock } from "../../src/store/layout/open-block.ts";
import { plainRow } from "../../src/store/layout/window.ts";
import { blockRowKey, windowRows } from "../../src/store/slab/rows.ts";
import { firstWindowAfter, scanBlockRows } from "../../src/store/slab/slab-stores.ts";
import { KvBench } from "../support/store-parts.ts";

/** What a replica did behind a TTV; with `gap` it has packed the block away as expired. */
type Behind = "nothing" | "block" | "gap" | "window";
type Step = { stream: number; own: Behind; other: Behind };
type Timed = Step & { timeUs: number };

const behind = (...more: Behind[]) =>
  fc.constantFrom<Behind>("nothing", "nothing", "nothing", "block", "window", ...more);
const histories = fc
  .array(
    fc.record({ stream: fc.integer({ min: 1, max: 4 }), own: behind(), other: behind("gap") }),
    {
      minLength: 2,
      maxLength: 60,
      size: "max",
    },
  )
  .map((steps) => steps.map((step, at): Timed => ({ ...step, timeUs: at + 1 })));
const pageRows = fc.integer({ min: 1, max: 9 });

function slabOf(steps: readonly Timed[], who: "own" | "other", checkpointUs: number) {
  const stores = { blocks: [] as KvEntry[], index: [] as KvEntry[] };
  const open = new Map<number, OpenBlock>();
  let rows: BlockRow[] = [];
  const seal = (stream: number, how: Behind): void => {
    const { row: whole, value } = writeBlock(stream, open.get(stream)!);
    const row = how === "gap" ? { ...plainRow(whole), sizeBytes: gapSizes.expired } : whole;
    if (how !== "gap") stores.blocks.push([encodeBlockKey(row.lastTimeUs, stream), value]);
    stores.index.push([blockRowKey(stream, row.lastTimeUs), encodeBlockRow(row)]);
    rows.push(row);
    open.delete(stream);
  };
  for (const { stream, timeUs, [who]: how } of steps) {
    if (!open.has(stream)) open.set(stream, new OpenBlock());
    const ttv = { topic: `${stream}`, timeUs, publisher: "p", frame: Buffer.from(`${timeUs}`) };
    open.get(stream)!.append({ ...ttv, flags: 0, expiryUs: 0, expiryOffset: 0 }, []);
    if (how !== "nothing") seal(stream, how);
    if (how !== "window" && timeUs !== checkpointUs) continue;
    for (const each of [...open.keys()]) seal(each, "block");
    stores.index.push(...windowRows({ untilUs: timeUs, rows }));
    rows = [];
  }
  return stores;
}

function pagesFrom(stores: ReturnType<typeof slabOf>, rowsMax: number): SlabPages {
  return async (store, after = Buffer.alloc(0)) => {
    const rest = stores[store].filter(([key]) => key.compare(after) > 0);
    rest.sort(([one], [other]) => one.compare(other));
    return { rows: rest.slice(0, rowsMax), isEnd: rest.length <= rowsMax };
  };
}

function joinOf(steps: readonly Timed[], borderUs: number, untilUs: number, rowsMax = 5): SlabJoin {
  const counted = steps.slice(0, untilUs);
  const streams = counted.map(({ stream }) => {
    const ttvs = counted.filter((step) => step.stream === stream).length;
    return [stream, { ttvs, sizeBytes: 0, structure: [`${stream}`], dollar: false }] as const;
  });
  return {
    own: pagesFrom(slabOf(steps, "own", borderUs), rowsMax),
    other: pagesFrom(slabOf(steps, "other", untilUs), rowsMax),
    generation: { layout: "log-v2", streams: new Map(streams) } as unknown as Generation,
    borderUs,
    untilUs,
  };
}

/** The index is made twice, as by a try that was cut off and the next. */
async function joined(join: SlabJoin) {
  const bench = new KvBench(1);
  const blocks = await bench.openKv("blocks");
  const [first, index] = [await bench.openKv("first"), await bench.openKv("second")];
  const work = async () => {
    const border = await copyOwnBlocks(join, blocks);
    const above: SlabPages = (store, after) => join.other(store, after ?? border);
    for await (const rows of pagesOf(above, "blocks")) await putRows(blocks, rows);
    await joinIndex(join, { blocks, index: first });
    await joinIndex(join, { blocks, index });
    const rows: BlockRow[] = [];
    await scanBlockRows(index, (row) => rows.push(row));
    const times: number[] = [];
    for (const row of rows.filter((each) => gapOf(each) === undefined)) {
      const value = (await blocks.get(encodeBlockKey(row.lastTimeUs, row.stream)))!;
      const block = decodeBlock(value);
      expect(writeBlock(row.stream, block).row).toMatchObject({ ...row, sizeBytes: value.length });
      for (let at = 0; at < block.count; at++) times.push(Number(block.frame(at).toString()));
    }
    const listed: BlockRow[] = [];
    for (let afterUs = 0; ;) {
      const window = await firstWindowAfter(index, afterUs);
      if (window === undefined) return { rows, times, listed };
      for (const row of window.rows) expect(row.firstTimeUs).toBeGreaterThan(afterUs);
      listed.push(...window.rows);
      afterUs = window.untilUs;
    }
  };
  return bench.run(work());
}

const byTime = (one: BlockRow, other: BlockRow) => one.lastTimeUs - other.lastTimeUs;

test("a joined slab has each TTV once, in a block or counted by a gap, and each row in one window", async () => {
  await fc.assert(
    fc.asyncProperty(histories, fc.nat(), fc.nat(), pageRows, async (steps, one, two, rowsMax) => {
      const ends = [one, two].map((each) => 1 + (each % steps.length));
      const [borderUs, untilUs] = [Math.min(...ends), Math.max(...ends)];
      const { rows, times, listed } = await joined(joinOf(steps, borderUs, untilUs, rowsMax));
      const gaps = rows.filter((row) => gapOf(row) !== undefined);
      const gone = gaps.flatMap(({ stream, firstTimeUs, lastTimeUs, count }) => {
        expect(firstTimeUs).toBeGreaterThan(borderUs);
        const span = steps.slice(firstTimeUs - 1, lastTimeUs);
        const within = span.filter((step) => step.stream === stream);
        expect(within).toHaveLength(count);
        return within.map(({ timeUs }) => timeUs);
      });
      const all = steps.slice(0, untilUs).map(({ timeUs }) => timeUs);
      expect([...times, ...gone].sort((a, b) => a - b)).toEqual(all);
      expect(listed.sort(byTime)).toEqual(rows.map(plainRow).sort(byTime));
    }),
    { numRuns: 300 },
  );
});

const plain = Array.from({ length: 200 }, (_, at): Timed => {
  return { stream: 1 + (at % 2), timeUs: at + 1, own: "nothing", other: "window" };
});

test("of the other's rows below the border hardly any are asked for", async () => {
  const join = joinOf(plain, 196, 200);
  let given = 0;
  const other: SlabPages = async (store, after) => {
    const page = await join.other(store, after);
    given += page.rows.length;
    return page;
  };
  await joined({ ...join, other });
  // Of 600; the index is made twice.
  expect(given).toBeLessThan(60);
});

test("slabs of two histories are not joined", async () => {
  const { own } = joinOf(plain.toSpliced(7, 1), 100, 200);
  await expect(joined({ ...joinOf(plain, 100, 200), own })).rejects.toThrow("stream 2 is off by");
});

test.each<[string, (own: ReturnType<typeof slabOf>) => unknown, string]>([
  ["a block that is missing", ({ blocks }) => blocks.shift(), "blocks here are damaged"],
  [
    "a block that has rotted",
    ({ blocks }) => blocks[0]![1].fill(7, 9, 12),
    "blocks here are damaged",
  ],
  ["no window up to the border", ({ index }) => index.pop(), "the windows here"],
])("an own part with %s is not joined", async (_, damage, reason) => {
  const own = slabOf(plain, "own", 100);
  damage(own);
  const join = { ...joinOf(plain, 100, 200), own: pagesFrom(own, 5) };
  await expect(joined(join)).rejects.toThrow(reason);
});
