// Where messages wait for a reader: the streams that hold something it has not read yet, each with the
// time of the oldest. Blocks are read only where their summary says that a match is possible, and of
// each stream only up to the first match, up to a limit over all streams.

import { parseTopicFilter, type TopicFilter, topicLimitsHighest } from "../topic/index.ts";
import type { Positions, ShardNumber } from "./api.ts";
import type { PlannedStream } from "./core/lts.ts";
import type { Residual } from "./core/structure.ts";
import type { OpenDatabase } from "./databases.ts";
import { isGone } from "./explain.ts";
import { mayMatch } from "./layout/summary.ts";
import { matchTopics, type TtvBatch } from "./layout/ttv-view.ts";
import type { LogShard } from "./log-shard.ts";
import type { WaitingOptions, WaitingStream, WaitingStreams, WaitingWish } from "./operator-api.ts";
import type { LogSlab } from "./slab/log-slab.ts";

const blocksMaxDefault = 200;
const streamsMaxDefault = 200;

type Wish = { readonly filter: TopicFilter; readonly start: Positions };
/** What of a stream is wanted: by each filter, and later than when. */
type Wanted = { readonly residual: Residual; readonly afterUs: number };
type Budget = { blocks: number; streams: number };
type Found = { readonly fromUs: number; readonly isExact: boolean };

/** @throws TOPIC codes for a bad filter. */
export async function waitingStreams(
  databases: readonly OpenDatabase[],
  wishes: readonly WaitingWish[],
  options: WaitingOptions,
): Promise<WaitingStreams> {
  const { positions, nowUs, blocksMax = blocksMaxDefault } = options;
  const parsed = wishes.map(({ filter, start }) => ({
    filter: parseTopicFilter(filter, topicLimitsHighest),
    start,
  }));
  const budget: Budget = { blocks: blocksMax, streams: options.streamsMax ?? streamsMaxDefault };
  const streams: WaitingStream[] = [];
  for (const { record, logs } of databases) {
    for (const log of logs) {
      const afterUs = positions.get(log.number) ?? 0;
      const found = await log.move.around(() => inShard(log, parsed, { afterUs, nowUs, budget }));
      for (const [structure, { fromUs, isExact }] of found) {
        const { name: database } = record;
        streams.push({ shard: log.number, database, structure, fromUs, isExact });
      }
    }
  }
  streams.sort((a, b) => a.fromUs - b.fromUs);
  return { streams, isComplete: budget.blocks > 0 && budget.streams > 0 };
}

type Place = { readonly afterUs: number; readonly nowUs: number; readonly budget: Budget };

/** By structure: a stream of it in an older generation is read first. */
async function inShard(
  log: LogShard,
  wishes: readonly Wish[],
  { afterUs, nowUs, budget }: Place,
): Promise<Map<string, Found>> {
  const all = new Map<string, Found>();
  for (const { number, toUs } of log.generations.readable) {
    if (toUs !== undefined && toUs - 1 <= afterUs) continue;
    const passGone = (error: unknown): undefined => {
      if (!isGone(log, number)) throw error;
    };
    const slab = await log.generations.slabOf(number).catch(passGone);
    if (slab === undefined) continue;
    const endWalk = slab.beginWalk();
    try {
      await slab.ready();
      for (const [stream, wanted] of wantedIn(slab, wishes, { shard: log.number, afterUs })) {
        const structure = slab.structureOf(stream).join("/");
        if (all.has(structure)) continue;
        if (budget.streams <= 0 || budget.blocks <= 0) return all;
        const found = await oldestIn(slab, stream, { wanted, nowUs, budget });
        if (found === undefined) continue;
        all.set(structure, found);
        budget.streams--;
      }
    } catch (error) {
      passGone(error);
    } finally {
      endWalk();
    }
  }
  return all;
}

function wantedIn(
  slab: LogSlab,
  wishes: readonly Wish[],
  { shard, afterUs }: { readonly shard: ShardNumber; readonly afterUs: number },
): Map<number, Wanted[]> {
  const streams = new Map<number, Wanted[]>();
  for (const { filter, start } of wishes) {
    const fromUs = Math.max(afterUs, start.get(shard) ?? 0, slab.afterUs);
    for (const { stream, residual } of slab.plan(filter) satisfies PlannedStream[]) {
      const wanted = { residual, afterUs: fromUs };
      const known = streams.get(stream);
      if (known === undefined) streams.set(stream, [wanted]);
      else known.push(wanted);
    }
  }
  return streams;
}

/** Where blocks may not be read any more, the time of the first that may have a match is told. */
async function oldestIn(
  slab: LogSlab,
  stream: number,
  { wanted, nowUs, budget }: { wanted: readonly Wanted[]; nowUs: number; budget: Budget },
): Promise<Found | undefined> {
  const startUs = wanted.reduce((us, each) => Math.min(us, each.afterUs), Number.POSITIVE_INFINITY);
  for (let afterUs = startUs; ;) {
    const next = await slab.next(stream, afterUs);
    if (next === undefined) return undefined;
    if (budget.blocks <= 0) return { fromUs: afterUs, isExact: false };
    budget.blocks--;
    if (next.kind === "disk" && !wanted.some((each) => mayMatch(next.row.summary, each.residual))) {
      afterUs = next.row.lastTimeUs;
      continue;
    }
    const batch = next.kind === "memory" ? next.batch : await slab.readUncached(stream, next.row);
    const fromUs = oldestOf(batch, wanted, nowUs);
    if (fromUs !== undefined) return { fromUs, isExact: true };
    const lastUs = batch.count === 0 ? afterUs : batch.timeUs(batch.count - 1);
    afterUs = Math.max(lastUs, next.kind === "disk" ? next.row.lastTimeUs : afterUs + 1);
  }
}

function oldestOf(batch: TtvBatch, wanted: readonly Wanted[], nowUs: number): number | undefined {
  const matches = wanted.map(({ residual, afterUs }) => {
    const match = matchTopics(batch, residual);
    return { topicIds: match === "all" ? undefined : new Set(match), afterUs };
  });
  for (let at = 0; at < batch.count; at++) {
    const timeUs = batch.timeUs(at);
    const expiryUs = batch.expiryUs(at);
    if (expiryUs !== 0 && expiryUs <= nowUs) continue;
    for (const { topicIds, afterUs } of matches) {
      if (timeUs > afterUs && topicIds?.has(batch.topicId(at)) !== false) return timeUs;
    }
  }
  return undefined;
}
