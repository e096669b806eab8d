// Durable interest and the trie of all filters that somebody reads with.
//
// One row per filter text, shared by every subscriber of that text. A row knows, per log
// shard, the commit time of the last TTV that matched it: a reader at or past it has nothing left
// to read, so that going to the tail is a comparison and not a scan. Beside it stands how long what
// matched lasts, so that what has expired unread is not counted as waiting.
// The times are saved by checkpoints and brought up to date by replay; where a filter is younger
// than the saved rows, the checkpoint's own time is an upper bound.
// A shard to which nothing is published takes no checkpoints, however many filters come and go: what
// never got a row leaves nothing behind that would wait for one.
// Most filters are of clients that are away: only one that somebody reads with has an object.

import { assert, NumberColumn, readU64, SlimSet } from "../../base/index.ts";
import {
  CachedTrie,
  PackedTrie,
  parseTopicFilter,
  type TopicFilter,
  topicLimitsWidest,
} from "../../topic/index.ts";
import type { FilterRow, InterestFace, NotedTopic, Positions, ShardNumber } from "../api.ts";
import { coverOf } from "../core/cover.ts";
import { notedPlace, type Place } from "../core/place.ts";
import type { Structure } from "../core/structure.ts";
import { type RowChange, type RowPieces, rowPrefix, type ShardStore } from "../shard-store.ts";
import { LongLists } from "./long-lists.ts";
import { MatchTimesTable, type RowTimes, rowState } from "./match-times.ts";

/** Topics whose matches are remembered; all are forgotten when one more comes. */
const knownTopicsMax = 10_000;
/**
 * A longer list is not gone through for each match. Nor is it left with a place, which keeps it beyond
 * the bounds of the trie, also when it is out of date.
 */
const shortRowsMax = 8;
const none: readonly never[] = [];
/** Rows of a checkpoint that are made in one turn, in less than a millisecond. */
const pieceRowsMax = 200;

/** A filter while somebody reads with it. */
export type FilterEntry<Use> = {
  readonly filter: TopicFilter;
  readonly row: FilterRow;
  readonly uses: SlimSet<Use>;
};

/** What interest needs to know of a TTV; `expiryUs` 0: it never expires. */
export type Matchable = { readonly topic: string; readonly expiryUs: number };

/** A stream that has lost TTVs. */
export type LostIn = {
  readonly structure: Structure;
  readonly dollar: boolean;
  readonly untilUs: number;
};

export class InterestTable<Use> implements InterestFace {
  readonly #shards: ShardNumber[] = [];
  readonly #ordinals = new Map<ShardNumber, number>();
  readonly #filters = new PackedTrie();
  readonly #trie = new CachedTrie(knownTopicsMax, (rows: FilterRow[]) => rows, this.#filters);
  /** Durable subscriptions of each. */
  readonly #refs = new NumberColumn();
  readonly #entries = new Map<FilterRow, FilterEntry<Use>>();
  #entriesVersion = 0;
  /** Without the matches that are put off: it is read by `#times`. */
  readonly #table = new MatchTimesTable();
  readonly #longLists = new LongLists<FilterEntry<Use>>((...all) => this.#raise(...all));
  /**
   * By shard ordinal: filters that have lost their last subscription, whose rows are deleted unless
   * they are written anew. Undefined once the shard is gone.
   */
  readonly #gone: Array<Set<string> | undefined> = [];
  #rowsEnd = 1;
  readonly #freeRows: number[] = [];
  /** By shard ordinal: the piece that a checkpoint is writing. */
  readonly #flushing: Array<readonly RowChange[]> = [];
  /** Of each load that is under way: a bit for each filter that it has met. */
  readonly #loads = new Set<NumberColumn>();
  /** By shard ordinal, for one call of `anyWaits`, which asks for millions of filters. */
  readonly #readTo: number[] = [];
  readonly #appliedUs: (ordinal: number) => number;

