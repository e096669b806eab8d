// What waits in memory for sessions and groups that keep nothing: limits of each queue, and one of all
// together (docs/decisions/128-memory-queues.md). What happens at the brim is up to a queue's owner.
//
// Keeps: a message counts once, however many queues hold it. Above the total the longest queues give
// way, whichever has grown last: who does not read cannot have those ended who hold less.

import type { Ttv } from "../../store/index.ts";
import { keptBytes } from "./kept-message.ts";
import { SlabWatch } from "./slab-watch.ts";

export type MemoryQueueLimits = {
  readonly memoryQueueMax: number;
  readonly memoryQueueBytesMax: number;
  readonly memoryQueueTotalBytesMax: number;
};

/** Of the heap: a place in a queue, at most. */
export const placeBytes = 112;
/** Of a subscription identifier, in an array that grew by pushes. */
const identifierBytes = 12;
/** Of the total, after a relief: the next search for the longest queues is far away. */
export const relievedShare = 3 / 4;
/** Of a limit. The rest has to last while a burst of its client is read. */
const fillingShare = 1 / 16;

/** Of a node. */
export class MemoryQueues {
  readonly limits: MemoryQueueLimits;
  sizeBytes = 0;
  /** Those that hold something. */
  readonly holders = new Set<QueueAccount>();
  readonly #places = new Map<Ttv, number>();
  readonly #slabs = new SlabWatch(() => this.#places.keys());
  #isRelieving = false;

  constructor(limits: MemoryQueueLimits) {
    this.limits = limits;
  }

  count(message: Ttv, identifierCount: number, places: 1 | -1): void {
    const before = this.#places.get(message) ?? 0;
    const after = before + places;
    if (after === 0) this.#places.delete(message);
    else this.#places.set(message, after);
    const isAlone = before === 0 || after === 0;
    const sharedBytes = isAlone ? keptBytes(message) : 0;
    this.sizeBytes += places * (placeBytesOf(identifierCount) + sharedBytes);
    if (before === 0) this.#slabs.added(message, this.#places.size);
  }

  /** May end any session in memory: call it where a delivery may end its own. */
  relieve(): void {
    const bytesMax = this.limits.memoryQueueTotalBytesMax;
    if (this.sizeBytes <= bytesMax || this.#isRelieving) return;
    this.#isRelieving = true;
    try {
      for (const queue of [...this.holders].sort((a, b) => b.heapBytes - a.heapBytes)) {
        while (queue.count > 0 && this.sizeBytes > relievedShare * bytesMax) queue.giveWay();
      }
    } finally {
      this.#isRelieving = false;
    }
  }
}

/** Of one queue. REQUIRES: all that is added came from `keepMessage`, and is removed. */
export class QueueAccount {
  count = 0;
  /** Of its frames. */
  sizeBytes = 0;
  /** As if no other queue held its messages. */
  heapBytes = 0;
  /** REQUIRES: removes at least one message. */
  readonly giveWay: () => void;
  readonly #all: MemoryQueues;

  constructor(all: MemoryQueues, giveWay: () => void) {
    this.#all = all;
    this.giveWay = giveWay;
  }

  add(message: Ttv, identifierCount = 0): void {
    if (this.count++ === 0) this.#all.holders.add(this);
    this.sizeBytes += message.frame.length;
    this.heapBytes += placeBytesOf(identifierCount) + keptBytes(message);
    this.#all.count(message, identifierCount, 1);
  }

  remove(message: Ttv, identifierCount = 0): void {
    if (--this.count === 0) this.#all.holders.delete(this);
    this.sizeBytes -= message.frame.length;
    this.heapBytes -= placeBytesOf(identifierCount) + keptBytes(message);
    this.#all.count(message, identifierCount, -1);
  }

  /** It holds something, and `fillingShare` of one of the limits is reached. */
  get isFillingUp(): boolean {
    const { limits, sizeBytes } = this.#all;
    const share = Math.max(
      this.count / limits.memoryQueueMax,
      this.sizeBytes / limits.memoryQueueBytesMax,
      sizeBytes / limits.memoryQueueTotalBytesMax,
    );
    return this.count > 0 && share >= fillingShare;
  }

  /** The limit of one queue that it is above, if any. One message may have any size. */
  limitPassed(): keyof MemoryQueueLimits | undefined {
    const { limits } = this.#all;
    if (this.count <= 1) return undefined;
    if (this.count > limits.memoryQueueMax) return "memoryQueueMax";
    return this.sizeBytes > limits.memoryQueueBytesMax ? "memoryQueueBytesMax" : undefined;
  }
}

function placeBytesOf(identifierCount: number): number {
  return placeBytes + identifierCount * identifierBytes;
}
