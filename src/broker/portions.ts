// How much of one client is read at a time (docs/decisions/052-portions.md).
//
// Catch-up outranks reading from publishers. A reader gets one window a turn of the event loop at best,
// and publishers, read to the end, bring many: one that has fallen behind would stay there. So while
// readers catch up, all clients that have much to say share one small portion a turn.
//
// Keeps: nobody waits for a reader. Turns only become shorter, and only behind a reader's progress: one
// that takes nothing costs nothing.

import type { Clock } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";

/** One read of a TCP socket; a message of WebSocket may have megabytes. */
const portionBytesMax = 64 * 1024;
/** The acks of a window of 1,000 are never cut. */
const portionBytesMin = 4 * 1024;
/** Of small messages a quarter of such a window. */
const sharedBytes = 32 * 1024;
/** Turns without its progress behind which a reader is slow by itself, or has caught up. */
const yieldTurns = 16;

export class Portions {
  readonly #clock: Clock;
  readonly #counters: Pick<BrokerCounters, "portionsCut">;
  readonly #progress: () => number;
  #seenProgress = 0;
  #turnsLeft = 0;
  /** Of this turn; they say what each gets in the next. */
  #largeReads = 0;
  #shareBytes = sharedBytes;

  /** `progress`: a number that changes whenever a reader that is behind has taken something. */
  constructor(clock: Clock, counters: Pick<BrokerCounters, "portionsCut">, progress: () => number) {
    this.#clock = clock;
    this.#counters = counters;
    this.#progress = progress;
  }

  /** How many bytes may be read in this turn of a client that has sent so many. */
  allow(sentBytes: number): number {
    if (sentBytes <= portionBytesMin) return sentBytes;
    const progress = this.#progress();
    if (progress !== this.#seenProgress) this.#turnsLeft = yieldTurns;
    this.#seenProgress = progress;
    if (this.#turnsLeft === 0) return Math.min(sentBytes, portionBytesMax);
    if (this.#largeReads++ === 0) this.#clock.soon(this.#endTurn);
    if (sentBytes <= this.#shareBytes) return sentBytes;
    this.#counters.portionsCut++;
    return this.#shareBytes;
  }

  readonly #endTurn = (): void => {
    this.#shareBytes = Math.max(portionBytesMin, Math.floor(sharedBytes / this.#largeReads));
    this.#largeReads = 0;
    this.#turnsLeft--;
  };
}
