// Decoded blocks under one byte budget, shared by all readers. A block that several readers need
// at once is read once. Blocks that are not on disk yet never enter: they would push out what was
// just read.
//
// A long drain comes back to none of its blocks, and to keep them costs a full collection of the heap
// for each filling. So once nobody has come back during a whole filling, only the newest are kept, and
// of the others their names: who asks for one of these ends that (docs/decisions/149-drains.md).

import { type Counters, createCounters, createLru, type Lru, Queue } from "../../base/index.ts";
import type { TtvBatch } from "../layout/ttv-view.ts";
import { RowPageBudget } from "./row-pages.ts";

/** A batch that is wholly in memory, with what it costs. */
export type CachedBatch = TtvBatch & { readonly memoryBytes: number };

export const blockCacheCounterHelp = {
  blocksRead: "blocks read from disk",
  blocksShared: "blocks answered from the cache or from a read under way",
  blocksDropped: "blocks that the cache let go early, since no reader had come back for any",
  rowPagesEvicted: "pages of index rows that a full cache forgot",
};

/** Of the budget: what readers that go together have read ahead, and lag behind each other. */
const newestShare = 1 / 8;

type Entry = {
  /** Undefined where only its name is kept. */
  batch: CachedBatch | undefined;
  readonly sizeBytes: number;
  isNew: boolean;
};

type Read = { reading: Promise<CachedBatch> | undefined };

/** Also what is evicted: it may still be queued among the newest. */
function empty(entry: Entry): void {
  entry.batch = undefined;
}

export class BlockCache {
  readonly counters: Counters<typeof blockCacheCounterHelp> = createCounters(blockCacheCounterHelp);
  /** For the rows that lead to blocks, beside `bytesMax`. */
  readonly rowBudget = new RowPageBudget(this.counters);
  readonly #bytesMax: number;
  readonly #cache: Lru<Entry>;
  readonly #newest = new Queue<Entry>();
  #newestBytes = 0;
  /** Read since somebody has asked for a block that was no longer among the newest. */
  #drainedBytes = 0;
  /** Each is emptied at its end: a dead table of the map would keep its block. */
  readonly #reads = new Map<string, Read>();

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax;
    this.#cache = createLru(bytesMax, (entry) => entry.sizeBytes, empty);
  }

  /** At most: a name counts as its block. */
  get sizeBytes(): number {
    return this.#cache.sizeBytes;
  }

  /** Part of what was asked for that somebody else had read, since the start; 0 to 1. */
  get sharingRatio(): number {
    const { blocksRead, blocksShared } = this.counters;
    return blocksShared === 0 ? 0 : blocksShared / (blocksRead + blocksShared);
  }

  /** The cached batch, or a read of it. `key` is unique for the bytes read, for ever. */
  get(key: string, read: () => Promise<CachedBatch>): CachedBatch | Promise<CachedBatch> {
    const cached = this.#cache.get(key);
    if (cached?.isNew === false) this.#drainedBytes = 0;
    if (cached?.batch !== undefined) {
      this.counters.blocksShared++;
      return cached.batch;
    }
    const underway = this.#reads.get(key)?.reading;
    if (underway !== undefined) {
      this.counters.blocksShared++;
      return underway;
    }
    this.counters.blocksRead++;
    const reading = read()
      .then((batch) => {
        this.#add(key, batch);
        return batch;
      })
      .finally(() => {
        slot.reading = undefined;
        this.#reads.delete(key);
      });
    const slot: Read = { reading };
    this.#reads.set(key, slot);
    return reading;
  }

  #add(key: string, batch: CachedBatch): void {
    const entry: Entry = { batch, sizeBytes: batch.memoryBytes, isNew: true };
    this.#cache.set(key, entry);
    this.#newest.push(entry);
    this.#newestBytes += entry.sizeBytes;
    this.#drainedBytes += entry.sizeBytes;
    while (this.#newestBytes > newestShare * this.#bytesMax) {
      const oldest = this.#newest.shift() as Entry;
      this.#newestBytes -= oldest.sizeBytes;
      oldest.isNew = false;
      if (this.#drainedBytes <= this.#bytesMax) continue;
      empty(oldest);
      this.counters.blocksDropped++;
    }
  }
}
