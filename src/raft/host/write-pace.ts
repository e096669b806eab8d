// How long the writes of a node take when they do end: a disk that is slow does not hang.
//
// Keeps: one write that took long changes nothing, however many groups have waited for it; two in a
// row do, and one that is quick again takes it back.

/** A write may wait for the one before it, and a vote is two syncs. */
const timesUsual = 3;
/** Beyond it nobody's client waits any more: another member is tried. */
const allowedMsMax = 30_000;

export class WritePace {
  /** Of the last two writes of which one began behind the end of the other. */
  #tookMs = 0;
  #beforeMs = 0;
  #endMs = Number.NEGATIVE_INFINITY;

  ended(sinceMs: number, nowMs: number): void {
    if (sinceMs < this.#endMs) return;
    this.#endMs = nowMs;
    this.#beforeMs = this.#tookMs;
    this.#tookMs = nowMs - sinceMs;
  }

  /** A write that is no older is as usual here. */
  get allowedMs(): number {
    return Math.min(timesUsual * Math.min(this.#tookMs, this.#beforeMs), allowedMsMax);
  }
}
