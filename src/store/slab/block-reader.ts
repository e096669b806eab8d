// Reads blocks through the shared cache. A damaged block does not stop its readers: its bytes are
// set aside in `quarantine/`. A replica gets it from another (docs/decisions/109-damaged-blocks.md);
// where nobody has it, the loss is counted and told to each reader that passes it.

import {
  type Counters,
  createCounters,
  type Disk,
  isCodedError,
  joinPath,
  type Logger,
  replaceFile,
  toError,
} from "../../base/index.ts";
import { type FetchBlock, isBlockOf } from "../copies/copy-source.ts";
import type { MissingReason } from "../core/missing.ts";
import { type Structure, varyingCount } from "../core/structure.ts";
import { decodeBlock } from "../layout/block.ts";
import type { BlockRow } from "../layout/index-row.ts";
import { LostBatch } from "../layout/lost-batch.ts";
import type { TtvBatch } from "../layout/ttv-view.ts";
import type { BlockCache, CachedBatch } from "../pools/block-cache.ts";
import type { ReadLine } from "../pools/read-line.ts";
import { RowPages } from "../pools/row-pages.ts";
import type { SlabStores } from "./slab-stores.ts";

export type BlockReaderParts = {
  readonly cache: BlockCache;
  readonly disk: Disk;
  readonly quarantineDir: string;
  readonly logger: Logger;
  readonly fetchBlock?: FetchBlock | undefined;
};

type Damage = {
  readonly reason: string;
  readonly bytes?: Buffer;
  /** LevelDB says so of a table. */
  readonly isOfStore?: true;
};

export const blockReaderCounterHelp = {
  fleetReadWaits: "reads of blocks that waited behind those of a fleet that catches up",
  blocksLost: "damaged or missing blocks that readers were told about",
  blocksFetched: "damaged or missing blocks that another replica gave",
  blocksNotReplaced: "fetched blocks that could not be written in the place of the damaged ones",
};

/** A write buffer of LevelDB, as log and as table. */
const replaceFreeBytesMin = 32 * 1024 * 1024;

/** Sixteen bits to a character: a path and decimals took 3 % of a drain to be made and hashed. */
function cacheKey({ serial }: SlabStores, { stream, lastTimeUs }: BlockRow): string {
  const [high, low] = [Math.floor(lastTimeUs / 2 ** 32), lastTimeUs | 0];
  return String.fromCharCode(
    serial,
    serial >> 16,
    stream,
    stream >> 16,
    high,
    high >> 16,
    low,
    low >> 16,
  );
}

export class BlockReader {
  readonly counters: Counters<typeof blockReaderCounterHelp>;
  readonly #parts: BlockReaderParts;
  /** The latest commit time of a block that it has found lost to damage; 0: none. */
  lostUs = 0;

  constructor(parts: BlockReaderParts, counters = createCounters(blockReaderCounterHelp)) {
    this.#parts = parts;
    this.counters = counters;
  }

