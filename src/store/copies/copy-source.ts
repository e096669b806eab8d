// What one replica of a shard gives to another that lacks it: the rows of its stores, page by page
// (docs/decisions/091-copies.md).
//
// Keeps: what is asked for twice is answered alike, so a copy goes on where it ended: rows of a slab up
// to a checkpoint never change, and of a map the entries behind the checkpoint make good whatever a
// page was too new for. Only the shard store is read in one piece.

import type { KvEntry } from "../../kv/index.ts";
import type { DurableKv } from "../durable-kv.ts";
import { storeErrors } from "../errors.ts";
import type { BlockRow } from "../layout/index-row.ts";
import type { TtvBatch } from "../layout/ttv-view.ts";
import type { SlabName } from "../slab/slab-name.ts";

/** Of the two stores of a slab. */
export type SlabStoreName = "blocks" | "index";

export type CopyPage = { readonly rows: readonly KvEntry[]; readonly isEnd: boolean };

/** Of one slab of one replica. */
export type SlabPages = (store: SlabStoreName, after: Uint8Array | undefined) => Promise<CopyPage>;

/** The TTVs of a block, by what is the same at all replicas. */
export type WantedBlock = Pick<BlockRow, "stream" | "firstTimeUs" | "lastTimeUs" | "count">;

/** Undefined when no other replica has it. @throws STORE_BLOCK_AWAITED while one has not said so. */
export type FetchBlock = (
  wanted: WantedBlock,
  isWhole: (bytes: Buffer) => boolean,
) => Promise<Buffer | undefined>;

export function isBlockOf(batch: TtvBatch, wanted: WantedBlock): boolean {
  if (batch.count !== wanted.count || batch.count === 0) return false;
  return (
    batch.timeUs(0) === wanted.firstTimeUs && batch.timeUs(batch.count - 1) === wanted.lastTimeUs
  );
}

/** Pages ascend by key; `after` is the last key that is known. All reject with STORE_COPY_GONE. */
export interface CopySource {
  /** Whose it is: pages of one slab from two replicas do not go together. */
  readonly id: string;
  /** All rows of the shard store, as of one checkpoint. */
  facts(): Promise<readonly KvEntry[]>;
  slab(slab: SlabName, store: SlabStoreName, after: Uint8Array | undefined): Promise<CopyPage>;
  /** It may leave out runs of rows with these digests (known-rows.ts). */
  map(after: Uint8Array | undefined, known?: readonly Buffer[]): Promise<CopyPage>;
  /** Of what a sealed slab holds: equal on all replicas, however their blocks are cut. */
  hash(generation: number): Promise<string>;
  /** Encoded; undefined where it is not whole there either. It rejects while that cannot be said. */
  block?(wanted: WantedBlock): Promise<Buffer | undefined>;
}

/** About as much as a page holds, and one row if it is larger. */
const pageBytesMax = 256 * 1024;
const pageRows = 64;

export function readPage(kv: DurableKv, after: Uint8Array | undefined): Promise<CopyPage> {
  return kv.steady(async () => {
    const cursor = await kv.cursor(after === undefined ? {} : { gt: after });
    const rows: KvEntry[] = [];
    try {
      for (let sizeBytes = 0; sizeBytes < pageBytesMax;) {
        const found = await cursor.next(pageRows);
        if (found.length === 0) return { rows, isEnd: true };
        for (const row of found) {
          rows.push(row);
          sizeBytes += row[0].length + row[1].length;
        }
      }
      return { rows, isEnd: false };
    } finally {
      await cursor.close();
    }
  });
}

/** All of one store; `nextAfter` may lead past rows that are not wanted. */
export async function* pagesOf(
  pages: SlabPages,
  store: SlabStoreName,
  nextAfter = ([key]: KvEntry): Uint8Array => key,
): AsyncGenerator<readonly KvEntry[]> {
  for (let after: Uint8Array | undefined; ;) {
    const { rows, isEnd } = await pages(store, after);
    yield rows;
    if (isEnd) return;
    const last = rows.at(-1);
    if (last !== undefined) after = nextAfter(last);
  }
}

export function putRows(kv: DurableKv, rows: readonly KvEntry[]): Promise<void> {
  return kv.write((batch) => {
    for (const [key, value] of rows) batch.put(key, value);
  });
}

export function sizeOfRows(rows: readonly KvEntry[]): number {
  return rows.reduce((sum, [key, value]) => sum + key.length + value.length, 0);
}

/** Of a shard that has nothing of this kind. */
export function gone(what: string): Promise<never> {
  return Promise.reject(storeErrors.copyGone({ what }));
}
