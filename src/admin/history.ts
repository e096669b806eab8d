// Stored messages by filter and time: a reader of each shard from the first time on, merged in the
// order of (time, shard). A page ends at a limit, at the last time, or where a shard's share was cut
// for its size; what is behind the last item of a page is never skipped, and what is gone from
// its stretch of time is told with it (docs/decisions/147-gaps-of-history.md).
//
// Bounded: items and bytes of a page, of which each shard may read its part, and time; one message is
// always taken, whatever its size. A reader that is slow ends the query with what is certain so far.

import { type Clock, sleep } from "../base/index.ts";
import {
  countTtvs,
  type DeliverableTtv,
  type MissedReport,
  type ShardNumber,
  type Store,
} from "../store/index.ts";
import { adminErrors } from "./errors.ts";

export type HistoryStore = Pick<Store, "subscribe" | "tail" | "logShards">;

/** The last message of the page before. */
export type HistoryPosition = {
  readonly timeUs: number;
  readonly shard: ShardNumber;
  /** Gaps that were told and go on behind it, by their ends, the latest first. */
  readonly told?: ReadonlyArray<readonly [shard: ShardNumber, toUs: number]>;
};

/** Removed by retention, expiry, a quota, an operator or damage; `estimated`: at most so many. */
export type Missed = Pick<MissedReport, "count" | "estimated">;

export type HistoryQuery<T> = {
  readonly filter: string;
  readonly fromUs: number;
  /** Inclusive. */
  readonly toUs: number;
  readonly after: HistoryPosition | undefined;
  readonly countMax: number;
  /** Of frames as they are stored. */
  readonly bytesMax: number;
  /** What is not is passed over, and counts for nothing. Default: all is. */
  readonly isShown?: (topic: string) => boolean;
  readonly show: (ttv: DeliverableTtv) => T;
};

export type HistoryPage<T> = {
  readonly messages: readonly T[];
  /** Undefined when nothing more is there now. */
  readonly next: HistoryPosition | undefined;
  /** Of gaps that no page before has told; undefined where there is none. */
  readonly missed: Missed | undefined;
};

type Found<T> = HistoryPosition & { readonly sizeBytes: number; readonly message: T };
type Share<T> = {
  readonly found: ReadonlyArray<Found<T>>;
  /** All of this shard's matches up to here are in `found`. */
  readonly throughUs: number;
  readonly gaps: readonly MissedReport[];
};

const waitMsMax = 10_000;
const lookMs = 5;
/** Ends in a cursor besides one for each shard: some 6 KB of a URL. Others are told again. */
const toldMax = 200;

/** @throws ADMIN_INPUT_INVALID for a range that ends before it begins. */
export function checkRange(range: Partial<Record<"fromUs" | "toUs", number | undefined>>): void {
  const { fromUs = 0, toUs = fromUs } = range;
  if (fromUs <= toUs) return;
  const reason = `the range ends ${(fromUs - toUs) / 1e6} s before it begins: "from" is the earlier time`;
  throw adminErrors.inputInvalid({ reason });
}

export async function readHistory<T>(
  store: HistoryStore,
  clock: Clock,
  query: HistoryQuery<T>,
): Promise<HistoryPage<T>> {
  const reads = store.logShards.map((shard) => readShare(store, clock, query, shard));
  const shares = await Promise.all(reads);
  const throughUs = Math.min(query.toUs, ...shares.map((share) => share.throughUs));
  const all = shares
    .flatMap(({ found }) => found)
    .filter(({ timeUs }) => timeUs <= throughUs)
    .sort((a, b) => a.timeUs - b.timeUs || a.shard - b.shard);
  const page = all.slice(0, countWithin(all, query));
  const last = page.at(-1);
  const isCut = all.length > page.length || throughUs < query.toUs;
  const messages = page.map(({ message }) => message);
  const before = query.after?.told ?? [];
  const isTold = (gap: MissedReport): boolean =>
    before.some(([shard, toUs]) => shard === gap.shard && toUs === gap.toUs);
  const gaps = shares
    .flatMap((share) => share.gaps)
    .filter((gap) => gap.fromUs < query.toUs && !isTold(gap));
  if (!isCut) return { messages, next: undefined, missed: missedOf(gaps, query) };
  const next =
    last === undefined || all.length === page.length
      ? { timeUs: throughUs, shard: Number.MAX_SAFE_INTEGER }
      : { timeUs: last.timeUs, shard: last.shard };
  const endOf = (shard: ShardNumber): number => startOf({ after: next, fromUs: 0 }, shard);
  const met = gaps.filter(({ shard, fromUs }) => fromUs < endOf(shard));
  const told = [...before, ...met.map(({ shard, toUs }) => [shard, toUs] as const)]
    .filter(([shard, toUs]) => toUs > endOf(shard))
    .sort((a, b) => b[1] - a[1])
    .slice(0, toldMax + shares.length);
  return {
    messages,
    next: told.length === 0 ? next : { ...next, told },
    missed: missedOf(met, query),
  };
}

