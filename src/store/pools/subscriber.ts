// A subscriber: one reader per log shard, each in the realtime pool (`tail`) or catching up
// (`behind`). Its filters stay in the trie all the time; changing pools changes a flag.
//
// Hand-over is exact because applies are synchronous: a reader that has read everything up to the
// applied time in one step, and whose filters have not matched since, is at the tail. A TTV is
// offered by exactly one of the two pools: realtime skips readers that are behind and times at or
// below the position.
//
// A reader that waits for another database (`RouteOrder`) is behind, and needs no wake of its own:
// the one that it waits for has a wake to come, and a round looks at all.

import { isCodedError, type Logger, SlimMap, toError } from "../../base/index.ts";
import type {
  DeliverableTtv,
  MissedReport,
  Positions,
  ShardNumber,
  Subscriber,
  SubscriberFilter,
  SubscriberOptions,
  SubscriberPort,
  TtvRun,
} from "../api.ts";
import type { MissingWant } from "../core/missing.ts";
import type { StoreIdentity } from "../identity.ts";
import { ShardCursor } from "./cursor.ts";
import { FilterUse, type UseOwner, type UseTable } from "./filter-use.ts";
import type { ReadAhead } from "./read-ahead.ts";
import { createReader, letGo, type Reader, relaxAll, useChanged } from "./reader.ts";
import type { Resting, Rests } from "./rests.ts";
import { limitBy, type RouteOrder } from "./route-order.ts";
import type { CursorItem, ReaderCursor, ShardSource } from "./source.ts";
import type { TailRun } from "./tail-run.ts";
import { type CatchUpTurns, sliceTtvs } from "./turns.ts";

/** What subscribers share: the pools' view of the store. */
export type PoolParts = {
  readonly interest: UseTable;
  readonly counters: PoolCounters;
  readonly readAhead: ReadAhead;
  readonly order: RouteOrder;
  readonly identity: () => StoreIdentity | undefined;
  readonly wideStreamsMin: number;
  readonly logger: Logger;
  readonly turns: CatchUpTurns;
  readonly rests: Rests;
  /** Monotonic. */
  readonly nowMs: () => number;
  /** A read failed: calls back when it makes sense to try again. */
  readonly later: (task: () => void) => void;
  readonly onClosed: (subscriber: SubscriberState) => void;
};

export type PoolCounters = Record<keyof typeof poolCounterHelp, number>;

/** How the readers of a store stand now, one for each subscriber and shard. */
export type PoolState = {
  /** In the realtime pool. */
  tail: number;
  /** Catching up. */
  behind: number;
  /** Of those: had no room for a minute, for something that waits. */
  stuck: number;
  /** How far the last one is behind what is applied, in commit time. */
  lagUsMax: number;
};

/** Without room for so long a reader counts as stuck. */
const stuckMs = 60_000;

export const poolCounterHelp = {
  realtimeTtvs: "TTVs taken from the realtime pool",
  catchUpTtvs: "TTVs taken from the catch-up pool",
  catchUpWaits: "times that a reader waited for a later turn, since others had used this one up",
  handOvers: "readers that went from catch-up to the tail",
  fallBehinds:
    "readers that left the tail: without room, in a crowd, behind another database, or where a replica copied what it lacked",
  readFailures: "catch-up reads that failed and were tried again",
  offerFailures: "TTVs whose subscriber failed to take them, offered again later",
  blocksSkipped: "blocks passed over unread because their summaries rule out a match",
  cursorsShed: "times that a reader without room kept nothing but its position",
  readAheadsRefused: "blocks that a reader did not read ahead: all readers share a bound",
  missedReports: "reports to readers of what was dropped or damaged before they got it",
};

type Step = "blocked" | "idle" | "more" | Promise<void>;

