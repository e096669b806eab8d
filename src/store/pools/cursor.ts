// The shard cursor: merges the streams of a shard that matching TTVs can be in, in commit-time
// order, from a position to an end that is fixed when the cursor is made. A reader's whole position
// in a shard is therefore one number.
//
// Heads are opened lazily: a stream costs an index look-up before its first block is read, and a
// block whose summary cannot match is never read. A cursor that takes many whole streams goes from
// window to window instead, and finds the blocks of all streams at once. Generations follow each
// other. A stream is read from the first start of its filters to their last match.

import type { MissedReport, TtvRun } from "../api.ts";
import type { MissingWant } from "../core/missing.ts";
import { isDamage } from "../damage-codes.ts";
import { type BlockRow, metAtUs } from "../layout/index-row.ts";
import { LostBatch } from "../layout/lost-batch.ts";
import { indexAfter, type TtvBatch } from "../layout/ttv-view.ts";
import { BatchRun } from "./batch-run.ts";
import type { FilterUse } from "./filter-use.ts";
import {
  type BlockAhead,
  createHead,
  type Head,
  holdsWritten,
  matchesOf,
  nextOf,
  runLength,
} from "./head.ts";
import { Merge } from "./merge.ts";
import { PickedRun, Picker } from "./picked-run.ts";
import type { ReadAhead } from "./read-ahead.ts";
import type { BatchRef, BatchWindow, CursorItem, ShardSource, SlabSource } from "./source.ts";
import { StoredTtv } from "./stored-ttv.ts";

export type CursorParts = {
  readonly counters: { blocksSkipped: number; cursorsShed: number };
  /** Shared with all other cursors: `close` gives back what is left of it. */
  readonly readAhead: ReadAhead;
  /** Whole streams from which on a cursor goes by windows. */
  readonly wideStreamsMin: number;
};

/** Blocks read ahead together, which is one trip to the disk: of one stream, and of all. */
const headBlocksAheadMax = 8;
const cursorBlocksAheadMax = 32;

export class ShardCursor {
  readonly #source: ShardSource;
  readonly #uses: readonly FilterUse[];
  #positionUs: number;
  #untilUs: number;
  #slab: SlabSource | undefined;
  /** The slab is read window by window, of which this one ends here; undefined = stream by stream. */
  #windowUs: number | undefined;
  #byStream = new Map<number, Head>();
  /** Heads that have a batch; no TTV of theirs is earlier than their time here. */
  readonly #heads = new Merge<Head>();
  #aheadBytes = 0;
  #closed = false;
  #item: CursorItem | undefined;
  /** Where `#item` is: it is the first head, which moves on when its item is consumed. */
  #itemBatch: TtvBatch | undefined;
  #run = new BatchRun();
  readonly #picker = new Picker();
  /** What `#item` is when there is one. */
  readonly #offered = { ttv: new StoredTtv(), matches: nothing };
  #missed: MissedReport | undefined;
  /** Where the damaged blocks end that it has passed. */
  #lostUntilUs = 0;

  readonly #parts: CursorParts;

  /** Reads times above `span.afterUs` up to `span.untilUs`, which is applied. */
  constructor(
    source: ShardSource,
    uses: readonly FilterUse[],
    span: { readonly afterUs: number; readonly untilUs: number },
    parts: CursorParts,
  ) {
    this.#parts = parts;
    this.#source = source;
    this.#uses = uses;
    this.#positionUs = span.afterUs;
    this.#untilUs = span.untilUs;
    parts.readAhead.join();
  }

  /** Where it ends: earlier than it was made for where a generation has gone meanwhile. */
  get untilUs(): number {
    return this.#untilUs;
  }

