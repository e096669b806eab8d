// A slab made of two: this replica's blocks up to its own checkpoint, the border, and another's from
// there on (docs/decisions/091-copies.md). No block here lies on both sides of the border; those of the
// other that do are cut, and their rows and windows with them.
//
// Keeps: each stream of the result counts as many TTVs as the other's generation says, or there is no
// result; every step can be repeated on what a try before has left.

import { isCodedError } from "../../base/index.ts";
import type { KvEntry } from "../../kv/index.ts";
import type { Generation } from "../core/generations.ts";
import type { DurableKv } from "../durable-kv.ts";
import { decodeBlock, isBlockIntact } from "../layout/block.ts";
import { type BlockRow, encodeBlockKey, gapOf, writeBlock } from "../layout/index-row.ts";
import { OpenBlock } from "../layout/open-block.ts";
import { indexAfter, type TtvBatch, ttvAt } from "../layout/ttv-view.ts";
import { decodeWindowPart, encodeWindow } from "../layout/window.ts";
import { rowCorrupt } from "../rows.ts";
import { hasWindows } from "../slab/layouts.ts";
import {
  blockRowKey,
  parseBlockRow,
  parseWindowKey,
  slabPrefix,
  windowRange,
} from "../slab/rows.ts";
import type { SlabPair } from "../slab/slab-parts.ts";
import { writeBlockRows } from "../slab/slab-stores.ts";
import { pagesOf, putRows, type SlabPages } from "./copy-source.ts";

export type SlabJoin = {
  readonly own: SlabPages;
  readonly other: SlabPages;
  /** Of the checkpoint here. */
  readonly borderUs: number;
  /** Of the other's checkpoint, and its row of the generation as of then. */
  readonly untilUs: number;
  readonly generation: Generation;
};

/**
 * Puts the blocks that are here into `blocks`, unsynced. Resolves with the key behind which those of
 * the other begin. @throws STORE_ROW_CORRUPT: one is damaged or missing; what pages and stores throw.
 */
export async function copyOwnBlocks(join: SlabJoin, blocks: DurableKv): Promise<Buffer> {
  const { own, borderUs } = join;
  const border = encodeBlockKey(borderUs, 0xffff_ffff);
  let missing = 0;
  for await (const rows of pagesOf(own, "index")) {
    for (const [key, value] of rows) {
      if (key[0] === slabPrefix.block && parseBlockRow(key, value).lastTimeUs <= borderUs)
        missing++;
    }
  }
  for await (const page of pagesOf(own, "blocks")) {
    const rows = page.filter(([key]) => border.compare(key) > 0);
    await putRows(blocks, rows);
    missing -= rows.filter(([, value]) => isBlockIntact(value)).length;
    if (rows.length < page.length) break;
  }
  if (missing !== 0) throw misfit("blocks here are damaged, or not those that their rows say");
  return border;
}

/**
 * Fills an empty `index`, and cuts `blocks`; nothing is synced.
 * @throws STORE_ROW_CORRUPT: the two do not go together; what the pages and the stores throw.
 */
export async function joinIndex(join: SlabJoin, target: SlabPair): Promise<void> {
  await new IndexJoin(join, target).run();
}

type WindowPart = { readonly key: Buffer; readonly untilUs: number; readonly rows: BlockRow[] };

class IndexJoin {
  readonly #join: SlabJoin;
  readonly #blocks: DurableKv;
  readonly #index: DurableKv;
  /** By stream: TTVs that no row counts yet. */
  readonly #lacking = new Map<number, number>();
  /** Of the other, beginning at or below the border: one block of a stream at most, and gaps. */
  readonly #straddling: BlockRow[] = [];
  /** Those that list such a row, or one below the border. */
  readonly #parts: WindowPart[] = [];
  /** Own rows that are in no own window. */
  #unlisted = 0;

  constructor(join: SlabJoin, { blocks, index }: SlabPair) {
    this.#join = join;
    this.#blocks = blocks;
    this.#index = index;
    for (const [stream, { ttvs }] of join.generation.streams) this.#lacking.set(stream, ttvs);
  }

