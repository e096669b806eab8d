// The clock of wills and session expiries: absolute, so that it goes on over a restart, and
// monotonic while the broker runs, so that a step of the wall clock ends no session. The next
// start goes by the wall clock again: see `forNextStartUs`.
//
// On a cluster other nodes judge by the times that this one has written, whenever they were started.
// There it follows the steps of their agreed clock, a large one with the grace of a start
// (docs/decisions/111-clocks-that-jump.md).

import type { Clock } from "../base/index.ts";
import { effectiveUs } from "./core/deadline.ts";

/** Deadlines are given in seconds: less is no step. */
const offUsMax = 1_000_000;
/** A machine may be set by so much alone, and so often that a grace for each would never end. */
const smallStepUsMax = 10_000_000;

export class Timeline {
  readonly #clock: Clock;
  readonly #graceUs: number;
  readonly #isShared: boolean;
  #setUs: number;
  #setMs: number;
  #graceBeginUs: number;
  /** Start of this process, wall microseconds: also its boot number. */
  readonly startedUs: number;

  constructor(clock: Clock, terms: { readonly graceMs: number; readonly isShared: boolean }) {
    this.#clock = clock;
    this.#graceUs = terms.graceMs * 1000;
    this.#isShared = terms.isShared;
    this.#setMs = clock.elapsedMs();
    this.#setUs = clock.wallUs();
    this.#graceBeginUs = this.#setUs;
    this.startedUs = this.#setUs;
  }

  nowUs(): number {
    const nowMs = this.#clock.elapsedMs();
    const nowUs = this.#setUs + Math.floor((nowMs - this.#setMs) * 1000);
    const wallUs = this.#isShared ? this.#clock.wallUs() : nowUs;
    const offUs = Math.abs(wallUs - nowUs);
    if (offUs <= offUsMax) return nowUs;
    if (offUs > smallStepUsMax) this.#graceBeginUs = wallUs;
    this.#setMs = nowMs;
    this.#setUs = wallUs;
    return wallUs;
  }

  /**
   * A time of this clock as it is to be stored. Behind a step forward, or a sleep of the machine,
   * the next start would take it for so much longer ago. A step back only lets it look later.
   */
  forNextStartUs(timeUs: number): number {
    if (this.#isShared) return timeUs;
    const behindUs = this.#clock.wallUs() - this.nowUs();
    return behindUs > offUsMax ? timeUs + behindUs : timeUs;
  }

  /** The start, or the last large step that `nowUs` has followed. */
  get graceBeginUs(): number {
    return this.#graceBeginUs;
  }

  get graceEndUs(): number {
    return this.#graceBeginUs + this.#graceUs;
  }

  /** A deadline has passed and counts. */
  hasPassed(dueUs: number): boolean {
    return this.nowUs() >= effectiveUs(dueUs, this.#graceBeginUs, this.#graceUs);
  }
}
