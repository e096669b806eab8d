// Calls of the key-value stores that do not end (docs/decisions/159-slabs-that-hang.md).
//
// Keeps: no IO; a hang is found by whoever asks; it is counted and logged once,
// until somebody finds none. It holds no more calls than their callers have under way.
// While there are any, a timer shows for how long the process stood still, which does not count.

import type { Cancel, Clock, Logger } from "../base/index.ts";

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
/** So much of a standstill may still count. */
const tickMs = 1_000;

export class HangWatch {
  readonly #parts: HangWatchParts;
  readonly #counters: { hangs: number };
  /** Oldest first. */
  readonly #calls = new Set<WatchedCall>();
  #sinceMs: number | undefined;
  #tick: { readonly dueMs: number; readonly cancel: Cancel } | undefined;
  /** By how much ticks came late, in all. */
  #stoodMs = 0;

  constructor(parts: HangWatchParts, counters: { hangs: number }) {
    this.#parts = parts;
    this.#counters = counters;
  }

  /** Returns what says that it has ended. */
  begin(what: WatchedCall["what"], path: string): () => void {
    if (this.#tick === undefined) this.#arm();
    const call = { what, path, beganMs: this.#awakeMs() };
    this.#calls.add(call);
    return () => this.#calls.delete(call);
  }

  /** The oldest call, if it hangs. */
  look(): Hang | undefined {
    const { clock, logger } = this.#parts;
    const [call] = this.#calls;
    const hangsMs = call === undefined ? 0 : Math.round(this.#awakeMs() - call.beganMs);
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

  close(): void {
    this.#tick?.cancel();
  }

  #awakeMs(): number {
    const nowMs = this.#parts.clock.elapsedMs();
    return Math.min(nowMs, this.#tick?.dueMs ?? nowMs) - this.#stoodMs;
  }

  #arm(): void {
    const { clock } = this.#parts;
    const dueMs = clock.elapsedMs() + tickMs;
    const cancel = clock.schedule(tickMs, () => {
      this.#stoodMs += clock.elapsedMs() - dueMs;
      this.#tick = undefined;
      if (this.#calls.size > 0) this.#arm();
    });
    this.#tick = { dueMs, cancel };
  }
}
