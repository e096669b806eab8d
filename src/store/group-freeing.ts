// Frees space of a group that is near its quota, the cheapest first:
//
// 1. the log, by a checkpoint of the shard that pins it;
// 2. sealed generations that nobody needs any more (below the consumed floor), oldest first;
// 3. with `onFull: drop_oldest` the oldest sealed generation, whoever needs it and whoever leads it.
//
// Keeps: holds; nothing is sacrificed while anything else may still make room
// (docs/decisions/156-who-drops-the-oldest.md). Where only current generations are left they are
// ended, so that the next look can drop them.

import { type Clock, type Logger, sleep } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import type { ShardNumber } from "./api.ts";
import type { BlockRoom } from "./block-room.ts";
import { type Generation, totalOf } from "./core/generations.ts";
import { excessBytes } from "./core/quota.ts";
import type { Errands } from "./errands.ts";
import type { LogFront } from "./fronts.ts";
import type { Group } from "./group.ts";
import type { LogShard } from "./log-shard.ts";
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

export type FreeingParts = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly log: WriteAheadLog;
  readonly room: Pick<BlockRoom, "isShort" | "saw">;
  readonly groups: readonly Group[];
  readonly shardsOf: (group: Group) => readonly GroupShard[];
  /** The way to whoever leads it. */
  readonly frontOf: (log: LogShard) => LogFront | undefined;
  /** Asked near a quota only; undefined while nobody knows what is consumed. */
  readonly consumed: () => (() => Promise<ConsumedFloors>) | undefined;
};

/** A group as it was before it was measured. */
type Look = {
  readonly group: Group;
  /** By shard: the first generation that the measurement counts, which may be dropped already. */
  readonly counted: ReadonlyMap<LogShard, number>;
  /** False once a database has moved in or out, or the store closes. */
  readonly isValid: () => boolean;
};

type Oldest = { readonly log: LogShard; readonly generation: Generation };
type MayGo = (log: LogShard, untilUs: number) => boolean;

/** Nothing can be dropped: for a moment while a generation is sealed, for days under a hold. */
const stuckPauseMs = 100;
/** A log that takes more of the quota than this is shortened. */
const logQuotaShare = 1 / 8;
/** While it takes more than this, nothing is sacrificed. */
const longLogQuotaShare = 1 / 4;
/** Spare segments that take more of the quota go; their default number never does. */
const spareQuotaShare = 1 / 4;
/** A floor is looked up again after so many times what the last look-up took. */
const floorPause = 4;
/** A shard whose leader was asked in vain is passed over so long: it may have no majority. */
const passOverMs = 60_000;
const trimming = "the log";

export class GroupFreeing {
  readonly #parts: FreeingParts;
  readonly #errands: Errands;
  readonly #passedOverUntilMs = new WeakMap<Shard, number>();
  #floors: ConsumedFloors | undefined;
  #floorsDueMs = 0;

  constructor(parts: FreeingParts, errands: Errands) {
    this.#parts = parts;
    this.#errands = errands;
  }

  /** As last looked up. */
  floorOf(shard: ShardNumber): number | undefined {
    return this.#floors?.get(shard);
  }