  /** The next match; "end" when none is left; a promise when the disk has to be asked first. */
  peek(): CursorItem | "end" | Promise<void> {
    for (;;) {
      if (this.#item !== undefined) return this.#item;
      if (this.#positionUs >= this.#untilUs) return "end";
      if (this.#slab === undefined) {
        const entering = this.#enterSlab();
        if (entering !== undefined) return entering;
        if (this.#slab === undefined) continue;
      }
      const waiting = this.#advance();
      if (waiting !== undefined) return waiting;
    }
  }

  /** The item of `peek` and what may be taken with it; undefined where it goes by itself. */
  peekRun(limitUs: number): TtvRun | undefined {
    const head = this.#heads.first;
    const batch = this.#itemBatch;
    if (this.#item === undefined || head === undefined || batch === undefined) return undefined;
    const untilUs = Math.min(this.#untilUs, limitUs);
    // So far the TTVs of the first head come before those of any other.
    const count = runLength(head, batch, Math.min(untilUs, this.#heads.secondUs));
    if (count === 0) return undefined;
    const picked = this.#picker.beyond(count, this.#heads, {
      batch,
      matches: this.#item.matches,
      untilUs,
    });
    return picked ?? this.#run.set(head.origin, batch, head.at, count);
  }

  /** The item of `peek` was taken, or the first `count` of this run of `peekRun`. */
  consume(count = 1, run?: TtvRun): void {
    const head = this.#heads.first;
    const batch = this.#itemBatch;
    if (this.#item === undefined || head === undefined || batch === undefined) return;
    this.#item = undefined;
    this.#itemBatch = undefined;
    if (run !== undefined) this.#picker.took(count, run.count);
    if (run instanceof PickedRun) {
      this.#positionUs = run.timeUs(count - 1);
      run.pass(count);
      return;
    }
    const next = head.at + count;
    const positionUs = batch.timeUs(next - 1);
    this.#positionUs = positionUs;
    head.at = next;
    this.#heads.moveFirst(next < batch.count ? batch.timeUs(next) : positionUs + 1);
  }

  ignores(use: FilterUse): boolean {
    return use.startUs(this.#source.number) >= this.#untilUs;
  }

  /** A damaged block was passed since the last call. */
  takeMissed(): MissedReport | undefined {
    const missed = this.#missed;
    this.#missed = undefined;
    return missed;
  }

  /** Lets go of decoded blocks, for a reader that has no room for a while. */
  relax(): void {
    this.#giveAhead(this.#aheadBytes);
    for (const head of this.#byStream.values()) {
      head.ahead.length = 0;
      if (head.ref?.kind === "disk") head.batch = undefined;
    }
  }

  /**
   * Lets go of the block of its next TTV too. Where its reader has stalled, or its heads keep blocks
   * alive, it keeps only its position. REQUIRES: no promise of `peek` is open.
   */
  shed(isStalled: boolean): void {
    if (this.#item !== undefined) this.#heads.moveFirst(this.#item.ttv.timeUs);
    this.#item = undefined;
    this.#itemBatch = undefined;
    this.#run = new BatchRun();
    this.#offered.ttv = new StoredTtv();
    if (this.#slab === undefined) return;
    if (!isStalled && ![...this.#byStream.values()].some(holdsWritten)) return;
    const endUs = Math.min(this.#windowUs ?? this.#slab.untilUs, this.#untilUs);
    const positionUs = Math.max(this.#positionUs, Math.min(this.#heads.firstUs - 1, endUs));
    // It would be reported twice.
    if (positionUs < this.#lostUntilUs) return;
    this.#parts.counters.cursorsShed++;
    this.relax();
    this.#positionUs = positionUs;
    this.#slab = undefined;
    this.#byStream = new Map();
    this.#heads.clear();
  }

  get streamCount(): number {
    return this.#byStream.size;
  }

  /** It is not asked any more. */
  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.relax();
    this.#parts.readAhead.leave();
  }

  #giveAhead(sizeBytes: number): void {
    this.#aheadBytes -= sizeBytes;
    this.#parts.readAhead.give(sizeBytes);
  }

  // -------------------------------------------------------------- slabs and heads

  #enterSlab(): Promise<void> | undefined {
    const slab = this.#source.slabAfter(this.#positionUs);
    if (slab instanceof Promise) return slab.then((found) => this.#begin(found));
    return this.#begin(slab);
  }

  #begin(slab: SlabSource | undefined): Promise<void> | undefined {
    const isNext = slab !== undefined && slab.afterUs < this.#untilUs;
    const fromUs = isNext ? slab.afterUs : this.#untilUs;
    // Only where it begins counts: its reader asks again, for what it wants.
    const missed = this.#source.missedAfter(this.#positionUs, wantsNothing);
    if (missed !== undefined && missed.fromUs < fromUs) {
      // A generation has gone since this cursor was made: its reader is told before it goes on.
      this.#untilUs = Math.max(this.#positionUs, missed.fromUs);
      return undefined;
    }
    if (!isNext) {
      this.#positionUs = this.#untilUs;
      return undefined;
    }
    const afterUs = Math.max(this.#positionUs, slab.afterUs);
    const byStream = this.#plan(slab, afterUs);
    this.#slab = slab;
    this.#byStream = byStream;
    this.#heads.clear();
    this.#giveAhead(this.#aheadBytes);
    this.#windowUs = undefined;
    if (isWide(byStream, this.#parts.wideStreamsMin)) {
      const entering = this.#enterWindow(slab, afterUs);
      if (entering !== "none") return entering;
    }
    return this.#seekAll(slab, afterUs);
  }

  #plan(slab: SlabSource, afterUs: number): Map<number, Head> {
    const { number, ordinal } = this.#source;
    const byStream = new Map<number, Head>();
    for (const use of this.#uses) {
      // It may have been given up since.
      if (this.ignores(use)) continue;
      const startUs = use.startUs(number);
      const lastMatchUs = (): number => use.lastMatchUs(ordinal);
      if (lastMatchUs() <= Math.max(afterUs, startUs)) continue;
      for (const planned of slab.plan(use.entry.filter)) {
        const head = byStream.get(planned.stream) ?? createHead(planned, number, slab.generation);
        byStream.set(planned.stream, head);
        head.wants.add({ context: use.context, residual: planned.residual, startUs, lastMatchUs });
      }
    }
    return byStream;
  }

  /** The window that ends above `afterUs` is the one that is read now; "none" without windows. */
  #enterWindow(slab: SlabSource, afterUs: number): Promise<void> | undefined | "none" {
    const found = slab.windowAfter?.(afterUs);
    if (found === undefined) return "none";
    if (!(found instanceof Promise)) return this.#fillWindow(slab, found, afterUs);
    return found.then(
      (window) => this.#fillWindow(slab, window, afterUs),
      (error: unknown) => {
        // Rows lead to the blocks as well, and say what is lost.
        if (!isDamage(error)) throw error;
        this.#windowUs = undefined;
        return this.#seekAll(slab, afterUs);
      },
    );
  }

  #fillWindow(slab: SlabSource, { untilUs, refs }: BatchWindow, afterUs: number): undefined {
    this.#windowUs = untilUs;
    // The window before is read to its end: nothing is left in any queue.
    const touched = new Set<Head>();
    for (const [stream, ref] of refs) {
      const head = this.#byStream.get(stream);
      if (head === undefined) continue;
      head.queue.push(ref);
      touched.add(head);
    }
    for (const head of touched) this.#seek(slab, head, afterUs);
    return undefined;
  }

  #seekAll(slab: SlabSource, afterUs: number): Promise<void> | undefined {
    const waits: Array<Promise<void>> = [];
    for (const head of this.#byStream.values()) {
      const waiting = this.#seek(slab, head, afterUs);
      if (waiting !== undefined) waits.push(waiting);
    }
    return waits.length === 0 ? undefined : Promise.all(waits).then(() => undefined);
  }

  /** Moves a head to its next batch that can match, and keeps it among the heads if there is one. */
  #seek(slab: SlabSource, head: Head, passedUs: number): Promise<void> | undefined {
    const afterUs = Math.max(passedUs, head.wants.startUs);
    if (head.wants.endsBy(afterUs)) {
      head.queue.length = 0;
      return undefined;
    }
    let found: ReturnType<SlabSource["next"]> = nextOf(head, afterUs);
    if (this.#windowUs === undefined) found ??= slab.next(head.stream, afterUs);
    if (found instanceof Promise) return found.then((ref) => this.#place(slab, head, ref, afterUs));
    return this.#place(slab, head, found, afterUs);
  }

  #place(
    slab: SlabSource,
    head: Head,
    ref: BatchRef | undefined,
    afterUs: number,
  ): Promise<void> | undefined {
    if (ref === undefined) return undefined;
    const firstUs = ref.kind === "memory" ? ref.batch.timeUs(0) : metAtUs(ref.row);
    if (firstUs > this.#untilUs) return undefined;
    if (ref.kind === "disk" && !head.wants.mayMatch(ref.row)) {
      this.#parts.counters.blocksSkipped++;
      return this.#seek(slab, head, ref.row.lastTimeUs);
    }
    head.ref = ref;
    head.batch = ref.kind === "memory" ? ref.batch : undefined;
    head.matches = undefined;
    head.at = -1;
    this.#heads.push(head, Math.max(firstUs, afterUs + 1));
    return undefined;
  }

  /** One step of the merge: sets `#item`, or moves on, or tells what to wait for. */
  #advance(): Promise<void> | undefined {
    const slab = this.#slab as SlabSource;
    const head = this.#heads.first;
    if (head === undefined || this.#heads.firstUs > this.#untilUs) {
      const windowUs = this.#windowUs ?? slab.untilUs;
      this.#positionUs = Math.min(windowUs, this.#untilUs);
      if (head === undefined && windowUs < Math.min(slab.untilUs, this.#untilUs)) {
        const entering = this.#enterWindow(slab, windowUs);
        return entering === "none" ? undefined : entering;
      }
      this.#slab = undefined;
      this.#heads.clear();
      return undefined;
    }
    const batch = head.batch ?? this.#open(slab, head);
    if (batch instanceof Promise) return batch;
    if (batch instanceof LostBatch) return this.#passLost(slab, head, batch);
    if (head.at < 0) head.at = indexAfter(batch, this.#heads.firstUs - 1);
    return this.#scan(slab, head, batch);
  }

  #open(slab: SlabSource, head: Head): TtvBatch | Promise<void> {
    const ref = head.ref as BatchRef;
    if (ref.kind === "memory") {
      head.batch = ref.batch;
      return ref.batch;
    }
    const batch =
      this.#takeAhead(head, ref.row) ?? slab.read(head.stream, ref.row, head.wants.topics);
    this.#readAhead(slab, head, ref.row);
    if (batch instanceof Promise) {
      return batch.then((view) => {
        head.batch = view;
      });
    }
    head.batch = batch;
    return batch;
  }

  /** At the last block that was asked for: begins to read those behind it, as far as they are known. */
  #readAhead(slab: SlabSource, head: Head, { lastTimeUs }: BlockRow): void {
    if (lastTimeUs < head.askedUs || this.#closed) return;
    const count = head.aheadCount;
    const share = Math.ceil(cursorBlocksAheadMax / this.#byStream.size);
    head.aheadCount = Math.min(2 * count, headBlocksAheadMax, share);
    if (this.#windowUs === undefined) queueKnown(slab, head, lastTimeUs, count);
    for (const ref of head.queue.slice(0, count)) {
      if (ref.kind === "memory" || metAtUs(ref.row) > this.#untilUs) return;
      const { row } = ref;
      if (head.wants.endsBy(row.firstTimeUs - 1)) return;
      if (!head.wants.mayMatch(row)) continue;
      if (!this.#parts.readAhead.take(row.sizeBytes, this.#aheadBytes)) return;
      this.#aheadBytes += row.sizeBytes;
      head.ahead.push(beginRead(slab, head, row));
      head.askedUs = row.lastTimeUs;
    }
  }

  #takeAhead({ ahead }: Head, { lastTimeUs }: BlockRow): TtvBatch | Promise<TtvBatch> | undefined {
    while (ahead[0] !== undefined && ahead[0].row.lastTimeUs <= lastTimeUs) {
      const { row, batch } = ahead.shift() as BlockAhead;
      this.#giveAhead(row.sizeBytes);
      if (row.lastTimeUs === lastTimeUs) return batch;
    }
    return undefined;
  }

  #scan(slab: SlabSource, head: Head, batch: TtvBatch): Promise<void> | undefined {
    const byTopic = matchesOf(head, batch);
    for (; ; head.at++) {
      head.at = byTopic.next(batch, head.at);
      if (head.at >= batch.count) break;
      const timeUs = batch.timeUs(head.at);
      if (timeUs > this.#untilUs) break;
      const matches = byTopic.of(batch.topicId(head.at)).contextsAt(timeUs);
      if (matches === undefined) continue;
      if (timeUs > this.#heads.secondUs) {
        // Another stream comes first.
        this.#heads.moveFirst(timeUs);
        return undefined;
      }
      this.#item = this.#offered;
      this.#offered.ttv.set(head.origin, batch, head.at, timeUs);
      this.#offered.matches = matches;
      this.#itemBatch = batch;
      return undefined;
    }
    const lastUs = Math.max(batch.timeUs(batch.count - 1), this.#heads.firstUs - 1);
    this.#heads.removeFirst();
    if (lastUs >= this.#untilUs) return undefined;
    return this.#seek(slab, head, lastUs);
  }

  #passLost(slab: SlabSource, head: Head, batch: LostBatch): Promise<void> | undefined {
    const { firstTimeUs, lastTimeUs, count } = batch.row;
    this.#lostUntilUs = Math.max(this.#lostUntilUs, lastTimeUs);
    // One report says why: damage counts for more.
    const isDamaged = batch.reason === "damaged" || this.#missed?.reason === "damaged";
    this.#missed = {
      shard: this.#source.number,
      fromUs: Math.min(firstTimeUs - 1, this.#missed?.fromUs ?? Number.POSITIVE_INFINITY),
      toUs: Math.max(lastTimeUs, this.#missed?.toUs ?? 0),
      count: count + (this.#missed?.count ?? 0),
      estimated: true,
      reason: isDamaged ? "damaged" : "expired",
    };
    this.#heads.removeFirst();
    return this.#seek(slab, head, lastTimeUs);
  }
}

const nothing: readonly unknown[] = [];
const wantsNothing = (): readonly MissingWant[] => [];

/** Many streams, and all that is in them. */
function isWide(heads: ReadonlyMap<number, Head>, wideStreamsMin: number): boolean {
  if (heads.size < wideStreamsMin) return false;
  for (const { wants } of heads.values()) if (wants.topics === "some") return false;
  return true;
}

/** Its queue is the blocks behind `afterUs` that are known without asking the disk, so many at most. */
function queueKnown(
  slab: SlabSource,
  { stream, queue }: Head,
  afterUs: number,
  count: number,
): void {
  queue.length = 0;
  let row = slab.known?.(stream, afterUs);
  while (row !== undefined && queue.push({ kind: "disk", row }) < count) {
    row = slab.known?.(stream, row.lastTimeUs);
  }
}

function beginRead(slab: SlabSource, { stream, wants }: Head, row: BlockRow): BlockAhead {
  const batch = slab.read(stream, row, wants.topics);
  const ahead: BlockAhead = { row, batch };
  // A fault is told to whoever waits for it; a cursor that is let go has nobody who does.
  if (batch instanceof Promise) {
    batch.then(
      (view) => {
        ahead.batch = view;
      },
      () => undefined,
    );
  }
  return ahead;
}
