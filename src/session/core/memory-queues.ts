// What waits in memory for sessions and groups that keep nothing: limits of each queue, and one of all
// together (docs/decisions/128-memory-queues.md). What happens at the brim is up to a queue's owner.
//
// Keeps: a message counts once, however many queues hold it. Above half of the total a queue may have
// an equal share of that half, so that those who do not read meet the brim and others do not. One
// message is admitted whatever its size.

import type { Ttv } from "../../store/index.ts";

export type MemoryQueueLimits = {
  readonly memoryQueueMax: number;
  readonly memoryQueueBytesMax: number;
  readonly memoryQueueTotalBytesMax: number;
};

/** Of the heap, beside its frame: a place in a queue, and a message. */
const placeBytes = 112;
const messageBytes = 256;

/** Of a node. */
export class MemoryQueues {
  readonly limits: MemoryQueueLimits;
  sizeBytes = 0;
  /** Those that hold something. */
  queueCount = 0;
  readonly #places = new Map<Ttv, number>();

  constructor(limits: MemoryQueueLimits) {
    this.limits = limits;
  }

  count(message: Ttv, places: 1 | -1): void {
    const before = this.#places.get(message) ?? 0;
    const after = before + places;
    if (after === 0) this.#places.delete(message);
    else this.#places.set(message, after);
    const isAlone = before === 0 || after === 0;
    this.sizeBytes += places * (placeBytes + (isAlone ? messageBytes + message.frame.length : 0));
  }
}

/** Of one queue. REQUIRES: all that is added is removed. */
export class QueueAccount {
  count = 0;
  /** Of its frames. */
  sizeBytes = 0;
  readonly #all: MemoryQueues;

  constructor(all: MemoryQueues) {
    this.#all = all;
  }

  add(message: Ttv): void {
    if (this.count++ === 0) this.#all.queueCount++;
    this.sizeBytes += message.frame.length;
    this.#all.count(message, 1);
  }

  remove(message: Ttv): void {
    if (--this.count === 0) this.#all.queueCount--;
    this.sizeBytes -= message.frame.length;
    this.#all.count(message, -1);
  }

  /** The limit that it is above, if any. */
  limitPassed(): keyof MemoryQueueLimits | undefined {
    const { limits, sizeBytes: totalBytes, queueCount } = this.#all;
    if (this.count <= 1) return undefined;
    if (this.count > limits.memoryQueueMax) return "memoryQueueMax";
    if (this.sizeBytes > limits.memoryQueueBytesMax) return "memoryQueueBytesMax";
    const halfBytes = limits.memoryQueueTotalBytesMax / 2;
    if (totalBytes <= halfBytes) return undefined;
    const ownBytes = this.sizeBytes + this.count * (placeBytes + messageBytes);
    const isWithin = totalBytes <= 2 * halfBytes && ownBytes <= halfBytes / queueCount;
    return isWithin ? undefined : "memoryQueueTotalBytesMax";
  }
}
