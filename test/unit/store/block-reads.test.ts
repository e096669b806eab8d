// Reads of blocks that are under way (docs/decisions/152-stalled-readers.md).

import { setImmediate as turn } from "node:timers/promises";
import { expect, test } from "vitest";
import { type BlockRow, decodeBlockKey } from "../../../src/store/layout/index-row.ts";
import type { SlabPair } from "../../../src/store/slab/slab-parts.ts";
import { SlabStores } from "../../../src/store/slab/slab-stores.ts";

const large = 8 * 1024 * 1024;

/** A slab that is asked for so many blocks at once, and whose disk answers when it is told to. */
async function asked(count: number, sizeBytes: number) {
  const begun: number[] = [];
  const ends: Array<(error?: Error) => void> = [];
  const get = (key: Buffer) =>
    new Promise((resolve, reject) => {
      begun.push(decodeBlockKey(key).lastTimeUs);
      ends.push((error) => (error === undefined ? resolve(key) : reject(error)));
    });
  const kv = { get, close: async () => undefined };
  const pair = { blocks: kv, index: kv } as unknown as SlabPair;
  const stores = await SlabStores.open("slab", async () => pair);
  const reads = Array.from({ length: count }, (_, lastTimeUs) =>
    stores.readBlock({ stream: 0, lastTimeUs, sizeBytes } as BlockRow).then(
      () => "read",
      (error) => error.code,
    ),
  );
  const answer = (error?: Error) => {
    for (const end of ends.splice(0)) end(error);
    return turn();
  };
  return { stores, begun, answer, outcomes: Promise.all(reads) };
}

test("large blocks are read a few at a time, in order, also behind reads that fail", async () => {
  const { stores, begun, answer } = await asked(10, large);
  expect([begun, stores.counters.blockReadWaits]).toEqual([[0, 1], 8]);
  await answer(new Error("EIO"));
  await answer();
  expect(begun).toEqual([0, 1, 2, 3, 4, 5]);
});

test("small blocks are read together, beside a slab that hangs", async () => {
  await asked(10, large);
  expect((await asked(200, 64 * 1024)).begun).toHaveLength(200);
});

test("a slab rests when the reads that waited are done", async () => {
  const { stores, answer } = await asked(2, 2 * large);
  stores.rest();
  await answer();
  expect(stores.isResting).toBe(false);
  await answer();
  expect(stores.isResting).toBe(true);
});

test("reads that wait are told that their slab was closed", async () => {
  const { stores, answer, outcomes } = await asked(5, large);
  await stores.close();
  await answer();
  expect(await outcomes).toEqual(["read", "read", "KV_CLOSED", "KV_CLOSED", "KV_CLOSED"]);
});