  /** The same for one shard. At a replica reads reject with STORE_BLOCK_AWAITED if none answers. */
  among(fetchBlock: FetchBlock | undefined): BlockReader {
    return new BlockReader({ ...this.#parts, fetchBlock }, this.counters);
  }

  /** For one slab. */
  createRowPages(): RowPages {
    return new RowPages(this.#parts.cache.rowBudget);
  }

  /** With `line` it takes its turn there, unless it is in the cache or being read. */
  read(
    stores: SlabStores,
    structure: Structure,
    row: BlockRow,
    line?: ReadLine,
  ): TtvBatch | Promise<TtvBatch> {
    return this.#parts.cache.get(cacheKey(stores, row), () =>
      this.#load(stores, structure, row, line),
    );
  }

  readUncached(stores: SlabStores, structure: Structure, row: BlockRow): Promise<TtvBatch> {
    return this.#load(stores, structure, row);
  }

  /** What stands for a block that is gone. */
  gap(row: BlockRow, reason: MissingReason): LostBatch {
    if (reason === "damaged") this.noteLost(row.lastTimeUs);
    return new LostBatch(row, reason);
  }

  noteLost(timeUs: number): void {
    this.lostUs = Math.max(this.lostUs, timeUs);
  }

  /** Undefined where it is damaged; nobody is asked, and nobody told. */
  async readOwn(
    stores: SlabStores,
    structure: Structure,
    row: BlockRow,
  ): Promise<TtvBatch | undefined> {
    const found = await readBlock(stores, structure, row);
    return "reason" in found ? undefined : found;
  }

  async #load(
    stores: SlabStores,
    structure: Structure,
    row: BlockRow,
    line?: ReadLine,
  ): Promise<CachedBatch> {
    const read = () => readBlock(stores, structure, row);
    const found = await (line === undefined ? read() : line.run(row.lastTimeUs, read));
    if (!("reason" in found)) return found;
    const { bytes, reason } = found;
    const quarantinePath = bytes === undefined ? undefined : await this.#keep(stores, row, bytes);
    const { stream, firstTimeUs: fromUs, lastTimeUs: toUs, count } = row;
    const fields = { slab: stores.path, stream, fromUs, toUs, count, reason, quarantinePath };
    const given = await this.#parts.fetchBlock?.(row, (answer) => {
      const block = decoded(answer, structure);
      return !("reason" in block) && isBlockOf(block, row);
    });
    if (given === undefined) {
      this.counters.blocksLost++;
      this.#parts.logger.error("store.block_lost", fields);
      return this.gap(row, "damaged");
    }
    this.counters.blocksFetched++;
    this.#parts.logger.warn("store.block_fetched", fields);
    // A write into damaged tables might end the store; its next opening leaves them out.
    const mending = found.isOfStore ? stores.suspectBlocks() : this.#replace(stores, row, given);
    mending.catch(() => this.counters.blocksNotReplaced++); // it is fetched again
    return decodeBlock(given, varyingCount(structure));
  }

  /** A write that fails would hold up all readers of the slab until it succeeds. */
  async #replace(stores: SlabStores, row: BlockRow, bytes: Buffer): Promise<void> {
    const { freeBytes } = await this.#parts.disk.space(stores.path);
    if (freeBytes >= replaceFreeBytesMin) await stores.replaceBlock(row, bytes);
    else this.counters.blocksNotReplaced++;
  }

  /** A copy that fails, on a full volume maybe, must not keep readers from going on. */
  async #keep(stores: SlabStores, row: BlockRow, bytes: Buffer): Promise<string | undefined> {
    const { disk, quarantineDir, logger } = this.#parts;
    const parts = stores.path.split("/").slice(-3);
    const path = joinPath(quarantineDir, [...parts, row.stream, row.lastTimeUs].join("-"));
    try {
      await disk.makeDir(quarantineDir);
      if (!(await disk.exists(path))) await replaceFile(disk, path, bytes);
      return path;
    } catch (error) {
      logger.warn("store.quarantine_failed", { path, reason: toError(error).message });
      return undefined;
    }
  }
}

async function readBlock(
  stores: SlabStores,
  structure: Structure,
  row: BlockRow,
): Promise<CachedBatch | Damage> {
  let bytes: Buffer | undefined;
  try {
    bytes = await stores.readBlock(row);
  } catch (error) {
    if (!isCodedError(error, "KV_CORRUPT")) throw error;
    return { reason: error.message, isOfStore: true };
  }
  return bytes === undefined ? { reason: "it is missing" } : decoded(bytes, structure);
}

function decoded(bytes: Buffer, structure: Structure): CachedBatch | Damage {
  try {
    return decodeBlock(bytes, varyingCount(structure));
  } catch (error) {
    if (!isCodedError(error, "STORE_BLOCK_CORRUPT")) throw error;
    return { reason: error.message, bytes };
  }
}