/** One that has grown since it was told is told again: a part of it may count twice. */
function missedOf(
  news: readonly MissedReport[],
  query: Pick<HistoryQuery<unknown>, "after" | "toUs">,
): Missed | undefined {
  const ends = new Map(query.after?.told?.toReversed());
  if (news.length === 0) return undefined;
  const isInexact = ({ shard, fromUs, toUs, estimated }: MissedReport): boolean =>
    estimated || toUs > query.toUs || fromUs < (ends.get(shard) ?? 0);
  return { count: news.reduce((sum, gap) => sum + gap.count, 0), estimated: news.some(isInexact) };
}

/** All pages of a query together, as the steps of `countTtvs`. */
export function countHistory(
  store: HistoryStore,
  query: Pick<HistoryQuery<unknown>, "filter" | "fromUs" | "toUs" | "isShown">,
): Iterable<number> {
  const { filter, fromUs, toUs, isShown } = query;
  const start = new Map(store.tail());
  for (const shard of store.logShards) start.set(shard, Math.max(0, fromUs - 1));
  const filters = [{ filter, start, context: undefined }];
  const isCounted = (ttv: DeliverableTtv): boolean => isShown?.(ttv.topic) !== false;
  return countTtvs(store, { filters, positions: start, toUs, isCounted });
}

/** How many of what was found are a page: one at least. */
function countWithin(
  all: ReadonlyArray<Found<unknown>>,
  { countMax, bytesMax }: Pick<HistoryQuery<unknown>, "countMax" | "bytesMax">,
): number {
  let sizeBytes = 0;
  const beyond = all.findIndex((found, index) => {
    sizeBytes += found.sizeBytes;
    return index > 0 && sizeBytes > bytesMax;
  });
  return Math.min(countMax, beyond === -1 ? all.length : beyond);
}

type Position = Pick<HistoryQuery<unknown>, "after" | "fromUs">;

/** Position of a shard from which the page goes on: everything at or below it was answered. */
function startOf({ after, fromUs }: Position, shard: ShardNumber): number {
  if (after === undefined) return Math.max(0, fromUs - 1);
  return shard <= after.shard ? after.timeUs : after.timeUs - 1;
}

async function readShare<T>(
  store: HistoryStore,
  clock: Clock,
  query: HistoryQuery<T>,
  shard: ShardNumber,
): Promise<Share<T>> {
  const positions = store.tail();
  const startUs = startOf(query, shard);
  const tailUs = positions.get(shard) ?? 0;
  const found: Array<Found<T>> = [];
  const gaps: MissedReport[] = [];
  const through = (throughUs: number): Share<T> => ({ found, gaps, throughUs });
  if (startUs >= Math.min(tailUs, query.toUs)) return through(query.toUs);
  positions.set(shard, startUs);
  const shareBytesMax = query.bytesMax / store.logShards.length;
  let shareBytes = 0;
  // Set by the reader, which the compiler does not see through the loop below.
  const at = { end: "open" as "open" | "passed" | "cut" };
  const offer = (ttv: DeliverableTtv): boolean => {
    if (ttv.ref.shard !== shard) return true;
    if (at.end !== "open") return false;
    if (ttv.timeUs > query.toUs) at.end = "passed";
    else if (found.length > query.countMax || shareBytes > shareBytesMax) at.end = "cut";
    if (at.end !== "open") return false;
    if (query.isShown?.(ttv.topic) === false) return true;
    const sizeBytes = ttv.frame.length;
    found.push({ shard, timeUs: ttv.timeUs, sizeBytes, message: query.show(ttv) });
    shareBytes += sizeBytes;
    return true;
  };
  const filter = { filter: query.filter, start: positions, context: undefined };
  const missed = (gap: MissedReport): void => {
    if (gap.shard === shard) gaps.push(gap);
  };
  const port = { offer, moved: () => undefined, missed };
  const subscriber = store.subscribe({ filters: [filter], positions, port });
  try {
    const endMs = clock.elapsedMs() + waitMsMax;
    // The reader tells what it has, not that it has no more: that is looked up.
    for (;;) {
      await sleep(clock, lookMs);
      if (at.end === "passed") return through(query.toUs);
      if (at.end === "cut") return through(found.at(-1)?.timeUs ?? startUs);
      if (subscriber.atTail) return through(query.toUs);
      if (clock.elapsedMs() > endMs) return through(subscriber.position(shard));
    }
  } finally {
    subscriber.close();
  }
}
