// The groups of a node, who belongs to which, and what follows from their quotas for others.

import type { Clock, Disk, DiskSpace, Logger } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import { BlockRoom } from "./block-room.ts";
import type { DatabaseRecord } from "./catalog.ts";
import type { CheckpointPolicy } from "./checkpointer.ts";
import { generationsPerRetention } from "./core/retention.ts";
import { majorityRefusals, type Shortage, type Shortages } from "./core/shortage.ts";
import type { OpenDatabase } from "./databases.ts";
import { storeErrors } from "./errors.ts";
import type { ShardFronts } from "./fronts.ts";
import { Group, type groupCounterHelp, groupSettingsDefault } from "./group.ts";
import type { ConsumedFloors, GroupShard } from "./group-freeing.ts";
import { GroupKeeper } from "./group-keeper.ts";
import type { Retention } from "./operator-api.ts";
import type { StoreSettings } from "./settings.ts";

export type GroupsParts = {
  readonly log: WriteAheadLog;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly disk: Disk;
  /** Of the volume, when the store is opened. */
  readonly space: DiskSpace;
  readonly fronts?: Pick<ShardFronts, "isBusy">;
  readonly counters: Record<keyof typeof groupCounterHelp, number>;
  readonly databases: () => readonly OpenDatabase[];
  readonly consumed: () => (() => Promise<ConsumedFloors>) | undefined;
  readonly isBackedUp: () => boolean;
};

/** A checkpoint holds no more log than this part of the smallest quota. */
const checkpointQuotaShare = 1 / 32;
const checkpointBytesMin = 256 * 1024;
/** A generation of a shard is not smaller than this: each is a directory with open files. */
const generationBytesMin = 256 * 1024;

export class Groups {
  readonly blockRoom: BlockRoom;
  readonly #parts: GroupsParts;
  readonly #groups = new Map<string, Group>();
  readonly #groupOf = new Map<string, Group>();
  readonly #default: Group;
  readonly #keeperParts: ConstructorParameters<typeof GroupKeeper>[0];
  #keeper: GroupKeeper | undefined;

  constructor(settings: StoreSettings, parts: GroupsParts) {
    this.#parts = parts;
    this.blockRoom = new BlockRoom(parts.space, {
      ...parts,
      dir: settings.dir,
      unwrittenBytes: () => {
        let sizeBytes = 0;
        for (const { gate } of this.#groups.values()) sizeBytes += gate.memoryBytes;
        return sizeBytes;
      },
    });
    const named = settings.groups.some(({ name }) => name === groupSettingsDefault.name);
    const all = named ? settings.groups : [groupSettingsDefault, ...settings.groups];
    for (const each of all) {
      const group: Group = new Group(
        {
          settings: each,
          pendingBytesMax: settings.pendingBytesMax,
          volumeBytes: parts.space.totalBytes,
          log: parts.log,
          isBackedUp: parts.isBackedUp,
          clock: parts.clock,
          refusal: () => this.#keeper?.refusal,
          lastRoomRefusal: () => this.#keeper?.lastRoomRefusal,
          volumeHasRoomFor: (sizeBytes) => this.#keeper?.hasRoomFor(sizeBytes) ?? true,
          onRows: () => this.grown(group),
          relieve: () => {
            for (const { log, map } of this.shardsOf(group)) (log ?? map)?.relieve();
          },
          logShare: () => this.#logShare(group),
        },
        parts.counters,
      );
      this.#groups.set(each.name, group);
      for (const database of each.databases) this.#groupOf.set(database, group);
    }
    for (const { name, group } of settings.databases) {
      this.check(name, group);
      if (group !== undefined) this.#groupOf.set(name, this.#groups.get(group) as Group);
    }
    this.#default = this.#groups.get(groupSettingsDefault.name) as Group;
    this.#keeperParts = {
      clock: parts.clock,
      logger: parts.logger,
      disk: parts.disk,
      log: parts.log,
      dir: settings.dir,
      watermarks: settings.watermarks,
      room: this.blockRoom,
      groups: this.list,
      shardsOf: (group) => this.shardsOf(group),
      frontOf: (log) => {
        const database = parts.databases().find(({ logs }) => logs.includes(log));
        return database?.logFronts[database.logs.indexOf(log)];
      },
      consumed: parts.consumed,
    };
  }