  /** True: worth measuring again at once. */
  async free(look: Look): Promise<boolean> {
    const { group } = look;
    const errands = this.#errands;
    // Before the trim: what is released behind that may still take room at the end of this look.
    const keepsOversize = this.#keepsMuchOversize(group);
    const isLogSound = await this.#shortenLog(group).then(() => true, errands.report);
    const excess = excessBytes(group.physicalBytes, group.quotaBytes);
    if (excess === 0) return false;
    const led = logsOf(this.#parts.shardsOf(group)).filter(
      ({ shard }) => shard.refusal === undefined,
    );
    if (!(await errands.run("the look-up of floors", () => this.#lookUpFloors()))) return false;
    if (await this.#dropConsumed(look, led, excess)) return true;
    if (group.onFull !== "drop_oldest" || group.state !== "full") return false;

    // Nothing acked goes for a guess,
    if (!group.isSurelyFull) return this.#writeRows(group);
    // for what the log or a slow shard is about to free,
    if (!isLogSound || errands.isBusy(trimming)) return false;
    if (led.some(({ shard }) => errands.isBusy(shard))) return false;
    // for what another member has dropped, which takes room until a checkpoint here,
    for (const [log, number] of look.counted) {
      if (log.generations.oldest.number !== number) return this.#checkpoint(log.shard);
    }
    // or for a log that is stuck here: all members would lose all that they have.
    if (keepsOversize || this.#isLogLong(group)) group.counters.sacrificesPutOff++;
    else if (await this.#sacrifice(look, led)) return true;
    await sleep(this.#parts.clock, stuckPauseMs);
    return true;
  }

  /** All groups share the log: a quiet shard of another may keep all that this one has written. */
  async #shortenLog(group: Group): Promise<void> {
    const { log, groups, shardsOf } = this.#parts;
    if (group.logBytes <= group.quotaBytes * logQuotaShare) return;
    // The checkpoint would wait for room, and keep its shard from the drops that make it.
    if (this.#parts.room.isShort) return;
    const shards = groups.flatMap((each) => shardsOf(each));
    const left = new Map(shards.map(({ shard }) => [shard.number, shard]));
    await this.#trimLog(group);
    // On while much of it is empty: a segment may have been made for a larger quota.
    do {
      const pinning = left.get(log.pinnedBy()?.shard ?? -1);
      if (pinning === undefined || !pinning.isDirty || pinning.failure !== undefined) return;
      left.delete(pinning.number);
      if (!(await this.#checkpoint(pinning))) return;
      await this.#trimLog(group);
    } while (this.#hasMuchSpare(group));
  }

  /** Spare segments count too, and only writes would use them up. Waits for those that go. */
  async #trimLog(group: Group): Promise<void> {
    if (this.#hasMuchSpare(group)) await this.#errands.run(trimming, () => this.#parts.log.trim());
  }

  #hasMuchSpare({ logBytes, quotaBytes }: Group): boolean {
    return logBytes - (this.#parts.log.pinnedBy()?.bytes ?? 0) > quotaBytes * spareQuotaShare;
  }

  /** Not all that is spare: the segment that is written and the next one never go. */
  #keepsMuchOversize({ logBytes, quotaBytes }: Group): boolean {
    const oversizeBytes = this.#parts.log.pinnedBy()?.oversizeBytes ?? 0;
    return Math.min(logBytes, oversizeBytes) > quotaBytes * spareQuotaShare;
  }

  #isLogLong({ logBytes, quotaBytes }: Group): boolean {
    const pinnedBytes = this.#parts.log.pinnedBy()?.bytes ?? 0;
    return Math.min(logBytes, pinnedBytes) > quotaBytes * longLogQuotaShare;
  }

  async #lookUpFloors(): Promise<void> {
    const { clock, consumed } = this.#parts;
    const startMs = clock.elapsedMs();
    if (startMs < this.#floorsDueMs) return;
    this.#floors = await consumed()?.();
    const endMs = clock.elapsedMs();
    this.#floorsDueMs = endMs + (endMs - startMs) * floorPause;
  }

  /** True: any went. */
  async #dropConsumed(look: Look, led: readonly LogShard[], wantedBytes: number): Promise<boolean> {
    const floors = this.#floors;
    if (floors === undefined) return false;
    const mayGo: MayGo = ({ shard, number }, untilUs) =>
      look.isValid() && !this.#errands.isBusy(shard) && untilUs <= (floors.get(number) ?? 0);
    let freedBytes = 0;
    while (freedBytes < wantedBytes) {
      const oldest = oldestOf(led, mayGo);
      if (oldest === undefined) break;
      const fields = fieldsOf(look.group, oldest);
      this.#parts.logger.info("store.generation_consumed", fields);
      await this.#drop(oldest);
      look.group.counters.generationsConsumed++;
      freedBytes += Math.max(1, fields.sizeBytes);
    }
    if (freedBytes === 0) await this.#endCurrent(led, mayGo);
    return freedBytes > 0;
  }

  /** Rows of maps, so that they can be measured. True: there were any. */
  async #writeRows(group: Group): Promise<boolean> {
    const due = this.#parts
      .shardsOf(group)
      .filter(
        ({ map, shard }) =>
          map?.room.isExpecting === true &&
          shard.refusal === undefined &&
          !this.#errands.isBusy(shard),
      );
    for (const { shard } of due) await this.#checkpoint(shard);
    return due.length > 0 || group.rowsBytes > 0;
  }

  /** True: something has changed here. */
  async #sacrifice({ group, isValid }: Look, led: readonly LogShard[]): Promise<boolean> {
    const nowMs = this.#parts.clock.elapsedMs();
    const followed = logsOf(this.#parts.shardsOf(group)).filter(
      ({ shard }) =>
        shard.refusal?.code === "STORE_NOT_LEADER" &&
        nowMs >= (this.#passedOverUntilMs.get(shard) ?? 0),
    );
    const oldest = oldestOf([...led, ...followed], isValid);
    if (oldest === undefined) return this.#endCurrent(led, isValid);
    if (!led.includes(oldest.log)) {
      await this.#errands.run(oldest.log.shard, () => this.#dropAtLeader(group, oldest));
      return false;
    }
    this.#parts.logger.info("store.generation_sacrificed", fieldsOf(group, oldest));
    await this.#drop(oldest);
    group.counters.generationsSacrificed++;
    return true;
  }

  /** A leader that is a little less full never gets full by the messages that are refused here. */
  async #dropAtLeader(group: Group, { log, generation }: Oldest): Promise<void> {
    const { toUs = 0 } = generation;
    const fields = fieldsOf(group, { log, generation });
    this.#passedOverUntilMs.set(log.shard, this.#parts.clock.elapsedMs() + passOverMs);
    const count = (await this.#parts.frontOf(log)?.dropUntil(toUs - 1)) ?? 0;
    this.#passedOverUntilMs.delete(log.shard);
    if (count === 0) return;
    group.counters.generationsSacrificed += count;
    this.#parts.logger.info("store.generation_sacrificed", fields);
  }

  /** True: any was ended. */
  async #endCurrent(logs: readonly LogShard[], mayGo: MayGo): Promise<boolean> {
    const idle = logs.filter((log) => {
      const { firstUs } = log.generations.currentRow;
      return firstUs > 0 && log.generations.oldest.state === "current" && mayGo(log, log.appliedUs);
    });
    for (const log of idle) await this.#errands.run(log.shard, () => log.rotate());
    return idle.length > 0;
  }

  #drop({ log, generation }: Oldest): Promise<boolean> {
    return this.#errands.run(log.shard, () => log.drop([generation.number]));
  }

  #checkpoint(shard: Shard): Promise<boolean> {
    return this.#errands.run(shard, () => shard.checkpoint());
  }
}

export function logsOf(shards: readonly GroupShard[]): LogShard[] {
  return shards.flatMap(({ log }) => log ?? []);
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

function oldestOf(logs: readonly LogShard[], mayGo: MayGo): Oldest | undefined {
  let found: Oldest | undefined;
  for (const log of logs) {
    const generation = droppable(log);
    if (generation?.toUs === undefined || !mayGo(log, generation.toUs - 1)) continue;
    if (found !== undefined && generation.toUs >= (found.generation.toUs ?? 0)) continue;
    found = { log, generation };
  }
  return found;
}