export class SubscriberState implements Subscriber, UseOwner, Resting {
  readonly #parts: PoolParts;
  readonly #port: SubscriberPort;
  readonly #uses = new SlimMap<string, FilterUse>();
  readonly #readers: Reader[];
  readonly #byOrdinal: Array<Reader | undefined>;
  readonly #ownOrder: RouteOrder | undefined;
  /** From `putOff` to the tail, or until it has no room, that of times. */
  #order: RouteOrder | undefined;
  readonly #sharesTurns: boolean;
  /** The version of the order by which no reader lags; void when one leaves the tail. */
  #clearAt = -1;
  #nextReader = 0;
  #pumping = false;
  #wakePending = false;
  #closed = false;
  /** Matches of the TTV that is being dispatched. */
  readonly #matched: unknown[] = [];

  constructor(
    parts: PoolParts,
    sources: readonly ShardSource[],
    options: SubscriberOptions<unknown>,
  ) {
    parts.identity()?.check([options.positions, ...options.filters.map(({ start }) => start)]);
    this.#parts = parts;
    this.#port = options.port;
    this.#ownOrder = options.acrossRoutes === true ? parts.order : undefined;
    this.#order = this.#ownOrder;
    this.#sharesTurns = options.sharesTurns === true;
    // A position above what is applied names TTVs that were lost: their times may come again.
    this.#readers = sources.map((source) =>
      createReader(source, Math.min(options.positions.get(source.number) ?? 0, source.appliedUs)),
    );
    // Of their final lengths: an array that has grown has room for sixteen more.
    this.#byOrdinal = new Array(sources.length);
    for (const reader of this.#readers) this.#byOrdinal[reader.source.ordinal] = reader;
    for (const filter of options.filters) this.#addUse(filter);
  }

  get atTail(): boolean {
    return this.#readers.every((reader) => this.#isAtTail(reader));
  }

  waitingOf(filter: string): Positions | undefined {
    let waiting: Map<ShardNumber, number> | undefined;
    for (const reader of this.#readers) {
      const { source } = reader;
      const positionUs = this.#positionOf(reader);
      const use = positionUs < source.appliedUs ? this.#uses.get(filter) : undefined;
      if (use === undefined) continue;
      const untilUs = Math.min(use.lastMatchUs(source.ordinal), source.appliedUs);
      if (untilUs <= Math.max(positionUs, use.startUs(source.number))) continue;
      waiting = (waiting ?? new Map()).set(source.number, untilUs);
    }
    return waiting;
  }

  position(shard: ShardNumber): number {
    const reader = this.#readers.find((candidate) => candidate.source.number === shard);
    return reader === undefined ? 0 : this.#positionOf(reader);
  }

