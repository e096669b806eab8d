// A head: where a cursor stands in one stream, and which TTVs of the batch there are wanted by whom.
// Moving it on, and reading for it, is the cursor's.

import type { PlannedStream } from "../core/lts.ts";
import type { BlockRow } from "../layout/index-row.ts";
import { mayMatch } from "../layout/summary.ts";
import { matchTopics, type TopicMatch, type TtvBatch } from "../layout/ttv-view.ts";
import type { FilterUse } from "./filter-use.ts";
import type { BatchRef } from "./source.ts";
import type { BatchOrigin } from "./stored-ttv.ts";

type Wanted = {
  readonly use: FilterUse;
  readonly residual: PlannedStream["residual"];
  readonly startUs: number;
};

export type BlockAhead = { readonly row: BlockRow; batch: TtvBatch | Promise<TtvBatch> };

export type Head = {
  readonly stream: number;
  readonly origin: BatchOrigin;
  readonly wanted: Wanted[];
  ref: BatchRef | undefined;
  /** The batch that is open, and the index of its next candidate. */
  batch: TtvBatch | undefined;
  at: number;
  /** Blocks behind it that are read while it is passed on, in order. */
  readonly ahead: BlockAhead[];
  /** Blocks up to here were read ahead, whether they are still held or only in the cache. */
  askedUs: number;
  /** How many are read ahead next time: more, the longer it goes on. */
  aheadCount: number;
  /** What each of `wanted` matches in the batch, made when `topicCount` was what is kept. */
  topicMatches: TopicMatch[];
  topicCount: number;
  /** Contexts of the uses that match, where that is the same for all TTVs of the batch. */
  alike: readonly unknown[] | undefined;
  /** What follows: the rest of its window where the cursor goes by windows, else what is read ahead. */
  readonly queue: BatchRef[];
};

/** TTVs in one run. */
const runTtvsMax = 1024;

export function createHead(planned: PlannedStream, shard: number, generation: number): Head {
  const { stream, structure } = planned;
  return {
    stream,
    origin: { shard, generation, stream, structure },
    ahead: [],
    askedUs: 0,
    aheadCount: 1,
    wanted: [],
    ref: undefined,
    batch: undefined,
    at: -1,
    topicMatches: [],
    topicCount: 0,
    alike: undefined,
    queue: [],
  };
}

/** The next batch of its queue. */
export function nextOf({ queue }: Head, afterUs: number): BatchRef | undefined {
  for (let ref = queue.shift(); ref !== undefined; ref = queue.shift()) {
    const lastUs =
      ref.kind === "memory" ? ref.batch.timeUs(ref.batch.count - 1) : ref.row.lastTimeUs;
    if (lastUs > afterUs) return ref;
  }
  return undefined;
}

export function blockMayMatch(head: Head, { summary }: BlockRow): boolean {
  return head.wanted.some(({ residual }) => mayMatch(summary, residual));
}

/** What the head's batch holds by now is matched with what is wanted of it. */
export function look(head: Head, batch: TtvBatch): void {
  const { wanted } = head;
  head.topicMatches = wanted.map(({ residual }) => matchTopics(batch, residual));
  head.topicCount = batch.topicCount;
  const isEven = head.topicMatches.every((match) => typeof match === "string");
  const fromUs = batch.timeUs(0);
  head.alike = isEven && allStarted(wanted, fromUs) ? matchesAt(head, batch, fromUs) : undefined;
}

/**
 * Contexts of the uses that match the head's candidate; undefined where none does. REQUIRES that its
 * batch was looked at.
 */
export function matchesAt(
  head: Head,
  batch: TtvBatch,
  timeUs: number,
): readonly unknown[] | undefined {
  const { wanted } = head;
  let matches: readonly unknown[] | undefined;
  for (let at = 0; at < wanted.length; at++) {
    const { use, startUs } = wanted[at] as Wanted;
    const match = head.topicMatches[at];
    if (match === "none" || match === undefined) continue;
    if (match !== "all" && match[batch.topicId(head.at)] !== 1) continue;
    if (timeUs <= startUs) continue;
    matches = matches === undefined ? use.alone : [...matches, use.context];
  }
  return matches;
}

/**
 * How many TTVs of the head may go together, its candidate first. 0: it goes by itself. REQUIRES
 * that its batch was looked at.
 */
export function runLength(head: Head, batch: TtvBatch, untilUs: number): number {
  const { at, wanted, topicMatches } = head;
  if (batch.expiryUs(at) !== 0 || !allStarted(wanted, batch.timeUs(at))) return 0;
  const flags = batch.flags(at);
  const first = batch.topicId(at);
  const isEven = topicMatches.every((match) => typeof match === "string");
  const end = Math.min(batch.count, at + runTtvsMax);
  let next = at + 1;
  while (next < end && batch.timeUs(next) <= untilUs) {
    if (batch.flags(next) !== flags || batch.expiryUs(next) !== 0) break;
    if (!isEven && !matchesAlike(topicMatches, first, batch.topicId(next))) break;
    next++;
  }
  return next - at;
}

function allStarted(wanted: readonly Wanted[], timeUs: number): boolean {
  for (const { startUs } of wanted) if (timeUs <= startUs) return false;
  return true;
}

function matchesAlike(matches: readonly TopicMatch[], first: number, second: number): boolean {
  for (const match of matches) {
    if (typeof match !== "string" && match[first] !== match[second]) return false;
  }
  return true;
}
