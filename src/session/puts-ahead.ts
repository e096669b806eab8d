// Retained puts that may be ahead of their fan-out (docs/decisions/024-retained-beside-live.md).
//
// A put can be read once it is applied, while older messages of its publisher may still be under way.
// A new subscriber would get those behind it. One wait for them runs at a time, for all puts before it:
// at a node by itself behind each put, on a cluster, where all nodes are asked, when a reader needs it.

import { type Clock, settlesWithin } from "../base/index.ts";
import type { Positions, Store } from "../store/index.ts";
import type { LiveSubscriptions } from "./api.ts";
import { stateTail } from "./barriers.ts";

/** Above the longest flush intervals. A log that hangs does not keep readers from what is retained. */
const waitMsMax = 3000;

export type PutsAheadParts = {
  readonly clock: Clock;
  readonly counters: { retainedWaitsOver: number };
  readonly live?: Pick<LiveSubscriptions, "retainedArrived"> | undefined;
};

type Put = { readonly shard: number; readonly message: { readonly timeUs: number } };

type Wait = { readonly tail: Positions; readonly over: Promise<void> };

export class PutsAhead {
  readonly #store: Store;
  readonly #parts: PutsAheadParts;
  /** Puts up to here are not ahead. */
  #levelUs: Positions;
  #wait: Wait | undefined;
  /** The end of the wait that follows it. */
  #next: Promise<void> | undefined;

  constructor(store: Store, parts: PutsAheadParts) {
    this.#store = store;
    this.#parts = parts;
    this.#levelUs = store.isShared ? new Map() : stateTail(store);
  }

  /** A put of this node is applied. */
  note(): void {
    if (!this.#store.isShared) void this.#levelAll();
  }

  /** Resolves when none of these, which are applied, is ahead. Mostly undefined: none is. */
  level(puts: readonly Put[]): Promise<void> | undefined {
    if (areWithin(puts, this.#levelUs)) return undefined;
    if (this.#wait !== undefined && areWithin(puts, this.#wait.tail)) return this.#wait.over;
    return this.#levelAll();
  }

  #levelAll(): Promise<void> | undefined {
    if (this.#wait === undefined) return this.#begin();
    this.#next ??= this.#wait.over.then(() => {
      this.#next = undefined;
      return this.#wait?.over ?? this.#begin();
    });
    return this.#next;
  }

  #begin(): Promise<void> | undefined {
    const tail = stateTail(this.#store);
    const arrived = this.#store.isShared ? this.#askAll() : this.#store.allApplied?.();
    if (arrived === undefined) this.#levelUs = tail;
    else this.#wait = { tail, over: this.#reach(tail, arrived) };
    return this.#wait?.over;
  }

  /** What is stored of them comes to durable sessions from the replicas here. */
  async #askAll(): Promise<void> {
    const store = this.#store;
    await this.#parts.live?.retainedArrived?.(2 * waitMsMax);
    await Promise.allSettled(store.logShards.map((shard) => store.barrier(shard)));
  }

  async #reach(tail: Positions, arrived: Promise<unknown>): Promise<void> {
    const { clock, counters } = this.#parts;
    if (!(await settlesWithin(clock, waitMsMax, arrived))) counters.retainedWaitsOver++;
    this.#levelUs = tail;
    this.#wait = undefined;
  }
}

function areWithin(puts: readonly Put[], tail: Positions): boolean {
  return puts.every(({ shard, message }) => message.timeUs <= (tail.get(shard) ?? 0));
}
