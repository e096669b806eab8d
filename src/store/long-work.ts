// Work of an operator that looks at whole slabs and stores, one at a time within the work slots of
// its group: measuring, verifying, compacting, packing anew. It reports after each and can be
// cancelled between two; what goes block by block does both at each block.

import { type Clock, isCodedError } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import { type Amount, totalOf } from "./core/generations.ts";
import type { OpenDatabase } from "./databases.ts";
import { storeErrors } from "./errors.ts";
import { isGone } from "./explain.ts";
import type { Group } from "./group.ts";
import { LostBatch } from "./layout/lost-batch.ts";
import type { LogShard } from "./log-shard.ts";
import type {
  CompactReport,
  RepackOptions,
  RepackReport,
  VerifyFinding,
  VerifyReport,
  WorkOptions,
} from "./operator-api.ts";
import type { OpenLogShard, OpenMapShard } from "./shard-opener.ts";
import { blockLogsBytesMax } from "./slab/slab-pair.ts";
import { walkSlab } from "./walk.ts";

/** Findings of one report; the rest are counted by the reader's own counters and the log. */
const findingsMax = 10_000;

type Place = {
  readonly database: OpenDatabase;
  readonly log: LogShard;
  readonly generation: number;
};

/** Tells how much of a step is done, 0 to 1. @throws STORE_WORK_CANCELLED. */
type Reached = (part: number) => void;

type ShardPlace = (OpenLogShard | OpenMapShard) & { readonly database: OpenDatabase };

type MeasuredSlab = Place & { readonly physicalBytes: number };

/** Asks the volume what each slab takes, and each shard, which remembers it. */
export async function measureStores(
  databases: readonly OpenDatabase[],
  options: WorkOptions,
): Promise<MeasuredSlab[]> {
  const slabs: MeasuredSlab[] = [];
  const measureSlab = async (place: Place): Promise<void> => {
    slabs.push({ ...place, physicalBytes: await place.log.generations.sizeOf(place.generation) });
  };
  const steps = [
    ...placesOf(databases, options, () => true).map((slab) => slabStep(slab, measureSlab)),
    ...shardsOf(databases, options).map((shard) => shardStep(shard, ({ measure }) => measure())),
  ];
  await eachStep("stats", "stores", steps, options);
  return slabs;
}

/** Checksums of all blocks, and that rows, blocks and counts agree. */
export async function verifySlabs(
  databases: readonly OpenDatabase[],
  options: WorkOptions,
): Promise<VerifyReport> {
  const places = placesOf(databases, options, () => true);
  const findings: VerifyFinding[] = [];
  let blocks = 0;
  let ttvs = 0;
  let before = { place: undefined as Place | undefined, blocks, ttvs, findingCount: 0 };
  await eachSlab("verify", places, options, async (place, reached) => {
    // A slab that is begun anew counts once.
    if (before.place !== place) before = { place, blocks, ttvs, findingCount: findings.length };
    [blocks, ttvs, findings.length] = [before.blocks, before.ttvs, before.findingCount];
    const { database, log, generation } = place;
    const shard = log.number;
    const find = (stream: number, reason: string): void => {
      if (isDropped(database)) return;
      if (findings.length < findingsMax) findings.push({ shard, generation, stream, reason });
    };
    const slab = await log.generations.slabOf(generation);
    if (slab === undefined) return;
    const [ttvsBefore, ttvsOfSlab] = [ttvs, amountOf(place).ttvs];
    for await (const { stream, batch, from } of walkSlab(slab)) {
      reached((ttvs - ttvsBefore) / Math.max(1, ttvsOfSlab));
      blocks++;
      if (batch instanceof LostBatch) {
        if (batch.reason === "expired") continue;
        const { firstTimeUs, lastTimeUs, count } = batch.row;
        find(stream, `up to ${count} messages from ${firstTimeUs} to ${lastTimeUs} are unreadable`);
        continue;
      }
      ttvs += batch.count - from;
      const fault = faultOf(batch, slab.afterUs, slab.untilUs);
      if (fault !== undefined) find(stream, fault);
    }
  });
  // By whomever: a run that was paused or killed may have done it, and is begun again.
  for (const { database, log } of shardsOf(databases, options)) {
    if (log === undefined || isDropped(database)) continue;
    for (const generation of log.generations.dropped.setAside()) {
      const reason = "the slab cannot be opened, and is set aside";
      findings.push({ shard: log.number, generation, stream: 0, reason });
    }
  }
  return { slabs: places.length, blocks, ttvs, findings };
}

/** Those in sealed blocks. */
function amountOf({ log, generation }: Place): Amount {
  const found = log.generations.readable.find(({ number }) => number === generation);
  return found === undefined ? { ttvs: 0, sizeBytes: 0 } : totalOf(found);
}

