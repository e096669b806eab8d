// What a replica of a log shard answers a node that has none.
//
// Keeps: nothing is answered before the time of the question is applied here, so an answer is never
// older than what its asker knows, but for what a recovery has lost; nor from a replica that was
// cleared meanwhile.

import type { Store } from "../api.ts";
import { amountOfShard } from "../core/generations.ts";
import { storeErrors } from "../errors.ts";
import type { LogShard } from "../log-shard.ts";
import { allAfter } from "../missed-spans.ts";
import { readPage } from "./pages.ts";
import { encodeNumbers, encodePage, encodeSummary, type Page, type Question } from "./questions.ts";
import type { RecentTtvs } from "./recent.ts";

/** See `PlacedLog`. */
export interface Answering {
  readonly log: LogShard;
  readonly number: number;
  readonly appliedUs: number;
  keepRecent(): RecentTtvs;
  appliedWithin(timeUs: number, waitMs: number): Promise<void> | undefined;
}

/** A replica that is further behind leaves it to another. */
const behindMsMax = 1_000;
/** A question for news is answered then without any: its asker may be gone. */
const idleMs = 2_000;

/** @throws STORE_REPLICA_UNREACHED, and what reading fails with. */
export async function answerQuestion(
  placed: Answering,
  question: Question,
  subscribe: Store["subscribe"],
): Promise<Uint8Array> {
  const { log, number: shard } = placed;
  let neededUs = question.atUs;
  const check = (): void => {
    if (log.appliedUs >= neededUs && log.shard.failure === undefined) return;
    throw storeErrors.replicaUnreached({ shard });
  };
  await placed.appliedWithin(neededUs, behindMsMax);
  if (log.appliedUs < neededUs && (await leadsWithAll(placed, neededUs))) {
    neededUs = Math.min(neededUs, log.appliedUs);
  }
  check();
  const answer = await answerOf(placed, question, subscribe);
  check();
  return answer;
}

/** It has applied all that is committed: a later time that somebody knows was lost by a recovery. */
async function leadsWithAll(placed: Answering, atUs: number): Promise<boolean> {
  const { shard } = placed.log;
  if (shard.refusal !== undefined) return false;
  const confirmed = Promise.resolve(shard.barrier()).then(() => true);
  return (await Promise.race([confirmed, placed.appliedWithin(atUs, behindMsMax)])) === true;
}

async function answerOf(
  placed: Answering,
  question: Question,
  subscribe: Store["subscribe"],
): Promise<Uint8Array> {
  const { log, number: shard } = placed;
  const { atUs } = question;
  switch (question.kind) {
    case "barrier":
      await log.shard.barrier();
      return encodeNumbers([placed.appliedUs]);
    case "follow":
      return encodePage(shard, await newsOf(placed, question));
    case "page":
      return encodePage(shard, await readPage(subscribe, shard, question));
    case "fetch": {
      const ref = { shard, ...question.ref, timeUs: atUs };
      const ttv = await log.fetch(ref);
      const ttvs = ttv === undefined ? [] : [{ ...ttv, ref }];
      return encodePage(shard, { ttvs, throughUs: atUs, missed: [], isWhole: true });
    }
    case "taken": {
      const ids = await log.evidence.taken(question.publisher, question.incarnation);
      return encodeNumbers([...ids].map(([id, isRouted]) => 2 * id + Number(isRouted)));
    }
    case "result": {
      const timeUs = log.writerResult(question.stamp);
      return encodeNumbers(timeUs === undefined ? [] : [timeUs]);
    }
    case "facts": {
      const { sizeBytes } = amountOfShard(log.generations.readable);
      return encodeSummary({ ttvsMax: ttvsMaxOf(log), sizeBytes, holds: log.holds.list });
    }
    case "unreleased":
      return encodeNumbers([(await log.evidence.unreleased()).length]);
  }
}

/** With what is gone. Open blocks are in no count, but were filled since the shard was opened. */
function ttvsMaxOf({ generations, shard, appendedCount }: LogShard): number {
  const { spans } = allAfter(0, generations, shard);
  return spans.reduce((sum, { countMax }) => sum + countMax, appendedCount);
}

async function newsOf(
  placed: Answering,
  { atUs, wantsTtvs }: Question & { kind: "follow" },
): Promise<Page> {
  if (wantsTtvs) placed.keepRecent();
  await placed.appliedWithin(atUs + 1, idleMs);
  const throughUs = placed.log.dispatchedUs;
  const recent = wantsTtvs ? placed.keepRecent() : undefined;
  if (recent !== undefined && recent.afterUs <= atUs) return recent.page(atUs, throughUs);
  return { ttvs: [], throughUs, missed: [], isWhole: false };
}
