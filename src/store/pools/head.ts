// A head: where a cursor stands in one stream, and which TTVs of the batch there are wanted by whom.
// Moving it on, and reading for it, is the cursor's.

import type { PlannedStream } from "../core/lts.ts";
import type { BlockRow } from "../layout/index-row.ts";
import { indexAfter, type TtvBatch } from "../layout/ttv-view.ts";
import type { BatchRef } from "./source.ts";
import type { BatchOrigin } from "./stored-ttv.ts";
import { type BatchMatches, StreamWants } from "./wants.ts";

export type BlockAhead = { readonly row: BlockRow; batch: TtvBatch | Promise<TtvBatch> };

export type Head = {
  readonly stream: number;
  readonly origin: BatchOrigin;
  readonly wants: StreamWants;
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
  matches: BatchMatches | undefined;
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
    wants: new StreamWants(),
    ref: undefined,
    batch: undefined,
    at: -1,
    matches: undefined,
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

/** A batch that it met in memory, and that its slab has let go since. */
export function holdsWritten({ ref, queue }: Head): boolean {
  return isWritten(ref) || queue.some(isWritten);
}

function isWritten(ref: BatchRef | undefined): boolean {
  return ref?.kind === "memory" && ref.batch.isWritten === true;
}

/** The filters that match the topics of the head's batch. */
export function matchesOf(head: Head, batch: TtvBatch): BatchMatches {
  // An open batch meets new topics while it is read.
  if (head.matches?.topicCount !== batch.topicCount) head.matches = head.wants.match(batch);
  return head.matches;
}

/** How many TTVs of the head may go together, its candidate first. 0: it goes by itself. */
export function runLength(head: Head, batch: TtvBatch, untilUs: number): number {
  const { at } = head;
  const matches = matchesOf(head, batch);
  const matched = matches.of(batch.topicId(at));
  if (batch.timeUs(at) <= matched.startUs) return 0;
  const flags = batch.flags(at);
  const isLasting = batch.expiryUs(at) === 0;
  const { isAlike } = matches;
  const end = Math.min(batch.count, at + runTtvsMax);
  if (batch.isUniform && isAlike) return Math.min(end, indexAfter(batch, untilUs)) - at;
  let next = at + 1;
  while (next < end && batch.timeUs(next) <= untilUs) {
    if (batch.flags(next) !== flags || (batch.expiryUs(next) === 0) !== isLasting) break;
    if (!isAlike && matches.of(batch.topicId(next)) !== matched) break;
    next++;
  }
  return next - at;
}
