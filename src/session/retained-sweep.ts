// Deletes the rows of retained messages that have expired. Readers pass them over from the moment of
// their expiry; this gives their room back, also where nobody asks for their topics again.
//
// Keeps: a delete is guarded by the commit time of the row that was read, so what was put since stays.
// Where nodes share the store, whoever leads a shard does this, by its clock. Memory is one time a
// shard, the earliest expiry: a shard is gone through once after a start, and then only when that time
// has passed.

import { type Cancel, isCodedError, settlesWithin, sleep } from "../base/index.ts";
import { isFullPage, type MapEntry, type MapShard, mapPageBytesMax } from "../store/index.ts";
import type { SessionContext } from "./context.ts";
import { decodeMessageExpiryUs } from "./core/records.ts";
import { retainedPrefix } from "./keys.ts";

type Parts = Pick<SessionContext, "store" | "clock" | "logger" | "settings" | "counters">;

/** Between two rounds: each reads all retained messages of the shards where one has expired. */
const restMs = 600_000;
/** Between two pages, for each shard under way: a thousand rows a second leave the disk to clients. */
const pagePauseMs = 100;
/**
 * Both shrink with the share of rows that had expired, down to this: else clients would make such rows
 * faster than they go, and each SUBSCRIBE to their branch reads them all.
 */
const pauseShareMin = 0.05;
/** Behind a page of which most had expired the next is so many times as long. */
const pageGrowth = 5;
/** A page is deleted by one log entry, which counts each key three times. */
const pageBytesMax = mapPageBytesMax / 4;
const never = Number.POSITIVE_INFINITY;

export class RetainedSweep {
  readonly #parts: Parts;
  readonly #leads: (shard: MapShard) => boolean;
  /** No row of the shard expires earlier; 0 where its rows are not known. */
  readonly #duesUs = new Map<MapShard, number>();
  readonly #sweeping = new Set<MapShard>();
  readonly #watches: Cancel[] = [];
  /** Set from when a round is planned until it has ended. */
  #timer: Cancel | undefined;
  /** Of the round under way, or the last one. */
  #rows = { readCount: 0, expiredCount: 0 };
  #isStopped = false;

  constructor(parts: Parts, leads: (shard: MapShard) => boolean) {
    this.#parts = parts;
    this.#leads = leads;
  }

  start(): void {
    for (const shard of this.#parts.store.stateShards) {
      this.#note(shard, 0);
      const watch = shard.watch(retainedPrefix, {
        applied: (_, value) => this.#note(shard, value === undefined ? never : expiryUsOf(value)),
        replaced: () => void this.#note(shard, 0),
      });
      this.#watches.push(watch);
    }
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.();
    for (const cancel of this.#watches) cancel();
  }

  #note(shard: MapShard, dueUs: number): void {
    if (dueUs >= (this.#duesUs.get(shard) ?? never)) return;
    this.#duesUs.set(shard, dueUs);
    this.#plan();
  }

  #plan(): void {
    if (this.#isStopped || this.#duesUs.size === 0) return;
    const delayMs = restMs * pauseShare(this.#rows.expiredCount, this.#rows.readCount);
    this.#timer ??= this.#parts.clock.schedule(delayMs, () => void this.#round());
  }

  /** A shard that takes longer than a rest goes on beside the others. */
  async #round(): Promise<void> {
    const { clock } = this.#parts;
    this.#rows = { readCount: 0, expiredCount: 0 };
    const attempts = [...this.#duesUs].flatMap(([shard, dueUs]) => {
      const isDue = dueUs <= clock.wallUs() && this.#leads(shard) && !this.#sweeping.has(shard);
      return isDue ? [this.#attempt(shard)] : [];
    });
    await settlesWithin(clock, restMs, Promise.all(attempts));
    this.#timer = undefined;
    this.#plan();
  }

  /** Never rejects: a shard that fails is due in the next round. */
  async #attempt(shard: MapShard): Promise<void> {
    const { logger } = this.#parts;
    this.#sweeping.add(shard);
    // Before the reading: what is put meanwhile is noted anew.
    this.#duesUs.delete(shard);
    try {
      await this.#sweep(shard);
    } catch (error) {
      this.#note(shard, 0);
      if (!this.#isStopped) logger.warn("session.timers_failed", { shard: shard.number, error });
    }
    this.#sweeping.delete(shard);
  }

  async #sweep(shard: MapShard): Promise<void> {
    const { clock, settings } = this.#parts;
    const bounds = { countMax: settings.retainedPageMax, bytesMax: pageBytesMax };
    const beganUs = clock.wallUs();
    let from: { afterKey?: string } = {};
    while (!this.#isStopped) {
      const page = await shard.list(retainedPrefix, { ...bounds, ...from });
      const nowUs = clock.wallUs();
      const expired: MapEntry[] = [];
      // A pass that paused for those put since it began would never catch up with their publisher.
      let passingCount = 0;
      for (const entry of page) {
        const expiryUs = expiryUsOf(entry.value);
        if (expiryUs <= nowUs) expired.push(entry);
        else this.#note(shard, expiryUs);
        if (expiryUs <= nowUs || entry.timeUs > beganUs) passingCount++;
      }
      if (expired.length > 0 && !this.#isStopped) await this.#delete(shard, expired);
      this.#rows.readCount += page.length;
      this.#rows.expiredCount += expired.length;
      const last = page.at(-1);
      if (last === undefined || !isFullPage(page, bounds)) return;
      from = { afterKey: last.key };
      const share = pauseShare(passingCount, page.length);
      bounds.countMax = settings.retainedPageMax * (share < 0.5 ? pageGrowth : 1);
      await sleep(clock, pagePauseMs * share * this.#sweeping.size);
    }
  }

  #delete(shard: MapShard, entries: readonly MapEntry[]): Promise<void> {
    const writes = entries.map(({ key }) => ({ key, value: undefined }));
    const guards = entries.map(({ key, timeUs }) => ({ key, timeUs }));
    return new Promise((resolve, reject) => {
      shard.write(writes, guards, (error) => {
        if (error === undefined) this.#parts.counters.retainedExpired += entries.length;
        // One was put anew, or another node was faster: what is left goes in the next round.
        else if (error.code === "STORE_GUARD_FAILED") this.#note(shard, 0);
        else return reject(error);
        resolve();
      });
    });
  }
}

function pauseShare(expiredCount: number, readCount: number): number {
  return Math.max(pauseShareMin, 1 - expiredCount / Math.max(1, readCount));
}

/** What cannot be read stays: its readers count it and tell of it. */
function expiryUsOf(value: Buffer): number {
  try {
    return decodeMessageExpiryUs(value) || never;
  } catch (error) {
    if (!isCodedError(error) || error.kind !== "corrupt") throw error;
    return never;
  }
}
