// Stored messages by filter and time: a reader of each shard from the first time on, merged in the
// order of (time, shard). A page ends at a limit, at the last time, or at what was stored when it
// began; what is behind the last item of a page is never skipped, and what is gone from its stretch of
// time is told with it (docs/decisions/147-gaps-of-history.md).
//
// Bounded: items and bytes of a page, over all shards, and time; one message is always taken, whatever
// its size. A reader that is slow ends the query with what is certain so far.

import { type Clock, pause, settlesWithin } from "../base/index.ts";
import { keepMessage } from "../session/index.ts";
import {
  countTtvs,
  type DeliverableTtv,
  type MissedReport,
  type ShardNumber,
  type Store,
  type Ttv,
} from "../store/index.ts";
import { adminErrors } from "./errors.ts";

export type HistoryStore = Pick<Store, "subscribe" | "tail" | "logShards" | "allApplied"> & {
  /** On a cluster: all that was acked before, at any node, is applied here. @throws ADMIN_BEHIND. */
  readonly reachLogs?: (() => Promise<void>) | undefined;
};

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
  readonly show: (ttv: Ttv) => T;
};

export type HistoryPage<T> = {
  readonly messages: readonly T[];
  /** Undefined when nothing more is there now. */
  readonly next: HistoryPosition | undefined;
  /** Of gaps that no page before has told; undefined where there is none. */
  readonly missed: Missed | undefined;
};

type Found = HistoryPosition & { readonly ttv: Ttv };
type Share = {
  /** All of this shard's matches up to here were offered to the page, or lie behind its end. */
  readonly throughUs: number;
  readonly gaps: readonly MissedReport[];
};

/** Shards that are read at a time: each holds a block, which is as large as its largest message. */
const readersMax = 8;
/** For each shard. */
const waitMsMax = 10_000;
/** A disk that stalls does not keep what is stored from being read. */
const appliedMsMax = 1000;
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
  const range = { ...query, toUs: Math.min(query.toUs, await settledUs(store, clock)) };
  const earliest = new Earliest(query);
  const shares: Share[] = [];
  const unread = [...store.logShards];
  const readOn = async (): Promise<void> => {
    for (let shard = unread.shift(); shard !== undefined; shard = unread.shift()) {
      shares.push(await readShare({ store, clock, earliest }, range, shard));
    }
  };
  await Promise.all(Array.from({ length: readersMax }, readOn));
  const throughUs = Math.min(range.toUs, ...shares.map((share) => share.throughUs));
  const page = earliest.found.filter(({ timeUs }) => timeUs <= throughUs);
  const last = page.at(-1);
  const isFull = earliest.endUs <= throughUs;
  const messages = page.map(({ ttv }) => query.show(ttv));
  const before = query.after?.told ?? [];
  const isTold = (gap: MissedReport): boolean =>
    before.some(([shard, toUs]) => shard === gap.shard && toUs === gap.toUs);
  const gaps = shares
    .flatMap((share) => share.gaps)
    .filter((gap) => gap.fromUs < query.toUs && !isTold(gap));
  if (!isFull && throughUs === range.toUs) {
    return { messages, next: undefined, missed: missedOf(gaps, query) };
  }
  const reached =
    last === undefined || !isFull ? { timeUs: throughUs, shard: Number.MAX_SAFE_INTEGER } : last;
  // A shard that gave nothing in time may stand before the last message of the page before.
  const end = query.after !== undefined && isBefore(reached, query.after) ? query.after : reached;
  const next = { timeUs: end.timeUs, shard: end.shard };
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

/**
 * A time up to which no shard will store anything more. Behind it a quiet one may yet apply what is
 * earlier than the last of a busy one.
 */
async function settledUs(store: HistoryStore, clock: Clock): Promise<number> {
  await store.reachLogs?.();
  const lastUs = Math.max(0, ...store.tail().values());
  // One shard has gone on while another was caught up with.
  await store.reachLogs?.();
  const applied = store.allApplied?.();
  if (applied !== undefined) await settlesWithin(clock, appliedMsMax, applied);
  return lastUs;
}

type Limits = Pick<HistoryQuery<unknown>, "countMax" | "bytesMax">;

/** The earliest messages of all shards that make a page, one at least. */
class Earliest {
  readonly found: Found[] = [];
  readonly #limits: Limits;
  /** The first that has no room. */
  #end: HistoryPosition | undefined;
  #sizeBytes = 0;

  constructor(limits: Limits) {
    this.#limits = limits;
  }

  get endUs(): number {
    return this.#end?.timeUs ?? Number.POSITIVE_INFINITY;
  }

  isBehind(position: HistoryPosition): boolean {
    return this.#end !== undefined && !isBefore(position, this.#end);
  }

  add(position: HistoryPosition, ttv: Ttv): void {
    const { found } = this;
    const { countMax, bytesMax } = this.#limits;
    const at = found.findLastIndex((other) => isBefore(other, position)) + 1;
    found.splice(at, 0, { timeUs: position.timeUs, shard: position.shard, ttv: keepMessage(ttv) });
    this.#sizeBytes += ttv.frame.length;
    while (found.length > 1 && (found.length > countMax || this.#sizeBytes > bytesMax)) {
      const { timeUs, shard, ttv: left } = found.pop() as Found;
      this.#sizeBytes -= left.frame.length;
      this.#end = { timeUs, shard };
    }
  }
}

function isBefore(one: HistoryPosition, other: HistoryPosition): boolean {
  return (one.timeUs - other.timeUs || one.shard - other.shard) < 0;
}

type Position = Pick<HistoryQuery<unknown>, "after" | "fromUs">;

/** Position of a shard from which the page goes on: everything at or below it was answered. */
function startOf({ after, fromUs }: Position, shard: ShardNumber): number {
  if (after === undefined) return Math.max(0, fromUs - 1);
  return shard <= after.shard ? after.timeUs : after.timeUs - 1;
}

async function readShare(
  { store, clock, earliest }: { store: HistoryStore; clock: Clock; earliest: Earliest },
  query: HistoryQuery<unknown>,
  shard: ShardNumber,
): Promise<Share> {
  const positions = store.tail();
  const startUs = startOf(query, shard);
  const gaps: MissedReport[] = [];
  const whole = { gaps, throughUs: query.toUs };
  if (startUs >= Math.min(positions.get(shard) ?? 0, query.toUs)) return whole;
  positions.set(shard, startUs);
  let isPassed = false;
  const offer = (ttv: DeliverableTtv): boolean => {
    if (ttv.ref.shard !== shard) return true;
    const position = { timeUs: ttv.timeUs, shard };
    isPassed ||= ttv.timeUs > query.toUs || earliest.isBehind(position);
    if (isPassed) return false;
    if (query.isShown?.(ttv.topic) !== false) earliest.add(position, ttv);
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
      await pause(clock, lookMs);
      if (isPassed || subscriber.atTail) return whole;
      if (clock.elapsedMs() > endMs) return { gaps, throughUs: subscriber.position(shard) };
    }
  } finally {
    subscriber.close();
  }
}
