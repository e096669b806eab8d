// Subscribers that are behind and have no room (docs/decisions/152-stalled-readers.md). Their cursors
// keep blocks alive that cache and shard have long let go, and each may keep others.
//
// Keeps: no timer while nobody rests. Their cursors have a bounded number of streams.

import type { Cancel, Clock } from "../../base/index.ts";

/** What is written in so long may be kept alive. */
export const lookMs = 1000;
/** To find its place again costs a cursor a plan for each filter, and a look-up for each stream. */
export const stalledLooks = 5;
/** Of all that rest, at some 500 bytes each. */
const streamsMaxDefault = 256 * 1024;

export interface Resting {
  /** As `ShardCursor.shed`, for each of its cursors. */
  shed(isStalled: boolean): void;
}

export class Rests {
  readonly #clock: Pick<Clock, "schedule">;
  readonly #streamsMax: number;
  /** With the looks that have found them there. */
  readonly #resting = new Map<Resting, { looks: number; readonly streamCount: number }>();
  #streamCount = 0;
  #cancelLook: Cancel | undefined;

  constructor(clock: Pick<Clock, "schedule">, streamsMax = streamsMaxDefault) {
    this.#clock = clock;
    this.#streamsMax = streamsMax;
  }

  /**
   * Each time that it comes to a halt, with the streams of its cursors; undefined: it has none.
   * False: there is no room for them, and it is to shed them itself. Were the oldest shed instead,
   * readers that take turns would all be, each just before its own.
   */
  begin(one: Resting, streamCount: number | undefined): boolean {
    if (streamCount === undefined) {
      this.end(one);
      return true;
    }
    this.#streamCount -= this.#resting.get(one)?.streamCount ?? 0;
    const fits = this.#streamCount + streamCount <= this.#streamsMax;
    this.#resting.set(one, { looks: 0, streamCount: fits ? streamCount : 0 });
    if (fits) this.#streamCount += streamCount;
    this.#planLook();
    return fits;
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
