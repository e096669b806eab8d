// How fast clients go under faults. A fault must meet writes that are under way, so they go flat out
// around its moment; while the test waits for elections and time-outs a trickle shows as much.

import { setTimeout as sleep } from "node:timers/promises";

const restMs = 200;
/** All have woken by then. */
const beforeMs = 220;
/** The victim falls behind. */
const behindMs = 130;

export class Pace {
  #fullUntilMs = 0;

  /** For a client, between two requests that were answered. */
  async rest(): Promise<void> {
    if (performance.now() > this.#fullUntilMs) await sleep(restMs);
  }

  /** Flat out until the next `swell`. */
  hurry(): void {
    this.#fullUntilMs = Number.POSITIVE_INFINITY;
  }

  /** Waits so long for the next fault, or until all have woken, and ends at full load. */
  async swell(ms: number): Promise<void> {
    this.#fullUntilMs = 0;
    await sleep(Math.max(0, ms - beforeMs));
    this.hurry();
    await sleep(beforeMs);
    this.#fullUntilMs = performance.now() + behindMs;
  }
}
