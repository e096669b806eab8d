// Overload, by how late the event loop is and how much memory is used. Level 1: no new connections.
// Level 2: QoS 0 messages are dropped too. What is acked is never touched: it slows down by itself.
//
// A level is reached when two looks in a row say so, and left when for a second the lag has been below
// half of its bound, and memory that has passed its own a tenth below that: one long step is no
// overload, and the edge does not flutter.
//
// What a burst has left does not go however long clients are kept out. Where memory stands still,
// garbage is collected, and if little is in use then, the rest counts no more: the allocator keeps
// it for the next burst (docs/decisions/178-kept-memory.md).

import type { Cancel, Clock } from "../../base/index.ts";

export type OverloadSettings = {
  /** Lateness of the event loop that counts as level 1; twice as much is level 2. */
  readonly lagMsMax: number;
  /** Memory of the process that counts as level 1; a tenth more is level 2. Infinity: any. */
  readonly memoryBytesMax: number;
};

export type OverloadLevel = 0 | 1 | 2;

const lookMs = 250;
const looksToEnter = 2;
const looksToLeave = 4;

/** Ten seconds: a burst that is still under way grows within them. */
const looksOfRest = 40;
/** Half way, so that what it frees is seen. */
const looksToCollect = 20;
/** Each half minute from then on: what was alive may have died, and an idle process never looks. */
const looksToCollectAgain = 120;
/** Garbage that is in use for a moment does not make kept memory count. */
const looksToForget = 8;
/** Of the bound. Memory that passes its peak by less stands still. */
const restShare = 0.01;
/** From here on the node itself is what fills the process. */
const usedShareMax = 0.75;
/** What is left when kept memory is taken off: low enough to end a level. */
const calmShare = 0.9;

export type MemoryGauges = {
  /** As the system counts the process. */
  residentBytes(): number;
  /** What objects, buffers and connections take. Infinity: not known. */
  usedBytes(): number;
  readonly collectGarbage?: (() => void) | undefined;
  /** From now on so much is taken for kept by the allocator. */
  kept(sizeBytes: number): void;
};

/** The memory of the process, without what nobody could give back. */
class CountedMemory {
  readonly #gauges: MemoryGauges;
  readonly #bytesMax: number;
  #keptBytes = 0;
  #restBytes = 0;
  #restLooks = 0;
  #usedLooks = 0;

  constructor(gauges: MemoryGauges, bytesMax: number) {
    this.#gauges = gauges;
    this.#bytesMax = bytesMax;
  }

  /** `level`: what memory has kept up until this look. */
  look(level: OverloadLevel): number {
    const residentBytes = this.#gauges.residentBytes();
    const surplusBytes = Math.max(0, residentBytes - calmShare * this.#bytesMax);
    const mayBeKept = surplusBytes > 0 && this.#gauges.usedBytes() < usedShareMax * this.#bytesMax;
    this.#usedLooks = mayBeKept ? 0 : this.#usedLooks + 1;
    this.#keptBytes = this.#usedLooks < looksToForget ? Math.min(this.#keptBytes, surplusBytes) : 0;
    const grows = residentBytes > this.#restBytes + restShare * this.#bytesMax;
    if (grows || level === 0) {
      this.#restBytes = residentBytes;
      this.#restLooks = 0;
    } else if (++this.#restLooks % looksToCollectAgain === looksToCollect) {
      this.#gauges.collectGarbage?.();
    } else if (this.#restLooks >= looksOfRest && mayBeKept) {
      this.#restLooks = 0;
      this.#keptBytes = surplusBytes;
      this.#gauges.kept(surplusBytes);
    }
    return residentBytes - this.#keptBytes;
  }
}

export class Overload {
  readonly #settings: OverloadSettings;
  readonly #clock: Clock;
  readonly #memory: CountedMemory;
  readonly #changed: (level: OverloadLevel, lagMs: number) => void;
  #level: OverloadLevel = 0;
  #seen: OverloadLevel = 0;
  /** What memory by itself keeps up: it may lie just below its bound for good. */
  #byMemory: OverloadLevel = 0;
  #looks = 0;
  #cancel: Cancel | undefined;

  constructor(
    settings: OverloadSettings,
    clock: Clock,
    gauges: MemoryGauges,
    changed: (level: OverloadLevel, lagMs: number) => void,
  ) {
    this.#settings = settings;
    this.#clock = clock;
    this.#memory = new CountedMemory(gauges, settings.memoryBytesMax);
    this.#changed = changed;
  }

  get level(): OverloadLevel {
    return this.#level;
  }

  start(): void {
    const dueMs = this.#clock.elapsedMs() + lookMs;
    this.#cancel = this.#clock.schedule(lookMs, () => {
      this.#look(this.#clock.elapsedMs() - dueMs);
      this.start();
    });
  }

  stop(): void {
    this.#cancel?.();
  }

  #look(lagMs: number): void {
    // A look at the process is a read of a file, four times a second: not where nothing depends on it.
    const isBounded = this.#settings.memoryBytesMax !== Number.POSITIVE_INFINITY;
    const memory = isBounded ? this.#memory.look(this.#byMemory) : 0;
    const above = this.#levelOf(lagMs, memory);
    const kept = Math.min(this.#byMemory, this.#level, this.#levelOf(0, memory * 1.1));
    this.#byMemory = Math.max(kept, this.#levelOf(0, memory)) as OverloadLevel;
    const below = Math.max(this.#byMemory, this.#levelOf(2 * lagMs, 0)) as OverloadLevel;
    let seen = this.#level;
    if (above > seen) seen = above;
    else if (below < seen) seen = below;
    // Looks that point the same way count together, for the nearest level that they name.
    const way = Math.sign(seen - this.#level);
    const isSameWay = way === Math.sign(this.#seen - this.#level);
    this.#looks = isSameWay ? this.#looks + 1 : 1;
    if (isSameWay && way * seen > way * this.#seen) seen = this.#seen;
    this.#seen = seen;
    if (seen === this.#level) return;
    if (this.#looks < (seen > this.#level ? looksToEnter : looksToLeave)) return;
    this.#level = seen;
    this.#changed(seen, lagMs);
  }

  #levelOf(lagMs: number, memoryBytes: number): OverloadLevel {
    const { lagMsMax, memoryBytesMax } = this.#settings;
    if (lagMs > 2 * lagMsMax || memoryBytes > 1.1 * memoryBytesMax) return 2;
    return lagMs > lagMsMax || memoryBytes > memoryBytesMax ? 1 : 0;
  }
}
