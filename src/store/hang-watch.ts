// Calls of the key-value stores that do not end (docs/decisions/159-slabs-that-hang.md).
//
// Keeps: no timer and no IO, so a hang is found by whoever asks; it is counted and logged once,
// until somebody finds none. It holds no more calls than their callers have under way.

import type { Clock, Logger } from "../base/index.ts";

export type WatchedCall = {
  readonly what: "open" | "read" | "write" | "sync";
  readonly path: string;
  readonly beganMs: number;
};

/** `sinceMs` is of the wall clock. */
export type Hang = WatchedCall & { readonly sinceMs: number };

type HangWatchParts = { readonly clock: Clock; readonly logger: Logger };

/** Far above the sync of a checkpoint, and below the 15 s for which a publish waits. */
const callMsMax = 10_000;

export class HangWatch {
  readonly #parts: HangWatchParts;
  readonly #counters: { hangs: number };
  /** Oldest first. */
  readonly #calls = new Set<WatchedCall>();
  #sinceMs: number | undefined;

  constructor(parts: HangWatchParts, counters: { hangs: number }) {
    this.#parts = parts;
    this.#counters = counters;
  }

  /** Returns what says that it has ended. */
  begin(what: WatchedCall["what"], path: string): () => void {
    const call = { what, path, beganMs: this.#parts.clock.elapsedMs() };
    this.#calls.add(call);
    return () => this.#calls.delete(call);
  }

  /** The oldest call, if it hangs. */
  look(): Hang | undefined {
    const { clock, logger } = this.#parts;
    const [call] = this.#calls;
    const hangsMs = call === undefined ? 0 : Math.round(clock.elapsedMs() - call.beganMs);
    if (call === undefined || hangsMs <= callMsMax) {
      this.#sinceMs = undefined;
      return undefined;
    }
    if (this.#sinceMs === undefined) {
      this.#sinceMs = Math.floor(clock.wallUs() / 1_000) - hangsMs;
      this.#counters.hangs++;
      logger.warn("store.slab_hangs", { slab: call.path, what: call.what, hangsMs });
    }
    return { ...call, sinceMs: this.#sinceMs };
  }
}
