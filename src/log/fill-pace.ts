// When the next step of filling a segment with zeros is taken. A step holds up the flushes beside it
// for milliseconds, so the sixty steps of a segment are spread out instead of taken in a row.
//
// Keeps: the next segment is whole when the current one is half used, and at once where the log is
// quiet or somebody waits for it.

import type { Clock } from "../base/index.ts";

/** Steps that wait for nothing: a small segment is not worth a timer. */
export const unpacedSteps = 4;
/** Without a flush for so long the log is quiet, and not waiting for a slow disk. */
const quietMs = 100;
/** The fill goes so many times as fast as the log. */
const lead = 2;

/** Of one segment. */
export class FillPace {
  readonly #clock: Clock;
  #filledShare = 0;
  #usedShare = 0;
  #isBusy = false;
  #isHurried = false;
  #endPause: (() => void) | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** A flush has brought the current segment to this share of its size. */
  noteFlush(usedShare: number): void {
    this.#usedShare = usedShare;
    this.#isBusy = true;
    if (!this.#isAhead()) this.#endPause?.();
  }

  /** No more pauses. */
  hurry(): void {
    this.#isHurried = true;
    this.#endPause?.();
  }

  /** Resolves when the step behind this share of the segment is due. */
  async due(filledShare: number): Promise<void> {
    this.#filledShare = filledShare;
    while (this.#isBusy && this.#isAhead() && !this.#isHurried) {
      this.#isBusy = false;
      await this.#pause();
      this.#endPause = undefined;
    }
  }

  #isAhead(): boolean {
    return this.#filledShare > lead * this.#usedShare;
  }

  #pause(): Promise<void> {
    return new Promise((resolve) => {
      const cancel = this.#clock.schedule(quietMs, resolve);
      this.#endPause = () => {
        cancel();
        resolve();
      };
    });
  }
}
