// What an operator sees of the store and does with it (`operator-api.ts`), over the open databases.
//
// Views are made for the call, from memory. Changes go the way of all changes, through the logs of
// the shards concerned; over several shards there is no atomicity, and a call that failed half way
// is repeated.

import { type Clock, joinPath } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import { alarmsOf } from "./alarms.ts";
import type { MapShard, Positions, ShardNumber } from "./api.ts";
import { invalid, isText, isWhole } from "./arguments.ts";
import { builtInDatabases, checkSpecKeys, shapeAsConfigured } from "./catalog.ts";
import type { Checkpointer } from "./checkpointer.ts";
import type { StoreTime } from "./commit-clock.ts";
import { type Amount, type Generation, totalOf } from "./core/generations.ts";
import { type DropParts, dropDatabase } from "./database-drop.ts";
import { type Databases, holdsByShard, type OpenDatabase } from "./databases.ts";
import type { Failures } from "./errands.ts";
import { storeErrors } from "./errors.ts";
import { explainFilter } from "./explain.ts";
import type { Group } from "./group.ts";
import type { Groups } from "./groups.ts";
import type { HangWatch } from "./hang-watch.ts";
import type { LogShard } from "./log-shard.ts";
import { hashLogShard, hashMapShard } from "./logical-hash.ts";
import { compactStores, measureStores, repackSlabs, verifySlabs } from "./long-work.ts";
import type {
  Alarm,
  CompactReport,
  DatabaseChange,
  DatabaseDropOptions,
  DatabaseInfo,
  DatabaseSpec,
  DropOptions,
  ExplainOptions,
  Explanation,
  GenerationInfo,
  GroupInfo,
  HoldInfo,
  RepackOptions,
  RepackReport,
  ShardInfo,
  SpotCheck,
  StatsReport,
  StoreOperator,
  StreamInfo,
  VerifyReport,
  WaitingOptions,
  WaitingStreams,
  WaitingWish,
  WorkOptions,
} from "./operator-api.ts";
import { defaultDatabase } from "./routes.ts";
import { type OpenLogShard, type OpenMapShard, shardFolder } from "./shard-opener.ts";
import type { SharedCatalogue } from "./shared-catalog.ts";
import { folderName } from "./slab/slab-name.ts";
import { checkNewestBlocks } from "./spot-check.ts";
import { waitingStreams } from "./waiting.ts";

export type OperatorParts = DropParts & {
  readonly changes: Pick<Databases, "create" | "alter"> &
    Partial<Pick<SharedCatalogue, "fenceDrops">>;
  /** Those that a start makes, or fits. */
  readonly configured: readonly DatabaseSpec[];
  readonly groups: Groups;
  readonly hangs: HangWatch;
  readonly checkpointer: Checkpointer;
  readonly retentionFailing: () => Failures | undefined;
  readonly checkPositions: (...all: readonly Positions[]) => void;
  readonly log: WriteAheadLog;
  readonly clock: Clock;
  readonly time: StoreTime;
  readonly isClosed: () => boolean;
};

type HoldOptions = {
  readonly database?: string;
  readonly afterUs?: ReadonlyMap<ShardNumber, number>;
};

export class Operator implements StoreOperator {
  readonly #databases: Databases;
  readonly #changes: OperatorParts["changes"];
  readonly #configured: readonly DatabaseSpec[];
  readonly #dropParts: DropParts;
  readonly #groups: Groups;
  readonly #hangs: HangWatch;
  readonly #checkpointer: Checkpointer;
  readonly #retentionFailing: OperatorParts["retentionFailing"];
  readonly #checkPositions: OperatorParts["checkPositions"];
  readonly #log: WriteAheadLog;
  readonly #clock: Clock;
  readonly #time: StoreTime;
  readonly #isClosed: () => boolean;

