// How much the readers that are behind take in a turn of the event loop: each by itself, and all
// together (docs/decisions/151-rounds.md). A thousand that come back have a window each to be filled.
//
// Keeps: a line is in order, and nobody in it waits for another's client or disk. Who has just read
// a block holds it, and goes before those who would read more of them.

import type { Clock } from "../../base/index.ts";
import { createTimeOrder } from "./route-order.ts";

/** TTVs of one shard before the next shard has its turn. */
export const sliceTtvs = 64;
/** Of one subscriber. */
const slicesPerTurn = 16;
/**
 * A write takes some four turns to its ack, so beside a light one a turn has fewer TTVs: still more
 * than that brings, or a reader would stay behind.
 */
const lightWriteBytesMax = 16 * 1024;
const shortTurnTtvs = 128;

/** Of all together, in TTVs of runs: some 10 ms. */
export const turnTtvsMax = 32 * 1024;
/** And by the clock: a TTV that lies alone among those of others costs fifty of a run. */
export const turnMsMax = 15;
/** What costs as much as one of those, or as several. */
const ttvBytes = 512;
const offerTtvs = 3;
const fetchTtvs = 16;
const readTtvs = 128;
/** Of a fetch: no more than this is paid for by its TTVs. */
const answerBytesMax = fetchTtvs * ttvBytes;
/** A cursor, and a write to its client. */
const wakeTtvs = 64;

/** How many readers at the tail get a TTV of this size at once: some 20 ms. Others stand in line. */
export function liveReadersMax(sizeBytes: number): number {
  return Math.ceil((2 * turnTtvsMax) / (wakeTtvs + (sizeBytes >> 10)));
}

type Waiter = { wake(): void };
type Fetched = ReadonlyArray<{ readonly frame: Uint8Array } | undefined>;

export class CatchUpTurns {
  /** For readers that stand in line only because they are many. */
  readonly timeOrder = createTimeOrder();
  readonly #clock: Pick<Clock, "soon" | "elapsedMs">;
  readonly #log: { readonly pendingBytes: number };
  readonly #counters: { catchUpWaits: number };
  readonly #loaded = new Set<Waiter>();
  readonly #line = new Set<Waiter>();
  /** Renewed only once somebody waits: that costs a reader by itself one turn in thirty. */
  #left = turnTtvsMax;
  #leftMs = turnMsMax;
  #isPlanned = false;

  /** `log`: what waits for a sync. */
  constructor(
    clock: Pick<Clock, "soon" | "elapsedMs">,
    log: { readonly pendingBytes: number },
    counters: { catchUpWaits: number },
  ) {
    this.#counters = counters;
    this.#clock = clock;
    this.#log = log;
  }

  /** Who has something to read has to `wait`. */
  get isSpent(): boolean {
    return this.#left <= 0 || this.#leftMs <= 0;
  }

  /** Of a subscriber that has had so much since `next`. */
  isOver(slices: number, ttvs: number): boolean {
    const { pendingBytes } = this.#log;
    const isShort = pendingBytes > 0 && pendingBytes <= lightWriteBytesMax;
    return slices >= slicesPerTurn || (isShort && ttvs >= shortTurnTtvs);
  }

  next(): Promise<void> {
    return new Promise((resolve) => this.#clock.soon(resolve));
  }

  /** So many were taken together, of about this size each. */
  spendOffer(count: number, sizeBytes: number): void {
    this.#left -= offerTtvs + count + Math.floor((count * sizeBytes) / ttvBytes);
  }

  /** Runs a reader's step, which spends its time. */
  timed<T>(step: () => T): T {
    const beganMs = this.#clock.elapsedMs();
    const result = step();
    this.#leftMs -= this.#clock.elapsedMs() - beganMs;
    return result;
  }

  spendRead(): void {
    this.#left -= readTtvs;
  }

  /**
   * Runs `fetch`, of so many TTVs by their references, now or in its turn. Its answer has a turn too:
   * all who have waited for one block have it at once.
   */
  async fetching<T extends Fetched>(count: number, fetch: () => Promise<T>): Promise<T> {
    const ttvs = await this.#inTurn(this.#line, count * fetchTtvs, fetch);
    const sizeBytes = ttvs.reduce((sum, ttv) => sum + (ttv?.frame.length ?? 0), 0);
    if (sizeBytes <= answerBytesMax) return ttvs;
    return this.#inTurn(this.#loaded, Math.floor(sizeBytes / ttvBytes), () => ttvs);
  }

  #inTurn<T>(line: Set<Waiter>, costTtvs: number, step: () => T | Promise<T>): T | Promise<T> {
    const run = (): T | Promise<T> => {
      this.#left -= costTtvs;
      return step();
    };
    if (!this.isSpent) return run();
    return new Promise((resolve) => this.#join(line, { wake: () => resolve(run()) }));
  }

  /** It is woken in a later turn. */
  wait(waiter: Waiter): void {
    if (!this.#loaded.has(waiter)) this.#join(this.#line, waiter);
  }

  /** The same for one that has just read a block. */
  waitLoaded(waiter: Waiter): void {
    this.#join(this.#loaded, waiter);
  }

  #join(line: Set<Waiter>, waiter: Waiter): void {
    if (!line.has(waiter)) this.#counters.catchUpWaits++;
    line.add(waiter);
    this.#plan();
  }

  /** Calls back when those who stand in line now have had their turn; at once where none does. */
  behindLine(wake: () => void): void {
    if (this.#isPlanned) this.#line.add({ wake });
    else wake();
  }

  #plan(): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    this.#clock.soon(() => {
      this.#isPlanned = false;
      this.#left = turnTtvsMax;
      this.#leftMs = turnMsMax;
      this.#serve(this.#loaded);
      this.#serve(this.#line);
    });
  }

  #serve(line: Set<Waiter>): void {
    for (const waiter of line) {
      if (this.isSpent) return this.#plan();
      line.delete(waiter);
      this.#left -= wakeTtvs;
      waiter.wake();
    }
  }
}
