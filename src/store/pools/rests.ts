// Subscribers that are behind and have no room (docs/decisions/152-stalled-readers.md). Their cursors
// keep blocks alive that cache and shard have long let go, and each may keep others.
//
// Keeps: no timer while nobody rests.

import type { Cancel, Clock } from "../../base/index.ts";

/** What is written in so long may be kept alive. */
export const lookMs = 1000;
/** To find its place again costs a cursor a plan for each filter, and a look-up for each stream. */
export const stalledLooks = 5;

export interface Resting {
  /** As `ShardCursor.shed`, for each of its cursors. */
  shed(isStalled: boolean): void;
}

export class Rests {
  readonly #clock: Pick<Clock, "schedule">;
  /** With the looks that have found them there. */
  readonly #resting = new Map<Resting, number>();
  #cancelLook: Cancel | undefined;

  constructor(clock: Pick<Clock, "schedule">) {
    this.#clock = clock;
  }

  /** Each time that it comes to a halt. */
  begin(one: Resting): void {
    this.#resting.set(one, 0);
    this.#planLook();
  }

  end(one: Resting): void {
    if (!this.#resting.delete(one) || this.#resting.size > 0) return;
    this.#cancelLook?.();
    this.#cancelLook = undefined;
  }

  #planLook(): void {
    this.#cancelLook ??= this.#clock.schedule(lookMs, () => this.#look());
  }

  #look(): void {
    this.#cancelLook = undefined;
    for (const [one, looks] of this.#resting) {
      const isStalled = looks >= stalledLooks;
      if (isStalled) this.#resting.delete(one);
      else this.#resting.set(one, looks + 1);
      one.shed(isStalled);
    }
    if (this.#resting.size > 0) this.#planLook();
  }
}