  constructor(parts: OperatorParts) {
    this.#databases = parts.databases;
    this.#changes = parts.changes;
    this.#configured = parts.configured;
    this.#dropParts = parts;
    this.#groups = parts.groups;
    this.#hangs = parts.hangs;
    this.#checkpointer = parts.checkpointer;
    this.#retentionFailing = parts.retentionFailing;
    this.#checkPositions = parts.checkPositions;
    this.#log = parts.log;
    this.#clock = parts.clock;
    this.#time = parts.time;
    this.#isClosed = parts.isClosed;
  }

  // -------------------------------------------------------------- databases and groups

  databases(): DatabaseInfo[] {
    return this.#databases.list.map((each) => this.#describeDatabase(each));
  }

  async createDatabase(spec: DatabaseSpec): Promise<DatabaseInfo> {
    checkSpecKeys(spec.name, spec);
    this.#groups.check(spec.name, spec.group);
    const configured = this.#configured.find(({ name }) => name === spec.name);
    const shaped = configured === undefined ? spec : shapeAsConfigured(spec, configured);
    return this.#describeDatabase(await this.#changes.create(shaped, configured));
  }

  async alterDatabase(name: string, change: DatabaseChange): Promise<DatabaseInfo> {
    checkSpecKeys(name, change);
    const { group, ...rest } = change;
    const isGroupAlone = group !== undefined && Object.keys(rest).length === 0;
    if (!isGroupAlone || builtInDatabases.includes(name)) this.#refuseMap(name);
    this.#groups.check(name, group);
    return this.#describeDatabase(await this.#changes.alter(name, change));
  }

