// Keeps groups within their quotas: measures what they use, and frees space near the brim.
//
// The order of freeing: sealed generations that nobody needs any more (below the consumed floor),
// oldest first; the log, by checkpoints of the shards that pin it; with `onFull: drop_oldest` the
// oldest sealed generation, whoever needs it. Generations that hold little and are needed by nobody
// are ended, so that the next look can drop them. Holds are kept by all of it. Beside that the maps of
// a full group are compacted. A follower asks the leader to sacrifice, and nobody does while the log
// is long (docs/decisions/156-who-drops-the-oldest.md).
//
// One look at a group at a time. One that fails is logged and tried again. Nothing is concluded from
// a look during which a database has moved in or out: the next one follows at once.

import {
  type Cancel,
  type Clock,
  type CodedError,
  type Disk,
  type Logger,
  settlesWithin,
  sleep,
  toError,
} from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import type { ShardNumber } from "./api.ts";
import { type Generation, totalOf } from "./core/generations.ts";
import { excessBytes } from "./core/quota.ts";
import { nextSpaceState, type SpaceState, type Watermarks } from "./core/watermarks.ts";
import { storeErrors } from "./errors.ts";
import type { LogFront } from "./fronts.ts";
import type { Group } from "./group.ts";
import type { LogShard } from "./log-shard.ts";
import { MapReclaimer } from "./map/map-reclaimer.ts";
import type { MapShard } from "./map/map-shard.ts";
import { droppable } from "./retention.ts";
import type { Shard } from "./shard.ts";

/** What is measured: a shard of any layout. */
export type GroupShard = {
  readonly shard: Shard;
  /** Undefined for a map shard. */
  readonly log: LogShard | undefined;
  readonly map?: MapShard;
  /** Asks the disk; `sizeBytes` is what it said last. */
  measure(): Promise<number>;
  sizeBytes(): number;
};

/** By shard: nothing at or below it is owed to anybody. */
export type ConsumedFloors = ReadonlyMap<ShardNumber, number>;

export type GroupKeeperParts = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly disk: Disk;
  readonly dir: string;
  readonly watermarks: Watermarks;
  readonly log: WriteAheadLog;
  readonly groups: readonly Group[];
  readonly shardsOf: (group: Group) => readonly GroupShard[];
  /** The way to whoever leads it. */
  readonly frontOf: (log: LogShard) => LogFront | undefined;
  /** Asked near a quota only; undefined while nobody knows what is consumed. */
  readonly consumed: () => (() => Promise<ConsumedFloors>) | undefined;
};

type Oldest = { readonly log: LogShard; readonly generation: Generation };

const lookIntervalMs = 1_000;
/** Measuring takes as long as there are files, and a start must not. */
const startWaitMsMax = 1_000;
/** Nothing can be dropped: for a moment while a generation is sealed, for days under a hold. */
const stuckPauseMs = 100;
/** Measured at least this often, and when so much was written since. */
const measureIntervalMs = 30_000;
const measureShare = 1 / 64;
/** A log that takes more of the quota than this is shortened. */
const logQuotaShare = 1 / 8;
/** While it takes more than this, nothing is sacrificed. */
const longLogQuotaShare = 1 / 4;
/** Spare segments that take more of the quota go; their default number never does. */
const spareQuotaShare = 1 / 4;
/** A floor is looked up again after so many times what the last look-up took. */
const floorPause = 4;
/** A shard whose volume takes nothing must not end the looks, which alone open a full group. */
const shardWaitMsMax = 10_000;
/** A shard whose leader was asked in vain is passed over so long: it may have no majority. */
const passOverMs = 60_000;
const floorsName = "the look-up of floors";
const logName = "the log";

export class GroupKeeper {
  readonly #parts: GroupKeeperParts;
  readonly #measuredAtMs = new Map<Group, number>();
  readonly #told = new Map<Group, Group["state"]>();
  readonly #reclaimers = new Map<Group, MapReclaimer>();
  /** Those that have not done yet what a look has asked of them. */
  readonly #working = new Set<Shard | string>();
  readonly #passedOverUntilMs = new WeakMap<Shard, number>();
  #floors: ConsumedFloors | undefined;
  #floorsAtMs = Number.NEGATIVE_INFINITY;
  #floorsTookMs = 0;
  #space: SpaceState = "roomy";
  #spaceAtMs = 0;
  #freeBytes = 0;
  #cancel: Cancel | undefined;
  #kicked = false;
  #looking = false;
  #closed = false;

  constructor(parts: GroupKeeperParts) {
    this.#parts = parts;
    for (const group of parts.groups) this.#reclaimers.set(group, new MapReclaimer(group, parts));
    this.#arm(0);
  }