  /** `appliedUs`: how far a shard is applied; 0 before it is open. */
  constructor(appliedUs: (ordinal: number) => number) {
    this.#appliedUs = appliedUs;
  }

  /**
   * The ordinal of a shard that is to be opened. Its first, or nothing of it was ever applied, for
   * filters that are here already.
   */
  addShard(shard: ShardNumber): number {
    const ordinal = this.#shards.push(shard) - 1;
    this.#ordinals.set(shard, ordinal);
    this.#times().addShard();
    this.#gone.push(new Set());
    this.#readTo.push(0);
    this.#flushing.push(none);
    return ordinal;
  }

  /** The shard is gone for good; its ordinal is not used again. */
  removeShard(shard: ShardNumber): void {
    const ordinal = this.#ordinals.get(shard);
    if (ordinal === undefined) return;
    this.#ordinals.delete(shard);
    this.#gone[ordinal] = undefined;
    this.#times().clearShard(ordinal);
  }

  /** Shards that are there, in order of their ordinals. */
  get shards(): ShardNumber[] {
    return [...this.#ordinals.keys()];
  }

  get filterCount(): number {
    return this.#filters.filterCount;
  }

  /** Rows that wait for checkpoints, over all shards. */
  get dirtyCount(): number {
    let count = 0;
    for (const [ordinal, gone] of this.#gone.entries()) {
      if (gone !== undefined) count += gone.size + this.#times().dirtyCount(ordinal);
    }
    return count;
  }

  /** Topics whose matches are remembered. */
  get cachedCount(): number {
    return this.#trie.cachedCount;
  }

  wants(topic: string | NotedTopic): boolean {
    const rows =
      typeof topic === "string" ? this.#rowsOf(topic) : this.rowsAt(topic.text, notedPlace(topic));
    for (const row of rows) if (this.#isCounted(row)) return true;
    return false;
  }

  add(filter: string, start: Positions): FilterRow {
    const row = this.rowOf(filter) ?? this.#enter(filter, start);
    if (this.#refs.add(row, 1) !== 1) return row;
    // Its row was removed with the last subscription, or never was; unless that is still to be done.
    // It stays among those then: a checkpoint that is under way may have passed its new place.
    for (let ordinal = 0; ordinal < this.#gone.length; ordinal++) {
      const gone = this.#gone[ordinal];
      // An empty Set too would keep a copy of what it is asked for.
      const isGone = gone !== undefined && gone.size > 0 && gone.has(filter);
      this.#times().mark(ordinal, row, isGone ? rowState.stale : rowState.missing);
    }
    return row;
  }

  remove(filter: string): void {
    const row = this.rowOf(filter);
    assert(row !== undefined && this.#isCounted(row), `interest in ${filter} was not counted`);
    if (this.#refs.add(row, -1) > 0) return;
    for (const [ordinal, gone] of this.#gone.entries()) {
      if (this.#times().state(ordinal, row) !== rowState.missing) gone?.add(filter);
      this.#times().mark(ordinal, row, rowState.current);
    }
    this.#release(row, filter);
  }

  lastMatchUs(filter: string, shard: ShardNumber): number | undefined {
    const ordinal = this.#ordinals.get(shard);
    const row = this.rowOf(filter);
    if (ordinal === undefined || row === undefined) return undefined;
    return this.#times().lastMatchUs(ordinal, row);
  }

  /** The same of an entry that somebody uses. */
  lastMatchOf(entry: FilterEntry<Use>, ordinal: number): number {
    return this.#times().lastMatchUs(ordinal, entry.row);
  }

  mayWait(
    filter: string | FilterRow,
    shard: ShardNumber,
    { afterUs, nowUs }: { readonly afterUs: number; readonly nowUs: number },
  ): boolean | undefined {
    const ordinal = this.#ordinals.get(shard);
    const row = typeof filter === "string" ? this.rowOf(filter) : filter;
    if (ordinal === undefined || row === undefined) return undefined;
    return this.#times().mayWait(ordinal, row, afterUs, nowUs);
  }

  noneAfter(filter: string, shard: ShardNumber, afterUs: number): void {
    const ordinal = this.#ordinals.get(shard);
    const row = this.rowOf(filter);
    if (ordinal === undefined || row === undefined) return;
    const { lastMatchUs, lastLastingUs, expiredUs } = this.#times().get(ordinal, row);
    if (lastMatchUs <= afterUs) return;
    const lowered = { lastMatchUs: afterUs, lastLastingUs: Math.min(lastLastingUs, afterUs) };
    this.#times().set(ordinal, row, { ...lowered, expiredUs });
    if (this.#isCounted(row)) this.#times().outdate(ordinal, row);
  }

  rowOf(filter: string): FilterRow | undefined {
    return this.#filters.find(filter);
  }

  filterAt(row: FilterRow): string {
    assert(this.#filters.has(row), "a row of no filter is asked for");
    return this.#filters.wordsOf(row).join("/");
  }

  anyWaits(rows: readonly FilterRow[], after: Pick<Positions, "get">, nowUs: number): boolean {
    const readTo = this.#readTo;
    readTo.fill(Number.POSITIVE_INFINITY);
    for (const [shard, ordinal] of this.#ordinals) readTo[ordinal] = after.get(shard) ?? 0;
    for (const row of rows) if (this.#times().anyWaits(row, readTo, nowUs)) return true;
    return false;
  }

  /** A subscriber reads with this filter from now on. */
  addUse(filter: string, start: Positions, use: Use): FilterEntry<Use> {
    const row = this.rowOf(filter) ?? this.#enter(filter, start);
    let entry = this.#entries.get(row);
    if (entry === undefined) {
      entry = { filter: parseTopicFilter(filter, topicLimitsWidest), row, uses: new SlimSet() };
      this.#entries.set(row, entry);
      this.#entriesVersion++;
    }
    entry.uses.add(use);
    return entry;
  }

  removeUse({ filter, row, uses }: FilterEntry<Use>, use: Use): void {
    if (!uses.delete(use) || uses.size > 0) return;
    this.#entries.delete(row);
    this.#entriesVersion++;
    this.#release(row, filter.text);
  }

  /** A TTV is applied: notes its time for the filters that it matches; gives those that are read. */
  match(
    ordinal: number,
    { topic, expiryUs }: Matchable,
    timeUs: number,
  ): ReadonlyArray<FilterEntry<Use>> {
    return this.matched(ordinal, this.#rowsOf(topic), timeUs, expiryUs);
  }

  /**
   * The first half of `match`, without a look-up while the filters of its branch stay the same.
   * What it gives is valid until the next change of any filter. Topics share their list.
   */
  rowsAt(topic: string, place: Place | undefined): readonly FilterRow[] {
    if (place?.matchesVersion === this.#trie.version) return place.matches;
    const isKnown = place !== undefined && this.#trie.isUnchanged(topic, place.matchesVersion);
    const rows = isKnown ? place.matches : this.#rowsOf(topic);
    if (place === undefined || rows.length > shortRowsMax) return rows;
    place.matches = rows;
    place.matchesVersion = this.#trie.version;
    return rows;
  }

  /** The second half: enough for the last one of several that match the same. */
  matched(
    ordinal: number,
    rows: readonly FilterRow[],
    timeUs: number,
    expiryUs: number,
  ): ReadonlyArray<FilterEntry<Use>> {
    const list = rows.length > shortRowsMax ? this.#longLists.of(rows) : undefined;
    if (list === undefined || !this.#longLists.putOff(list, ordinal, timeUs, expiryUs)) {
      for (const row of rows) {
        this.#table.matched(ordinal, row, timeUs, expiryUs);
        if (this.#isCounted(row)) this.#table.outdate(ordinal, row);
      }
    }
    if (list === undefined) return this.#entriesOf(rows);
    if (list.entriesVersion !== this.#entriesVersion) list.entries = this.#entriesOf(rows);
    list.entriesVersion = this.#entriesVersion;
    return list.entries;
  }

  #entriesOf(rows: readonly FilterRow[]): ReadonlyArray<FilterEntry<Use>> {
    let read: Array<FilterEntry<Use>> | undefined;
    for (const row of rows) {
      const entry = this.#entries.get(row);
      if (entry === undefined) continue;
      if (read === undefined) read = [entry];
      else read.push(entry);
    }
    return read ?? none;
  }

  /**
   * TTVs of these streams are gone, and readers are told on their way, up to `untilUs`. Until then
   * nobody who may have wanted them has read all: it counts as the last match.
   */
  lost(ordinal: number, streams: readonly LostIn[]): void {
    for (const row of this.#rows()) {
      let words: string[] | undefined;
      for (const stream of streams) {
        if (this.#times().lastMatchUs(ordinal, row) >= stream.untilUs) continue;
        words ??= this.#filters.wordsOf(row);
        if (coverOf(stream, words) !== "none") this.matched(ordinal, [row], stream.untilUs, 0);
      }
    }
  }

  /** Nobody has matched what was applied up to here: any filter may have matched last there. */
  mayHaveMatched(ordinal: number, untilUs: number): void {
    this.#raise(ordinal, this.#rows(), matchedAt(untilUs));
  }

  #raise(ordinal: number, rows: Iterable<FilterRow>, least: RowTimes): void {
    for (const row of rows) {
      this.#table.raise(ordinal, row, least);
      if (this.#isCounted(row)) this.#table.outdate(ordinal, row);
    }
  }

  /** Before a shard is replayed: the saved times of the filters, which may come and go meanwhile. */
  async load(ordinal: number, store: ShardStore): Promise<void> {
    const met = new NumberColumn();
    this.#loads.add(met);
    try {
      await store.scanTexts(Buffer.from([rowPrefix.lastMatch]), (key, value) => {
        const text = key.slice(1);
        const row = this.rowOf(text);
        if (row === undefined || !this.#isCounted(row)) this.#gone[ordinal]?.add(text);
        if (row === undefined) return;
        met.setBits(wordOf(row), bitOf(row));
        this.#times().set(ordinal, row, decodeRow(value));
        this.#times().mark(ordinal, row, rowState.current);
      });
    } finally {
      this.#loads.delete(met);
    }
    for (let row = 1; row < this.#rowsEnd; row++) {
      if (met.hasBits(wordOf(row), bitOf(row)) || !this.#filters.has(row)) continue;
      const latestUs = Math.max(this.#times().lastMatchUs(ordinal, row), store.checkpoint.timeUs);
      this.#times().set(ordinal, row, matchedAt(latestUs));
      // A filter without a row gets one, so that the next start knows it exactly.
      if (this.#isCounted(row)) this.#times().outdate(ordinal, row);
    }
  }

  /**
   * Writes or deletes each row that is out of date now. A piece says what is so when it is asked for
   * (docs/decisions/122-checkpoints-of-many-sessions.md). `finish` follows.
   */
  *takeChanges(ordinal: number): RowPieces {
    let piece: RowChange[] = [];
    for (const change of this.#takeEach(ordinal)) {
      this.#flushing[ordinal] = piece;
      if (piece.push(change) < pieceRowsMax) continue;
      yield piece;
      piece = [];
    }
    return piece;
  }

  *#takeEach(ordinal: number): Iterable<RowChange> {
    const gone = this.#gone[ordinal];
    let row = this.#times().nextDirty(ordinal, 0);
    for (; row !== undefined; row = this.#times().nextDirty(ordinal, row + 1)) {
      const text = this.filterAt(row);
      this.#times().mark(ordinal, row, rowState.current);
      gone?.delete(text);
      yield [keyOf(text), encodeRow(this.#times().get(ordinal, row))];
    }
    // Last: also those that went before their turn had come.
    for (const text of [...(gone ?? none)]) {
      gone?.delete(text);
      yield [keyOf(text), undefined];
    }
  }

  finish(ordinal: number, committed: boolean): void {
    const piece = this.#flushing[ordinal] ?? none;
    this.#flushing[ordinal] = none;
    if (committed) return;
    // It may have been written.
    for (const text of piece.map(([key]) => filterOf(key))) {
      const row = this.rowOf(text);
      if (row !== undefined && this.#isCounted(row))
        this.#times().mark(ordinal, row, rowState.stale);
      else this.#gone[ordinal]?.add(text);
    }
  }

  /** Not to be kept over a match. */
  #times(): MatchTimesTable {
    this.#longLists.settle();
    return this.#table;
  }

  #isCounted(row: FilterRow): boolean {
    return this.#refs.get(row) > 0;
  }

  *#rows(): Iterable<FilterRow> {
    for (let row = 1; row < this.#rowsEnd; row++) if (this.#filters.has(row)) yield row;
  }

  /** Every message asks twice, when it is cooked and when it is applied. */
  #rowsOf(topic: string): readonly FilterRow[] {
    return this.filterCount === 0 ? none : this.#trie.match(topic);
  }

  #enter(text: string, start: Positions): FilterRow {
    const filter = parseTopicFilter(text, topicLimitsWidest);
    const row = this.#freeRows.pop() ?? this.#rowsEnd++;
    this.#times().reach(row);
    for (let ordinal = 0; ordinal < this.#shards.length; ordinal++) {
      if (this.#gone[ordinal] === undefined) continue;
      const shard = this.#shards[ordinal] as ShardNumber;
      // What was applied before nobody has matched with this filter: it may have matched, and last.
      const latestUs = Math.max(start.get(shard) ?? 0, this.#appliedUs(ordinal));
      this.#times().set(ordinal, row, matchedAt(latestUs));
    }
    this.#trie.add(filter, row);
    return row;
  }

  #release(row: FilterRow, text: string): void {
    if (this.#isCounted(row) || this.#entries.has(row)) return;
    this.#trie.remove(parseTopicFilter(text, topicLimitsWidest), row);
    this.#freeRows.push(row);
    for (const met of this.#loads) met.clearBits(wordOf(row), bitOf(row));
  }
}

const wordOf = (row: FilterRow): number => row >>> 5;
const bitOf = (row: FilterRow): number => 1 << (row & 31);

/** Something that never expires. */
function matchedAt(timeUs: number): RowTimes {
  return { lastMatchUs: timeUs, lastLastingUs: timeUs, expiredUs: 0 };
}

function keyOf(text: string): Buffer {
  return Buffer.from(String.fromCharCode(rowPrefix.lastMatch) + text);
}

function filterOf(key: Buffer): string {
  return key.toString("utf8", 1);
}

function encodeRow({ lastMatchUs, lastLastingUs, expiredUs }: RowTimes): Buffer {
  const bytes = Buffer.allocUnsafe(24);
  bytes.writeBigUInt64BE(BigInt(lastMatchUs), 0);
  bytes.writeBigUInt64BE(BigInt(lastLastingUs), 8);
  bytes.writeBigUInt64BE(BigInt(expiredUs), 16);
  return bytes;
}

/** A row of one time says nothing of expiries: all may last. */
function decodeRow(bytes: Buffer): RowTimes {
  const isWhole = bytes.length >= 24;
  return {
    lastMatchUs: readU64(bytes, 0),
    lastLastingUs: readU64(bytes, isWhole ? 8 : 0),
    expiredUs: isWhole ? readU64(bytes, 16) : 0,
  };
}