  dropDatabase(name: string, options: DatabaseDropOptions = {}): Promise<void> {
    return dropDatabase(this.#dropParts, name, options);
  }

  mapShard(database: string, ownerKey: string): MapShard {
    return this.#databases.mapShard(database, ownerKey);
  }

  groups(): GroupInfo[] {
    return this.#groups.list.map((group) => this.#describeGroup(group));
  }

  shards(database?: string): ShardInfo[] {
    const databases = database === undefined ? this.#databases.list : [this.#database(database)];
    return databases.flatMap((each) =>
      each.shards.map((shard) => this.#describeShard(each, shard)),
    );
  }

  shard(number: ShardNumber): ShardInfo | undefined {
    for (const database of this.#databases.list) {
      const found = database.shards.find(({ shard }) => shard.number === number);
      if (found !== undefined) return this.#describeShard(database, found);
    }
    return undefined;
  }

  alarms(): Alarm[] {
    return alarmsOf(
      this.#groups,
      this.#databases,
      this.#hangs.look(),
      this.#checkpointer.overdue(),
      this.#retentionFailing(),
    );
  }

  nowUs(): number {
    return this.#time.read().nowUs;
  }

  /** A call of a slab does not end. */
  isHung(): boolean {
    return this.#hangs.look() !== undefined;
  }

  // -------------------------------------------------------------- generations

  generations(shard: ShardNumber): GenerationInfo[] {
    const { database, log } = this.#shard(shard);
    return log.generations.list.map((each) => describeGeneration(each, database, log));
  }

  async streams(shard: ShardNumber, generation: number): Promise<StreamInfo[]> {
    const { log } = this.#shard(shard);
    const found = log.generations.list.find(({ number }) => number === generation);
    if (found === undefined) throw storeErrors.generationUnknown({ generation });
    return describeStreams(found, shard);
  }

  async rotate(database = defaultDatabase): Promise<void> {
    this.#refuseMap(database);
    await Promise.all(this.#database(database).logFronts.map((log) => log.rotate()));
  }

  async dropUntil(untilUs: number, options: DropOptions = {}): Promise<number> {
    this.#refuseMap(options.database);
    const open = this.#database(options.database ?? defaultDatabase);
    const dropped = await Promise.all(open.logFronts.map((log) => log.dropUntil(untilUs, options)));
    if (options.force === true) await refreshHolds(open);
    return dropped.reduce((sum, count) => sum + count, 0);
  }

  // -------------------------------------------------------------- holds

  holds(): HoldInfo[] {
    return this.#databases.list.flatMap(holdsOf);
  }

  async hold(name: string, options: HoldOptions = {}): Promise<HoldInfo> {
    this.#refuseMap(options.database);
    const database = this.#database(options.database ?? defaultDatabase);
    if (this.#databases.isBarred(database)) {
      throw storeErrors.databaseDropped({ database: database.record.name });
    }
    if (!isText(name)) throw invalid("the name of a hold", "text");
    if (![...(options.afterUs?.values() ?? [])].every(isWhole)) throw invalid("afterUs", "whole");
    for (const log of database.logs) log.holds.checkRoom(name);
    await allEnded(
      database.logFronts.map((log) => log.hold(name, options.afterUs?.get(log.number) ?? 0)),
    );
    // Behind the hold: a drop that looks later sees it.
    await this.#changes.fenceDrops?.(database.record);
    await refreshHolds(database);
    return this.#hold(name, database);
  }

  async releaseHold(name: string, database = defaultDatabase): Promise<void> {
    const open = this.#database(database);
    if (open.placed.some(({ summary }) => summary !== undefined)) await refreshHolds(open);
    this.#hold(name, open);
    await allEnded(open.logFronts.map((log) => log.releaseHold(name)));
    await refreshHolds(open);
  }

  // -------------------------------------------------------------- looking through

  async explain(filter: string, options: ExplainOptions = {}): Promise<Explanation> {
    if (!isWhole(options.sinceUs ?? 0)) throw invalid("sinceUs", "whole");
    return this.#whileOpen(() => explainFilter(this.#chosen(options), filter, options));
  }

  async waiting(wishes: readonly WaitingWish[], options: WaitingOptions): Promise<WaitingStreams> {
    this.#checkPositions(options.positions);
    for (const { start } of wishes) this.#checkPositions(start);
    return this.#whileOpen(() => waitingStreams(this.#chosen({}), wishes, options));
  }

  async spotCheck(): Promise<SpotCheck> {
    return this.#whileOpen(() => checkNewestBlocks(this.#chosen({})));
  }

  async stats(options: WorkOptions = {}): Promise<StatsReport> {
    const chosen = this.#chosen(options);
    const measured = await this.#whileOpen(() => measureStores(chosen, options));
    const isChosen = (number: ShardNumber): boolean => (options.shard ?? number) === number;
    const open = chosen.filter(
      (each) =>
        this.#databases.find(each.record.name) === each && each.record.shards.some(isChosen),
    );
    const shards = open.flatMap(({ record }) => this.shards(record.name));
    const generations: GenerationInfo[] = [];
    const streams: StreamInfo[][] = [];
    for (const { database, log, generation, physicalBytes } of measured) {
      const found = log.generations.readable.find(({ number }) => number === generation);
      if (found === undefined || !open.includes(database)) continue;
      generations.push({ ...describeGeneration(found, database, log), physicalBytes });
      streams.push(describeStreams(found, log.number));
    }
    return {
      groups: [...new Set(open.map(({ group }) => group))].map((each) => this.#describeGroup(each)),
      databases: open.map((each) => this.#describeDatabase(each)),
      shards: shards.filter(({ number }) => isChosen(number)),
      generations,
      streams: streams.flat(),
    };
  }

  async verify(options: WorkOptions = {}): Promise<VerifyReport> {
    return this.#whileOpen(() => verifySlabs(this.#chosen(options), options));
  }

  async repack(options: RepackOptions = {}): Promise<RepackReport> {
    if (!((options.bytesPerSecondMax ?? 1) > 0)) throw invalid("bytesPerSecondMax", "positive");
    return this.#rewrite(options, (chosen) => repackSlabs(chosen, options, this.#clock));
  }

  async compact(options: WorkOptions = {}): Promise<CompactReport> {
    return this.#rewrite(options, (chosen) => compactStores(chosen, options, this.#log));
  }

  async logicalHash(number: ShardNumber, isMoot?: () => boolean): Promise<string> {
    for (const { shards } of this.#databases.list) {
      const found = shards.find(({ shard }) => shard.number === number);
      if (found === undefined) continue;
      const hashing = this.#whileOpen(() =>
        "map" in found ? hashMapShard(found.map, isMoot) : hashLogShard(found.log, isMoot),
      );
      return hashing.catch((error: unknown) => {
        // A drop closes what is being read.
        if (isMoot?.() === true) return "";
        throw error;
      });
    }
    throw storeErrors.shardMissing({ shard: number });
  }

  // -------------------------------------------------------------- inside

  /** @throws STORE_DATABASE_NOT_FOUND, STORE_SHARD_NOT_FOUND: work on nothing would report no fault. */
  #chosen({ database, shard }: Pick<WorkOptions, "database" | "shard">): readonly OpenDatabase[] {
    const chosen = database === undefined ? this.#databases.list : [this.#database(database)];
    if (shard === undefined || chosen.some(({ record }) => record.shards.includes(shard)))
      return chosen;
    throw storeErrors.shardMissing({ shard });
  }

  /** @throws STORE_CLOSED: work takes a closed slab for a dropped one, and would report no fault. */
  async #whileOpen<T>(work: () => Promise<T>): Promise<T> {
    const check = (): void => {
      if (this.#isClosed()) throw storeErrors.closed();
    };
    check();
    return work().finally(check);
  }

  /** However it ends, their groups are measured anew. */
  #rewrite<T>(options: WorkOptions, work: (chosen: readonly OpenDatabase[]) => Promise<T>) {
    const chosen = this.#chosen(options);
    return this.#whileOpen(() => work(chosen)).finally(() => {
      for (const { group } of chosen) this.#groups.keeper?.measureSoon(group);
    });
  }