  /** Until then a full group or volume takes whatever comes. REQUIRES: no look has begun. */
  async measureFirst(): Promise<void> {
    this.#cancel?.();
    this.#looking = true;
    const measured = this.#look((group) => this.#measure(group)).finally(() => {
      this.#looking = false;
      this.#arm(0);
    });
    await settlesWithin(this.#parts.clock, startWaitMsMax, measured);
  }

  /** What the volume allows. */
  get refusal(): CodedError | undefined {
    if (this.#space === "roomy") return undefined;
    return storeErrors.volumeLow({ dir: this.#parts.dir, freeBytes: this.#freeBytes });
  }

  /** The last room belongs to deletes and progress. */
  get lastRoomRefusal(): CodedError | undefined {
    return this.#space === "critical" ? this.refusal : undefined;
  }

  get space(): {
    readonly state: SpaceState;
    readonly sinceMs: number;
    readonly freeBytes: number;
  } {
    return { state: this.#space, sinceMs: this.#spaceAtMs, freeBytes: this.#freeBytes };
  }

  /** As last looked up. */
  floorOf(shard: ShardNumber): number | undefined {
    return this.#floors?.get(shard);
  }

  /** A group has changed its state or grown much: does not wait for the next look. */
  kick(): void {
    if (this.#kicked || this.#closed) return;
    this.#kicked = true;
    if (this.#looking) return;
    this.#cancel?.();
    this.#arm(0);
  }

  measureSoon(group: Group): void {
    this.#measuredAtMs.delete(group);
    this.kick();
  }

  isDue(group: Group): boolean {
    return group.writtenBytes > group.quotaBytes * measureShare;
  }

  close(): void {
    this.#closed = true;
    this.#cancel?.();
  }

  #arm(delayMs: number): void {
    if (this.#closed) return;
    this.#cancel = this.#parts.clock.schedule(delayMs, () => {
      this.#kicked = false;
      this.#looking = true;
      void this.#look((group) => this.#lookAt(group)).finally(() => {
        this.#looking = false;
        this.#arm(this.#kicked ? 1 : lookIntervalMs);
      });
    });
  }

  async #look(at: (group: Group) => Promise<void>): Promise<void> {
    try {
      await this.#lookAtVolume();
      for (const group of this.#parts.groups) {
        await this.#ask(`group ${group.name}`, () => at(group).catch(this.#failed));
      }
    } catch (error) {
      this.#failed(error);
    }
  }

  async #lookAt(group: Group): Promise<void> {
    const { moves } = group;
    const counted = this.#oldestOnDisk(group);
    await this.#measure(group);
    if (group.moves !== moves) return;
    if (group.state !== "open") await this.#free(group, counted);
    if (group.state === "full") this.#reclaim(group);
  }

  readonly #failed = (error: unknown): void => {
    if (this.#closed) return;
    this.#parts.logger.warn("store.quota_look_failed", { reason: toError(error).message });
  };

  async #lookAtVolume(): Promise<void> {
    const { disk, dir, watermarks, clock, logger } = this.#parts;
    const space = await disk.space(dir);
    this.#freeBytes = space.freeBytes;
    const state = nextSpaceState(this.#space, space, watermarks);
    if (state === this.#space) return;
    const fields = { dir, freeBytes: space.freeBytes, totalBytes: space.totalBytes, state };
    if (state === "roomy") logger.info("store.volume_roomy_again", fields);
    else logger.error("store.volume_low", fields);
    this.#space = state;
    this.#spaceAtMs = Math.round(clock.wallUs() / 1_000);
  }

  async #measure(group: Group): Promise<void> {
    const nowMs = this.#parts.clock.elapsedMs();
    const lastMs = this.#measuredAtMs.get(group) ?? Number.NEGATIVE_INFINITY;
    const isOld = nowMs - lastMs >= measureIntervalMs || group.state !== "open";
    if (!isOld && !this.isDue(group)) return group.update();
    this.#measuredAtMs.set(group, nowMs);
    const { sinceBytes, rowsBytes, moves } = group;
    let sizeBytes = 0;
    for (const shard of this.#parts.shardsOf(group)) {
      if (this.#closed) return;
      sizeBytes += await shard.measure();
    }
    if (group.moves !== moves) return;
    group.measured(sizeBytes, sinceBytes, rowsBytes);
    this.#tell(group);
  }

  #tell(group: Group): void {
    if (group.state === (this.#told.get(group) ?? "open")) return;
    this.#told.set(group, group.state);
    const { physicalBytes, quotaBytes, logBytes } = group;
    const fields = { group: group.name, physicalBytes, quotaBytes, logBytes };
    if (group.state === "full") this.#parts.logger.error("store.quota_full", fields);
    else this.#parts.logger.info(`store.quota_${group.state}`, fields);
  }

  // -------------------------------------------------------------- freeing

  async #free(group: Group, counted: ReadonlyMap<LogShard, number>): Promise<void> {
    const shards = this.#parts.shardsOf(group);
    const { moves } = group;
    const isAsFound = (): boolean => group.moves === moves;
    const isShortened = await this.#shortenLog(group).then(() => true, this.#failed);
    const excess = excessBytes(group.physicalBytes, group.quotaBytes);
    if (excess === 0) return;
    const logs = this.#logsOf(group).filter(({ shard }) => shard.refusal === undefined);
    await this.#ask(floorsName, () => this.#lookUpFloors());
    if (this.#working.has(floorsName)) return;
    const floors = this.#floors;
    if (floors !== undefined) {
      const isConsumed = (log: LogShard, untilUs: number): boolean =>
        isAsFound() && !this.#working.has(log.shard) && untilUs <= (floors.get(log.number) ?? 0);
      const freed = await this.#drop(group, logs, excess, isConsumed, "consumed");
      if (freed > 0) return this.measureSoon(group);
      await this.#endConsumed(logs, isConsumed);
    }
    if (group.onFull !== "drop_oldest" || group.state !== "full") return;
    if (!group.isSurelyFull) return this.#copyRows(group, shards);
    // What the log or a slow shard is about to free may be enough.
    if (!isShortened || this.#working.has(logName)) return;
    if (logs.some(({ shard }) => this.#working.has(shard))) return;
    const shrunk = [...counted].find(([log, number]) => log.generations.oldest.number !== number);
    if (shrunk !== undefined) return this.#finishDrop(group, shrunk[0]);
    const isLogLong = this.#isLogLong(group);
    if (isLogLong) group.counters.sacrificesPutOff++;
    const hasMoved = !isLogLong && (await this.#sacrifice(group, logs, isAsFound));
    if (!hasMoved) await sleep(this.#parts.clock, stuckPauseMs);
    this.measureSoon(group);
  }

  /** No drop shortens a log that is stuck here: all members would lose all that they have. */
  #isLogLong({ logBytes, quotaBytes }: Group): boolean {
    const pinnedBytes = this.#parts.log.pinnedBy()?.bytes ?? 0;
    return Math.min(logBytes, pinnedBytes) > quotaBytes * longLogQuotaShare;
  }

  /** The oldest generation, whoever leads its shard. True: something has changed here. */
  async #sacrifice(group: Group, led: readonly LogShard[], mayGo: () => boolean): Promise<boolean> {
    const nowMs = this.#parts.clock.elapsedMs();
    const followed = this.#logsOf(group).filter(
      ({ shard }) =>
        shard.refusal?.code === "STORE_NOT_LEADER" &&
        nowMs >= (this.#passedOverUntilMs.get(shard) ?? 0),
    );
    const oldest = oldestOf([...led, ...followed], mayGo);
    if (oldest === undefined) return (await this.#endConsumed(led, mayGo)) > 0;
    if (led.includes(oldest.log)) return (await this.#drop(group, led, 1, mayGo, "sacrificed")) > 0;
    await this.#dropAtLeader(group, oldest);
    return false;
  }

  #logsOf(group: Group): LogShard[] {
    return this.#parts.shardsOf(group).flatMap(({ log }) => log ?? []);
  }

  /** By shard: the first generation that a measurement counts, which may be dropped already. */
  #oldestOnDisk(group: Group): Map<LogShard, number> {
    return new Map(this.#logsOf(group).map((log) => [log, log.generations.list[0]?.number ?? 0]));
  }

  /** Nothing acked goes for what another has dropped: it takes room until a checkpoint here. */
  async #finishDrop(group: Group, { shard }: LogShard): Promise<void> {
    if (this.#working.has(shard)) return;
    await this.#ask(shard, () => shard.checkpoint());
    this.measureSoon(group);
  }

  /** A leader that is a little less full never gets full by the messages that are refused here. */
  async #dropAtLeader(group: Group, { log, generation }: Oldest): Promise<void> {
    const { toUs = 0 } = generation;
    const fields = fieldsOf(group, { log, generation });
    await this.#ask(log.shard, async () => {
      this.#passedOverUntilMs.set(log.shard, this.#parts.clock.elapsedMs() + passOverMs);
      const count = (await this.#parts.frontOf(log)?.dropUntil(toUs - 1)) ?? 0;
      this.#passedOverUntilMs.delete(log.shard);
      if (count === 0) return;
      group.counters.generationsSacrificed += count;
      this.#parts.logger.info("store.generation_sacrificed", fields);
    });
  }

  /** Nothing acked goes for a guess: rows are written, to be measured. */
  async #copyRows(group: Group, shards: readonly GroupShard[]): Promise<void> {
    const due = shards.filter(
      ({ map, shard }) =>
        map?.room.isExpecting === true && shard.refusal === undefined && !this.#working.has(shard),
    );
    for (const { shard } of due) await this.#ask(shard, () => shard.checkpoint());
    if (due.length > 0 || group.rowsBytes > 0) this.measureSoon(group);
  }

  /** Beside the looks: it takes as long as the maps are large. */
  #reclaim(group: Group): void {
    if (this.#closed) return;
    const maps = this.#parts
      .shardsOf(group)
      .flatMap(({ map, sizeBytes }) => (map === undefined ? [] : { map, sizeBytes: sizeBytes() }));
    const pass = this.#reclaimers.get(group)?.begin(maps, this.#freeBytes);
    pass?.then(() => this.measureSoon(group), this.#failed);
  }

  /** All groups share the log: a quiet shard of another may keep all that this one has written. */
  async #shortenLog(group: Group): Promise<void> {
    const { log, groups, shardsOf } = this.#parts;
    if (group.logBytes <= group.quotaBytes * logQuotaShare) return;
    const pin = log.pinnedBy();
    // Spare segments count too, and only writes would use them up.
    const spareBytes = group.logBytes - (pin?.bytes ?? 0);
    if (spareBytes > group.quotaBytes * spareQuotaShare) await this.#ask(logName, () => log.trim());
    const shards = groups.flatMap((each) => shardsOf(each));
    const pinning = shards.find(({ shard }) => shard.number === pin?.shard)?.shard;
    if (pinning === undefined || !pinning.isDirty || pinning.failure !== undefined) return;
    await this.#ask(pinning, () => pinning.checkpoint());
  }

  /** Waits for a while; who takes longer is asked nothing more until it is done. */
  async #ask(who: Shard | string, work: () => Promise<unknown>): Promise<void> {
    if (this.#working.has(who)) return;
    this.#working.add(who);
    const done = work().finally(() => this.#working.delete(who));
    if (await settlesWithin(this.#parts.clock, shardWaitMsMax, done)) return;
    const name = typeof who === "string" ? who : `shard ${who.number}`;
    this.#failed(`${name} has not answered within ${shardWaitMsMax} ms`);
    done.catch(this.#failed);
  }

  /** Oldest first over all shards; resolves with the bytes that went. */
  async #drop(
    group: Group,
    logs: readonly LogShard[],
    wantedBytes: number,
    mayGo: (log: LogShard, untilUs: number) => boolean,
    why: "consumed" | "sacrificed",
  ): Promise<number> {
    let freed = 0;
    while (freed < wantedBytes && !this.#closed) {
      const oldest = oldestOf(logs, mayGo);
      if (oldest === undefined) break;
      const { log, generation } = oldest;
      if (this.#working.has(log.shard)) break;
      const fields = fieldsOf(group, oldest);
      this.#parts.logger.info(`store.generation_${why}`, fields);
      await this.#ask(log.shard, () => log.drop([generation.number]));
      group.counters[why === "consumed" ? "generationsConsumed" : "generationsSacrificed"]++;
      freed += Math.max(1, fields.sizeBytes);
    }
    return freed;
  }

  /** Resolves with how many it has ended. */
  async #endConsumed(
    logs: readonly LogShard[],
    mayGo: (log: LogShard, untilUs: number) => boolean,
  ): Promise<number> {
    const idle = logs.filter((log) => {
      if (this.#working.has(log.shard)) return false;
      const { firstUs } = log.generations.currentRow;
      return firstUs > 0 && log.generations.oldest.state === "current" && mayGo(log, log.appliedUs);
    });
    for (const log of idle) await this.#ask(log.shard, () => log.rotate());
    return idle.length;
  }

  async #lookUpFloors(): Promise<void> {
    const look = this.#parts.consumed();
    if (look === undefined) return;
    const { clock } = this.#parts;
    const startMs = clock.elapsedMs();
    if (startMs - this.#floorsAtMs < this.#floorsTookMs * floorPause) return;
    this.#floors = await look();
    this.#floorsAtMs = clock.elapsedMs();
    this.#floorsTookMs = this.#floorsAtMs - startMs;
  }
}

function fieldsOf(group: Group, { log, generation }: Oldest) {
  const { number } = generation;
  const sizeBytes = log.generations.physicalOf(number);
  return {
    group: group.name,
    shard: log.number,
    number,
    ttvs: totalOf(generation).ttvs,
    sizeBytes,
  };
}

function oldestOf(
  logs: readonly LogShard[],
  mayGo: (log: LogShard, untilUs: number) => boolean,
): Oldest | undefined {
  let found: Oldest | undefined;
  for (const log of logs) {
    const generation = droppable(log);
    if (generation?.toUs === undefined || !mayGo(log, generation.toUs - 1)) continue;
    if (found !== undefined && generation.toUs >= (found.generation.toUs ?? 0)) continue;
    found = { log, generation };
  }
  return found;
}
