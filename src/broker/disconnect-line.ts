// DISCONNECTs that come in a crowd wait unread, by client id, and a turn serves a few
// (docs/decisions/126-departures.md). The line is no longer than the connections are many.

import type { Clock } from "../base/index.ts";

/** A few milliseconds, as for connections that are cut. */
export const disconnectsPerTurnMax = 32;
/** Fewer where their sessions have many filters to give up. */
export const disconnectsMsMax = 5;

export class DisconnectLine {
  readonly #clock: Clock;
  readonly #waiting = new Map<string, () => void>();
  #servedCount = 0;
  #untilMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** False: this turn has room for it. Else `read` is called in a later one. */
  join(clientId: string, read: () => void): boolean {
    if (this.#takeRoom()) return false;
    this.#waiting.set(clientId, read);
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
    for (const [clientId, read] of this.#waiting) {
      if (!this.#takeRoom()) return;
      this.#waiting.delete(clientId);
      read();
    }
  };
}