  #hold(name: string, database: OpenDatabase): HoldInfo {
    const found = holdsOf(database).find((hold) => hold.name === name);
    if (found !== undefined) return found;
    throw storeErrors.holdMissing({ hold: name, database: database.record.name });
  }

  #refuseMap(database = defaultDatabase): void {
    const layout = this.#databases.find(database)?.record.layout;
    if (layout === "map") throw storeErrors.layoutUnfit({ database });
  }

  #database(name: string): OpenDatabase {
    return this.#databases.get(name);
  }

  #shard(number: ShardNumber): { database: OpenDatabase; log: LogShard } {
    for (const database of this.#databases.list) {
      const log = database.logs.find((each) => each.number === number);
      if (log !== undefined) return { database, log };
    }
    throw storeErrors.shardMissing({ shard: number });
  }

  #describeDatabase({ record, group, logs, shards }: OpenDatabase): DatabaseInfo {
    const { isDropped: _, voters: _voters, unaltered: _unaltered, ...facts } = record;
    const { ttvs, sizeBytes } = amountOf(logs);
    let physicalBytes = 0;
    for (const shard of shards) physicalBytes += shard.sizeBytes();
    const isBuiltIn = builtInDatabases.includes(record.name);
    const amount = { ttvs, logicalBytes: sizeBytes, physicalBytes };
    return { ...facts, group: group.name, isBuiltIn, ...amount };
  }

  #describeGroup(group: Group): GroupInfo {
    const databases = this.#groups.databasesOf(group);
    let logicalBytes = 0;
    for (const { logs } of databases) logicalBytes += amountOf(logs).sizeBytes;
    return {
      name: group.name,
      databases: databases.map(({ record }) => record.name),
      quotaBytes: group.quotaBytes,
      onFull: group.onFull,
      fsync: group.fsync,
      state: group.state,
      physicalBytes: group.physicalBytes,
      logicalBytes,
      logBytes: group.logBytes,
      writeBufferBytes: group.gate.memoryBytes,
      writeBufferBytesMax: group.writeBufferBytesMax,
      workSlots: group.slots.slotsMax,
      workSlotsUsed: group.slots.used,
      counters: { ...group.counters },
    };
  }

  #describeShard(
    { record, group, placed }: OpenDatabase,
    { shard, log, sizeBytes }: OpenLogShard | OpenMapShard,
  ): ShardInfo {
    const amount = amountOf(log === undefined ? [] : [log]);
    return {
      number: shard.number,
      database: record.name,
      group: group.name,
      epoch: shard.epoch,
      appliedIndex: shard.appliedIndex,
      appliedUs: shard.appliedUs,
      checkpointIndex: shard.checkpointIndex,
      checkpointUs: shard.checkpointUs,
      logBytes: shard.bytesSinceCheckpoint,
      generations: log?.generations.list.length ?? 0,
      ttvs: amount.ttvs,
      logicalBytes: amount.sizeBytes,
      physicalBytes: sizeBytes(),
      consumedUs: this.#groups.keeper?.floorOf(shard.number),
      missing: (log?.generations.missing.length ?? 0) + shard.recoveries.length,
      failure: shard.failure?.message,
      ...(placed.some((each) => each.log === log && each.summary) && { isElsewhere: true }),
    };
  }
}