  async run(): Promise<void> {
    const { own, other, generation } = this.#join;
    for await (const rows of pagesOf(own, "index")) {
      await putRows(
        this.#index,
        rows.filter((row) => this.#takeOwn(row)),
      );
    }
    if (hasWindows(generation.layout) && this.#unlisted !== 0) {
      throw misfit("the windows here do not list just the blocks up to the border");
    }
    for await (const rows of pagesOf(other, "index", (key) => this.#skipFrom(key))) {
      await putRows(
        this.#index,
        rows.filter((row) => this.#takeOther(row)),
      );
    }
    const cut = await this.#cutStraddling();
    for (const [stream, count] of this.#lacking) {
      if (count !== 0) throw misfit(`stream ${stream} is off by ${-count} TTVs`);
    }
    await writeBlockRows(this.#index, cut);
    await this.#cutWindows(cut);
  }

  #takeOwn([key, value]: KvEntry): boolean {
    const { borderUs } = this.#join;
    if (key[0] === slabPrefix.window) {
      const { untilUs } = parseWindowKey(key);
      if (untilUs <= borderUs) this.#unlisted -= decodeWindowPart(untilUs, value).length;
      return untilUs <= borderUs;
    }
    if (key[0] !== slabPrefix.block) return false;
    const row = parseBlockRow(key, value);
    if (row.lastTimeUs > borderUs) return false;
    this.#unlisted++;
    this.#count(row);
    return true;
  }

  /** False also for what is held back to be cut. */
  #takeOther([key, value]: KvEntry): boolean {
    const { borderUs } = this.#join;
    if (key[0] === slabPrefix.block) {
      const row = parseBlockRow(key, value);
      if (!this.#isWanted(row.lastTimeUs)) return false;
      if (row.firstTimeUs > borderUs) this.#count(row);
      else this.#straddling.push(row);
      return row.firstTimeUs > borderUs;
    }
    if (key[0] !== slabPrefix.window) return true;
    const { untilUs } = parseWindowKey(key);
    if (!this.#isWanted(untilUs)) return false;
    const rows = decodeWindowPart(untilUs, value);
    const isAbove = rows.every((row) => row.firstTimeUs > borderUs);
    if (!isAbove) this.#parts.push({ key, untilUs, rows });
    return isAbove;
  }

  #isWanted(timeUs: number): boolean {
    return timeUs > this.#join.borderUs && timeUs <= this.#join.untilUs;
  }

  /** Where a page ends below the border, the next begins above it. */
  #skipFrom([key, value]: KvEntry): Buffer {
    const { borderUs } = this.#join;
    if (key[0] === slabPrefix.block) {
      const { stream, lastTimeUs } = parseBlockRow(key, value);
      return blockRowKey(stream, Math.max(lastTimeUs, borderUs));
    }
    const isBelow = key[0] === slabPrefix.window && parseWindowKey(key).untilUs <= borderUs;
    return isBelow ? windowRange(borderUs).gt : key;
  }

  #count({ stream, count }: BlockRow): void {
    this.#lacking.set(stream, (this.#lacking.get(stream) ?? 0) - count);
  }

  /** Gaps come last: of what they count, only that is gone which is nowhere else. */
  async #cutStraddling(): Promise<BlockRow[]> {
    const cut: BlockRow[] = [];
    const add = (row: BlockRow): void => {
      cut.push(row);
      this.#count(row);
    };
    for (const row of this.#straddling) {
      if (gapOf(row) === undefined) add(await this.#cutBlock(row));
    }
    for (const row of this.#straddling) {
      if (gapOf(row) === undefined) continue;
      const count = Math.min(row.count, this.#lacking.get(row.stream) ?? 0);
      if (count > 0) add({ ...row, firstTimeUs: this.#join.borderUs + 1, count });
    }
    return cut;
  }

  async #cutBlock({ stream, lastTimeUs }: BlockRow): Promise<BlockRow> {
    const key = encodeBlockKey(lastTimeUs, stream);
    const block = decodeIntact(await this.#blocks.get(key));
    const structure = this.#join.generation.streams.get(stream)?.structure;
    if (structure === undefined || block?.timeUs(block.count - 1) !== lastTimeUs) {
      throw misfit(`the block of stream ${stream} up to ${lastTimeUs} cannot be cut`);
    }
    const rest = new OpenBlock();
    for (let at = indexAfter(block, this.#join.borderUs); at < block.count; at++) {
      rest.append(ttvAt(block, structure, at), block.varying(block.topicId(at)));
    }
    const { row, value } = writeBlock(stream, rest);
    await putRows(this.#blocks, [[key, value]]);
    return row;
  }

  async #cutWindows(cut: readonly BlockRow[]): Promise<void> {
    const nameOf = ({ stream, lastTimeUs }: BlockRow): string => `${stream}:${lastTimeUs}`;
    const named = new Map(cut.map((row) => [nameOf(row), row]));
    for (const { key, untilUs, rows } of this.#parts) {
      const above = rows.flatMap((row) =>
        row.firstTimeUs > this.#join.borderUs ? row : (named.get(nameOf(row)) ?? []),
      );
      const [part] = encodeWindow({ untilUs, rows: above });
      if (part !== undefined) await putRows(this.#index, [[key, part[1]]]);
    }
  }
}

function decodeIntact(bytes: Buffer | undefined): TtvBatch | undefined {
  try {
    return bytes === undefined ? undefined : decodeBlock(bytes);
  } catch (error) {
    if (!isCodedError(error, "STORE_BLOCK_CORRUPT")) throw error;
    return undefined;
  }
}

function misfit(reason: string): Error {
  return rowCorrupt("joined slab", reason);
}