/**
 * Packs those sealed slabs anew that gain by it. A slab that is dropped meanwhile is left alone, and so
 * is one whose group needs the room itself.
 */
export async function repackSlabs(
  databases: readonly OpenDatabase[],
  options: RepackOptions,
  clock: Clock,
): Promise<RepackReport> {
  const places = placesOf(databases, options, (state) => state === "sealed");
  const wait = createPace(options, clock);
  const sums = { blocksBefore: 0, blocksAfter: 0, bytesBefore: 0, bytesAfter: 0, ttvsExpired: 0 };
  let packed = 0;
  let withoutRoom = 0;
  await eachSlab("repack", places, options, async (place, reached) => {
    const { database, log, generation } = place;
    const nowUs = clock.wallUs();
    if (options.all !== true && !(await log.gainsByRepack(generation, nowUs))) return;
    const bytesBefore = await log.generations.sizeOf(generation);
    const peakBytes = bytesBefore + Math.min(amountOf(place).sizeBytes, blockLogsBytesMax);
    let readBytes = 0;
    const counts = await inLentRoom(database.group, peakBytes, (checkRoom) => {
      const pace = async (sizeBytes: number): Promise<void> => {
        reached(readBytes / Math.max(1, bytesBefore));
        readBytes += sizeBytes;
        await wait(sizeBytes);
        checkRoom();
      };
      return log.repack(generation, { nowUs, pace });
    });
    if (counts === "no_room") withoutRoom++;
    if (counts === "no_room" || counts === undefined) return;
    packed++;
    sums.blocksBefore += counts.blocksBefore;
    sums.blocksAfter += counts.blocksAfter;
    sums.ttvsExpired += counts.ttvsExpired;
    sums.bytesBefore += bytesBefore;
    sums.bytesAfter += await log.generations.sizeOf(generation);
  });
  return { slabs: places.length, packed, withoutRoom, ...sums };
}

/** `checkRoom` ends the work once the room is not there any more. */
async function inLentRoom<T>(
  group: Group,
  sizeBytes: number,
  work: (checkRoom: () => void) => Promise<T>,
): Promise<T | "no_room"> {
  const noRoom = storeErrors.quotaExceeded({ group: group.name, quotaBytes: group.quotaBytes });
  const checkRoom = (): void => {
    if (!group.hasRoomToLend) throw noRoom;
  };
  group.lend(sizeBytes);
  try {
    if (!group.volumeHoldsLent) return "no_room";
    checkRoom();
    return await work(checkRoom);
  } catch (error) {
    if (error === noRoom) return "no_room";
    throw error;
  } finally {
    group.lend(-sizeBytes);
  }
}

const bytesPerSecondDefault = 32 * 1024 * 1024;
/** Shorter pauses cost more than they spread. */
const pauseMsMin = 20;

/** Waits so that no more is read than the options allow. */
function createPace(
  { bytesPerSecondMax = bytesPerSecondDefault }: RepackOptions,
  clock: Clock,
): (sizeBytes: number) => Promise<void> {
  const beginMs = clock.elapsedMs();
  let readBytes = 0;
  return async (sizeBytes) => {
    readBytes += sizeBytes;
    const waitMs = beginMs + (readBytes / bytesPerSecondMax) * 1_000 - clock.elapsedMs();
    if (waitMs < pauseMsMin) return;
    await new Promise<void>((resolve) => clock.schedule(waitMs, resolve));
  };
}

/**
 * Makes all stores but the current slabs as small as they can be: logs become tables, compressed and
 * in order, without what was deleted. What the log and copies still have of that goes first.
 */
export async function compactStores(
  databases: readonly OpenDatabase[],
  options: WorkOptions,
  log: WriteAheadLog,
): Promise<CompactReport> {
  const logBytes = log.sizeBytes;
  const slabs = placesOf(databases, options, (state) => state === "sealed");
  const shards = shardsOf(databases, options);
  const measured = async (): Promise<number> => {
    let sizeBytes = 0;
    for (const { database, measure } of shards) {
      sizeBytes += (await unlessDropped(database, measure)) ?? 0;
    }
    return sizeBytes;
  };
  const steps = shards.flatMap((place): Step[] => [
    shardStep(place, compactShard),
    ...slabs.filter((slab) => slab.log === place.log).map((slab) => slabStep(slab, compactSlab)),
  ]);
  const bytesBefore = await measured();
  await eachStep("compact", "stores", steps, options);
  await log.trim();
  return {
    slabs: slabs.length,
    shards: shards.length,
    bytesBefore,
    bytesAfter: await measured(),
    logBytesFreed: Math.max(0, logBytes - log.sizeBytes),
  };
}

async function compactShard(open: OpenMapShard | OpenLogShard): Promise<void> {
  const { shard, store, map } = open;
  await (map === undefined ? shard.checkpoint() : map.compact());
  await store.compact();
}