function describeGeneration(
  generation: Generation,
  { record }: OpenDatabase,
  log: LogShard,
): GenerationInfo {
  const { number, layout, state, fromUs, toUs } = generation;
  const { ttvs, sizeBytes } = totalOf(generation);
  return {
    shard: log.number,
    number,
    layout,
    state,
    fromUs,
    toUs,
    ttvs,
    logicalBytes: sizeBytes,
    physicalBytes: log.generations.physicalOf(number),
    streams: generation.streams.size,
    folder: joinPath(record.name, shardFolder(log.number), folderName(generation)),
    isOpen: log.generations.isOpen(number),
    heldBy: log.holds.keeping((toUs ?? Number.MAX_SAFE_INTEGER) - 1),
  };
}

function describeStreams({ number, streams }: Generation, shard: ShardNumber): StreamInfo[] {
  return [...streams].map(([stream, { structure, ttvs, sizeBytes }]) => {
    const place = { shard, generation: number, stream };
    return { ...place, structure: structure.join("/"), ttvs, logicalBytes: sizeBytes };
  });
}

/** What readers may read, as far as blocks are sealed. */
function amountOf(logs: readonly LogShard[]): Amount {
  let ttvs = 0;
  let sizeBytes = 0;
  for (const log of logs) {
    for (const each of log.generations.readable) {
      const total = totalOf(each);
      ttvs += total.ttvs;
      sizeBytes += total.sizeBytes;
    }
  }
  return { ttvs, sizeBytes };
}

/** No shard is asked again once the caller has heard of a failure. */
async function allEnded(orders: readonly Promise<void>[]): Promise<void> {
  await Promise.allSettled(orders);
  await Promise.all(orders);
}

async function refreshHolds({ placed }: OpenDatabase): Promise<void> {
  await Promise.all(placed.map((each) => each.refresh()));
}

function holdsOf(database: OpenDatabase): HoldInfo[] {
  const { record } = database;
  const found = new Map<string, { afterUs: Map<ShardNumber, number>; lostTtvs: number }>();
  for (const [shard, holds] of holdsByShard(database)) {
    for (const hold of holds) {
      const known = found.get(hold.name) ?? { afterUs: new Map(), lostTtvs: 0 };
      known.afterUs.set(shard, hold.afterUs);
      known.lostTtvs += hold.lostTtvs;
      found.set(hold.name, known);
    }
  }
  return [...found].map(([name, hold]) => ({ name, database: record.name, ...hold }));
}
