// Reads of one slab's blocks for readers that want little of each. A fleet of these goes through the
// same blocks; spread over more than the cache holds, each would read them for itself. So the oldest
// block goes first: who is ahead waits, and who is behind runs through the cache up to it
// (docs/decisions/173-fleets-that-catch-up.md).
//
// Keeps: every fourth read is the one that has waited longest, so that none waits for ever. The cache
// asks for a block once, so a line is no longer than its slab has blocks.
// REQUIRES: no two blocks end at the same time, as in a slab.

import { firstAfter } from "../core/by-time.ts";

/** Under way at once: what one reader reads ahead in a stream. */
export const lineReadsMax = 8;
/** With sixteen a fleet was hardly quicker. */
const fairEvery = 4;

type Waiting = { readonly timeUs: number; readonly start: () => void };

export class ReadLine {
  readonly #counters: { fleetReadWaits: number };
  readonly #onStart: () => void;
  /** The same twice: as they came, and by the times of their blocks. */
  readonly #byArrival = new Set<Waiting>();
  readonly #byTime: Waiting[] = [];
  #underway = 0;
  #picks = 0;

  /** `onStart`: one that has waited begins. */
  constructor(counters: { fleetReadWaits: number }, onStart: () => void) {
    this.#counters = counters;
    this.#onStart = onStart;
  }

  /** Runs `read`, of the block that ends at `timeUs`, now or in its turn. */
  run<T>(timeUs: number, read: () => Promise<T>): Promise<T> {
    if (this.#underway < lineReadsMax) return this.#start(read);
    this.#counters.fleetReadWaits++;
    return new Promise((resolve) => {
      const waiting = { timeUs, start: () => resolve(this.#start(read)) };
      this.#byArrival.add(waiting);
      this.#byTime.splice(firstAfter(this.#byTime, timeUs, timeOf), 0, waiting);
    });
  }

  /** Somebody who stands in no line needs this block too: if its read waits, it begins now. */
  hurry(timeUs: number): void {
    const waiting = this.#byTime[firstAfter(this.#byTime, timeUs - 1, timeOf)];
    if (waiting?.timeUs === timeUs) this.#admit(waiting);
  }

  #start<T>(read: () => Promise<T>): Promise<T> {
    this.#underway++;
    return read().finally(() => {
      if (--this.#underway >= lineReadsMax) return;
      const [next] = ++this.#picks % fairEvery === 0 ? this.#byArrival : this.#byTime;
      if (next !== undefined) this.#admit(next);
    });
  }

  #admit(waiting: Waiting): void {
    this.#byArrival.delete(waiting);
    const from = firstAfter(this.#byTime, waiting.timeUs - 1, timeOf);
    this.#byTime.splice(this.#byTime.indexOf(waiting, from), 1);
    this.#onStart();
    waiting.start();
  }
}

const timeOf = (waiting: Waiting): number => waiting.timeUs;