  positions(): Map<ShardNumber, number> {
    const positions = new Map<ShardNumber, number>();
    for (const one of this.#readers) positions.set(one.source.number, this.#positionOf(one));
    return this.#parts.identity()?.mark(positions) ?? positions;
  }

  /** Adds its readers to what is counted. */
  addTo(state: PoolState): void {
    const nowMs = this.#parts.nowMs();
    for (const reader of this.#readers) {
      if (reader.mode === "tail" || this.#isAtTail(reader)) {
        state.tail++;
        continue;
      }
      state.behind++;
      const lagUs = reader.source.appliedUs - reader.positionUs;
      state.lagUsMax = Math.max(state.lagUsMax, lagUs);
      if (nowMs - (reader.blockedMs ?? nowMs) >= stuckMs) state.stuck++;
    }
  }

  /** A shard that has just been made: read from its beginning. */
  addSource(source: ShardSource): void {
    if (this.#closed) return;
    const reader = createReader(source, 0);
    this.#readers.push(reader);
    this.#clearAt = -1;
    this.#byOrdinal[source.ordinal] = reader;
    this.wake();
  }

  giveUp(shards: readonly ShardNumber[]): void {
    for (const reader of this.#readers) {
      const { source } = reader;
      if (this.#closed || !shards.includes(source.number) || reader.mode === "tail") continue;
      // One that misses nothing is moved too: its port may wait to hear that it has read all.
      const missed = this.#isAtTail(reader)
        ? undefined
        : source.missedToTail(this.#wantedAfter(reader), this.#wants(reader));
      letGo(reader);
      try {
        this.#pass(reader, missed?.toUs ?? source.appliedUs, missed);
        if (this.#byOrdinal[source.ordinal] === undefined) this.#port.reachedTail?.(source.number);
      } catch (error) {
        this.#offerFailed(error);
      }
    }
    // Others may have waited for them. Not now: more shards may be about to go.
    if (this.#order !== undefined) void this.#parts.turns.next().then(() => this.wake());
  }

  /** A shard that has gone, with its TTVs. Who waits for its tail hears of it. */
  removeSource(source: ShardSource): void {
    this.#byOrdinal[source.ordinal] = undefined;
    this.giveUp([source.number]);
    const at = this.#readers.findIndex((reader) => reader.source === source);
    if (at < 0) return;
    for (const reader of this.#readers.splice(at, 1)) letGo(reader);
  }

  /** A shard was at `tailUs`, and is at a later state that nobody has read. */
  moved(ordinal: number, tailUs: number): void {
    const reader = this.#byOrdinal[ordinal];
    if (reader === undefined) return;
    if (reader.mode === "tail") this.#fallBehind(reader, Math.max(reader.positionUs, tailUs) + 1);
    letGo(reader);
    this.wake();
  }

  wake(): void {
    if (this.#closed || this.#readers.every(({ mode }) => mode === "tail")) return;
    this.#wakePending = true;
    if (!this.#pumping) void this.#pump();
  }

  /** A replaced filter keeps the positions: they are the subscriber's, not the filter's. */
  setFilter(filter: SubscriberFilter): void {
    if (this.#closed) return;
    this.#parts.identity()?.check([filter.start]);
    const replaced = this.#uses.get(filter.filter);
    if (replaced?.is(filter)) return this.wake();
    this.#addUse(filter);
    // After the new use was added, so that the shared entry keeps what it knows.
    if (replaced !== undefined) this.#removeUse(replaced);
    this.wake();
  }

  removeFilter(filter: string): void {
    const use = this.#uses.get(filter);
    if (use === undefined) return;
    this.#uses.delete(filter);
    this.#removeUse(use);
  }

  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    for (const filter of [...this.#uses.keys()]) this.removeFilter(filter);
    for (const reader of this.#readers) letGo(reader);
    this.#parts.rests.end(this);
    this.#parts.onClosed(this);
  }

  shed(isStalled: boolean): void {
    if (!this.#pumping) for (const { cursor } of this.#readers) cursor?.shed?.(isStalled);
  }

  // -------------------------------------------------------------- realtime

  /** A use of this subscriber matched the TTV that is being dispatched. */
  collect(use: FilterUse, shard: ShardNumber, timeUs: number): boolean {
    if (timeUs <= use.startUs(shard)) return false;
    this.#matched.push(use.context);
    return this.#matched.length === 1;
  }

  putOff(ordinal: number, timeUs: number): void {
    const reader = this.#byOrdinal[ordinal];
    if (!this.#sharesTurns || reader?.mode !== "tail") return;
    if (this.#readers.some(({ source }) => source.isElsewhere)) return;
    this.#fallBehind(reader, Math.max(timeUs, reader.positionUs + 1));
    this.#order = this.#parts.turns.timeOrder;
    this.#parts.turns.wait(this);
  }

  /** All uses were collected: offers the TTV if this reader is at the tail. */
  offerLive(ordinal: number, ttv: DeliverableTtv): void {
    const matches = this.#matched.splice(0);
    const reader = this.#byOrdinal[ordinal];
    if (reader !== undefined) this.#offerTo(reader, ttv, matches);
  }

  offerLiveRun(ordinal: number, run: TailRun): void {
    const matches = this.#matched.splice(0);
    const reader = this.#byOrdinal[ordinal];
    if (this.#closed || reader === undefined || reader.mode !== "tail") return;
    let taken = 0;
    if (run.firstUs > reader.positionUs && run.lastUs <= limitBy(this.#awaitedBy(reader))) {
      const answer = this.#offerRunSafely(run, matches);
      if (answer === "full") return this.#fallBehind(reader, run.firstUs);
      taken = answer;
      if (taken > 0) reader.positionUs = run.timeUs(taken - 1);
      this.#parts.counters.realtimeTtvs += taken;
    }
    for (; taken < run.count && reader.mode === "tail"; taken++) {
      this.#offerTo(reader, run.ttv(taken), matches);
    }
  }

  #offerTo(reader: Reader, ttv: DeliverableTtv, matches: readonly unknown[]): void {
    if (this.#closed || reader.mode !== "tail" || ttv.timeUs <= reader.positionUs) return;
    if (ttv.timeUs <= limitBy(this.#awaitedBy(reader)) && this.#offerSafely(ttv, matches)) {
      reader.positionUs = ttv.timeUs;
      this.#parts.counters.realtimeTtvs++;
    } else {
      this.#fallBehind(reader, ttv.timeUs);
    }
  }

  /** Everything before this TTV was dispatched; it and what follows wait on disk and in blocks. */
  #fallBehind(reader: Reader, timeUs: number): void {
    reader.positionUs = timeUs - 1;
    reader.mode = "behind";
    this.#clearAt = -1;
    this.#parts.counters.fallBehinds++;
  }

  /** The reader that this one must not overtake. */
  #awaitedBy(reader: Reader): Reader | undefined {
    const order = this.#order;
    if (order === undefined || this.#clearAt === order.version) return undefined;
    if (this.#readers.some(order.lags, order)) return order.lowestBeside(reader, this.#readers);
    this.#clearAt = order.version;
    return undefined;
  }

  /** Others wait behind this subscriber: its fault counts as no room, until later. */
  #offerSafely(ttv: DeliverableTtv, matches: readonly unknown[]): boolean {
    try {
      return this.#port.offer(ttv, matches);
    } catch (error) {
      this.#offerFailed(error);
      return false;
    }
  }

  #offerRunSafely(run: TtvRun, matches: readonly unknown[]): number | "full" {
    try {
      return this.#port.offerRun?.(run, matches) ?? 0;
    } catch (error) {
      this.#offerFailed(error);
      return 0;
    }
  }

  #offerFailed(error: unknown): void {
    this.#parts.counters.offerFailures++;
    this.#parts.logger.error("store.offer_failed", { reason: toError(error).message });
    this.#parts.later(() => this.wake());
  }

  // -------------------------------------------------------------- catch-up

  async #pump(): Promise<void> {
    this.#pumping = true;
    try {
      while (this.#wakePending && !this.#closed) {
        this.#wakePending = false;
        await this.#round();
      }
    } catch (error) {
      this.#readFailed(toError(error));
    } finally {
      this.#pumping = false;
    }
    if (this.#wakePending) this.wake();
  }

  #readFailed(error: Error): void {
    this.#order = this.#ownOrder;
    for (const reader of this.#readers) letGo(reader);
    if (this.#closed) return;
    // Its slab was dropped, or closed to keep to the limit: the next cursor finds out.
    if (!isCodedError(error, "KV_CLOSED")) {
      this.#parts.counters.readFailures++;
      this.#parts.logger.error("store.catch_up_failed", { reason: error.message });
    }
    this.#parts.later(() => this.wake());
  }

  /** Slices of all readers in turn, until each is at the tail or there is no room. */
  async #round(): Promise<void> {
    const { counters, turns } = this.#parts;
    let [slices, ttvs, hasRead] = [0, 0, false];
    for (let idle = 0; idle < this.#readers.length && !this.#closed;) {
      const count = this.#readers.length;
      const at = this.#nextReader % count;
      const reader = this.#readers[at] as Reader;
      const waits = turns.isSpent && this.#sharesTurns && !this.#isAtTail(reader);
      if (waits && hasRead) return turns.waitLoaded(this);
      if (waits) {
        turns.wait(this);
        return void this.#relax();
      }
      this.#nextReader = (at + 1) % count;
      if (reader.mode === "tail") {
        idle++;
        continue;
      }
      const { positionUs } = reader;
      const lagged = this.#order?.lags(reader) === true;
      const ttvsBefore = counters.catchUpTtvs;
      const step = turns.timed(() => this.#advance(reader));
      ttvs += counters.catchUpTtvs - ttvsBefore;
      if (step === "blocked") {
        // It keeps its turn: with as many wakes for each slot as there are shards, one would get all.
        if (counters.catchUpTtvs === ttvsBefore) this.#nextReader = at;
        break;
      }
      if (step === "idle") {
        // Those that wait for it may have had their turn.
        const hasMoved = reader.positionUs > positionUs || reader.mode !== "behind";
        idle = lagged && hasMoved ? 1 : idle + 1;
        continue;
      }
      idle = 0;
      hasRead = step instanceof Promise;
      if (hasRead) {
        turns.spendRead();
        await step;
      } else if (turns.isOver(++slices, ttvs)) {
        [slices, ttvs] = [0, 0];
        await turns.next();
      }
    }
    this.#order = this.#ownOrder;
    if (!this.#relax()) for (const { cursor } of this.#readers) cursor?.shed?.(true);
  }

  #advance(reader: Reader): Step {
    for (let taken = 0; taken < sliceTtvs;) {
      reader.cursor ??= this.#nextCursor(reader);
      const cursor = reader.cursor;
      if (cursor === undefined) return "idle";
      const item = cursor.peek();
      if (item instanceof Promise) return item;
      if (item === "later" && this.#order === this.#ownOrder) return "idle";
      if (item === "later") {
        // Other nodes may never answer.
        this.#order = this.#ownOrder;
        return "more";
      }
      // Not before it is known what follows: whoever stopped in between would be told again.
      const missed = cursor.takeMissed();
      if (item === "end") {
        letGo(reader);
        this.#pass(reader, cursor.untilUs, missed);
        continue;
      }
      if (missed !== undefined) this.#pass(reader, item.ttv.timeUs - 1, missed);
      const awaited = this.#awaitedBy(reader);
      const limitUs = limitBy(awaited);
      if (awaited !== undefined && item.ttv.timeUs > limitUs) {
        // Others see by its position how far they may go.
        if (taken === 0 && reader.positionUs >= item.ttv.timeUs - 1) return "idle";
        reader.positionUs = item.ttv.timeUs - 1;
        this.#nextReader = this.#readers.indexOf(awaited);
        return "more";
      }
      const count =
        this.#offerRun(reader, cursor, item, limitUs) || this.#offerOne(reader, cursor, item);
      if (count === "full") {
        reader.blockedMs ??= this.#parts.nowMs();
        reader.singles = 0;
        return "blocked";
      }
      taken += count;
    }
    return "more";
  }

  /** How many were taken together; 0: the next one is to be offered by itself. */
  #offerRun(
    reader: Reader,
    cursor: ReaderCursor,
    { matches }: CursorItem,
    limitUs: number,
  ): number | "full" {
    if (this.#port.offerRun === undefined || reader.singles > 0) return 0;
    const run = cursor.peekRun(limitUs);
    if (run === undefined) return 0;
    const taken = this.#offerRunSafely(run, matches);
    if (taken === 0) reader.singles = run.count;
    if (taken === 0 || taken === "full") return taken;
    const timeUs = run.timeUs(taken - 1);
    this.#parts.turns.spendOffer(taken, run.frameBytes(0));
    cursor.consume(taken, run);
    this.#took(reader, taken, timeUs);
    return taken;
  }

  #offerOne(reader: Reader, cursor: ReaderCursor, { ttv, matches }: CursorItem): 1 | "full" {
    if (!this.#offerSafely(ttv, matches)) return "full";
    reader.singles = Math.max(0, reader.singles - 1);
    this.#parts.turns.spendOffer(1, ttv.frame.length);
    cursor.consume();
    this.#took(reader, 1, ttv.timeUs);
    return 1;
  }

  #took(reader: Reader, count: number, timeUs: number): void {
    reader.blockedMs = undefined;
    reader.positionUs = timeUs;
    this.#parts.counters.catchUpTtvs += count;
  }

  /** Up to what is applied now, or to what is missing next; undefined = the tail is reached. */
  #nextCursor(reader: Reader): ReaderCursor | undefined {
    const { source } = reader;
    for (;;) {
      const missed = this.#missedBy(reader);
      // A last match is only a bound: the start of somebody's filter may put it above what is applied.
      const hasMore = this.#hasMatchesAfter(reader) && this.#wantedAfter(reader) < source.appliedUs;
      if (missed === undefined && !hasMore) {
        reader.positionUs = Math.max(reader.positionUs, source.appliedUs);
        reader.mode = "tail";
        this.#parts.counters.handOvers++;
        this.#port.reachedTail?.(source.number);
        return undefined;
      }
      if (missed !== undefined && (!hasMore || missed.fromUs <= this.#wantedAfter(reader))) {
        this.#pass(reader, missed.toUs, missed);
        continue;
      }
      const untilUs = Math.min(source.appliedUs, missed?.fromUs ?? Number.POSITIVE_INFINITY);
      const span = { afterUs: this.#wantedAfter(reader), untilUs };
      const uses = [...this.#uses.values()];
      const paged = source.pageCursor?.(uses, span, () => this.wake());
      return paged ?? new ShardCursor(source, uses, span, this.#parts);
    }
  }

  /** Who writes a loss down writes with it that it has passed it. */
  #pass(reader: Reader, untilUs: number, missed: MissedReport | undefined): void {
    reader.positionUs = Math.max(reader.positionUs, untilUs);
    this.#port.moved(reader.source.number, reader.positionUs);
    if (missed === undefined || missed.count === 0) return;
    this.#parts.counters.missedReports++;
    this.#port.missed(missed);
  }

  /** False: its cursors are too much to keep. */
  #relax(): boolean {
    return this.#parts.rests.begin(this, relaxAll(this.#readers));
  }

  #isAtTail(reader: Reader): boolean {
    if (reader.mode === "tail") return true;
    return !this.#hasMatchesAfter(reader) && this.#missedBy(reader) === undefined;
  }

  #hasMatchesAfter(reader: Reader): boolean {
    const { ordinal, number } = reader.source;
    for (const use of this.#uses.values()) {
      const lastMatchUs = use.lastMatchUs(ordinal);
      if (lastMatchUs > Math.max(reader.positionUs, use.startUs(number))) return true;
    }
    return false;
  }

  #missedBy(reader: Reader): MissedReport | undefined {
    return reader.source.missedAfter(this.#wantedAfter(reader), () => this.#wants(reader));
  }

  #wants(reader: Reader): MissingWant[] {
    const { ordinal, number } = reader.source;
    return [...this.#uses.values()].map((use) => ({
      words: use.entry.filter.words,
      afterUs: Math.max(reader.positionUs, use.startUs(number)),
      lastMatchUs: use.lastMatchUs(ordinal),
    }));
  }

  /** Nothing up to here is wanted any more; infinite where nothing is wanted at all. */
  #wantedAfter(reader: Reader): number {
    let startUs = Number.POSITIVE_INFINITY;
    for (const use of this.#uses.values()) {
      startUs = Math.min(startUs, use.startUs(reader.source.number));
    }
    return Math.max(reader.positionUs, startUs);
  }

  #positionOf(reader: Reader): number {
    if (reader.mode !== "tail") return reader.positionUs;
    return Math.max(reader.positionUs, reader.source.dispatchedUs);
  }

  #addUse(filter: SubscriberFilter): void {
    const use = new FilterUse(this.#parts.interest, this, filter);
    this.#uses.set(filter.filter, use);
    for (const reader of this.#readers) useChanged(reader, use);
  }

  #removeUse(use: FilterUse): void {
    this.#parts.interest.removeUse(use.entry, use);
    for (const reader of this.#readers) useChanged(reader, use);
  }
}
