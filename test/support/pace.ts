// How fast clients go under faults. A fault must meet writes that are under way, so they go flat out
// around its moment; while the test waits for elections and time-outs a trickle shows as much. In the
// long suite they never rest.

import { setTimeout as sleep } from "node:timers/promises";
import { isLong } from "./amount.ts";

const restMs = 100;
/** All have woken by then. */
const beforeMs = 250;
/** The victim is chosen in it, and then falls behind. */
const behindMs = 350;

export class Pace {
  /** Flat out until the first `swell`. */
  #fullUntilMs = Number.POSITIVE_INFINITY;

  /** For a client, between two requests that were answered. */
  async rest(): Promise<void> {
    if (!isLong && performance.now() > this.#fullUntilMs) await sleep(restMs);
  }

  /** Waits so long for the next fault, and ends at full load. */
  async swell(ms: number): Promise<void> {
    this.#fullUntilMs = 0;
    await sleep(Math.max(0, ms - beforeMs));
    this.#fullUntilMs = Number.POSITIVE_INFINITY;
    await sleep(Math.min(ms, beforeMs));
    this.#fullUntilMs = performance.now() + behindMs;
  }
}
