// Subscribers that are behind and have no room (docs/decisions/152-stalled-readers.md). Their cursors
// keep blocks alive that cache and shard have long let go, and each may keep others.
//
// Keeps: no timer while nobody rests. Their cursors have a bounded number of streams, beside those of
// the last to halt.

import type { Cancel, Clock } from "../../base/index.ts";

/** What is written in so long may be kept alive. */
export const lookMs = 1000;
/** To find its place again costs a cursor a plan for each filter, and a look-up for each stream. */
export const stalledLooks = 5;
/** Of all that rest, at some 500 bytes each. Beyond, who has rested longest counts as stalled. */
const streamsMaxDefault = 256 * 1024;

export interface Resting {
  /** As `ShardCursor.shed`, for each of its cursors. */
  shed(isStalled: boolean): void;
}

export class Rests {
  readonly #clock: Pick<Clock, "schedule">;
  readonly #streamsMax: number;
  /** In the order of their last halts, with the looks that have found them there. */
  readonly #resting = new Map<Resting, { looks: number; readonly streamCount: number }>();
  #streamCount = 0;
  #cancelLook: Cancel | undefined;

  constructor(clock: Pick<Clock, "schedule">, streamsMax = streamsMaxDefault) {
    this.#clock = clock;
    this.#streamsMax = streamsMax;
  }

  /** Each time that it comes to a halt. */
  begin(one: Resting, streamCount: number): void {
    this.#forget(one);
    if (this.#streamCount + streamCount > this.#streamsMax) this.#makeRoom(streamCount);
    this.#resting.set(one, { looks: 0, streamCount });
    this.#streamCount += streamCount;
    this.#planLook();
  }

  end(one: Resting): void {
    if (!this.#forget(one) || this.#resting.size > 0) return;
    this.#cancelLook?.();
    this.#cancelLook = undefined;
  }

  #forget(one: Resting): boolean {
    this.#streamCount -= this.#resting.get(one)?.streamCount ?? 0;
    return this.#resting.delete(one);
  }

  #makeRoom(streamCount: number): void {
    for (const one of this.#resting.keys()) {
      if (this.#streamCount + streamCount <= this.#streamsMax) return;
      this.#forget(one);
      one.shed(true);
    }
  }

  #planLook(): void {
    this.#cancelLook ??= this.#clock.schedule(lookMs, () => this.#look());
  }

  #look(): void {
    this.#cancelLook = undefined;
    for (const [one, rest] of this.#resting) {
      const isStalled = rest.looks++ >= stalledLooks;
      if (isStalled) this.#forget(one);
      one.shed(isStalled);
    }
    if (this.#resting.size > 0) this.#planLook();
  }
}
