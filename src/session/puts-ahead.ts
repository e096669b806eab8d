// Retained puts that may be ahead of their fan-out, at a node by itself
// (docs/decisions/024-retained-beside-live.md).
//
// A put can be read once it is applied, while older messages of its publisher may still wait for
// entries of other shards. A new subscriber would get those behind it. They are out when all is applied
// that the store had taken by then: one such wait is under way at a time, for all puts before it.

import { type Clock, settlesWithin } from "../base/index.ts";
import type { Positions, Store } from "../store/index.ts";
import { stateTail } from "./barriers.ts";

/** Above the longest flush intervals. A log that hangs does not keep readers from what is retained. */
const waitMsMax = 3000;

export type PutsAheadParts = {
  readonly clock: Clock;
  readonly counters: { retainedWaitsOver: number };
};

type Put = { readonly shard: number; readonly message: { readonly timeUs: number } };

export class PutsAhead {
  readonly #store: Store;
  readonly #parts: PutsAheadParts;
  /** Puts up to here are not ahead. */
  #levelUs: Positions;
  #wait: Promise<void> | undefined;
  /** Since that wait began. */
  #hasMore = false;

  constructor(store: Store, parts: PutsAheadParts) {
    this.#store = store;
    this.#parts = parts;
    this.#levelUs = stateTail(store);
  }

  /** A put is applied. */
  note(): void {
    this.#hasMore = this.#wait !== undefined;
    if (this.#hasMore) return;
    const tail = stateTail(this.#store);
    const applied = this.#store.allApplied?.();
    if (applied === undefined) this.#levelUs = tail;
    else this.#wait = this.#reach(tail, applied);
  }

  /** Runs `then` when none of them is ahead: mostly at once. */
  whenLevel(puts: readonly Put[], then: () => void): void {
    const isAhead = ({ shard, message }: Put) => message.timeUs > (this.#levelUs.get(shard) ?? 0);
    if (this.#wait === undefined || !puts.some(isAhead)) then();
    else void this.#wait.then(() => this.whenLevel(puts, then));
  }

  async #reach(tail: Positions, applied: Promise<unknown>): Promise<void> {
    const { clock, counters } = this.#parts;
    if (!(await settlesWithin(clock, waitMsMax, applied))) counters.retainedWaitsOver++;
    this.#levelUs = tail;
    this.#wait = undefined;
    if (this.#hasMore) this.note();
  }
}
