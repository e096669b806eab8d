// DISCONNECTs that come in a crowd wait unread, by client id, and a turn serves a few; so do
// deadlines that pass together (docs/decisions/126-departures.md). A connection has few places.

import type { Clock } from "../base/index.ts";

/** A few milliseconds, as for connections that are cut. */
export const disconnectsPerTurnMax = 32;
/** Fewer where their sessions have many filters to give up. */
export const disconnectsMsMax = 5;

export class DisconnectLine {
  readonly #clock: Clock;
  readonly #waiting = new Map<string | object, () => void>();
  #servedCount = 0;
  #untilMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** False: this turn has room for it. Else `serve` is called in a later one. */
  join(key: string | object, serve: () => void): boolean {
    if (this.#takeRoom()) return false;
    this.#waiting.set(key, serve);
    return true;
  }

  #takeRoom(): boolean {
    if (this.#servedCount === disconnectsPerTurnMax) return false;
    const nowMs = this.#clock.elapsedMs();
    if (this.#servedCount > 0 && nowMs >= this.#untilMs) return false;
    if (this.#servedCount++ === 0) {
      this.#untilMs = nowMs + disconnectsMsMax;
      this.#clock.soon(this.#beginTurn);
    }
    return true;
  }

  readonly #beginTurn = (): void => {
    this.#servedCount = 0;
    for (const [key, serve] of this.#waiting) {
      if (!this.#takeRoom()) return;
      this.#waiting.delete(key);
      serve();
    }
  };
}