  get list(): readonly Group[] {
    return [...this.#groups.values()];
  }

  get isBusy(): boolean {
    return this.#parts.fronts?.isBusy === true || this.list.some(({ gate }) => gate.isBusy);
  }

  get isStateTight(): boolean {
    return this.of("state").isTight;
  }

  get keeper(): GroupKeeper | undefined {
    return this.#keeper;
  }

  /** Without groups that drop their oldest: who is full has that done, and the others write on. */
  get shortage(): Shortage | undefined {
    const { state: space = "roomy", freeBytes = 0 } = this.#keeper?.space ?? {};
    const full = this.list
      .filter(({ state, onFull }) => state === "full" && onFull === "refuse")
      .map(({ name, quotaBytes, isOver }) => ({ name, quotaBytes, isOver }));
    return space === "roomy" && full.length === 0 ? undefined : { space, freeBytes, full };
  }

  /** Until the next call, what no majority has room for is refused here. */
  heed(shortages: Shortages): void {
    for (const group of this.list) group.ofMajority = majorityRefusals(group.name, shortages);
  }

  /** By the settings of this node; else the one that was `asked` for, if this node has it. */
  of(database: string, asked = groupSettingsDefault.name): Group {
    return this.#groupOf.get(database) ?? this.#groups.get(asked) ?? this.#default;
  }

  /** The same for one that is opened, and says so where that is not what was asked for. */
  join({ name, group: asked }: DatabaseRecord): Group {
    const group = this.of(name, asked);
    if (asked === undefined || asked === group.name) return group;
    const fields = { database: name, asked, group: group.name };
    this.#parts.logger.warn("store.database_in_other_group", fields);
    return group;
  }

  /** @throws STORE_DATABASE_INVALID where this node would not put it there. */
  check(name: string, asked: string | undefined): void {
    if (asked === undefined) return;
    const listed = this.#groupOf.get(name)?.name ?? asked;
    if (this.#groups.has(asked) && listed === asked) return;
    const reason = this.#groups.has(asked)
      ? `the configuration puts it in group ${listed}`
      : `there is no group ${JSON.stringify(String(asked).slice(0, 80))}`;
    throw storeErrors.databaseInvalid({ database: String(name).slice(0, 80), reason });
  }

  /** At once, with all that it holds and all who wait for it. Never within an apply. */
  move(database: OpenDatabase, to: Group): void {
    const { group: from, member, shards, record } = database;
    if (to === from) return;
    database.group = to;
    const measuredBytes = shards.reduce((sum, shard) => sum + shard.sizeBytes(), 0);
    member.moveTo(to, measuredBytes);
    for (const group of [from, to]) this.#keeper?.measureSoon(group);
    // An open entry would wait as long as the group before has said.
    for (const { shard } of shards) shard.flush();
    const fields = { database: record.name, from: from.name, to: to.name };
    this.#parts.logger.info("store.database_regrouped", fields);
  }

  /** Routes have changed: who waits for a topic does so where it leads now. */
  rerouted(): void {
    for (const { gate } of this.#groups.values()) gate.handOver();
  }

  databasesOf(group: Group): readonly OpenDatabase[] {
    return this.#parts.databases().filter((database) => database.group === group);
  }

  shardsOf(group: Group): readonly GroupShard[] {
    return this.databasesOf(group).flatMap(({ shards }) => shards);
  }

  /** A store that holds anything waits for its first sizes. */
  async start(): Promise<void> {
    this.blockRoom.started();
    this.#keeper = new GroupKeeper(this.#keeperParts);
    for (const { shards } of this.#parts.databases()) {
      for (const { shard } of shards)
        if (shard.appliedIndex > 0) return this.#keeper.measureFirst();
    }
  }

  close(): void {
    this.#keeper?.close();
    for (const group of this.list) group.gate.close();
  }

  /** A block of the group was sealed, or many rows have come. */
  grown(group: Group): void {
    if (this.#keeper?.isDue(group) === true) this.#keeper.kick();
  }

  /** Where a generation of one shard ends, so that quota and retention can go in eighths. */
  generationBytes(group: Group, retention: Retention): number {
    // Asked for each block that is sealed: a list of all shards would cost more than the sealing.
    let shards = 0;
    for (const database of this.databasesOf(group)) shards += database.logs.length;
    const bounds = [group.quotaBytes, ...(retention.bytes > 0 ? [retention.bytes] : [])];
    const share = Math.min(...bounds) / generationsPerRetention / Math.max(1, shards);
    return Math.max(generationBytesMin, share);
  }

  checkpointPolicy(policy: CheckpointPolicy): CheckpointPolicy {
    const quotaBytes = Math.min(...this.list.map((group) => group.quotaBytes));
    const ownBytes = Math.max(checkpointBytesMin, quotaBytes * checkpointQuotaShare);
    return { ...policy, bytesMax: Math.min(policy.bytesMax, ownBytes) };
  }

  /** By what the shards keep in the log; free segments go the same way. */
  #logShare(group: Group): number {
    // Each sealed block asks.
    if (this.#groups.size === 1) return 1;
    const { log } = this.#parts;
    let own = 0;
    let all = 0;
    for (const database of this.#parts.databases()) {
      for (const { shard } of database.shards) {
        const sizeBytes = log.bytesSinceRelease(shard.number);
        all += sizeBytes;
        if (database.group === group) own += sizeBytes;
      }
    }
    if (all === 0) return group === this.#default ? 1 : 0;
    return own / all;
  }
}