async function compactSlab({ log, generation }: Place): Promise<void> {
  const slab = await log.generations.slabOf(generation);
  if (slab === undefined) return;
  const endWalk = slab.beginWalk();
  try {
    await slab.compact();
  } finally {
    endWalk();
  }
  log.generations.rewritten(generation);
}

function shardsOf(databases: readonly OpenDatabase[], options: WorkOptions): ShardPlace[] {
  return databases.flatMap((database) =>
    database.shards
      .filter(({ shard }) => options.shard === undefined || shard.number === options.shard)
      .map((shard) => ({ ...shard, database })),
  );
}

function placesOf(
  databases: readonly OpenDatabase[],
  { shard }: WorkOptions,
  wants: (state: string) => boolean,
): Place[] {
  return databases.flatMap((database) =>
    database.logs
      .filter((log) => shard === undefined || log.number === shard)
      .flatMap((log) =>
        log.generations.readable
          .filter(({ state }) => wants(state))
          .map(({ number }): Place => ({ database, log, generation: number })),
      ),
  );
}

type Step = {
  readonly database: OpenDatabase;
  readonly what: string;
  /** As last measured: what it weighs among the steps. */
  readonly sizeBytes: number;
  readonly run: (reached: Reached) => Promise<unknown>;
};

function shardStep(place: ShardPlace, visit: (place: ShardPlace) => Promise<unknown>): Step {
  const { database, shard, log } = place;
  const slabs = log?.generations.list.map(({ number }) => log.generations.physicalOf(number)) ?? [];
  return {
    database,
    what: `${database.record.name} shard ${shard.number}`,
    sizeBytes: slabs.reduce((rest, sizeBytes) => rest - sizeBytes, place.sizeBytes()),
    run: () => visit(place),
  };
}

function slabStep(place: Place, visit: (place: Place, reached: Reached) => Promise<void>): Step {
  const { database, log, generation } = place;
  return {
    database,
    what: `${database.record.name} shard ${log.number} generation ${generation}`,
    sizeBytes: log.generations.physicalOf(generation),
    run: async (reached) => {
      // Dropped since the list was made, or under the work: there is nothing left to look at.
      try {
        await log.move.around(async () => {
          if (!isGone(log, generation)) await visit(place, reached);
        });
      } catch (error) {
        if (!isGone(log, generation) || isCodedError(error, "STORE_WORK_CANCELLED")) throw error;
      }
    },
  };
}

async function eachStep(
  work: string,
  unit: string,
  steps: readonly Step[],
  { onProgress, onShare, isCancelled }: WorkOptions,
): Promise<void> {
  const goOn = (): void => {
    if (isCancelled?.() === true) throw storeErrors.workCancelled({ work });
  };
  const weightOf = ({ sizeBytes }: Step): number => Math.max(1, sizeBytes);
  const whole = steps.reduce((sum, step) => sum + weightOf(step), 0);
  let behind = 0;
  for (const [done, step] of steps.entries()) {
    const { database, what, run } = step;
    goOn();
    onProgress?.({ done, total: steps.length, unit, what });
    const reached: Reached = (part) => {
      goOn();
      onShare?.((behind + Math.min(1, part) * weightOf(step)) / whole);
    };
    await database.group.slots.run(() => unlessDropped(database, () => run(reached)));
    behind += weightOf(step);
    onShare?.(behind / whole);
  }
  onProgress?.({ done: steps.length, total: steps.length, unit, what: "done" });
}

function isDropped({ shards }: OpenDatabase): boolean {
  return shards[0]?.shard.failure?.code === "STORE_DATABASE_DROPPED";
}

/** A database that goes meanwhile does not end the work on others. */
async function unlessDropped<T>(
  database: OpenDatabase,
  work: () => Promise<T>,
): Promise<T | undefined> {
  try {
    return isDropped(database) ? undefined : await work();
  } catch (error) {
    if (isDropped(database)) return undefined;
    throw error;
  }
}

function eachSlab(
  work: string,
  places: readonly Place[],
  options: WorkOptions,
  visit: (place: Place, reached: Reached) => Promise<void>,
): Promise<void> {
  return eachStep(
    work,
    "slabs",
    places.map((place) => slabStep(place, visit)),
    options,
  );
}

function faultOf(
  batch: { readonly count: number; timeUs(index: number): number },
  afterUs: number,
  untilUs: number,
): string | undefined {
  for (let at = 0; at < batch.count; at++) {
    const timeUs = batch.timeUs(at);
    if (timeUs <= afterUs || timeUs > untilUs) return `time ${timeUs} is not of this generation`;
    if (at > 0 && timeUs <= batch.timeUs(at - 1)) return `time ${timeUs} is out of order`;
  }
  return undefined;
}
