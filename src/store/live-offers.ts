// What a shard's readers at the tail are offered: TTVs that were applied, with the filters they
// matched, kept until those who appended them have heard.
//
// Readers hear of each TTV before of the next one, or of each run of them before of what follows it.
// Where a shard is followed at another node too, a time counts from whichever has it first.

import type { DeliverableTtv, FilterRow, ShardNumber } from "./api.ts";
import type { Place } from "./core/place.ts";
import { sourceToDeliverable } from "./deliverable.ts";
import type { UseEntry, UseOwner, UseTable } from "./pools/filter-use.ts";
import { TailRun } from "./pools/tail-run.ts";
import { liveReadersMax } from "./pools/turns.ts";
import { type RunSpan, sourceAt, type TtvRunSource, type TtvSource } from "./types.ts";

type Offer = {
  readonly offered: DeliverableTtv | TailRun;
  readonly entries: readonly UseEntry[];
};

export class LiveOffers {
  readonly #interest: UseTable;
  readonly #ordinal: number;
  readonly #number: () => ShardNumber;
  #waiting: Offer[] = [];

  /** Everything up to here has been offered. */
  dispatchedUs = 0;
  /** Is shown every TTV, read or not, for nodes without a replica. */
  tap: ((ttv: DeliverableTtv) => void) | undefined;

  constructor(interest: UseTable, ordinal: number, number: () => ShardNumber) {
    this.#interest = interest;
    this.#ordinal = ordinal;
    this.#number = number;
  }

  /** Counts what the TTV matches, and keeps it where somebody reads that. */
  add(ttv: TtvSource, generation: number, stream: number): void {
    const { timeUs } = ttv;
    if (timeUs <= this.dispatchedUs) return;
    const entries = this.#interest.match(this.#ordinal, ttv, timeUs);
    if (this.tap === undefined && entries.length === 0) return;
    const offered = sourceToDeliverable(ttv, { shard: this.#number(), generation, stream, timeUs });
    this.tap?.(offered);
    this.#waiting.push({ offered, entries });
  }

  /** The same of one that another node has applied. */
  addWhole(ttv: DeliverableTtv): void {
    if (ttv.timeUs <= this.dispatchedUs) return;
    const entries = this.#interest.match(this.#ordinal, ttv, ttv.timeUs);
    this.tap?.(ttv);
    this.#waiting.push({ offered: ttv, entries });
  }

  /** The same for a span of a run, all of one stream. */
  addRun(run: TtvRunSource, span: RunSpan, generation: number): void {
    const { places } = run;
    const { stream } = places[span.from] as Place;
    if (this.tap !== undefined || run.firstUs + span.from <= this.dispatchedUs) {
      for (let at = span.from; at < span.to; at++) this.add(sourceAt(run, at), generation, stream);
      return;
    }
    for (let from = span.from, to = from; from < span.to; from = to) {
      const rows = this.#rowsAt(run, from);
      let isMixed = false;
      for (to++; to < span.to; to++) {
        if (places[to] === places[to - 1]) continue;
        if (this.#rowsAt(run, to) !== rows) break;
        isMixed = true;
      }
      const expiryUs = lastExpiryUs(run, from, to);
      const entries = this.#interest.matched(this.#ordinal, rows, run.firstUs + to - 1, expiryUs);
      if (entries.length === 0) continue;
      const ref = { shard: this.#number(), generation, stream };
      const offered = new TailRun(run, from, { count: to - from, isMixed, ref });
      this.#waiting.push({ offered, entries });
    }
  }

  /** Offers all that was added; nothing up to `timeUs` is still to come. */
  dispatch(timeUs: number): void {
    if (this.#waiting.length > 0) this.#offerAll();
    if (timeUs > this.dispatchedUs) this.dispatchedUs = timeUs;
  }

  #rowsAt({ topics, places }: TtvRunSource, at: number): readonly FilterRow[] {
    return this.#interest.rowsAt(topics[at] as string, places[at]);
  }

  #offerAll(): void {
    const waiting = this.#waiting;
    this.#waiting = [];
    for (const { offered, entries } of waiting) {
      if (!(offered instanceof TailRun)) this.#offer(offered, entries);
      else if (this.#isAlike(offered, entries)) this.#offerRun(offered, entries);
      else for (let at = 0; at < offered.count; at++) this.#offer(offered.ttv(at), entries);
    }
  }

  /** No filter of a reader begins in the midst of it. */
  #isAlike({ firstUs, lastUs }: TailRun, entries: readonly UseEntry[]): boolean {
    const shard = this.#number();
    for (const { uses } of entries) {
      for (const use of uses.values()) {
        const startUs = use.startUs(shard);
        if (startUs >= firstUs && startUs < lastUs) return false;
      }
    }
    return true;
  }

  #offer(ttv: DeliverableTtv, entries: readonly UseEntry[]): void {
    let left = liveReadersMax(ttv.frame.length);
    for (const receiver of this.#receivers(ttv.timeUs, entries)) {
      if (left-- <= 0) receiver.putOff(this.#ordinal, ttv.timeUs);
      receiver.offerLive(this.#ordinal, ttv);
    }
    this.dispatchedUs = ttv.timeUs;
  }

  #offerRun(run: TailRun, entries: readonly UseEntry[]): void {
    let left = liveReadersMax(run.frameBytes(0));
    for (const receiver of this.#receivers(run.firstUs, entries)) {
      if (left-- <= 0) receiver.putOff(this.#ordinal, run.firstUs);
      receiver.offerLiveRun(this.#ordinal, run);
    }
    this.dispatchedUs = run.lastUs;
  }

  #receivers(timeUs: number, entries: readonly UseEntry[]): UseOwner[] {
    const shard = this.#number();
    const receivers: UseOwner[] = [];
    for (const entry of entries) {
      for (const use of entry.uses.values()) {
        if (use.subscriber.collect(use, shard, timeUs)) receivers.push(use.subscriber);
      }
    }
    return receivers;
  }
}

/** 0: they never expire. */
function lastExpiryUs({ expiry }: TtvRunSource, from: number, to: number): number {
  let lastUs = 0;
  for (let at = from; expiry !== undefined && at < to; at++) {
    lastUs = Math.max(lastUs, expiry.timesUs[at] as number);
  }
  return lastUs;
}
