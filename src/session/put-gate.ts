// Retained puts of a node on their way to the leader of one shard. Few are under way at a time: what
// may wait for a leader is bounded, and the writes of sessions must find room there, and soon.
//
// Keeps: puts pass in the order of the calls; one that has waited too long is refused, not sent.
// The wait here counts for the wait for the leader.
// Those that wait are bounded by what their clients have in flight.

import { type Cancel, type Clock, Queue } from "../base/index.ts";

/** Some batches to the leader, and less than half of what may wait for it. */
export const putGateLimits = { putsMax: 2048, putsBytesMax: 4 * 1024 * 1024 };

export type GatedPut = {
  readonly sizeBytes: number;
  /** Calls `over` once, when it is decided or given up. */
  send(over: () => void): void;
  refuse(): void;
  /** Its time is over while it is on its way. */
  readonly giveUp: () => void;
};

export type PutGateParts = {
  readonly clock: Clock;
  readonly settings: { readonly putWaitMs: number };
  readonly counters: { retainedPutsHeld: number };
};

export class PutGate {
  readonly #parts: PutGateParts;
  readonly #waiting = new Queue<{ readonly put: GatedPut; readonly untilMs: number }>();
  #sentCount = 0;
  #sentBytes = 0;
  #isPumping = false;
  #cancel: Cancel | undefined;

  constructor(parts: PutGateParts) {
    this.#parts = parts;
  }

  pass(put: GatedPut): void {
    const { clock, settings, counters } = this.#parts;
    if (this.#waiting.size === 0 && this.#hasRoom()) return this.#send(put);
    counters.retainedPutsHeld++;
    this.#waiting.push({ put, untilMs: clock.elapsedMs() + settings.putWaitMs });
    this.#pump();
  }

  #hasRoom(): boolean {
    return this.#sentCount < putGateLimits.putsMax && this.#sentBytes < putGateLimits.putsBytesMax;
  }

  #send(put: GatedPut, cancelLate?: Cancel): void {
    this.#sentCount++;
    this.#sentBytes += put.sizeBytes;
    put.send(() => {
      cancelLate?.();
      this.#sentCount--;
      this.#sentBytes -= put.sizeBytes;
      this.#pump();
    });
  }

  #pump(): void {
    // A shard that has failed answers at once, each of thousands.
    if (this.#isPumping) return;
    const { clock } = this.#parts;
    const waiting = this.#waiting;
    this.#isPumping = true;
    try {
      for (let first = waiting.first; first !== undefined; first = waiting.first) {
        const restMs = first.untilMs - clock.elapsedMs();
        if (restMs > 0 && !this.#hasRoom()) {
          this.#cancel ??= clock.schedule(restMs, this.#ring);
          return;
        }
        waiting.shift();
        const { put } = first;
        if (restMs <= 0) put.refuse();
        else this.#send(put, clock.schedule(restMs, put.giveUp));
      }
      this.#cancel?.();
      this.#cancel = undefined;
    } finally {
      this.#isPumping = false;
    }
  }

  readonly #ring = (): void => {
    this.#cancel = undefined;
    this.#pump();
  };
}
