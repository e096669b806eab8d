// The open databases: their shards, who they share resources with, and where topics go. Databases
// come and go while the store runs: readers get their shards as they are made.
//
// Invariants: a topic is routed to a database only when its shards are open, and no longer once its
// drop has begun; shard numbers are never reused; what a dropped database leaves on disk is removed
// by this process or by a later one.

import {
  assertPresent,
  type Clock,
  Closer,
  hash32,
  type Logger,
  settlesWithin,
  toError,
} from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import type { MapShard as MapShardFace, ShardNumber, Ttv, TtvRef, WriterStamp } from "./api.ts";
import { invalid, isWhole } from "./arguments.ts";
import {
  alterRecord,
  asCalled,
  builtInDatabases,
  checkMeant,
  type DatabaseRecord,
  forgetDatabase,
  isSame,
  metaDatabase,
  putDatabase,
  readCatalogue,
  readNextShard,
  reserveDatabase,
} from "./catalog.ts";
import type { CatalogueRows } from "./catalog-rows.ts";
import type { Checkpointer } from "./checkpointer.ts";
import type { LtsSettings } from "./core/lts.ts";
import { storeErrors } from "./errors.ts";
import type { PlacedLog } from "./far/placed-log.ts";
import { PlacedReplica } from "./far/placed-replica.ts";
import type { LogFront, ShardFronts } from "./fronts.ts";
import type { Group } from "./group.ts";
import type { Hold } from "./holds.ts";
import { ltsSettingsOf } from "./layout-options.ts";
import { LedLog } from "./log-replica.ts";
import type { LogShard } from "./log-shard.ts";
import type { MapShard } from "./map/map-shard.ts";
import { Membership } from "./membership.ts";
import type { DatabaseChange, DatabaseSpec } from "./operator-api.ts";
import type { UseTable } from "./pools/filter-use.ts";
import { RouteOrder } from "./pools/route-order.ts";
import { defaultDatabase, Routes } from "./routes.ts";
import type { OpenLogShard, OpenMapShard, ShardOpener } from "./shard-opener.ts";

export type OpenDatabase = {
  record: DatabaseRecord;
  /** As `record` says; the same object for as long as it says the same. */
  lts: LtsSettings;
  /** That of `member`. */
  group: Group;
  readonly member: Membership;
  readonly logs: readonly LogShard[];
  /** On a cluster: `logs` as they are wherever they lie. */
  readonly placed: readonly PlacedLog[];
  /** What readers read: `placed`, or `logs` themselves. */
  readonly sources: ReadonlyArray<LogShard | PlacedLog>;
  readonly maps: readonly MapShard[];
  /** Where writes go: to `logs` and `maps`, or to what is put in front of each of them. */
  readonly logFronts: readonly LogFront[];
  readonly mapFronts: readonly MapShardFace[];
  readonly shards: ReadonlyArray<OpenLogShard | OpenMapShard>;
  readonly closer: Closer;
};

export type DatabasesParts = {
  readonly opener: ShardOpener;
  readonly groups: {
    of(database: string, asked?: string): Group;
    join(record: DatabaseRecord): Group;
    move(database: OpenDatabase, to: Group): void;
    rerouted(): void;
  };
  readonly interest: UseTable;
  readonly checkpointer: Checkpointer;
  readonly log: WriteAheadLog;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly lts: LtsSettings;
  readonly onSealed: (database: OpenDatabase, log: LogShard) => void;
  /** Shards of a log database were opened while the store runs, or are about to be closed. */
  readonly onOpened: (database: OpenDatabase) => Promise<void>;
  readonly onClosing: (database: OpenDatabase) => void;
  /** The state of a log shard is another replica's; its tail was at `tailUs`. */
  readonly onMoved: (log: LogShard, tailUs: number) => void;
  /** Routes have changed: `cut` is to run behind appends that still go by the former ones. */
  readonly onRerouted: (cut: () => void) => void;
  /** Of replicas. */
  readonly fronts: ShardFronts | undefined;
  readonly place: ((log: LogShard) => PlacedLog) | undefined;
  /** In the place of `meta`. */
  readonly catalogue: CatalogueRows | undefined;
};

/** A volume that hangs must not keep databases from being closed: one wait for all of them. */
const checkpointEndMsMax = 10_000;

export class Databases {
  readonly routes = new Routes();
  readonly order = new RouteOrder();
  readonly #parts: DatabasesParts;
  readonly #open = new Map<string, OpenDatabase>();
  /** `messages`, which each message asks for, and which is never dropped. */
  #default: OpenDatabase | undefined;
  #list: readonly OpenDatabase[] = [];
  /** Of all that are open, once somebody has asked. */
  #sources: OpenDatabase["sources"] | undefined;
  /** Ordinals of log shards, given before filters are counted. */
  readonly #ordinals = new Map<ShardNumber, number>();
  readonly #removals = new Map<string, Promise<void>>();
  /** Those that have been given their topics. */
  readonly #active = new WeakSet<OpenDatabase>();
  /** How many drops of it are under way. */
  readonly #bars = new WeakMap<OpenDatabase, number>();
  /** Changes of the catalogue, one at a time. */
  #changing: Promise<unknown> = Promise.resolve();
  #wasSwept = false;

  constructor(parts: DatabasesParts) {
    this.#parts = parts;
  }

  /** In order of their shards, whichever opened first. */
  get list(): readonly OpenDatabase[] {
    return this.#list;
  }

  get logs(): readonly LogShard[] {
    return this.list.flatMap(({ logs }) => logs);
  }

  get sources(): OpenDatabase["sources"] {
    this.#sources ??= this.list.flatMap(({ sources }) => sources);
    return this.#sources;
  }

  /** @throws STORE_DATABASE_NOT_FOUND. */
  get(name: string): OpenDatabase {
    const found = this.#open.get(name);
    if (found === undefined) throw storeErrors.databaseMissing({ database: name });
    return found;
  }

  find(name: string): OpenDatabase | undefined {
    return this.#open.get(name);
  }

  /** The shard of `messages` that a publisher belongs to. */
  home(publisher: string): LogFront {
    return shardOf(this.#messages().logFronts, publisher);
  }

  #messages(): OpenDatabase {
    return assertPresent(this.#default, "the store has been started");
  }

  /** Its shards in all other log databases. */
  others(publisher: string): LogFront[] {
    const found: LogFront[] = [];
    for (const { record, logFronts: logs } of this.#open.values()) {
      if (logs.length > 0 && record.name !== defaultDatabase) found.push(shardOf(logs, publisher));
    }
    return found;
  }

  /** A writer's results are where its topics go. */
  writerShard(publisher: string, topic: string | undefined): LogFront {
    if (topic === undefined) return this.home(publisher);
    return shardOf(this.byTopic(topic).logFronts, publisher);
  }

  /** In any of the publisher's shards, each behind `barrier`. */
  async hasAppended(
    stamp: WriterStamp,
    publisher: string,
    barrier: (shard: ShardNumber) => Promise<void> | undefined,
  ): Promise<boolean> {
    const results = [this.home(publisher), ...this.others(publisher)].map(async (log) => {
      await barrier(log.number);
      return log.askWriterResult?.(stamp) ?? log.writerResult(stamp);
    });
    return (await Promise.all(results)).some((timeUs) => timeUs !== undefined);
  }

  /** The open database that a topic is routed to. */
  byTopic(topic: string): OpenDatabase {
    const name = this.routes.databaseOf(topic);
    return (name === defaultDatabase ? undefined : this.#open.get(name)) ?? this.#messages();
  }

  mapShard(name: string, ownerKey: string): MapShardFace {
    const { mapFronts: maps } = this.get(name);
    if (maps.length === 0) throw storeErrors.databaseMissing({ database: name });
    return assertPresent(maps[hash32(ownerKey) % maps.length], "a database has shards");
  }

  // -------------------------------------------------------------- opening

  /** Gives the shards of a log database their ordinals. Before filters are counted. */
  announce(record: DatabaseRecord): void {
    for (const number of record.shards) {
      this.#ordinals.set(number, this.#parts.interest.addShard(number));
    }
  }

  /**
   * `entered` runs in the turn from which on it is among the open ones; `commit` before that, when its
   * shards are open.
   */
  async open(
    record: DatabaseRecord,
    entered?: (database: OpenDatabase) => void,
    commit?: () => Promise<void>,
  ): Promise<OpenDatabase> {
    const group = this.#parts.groups.join(record);
    const member = new Membership(group);
    const closer = new Closer();
    const lts = ltsSettingsOf(this.#parts.lts, record.layoutOptions);
    const opened = await Promise.allSettled(
      record.shards.map((number) =>
        record.layout === "map"
          ? this.#parts.opener.openMap(record, number, member)
          : this.#openLog(record, number, { member, lts }),
      ),
    );
    const shards = opened.flatMap((each) => (each.status === "fulfilled" ? [each.value] : []));
    for (const shard of shards) closer.own(shard.closer);
    try {
      for (const each of opened) if (each.status === "rejected") throw each.reason;
      if (commit !== undefined) await commit();
    } catch (error) {
      await closer.close();
      throw error;
    }
    const { fronts, place } = this.#parts;
    const logs = shards.flatMap(({ log }) => (log === undefined ? [] : [log]));
    const maps = shards.flatMap(({ map }) => (map === undefined ? [] : [map]));
    const placed = place === undefined ? [] : logs.map(place);
    const replicaOf = (log: LogShard, at: number): LedLog =>
      placed[at] === undefined ? new LedLog(log) : new PlacedReplica(placed[at]);
    const database: OpenDatabase = {
      record,
      lts,
      group,
      member,
      shards,
      closer,
      logs,
      placed,
      sources: place === undefined ? logs : placed,
      maps,
      logFronts: logs.map((log, at) => fronts?.log(replicaOf(log, at)) ?? log),
      mapFronts: maps.map((map) => fronts?.map(map) ?? map),
    };
    this.#open.set(record.name, database);
    if (record.name === defaultDatabase) this.#default = database;
    this.#listAnew();
    for (const { shard } of shards) this.#parts.checkpointer.watch(shard);
    // Other nodes may route to it before this one does.
    this.#cut();
    entered?.(database);
    return database;
  }

  #listAnew(): void {
    const firstShard = ({ record }: OpenDatabase): number => record.shards[0] ?? 0;
    this.#list = [...this.#open.values()].sort((a, b) => firstShard(a) - firstShard(b));
    this.#sources = undefined;
  }

  #openLog(
    record: DatabaseRecord,
    number: ShardNumber,
    { member, lts }: Pick<OpenDatabase, "member" | "lts">,
  ): Promise<OpenLogShard> {
    const { opener, interest, onSealed, onMoved } = this.#parts;
    return opener.openLog(record, number, {
      member,
      interest,
      onMoved: (log, tailUs) => {
        const { placed = [] } = this.#open.get(record.name) ?? {};
        if (log.dispatchedUs > tailUs) placed.find((each) => each.log === log)?.forgetRecent();
        onMoved(log, tailUs);
      },
      ordinal: assertPresent(this.#ordinals.get(number), "a log shard has its ordinal"),
      lts: () => this.#open.get(record.name)?.lts ?? lts,
      onSealed: (log) => {
        const database = this.#open.get(record.name);
        if (database !== undefined) onSealed(database, log);
      },
    });
  }

  /**
   * Undefined where a body is gone, or goes while it is read. The first of each stream goes ahead:
   * the rows that it looks up mostly lead to the others too. Rejects with STORE_ARGUMENT_INVALID.
   */
  fetch(refs: readonly TtvRef[]): Promise<Array<Ttv | undefined>> {
    const firsts = new Map<string, Promise<unknown> | undefined>();
    const bodies = refs.map((ref) => {
      const name = `${ref.shard} ${ref.generation} ${ref.stream}`;
      const first = firsts.get(name);
      if (first !== undefined) return first.then(() => this.#fetch(ref));
      const body = this.#fetch(ref);
      firsts.set(name, body);
      return body;
    });
    return Promise.all(bodies);
  }

  #fetch(ref: TtvRef): Promise<Ttv | undefined> | undefined {
    const log = this.sources.find(({ number }) => number === ref.shard);
    if (log === undefined) return undefined;
    const failed = (error: Error) =>
      this.sources.includes(log) ? Promise.reject(error) : undefined;
    if (isWhole(ref.stream) && isWhole(ref.timeUs)) return log.fetch(ref).catch(failed);
    return Promise.reject(invalid("stream and time of a reference", "whole"));
  }

  /** It is as this record says, which is durable, but for its topics: see `activate`. */
  follow(database: OpenDatabase, record: DatabaseRecord): void {
    const { groups, lts } = this.#parts;
    const isRegrouped = record.group !== database.record.group;
    if (!isSame(record.layoutOptions, database.record.layoutOptions)) {
      database.lts = ltsSettingsOf(lts, record.layoutOptions);
    }
    database.record = record;
    if (isRegrouped) groups.move(database, groups.join(record));
  }

  /** Topics go there from now on. */
  activate(database: OpenDatabase): void {
    const { name, topics, shards } = database.record;
    this.#active.add(database);
    this.routes.set(name, this.isBarred(database) ? [] : topics, shards[0]);
    this.#cut();
    this.#parts.onRerouted(this.#cut);
    this.#parts.groups.rerouted();
  }

  /**
   * What was appended by now has lower times than what follows, and is applied before it. A start cuts
   * too, so nothing of it is stored.
   */
  readonly #cut = (): void => {
    const { fronts, opener } = this.#parts;
    const databases = this.list.map(({ logs }) => logs).filter((logs) => logs.length > 0);
    if (databases.length < 2) return this.order.set(databases, 0);
    // Other nodes change their routes sooner or later than this one, and do not say when.
    if (fronts !== undefined) return this.order.set(databases, Number.POSITIVE_INFINITY);
    for (const { shard } of databases.flat()) shard.flush();
    this.order.set(databases, opener.time.step());
  };

  /** Its topics go elsewhere while `work` runs. @throws STORE_DATABASE_NOT_FOUND. */
  async barred(database: OpenDatabase, work: () => Promise<void>): Promise<void> {
    checkMeant(this.get(database.record.name).record, database.record.shards[0]);
    const count = (more: number): void => {
      this.#bars.set(database, (this.#bars.get(database) ?? 0) + more);
      const isThere = this.find(database.record.name) === database;
      if (isThere && this.#active.has(database)) this.activate(database);
    };
    count(1);
    try {
      await work();
    } finally {
      count(-1);
    }
  }

  isBarred(database: OpenDatabase): boolean {
    return (this.#bars.get(database) ?? 0) > 0;
  }

  /** Goes on removing what a process before this one has not finished. */
  async resumeRemovals(): Promise<void> {
    for (const record of await readCatalogue(this.#meta())) {
      if (record.isDropped) this.#removeSoon(record);
    }
  }

  /**
   * A start finds the records of removed shards in the log again, and nobody would release them.
   * One that has a folder, or a number that was not given, may only have lost its row: it stays.
   * REQUIRES: the shards are no replicas.
   */
  async forgetRemoved(): Promise<void> {
    const { log, opener, logger } = this.#parts;
    const records = [metaDatabase, ...(await readCatalogue(this.#meta()))];
    const listed = new Set(records.flatMap(({ shards }) => shards));
    const gone = new Set(log.shards().filter((number) => !listed.has(number)));
    if (gone.size === 0) return;
    try {
      const folders = await opener.listFolders(await opener.listDatabases());
      for (const { number } of folders) gone.delete(number);
      const { value: next } = await this.#meta().transact(readNextShard);
      for (const number of gone) if (number < next) log.forget(number);
    } catch (error) {
      // No reason not to start: the next start tries again.
      logger.warn("store.database_removal_failed", { reason: toError(error).message });
    }
  }

  /** A dropped database holds its name until its folders are gone. */
  removalOf(name: string): Promise<void> | undefined {
    return this.#removals.get(name);
  }

  // -------------------------------------------------------------- changes

  /** `configured`: what the settings say of one of its name. */
  create(spec: DatabaseSpec, configured?: DatabaseSpec): Promise<OpenDatabase> {
    // Not among the changes: a removal waits for a work slot, and they would wait with it.
    const removal = this.removalOf(spec.name);
    if (removal !== undefined) return removal.then(() => this.create(spec, configured));
    return this.#change(async () => {
      const reserved = await reserveDatabase(this.#meta(), spec);
      const record = asCalled({ ...reserved, isDropped: false }, configured);
      if (record.layout === "log") this.announce(record);
      let covered: Promise<void> | undefined;
      const cover = (entered: OpenDatabase): void => {
        covered = this.#parts.onOpened(entered);
      };
      // Last: a start would fail at shards that do not open, and so nobody could drop them.
      const commit = () => putDatabase(this.#meta(), record);
      const database = await this.open(record, cover, commit).catch(async (error: unknown) => {
        await this.#takeBack(record);
        throw error;
      });
      await covered;
      this.activate(database);
      this.#parts.logger.info("store.database_created", { database: record.name });
      return database;
    });
  }

  /** A change of how topics are learned ends the current generations. */
  alter(name: string, change: DatabaseChange): Promise<OpenDatabase> {
    return this.#change(async () => {
      const database = this.get(name);
      const record = alterRecord(database.record, change);
      await putDatabase(this.#meta(), record);
      const isLaidOutAnew = !isSame(record.layoutOptions, database.record.layoutOptions);
      this.follow(database, record);
      this.activate(database);
      if (isLaidOutAnew) await Promise.all(database.logFronts.map((log) => log.rotate()));
      return database;
    });
  }

  /**
   * Resolves when the drop is durable; the folders go in the background. `shard`: one of the database
   * that is meant, and not of a later one of its name.
   */
  drop(name: string, shard?: ShardNumber): Promise<void> {
    return this.#change(async () => {
      const database = this.get(name);
      checkMeant(database.record, shard);
      if (builtInDatabases.includes(name)) throw storeErrors.databaseBuiltIn({ database: name });
      const record = { ...database.record, isDropped: true };
      await putDatabase(this.#meta(), record);
      this.retire(database);
      await this.release(database);
      this.#removeSoon(record);
    });
  }

  /** Of one that is dropped: nobody finds it any more, and its shards take nothing. */
  retire(database: OpenDatabase): void {
    const { name } = database.record;
    this.routes.remove(name);
    this.#open.delete(name);
    this.#listAnew();
    this.#parts.onClosing(database);
    this.#cut();
    this.#parts.groups.rerouted();
    for (const { shard } of database.shards) {
      this.#parts.checkpointer.unwatch(shard);
      shard.close(storeErrors.databaseDropped({ database: name }));
    }
  }

  /** Closes its files. REQUIRES: `retire`. */
  async release(database: OpenDatabase): Promise<void> {
    const { shards, record } = database;
    await this.#closeFiles([database]);
    for (const { shard } of shards) {
      this.#parts.log.forget(shard.number);
      this.#parts.interest.removeShard(shard.number);
    }
    this.#parts.logger.info("store.database_dropped", { database: record.name });
  }

  /** Removes the folders of shards that are gone, in the background. REQUIRES: they are closed. */
  sweep(isGone: (shard: ShardNumber) => boolean): void {
    const { opener, groups, logger } = this.#parts;
    this.#change(async () => {
      const names = await opener.listDatabases();
      const folders = await opener.listFolders(names);
      for (const { database, number } of folders) {
        if (!isGone(number)) continue;
        await groups.of(database).removalSlots.run(() => opener.remove(database, number));
        await opener.removeEmpty(database);
      }
      if (this.#wasSwept) return;
      // A process before this one may have ended between the last shard and its parent.
      for (const name of names) {
        if (!folders.some(({ database }) => database === name)) await opener.removeEmpty(name);
      }
      this.#wasSwept = true;
    }).catch((error: unknown) => {
      // The next change of the catalogue, or the next start, goes on.
      logger.warn("store.database_removal_failed", { reason: toError(error).message });
    });
  }

  async close(): Promise<void> {
    // First: a change may begin a removal.
    await this.#changing;
    await Promise.allSettled(this.#removals.values());
    await this.#closeFiles([...this.#open.values()].reverse());
    this.#parts.opener.hangs.close();
  }

  /** A checkpoint writes files beside the stores too: it has to end before the folder is given up. */
  async #closeFiles(databases: readonly OpenDatabase[]): Promise<void> {
    const shards = databases.flatMap((database) => database.shards);
    for (const { shard } of shards) shard.close();
    for (const { closer } of databases) await closer.close();
    const ending = shards.flatMap(({ shard }) => (shard.isCheckpointing ? shard.checkpoint() : []));
    if (ending.length === 0) return;
    await settlesWithin(this.#parts.clock, checkpointEndMsMax, Promise.allSettled(ending));
  }

  #meta(): CatalogueRows {
    return this.#parts.catalogue ?? this.mapShard("meta", "");
  }

  #change<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#changing.then(work, work);
    this.#changing = done.catch(() => undefined);
    return done;
  }

  /** Of one that did not open: it would hold its name. A commit that failed may count all the same. */
  async #takeBack(record: DatabaseRecord): Promise<void> {
    for (const number of record.shards) this.#parts.interest.removeShard(number);
    const dropped = { ...record, isDropped: true };
    await putDatabase(this.#meta(), dropped);
    this.#removeSoon(dropped);
  }

  #removeSoon(record: DatabaseRecord): void {
    const removal = this.#remove(record)
      .catch((error: unknown) => {
        // The record stays, marked: the next start goes on.
        const fields = { database: record.name, reason: toError(error).message };
        this.#parts.logger.warn("store.database_removal_failed", fields);
      })
      .finally(() => this.#removals.delete(record.name));
    this.#removals.set(record.name, removal);
  }

  #remove(record: DatabaseRecord): Promise<void> {
    const { opener, groups } = this.#parts;
    return groups.of(record.name, record.group).removalSlots.run(async () => {
      for (const number of record.shards) {
        this.#parts.log.forget(number);
        await opener.remove(record.name, number);
      }
      await opener.removeEmpty(record.name);
      await forgetDatabase(this.#meta(), record.name);
    });
  }
}

/** Of shards that lie at other nodes as last told. */
export function holdsByShard({
  logs,
  placed,
}: OpenDatabase): Array<[ShardNumber, readonly Hold[]]> {
  return logs.map((log, at) => [log.number, placed[at]?.summary?.holds ?? log.holds.list]);
}

/** Messages of one publisher come in rows, and each asks several times. */
let lastHashed = { publisher: "", hash: hash32("") };

/** The shard of a publisher. */
export function shardOf<T extends object>(logs: readonly T[], publisher: string): T {
  if (lastHashed.publisher !== publisher) lastHashed = { publisher, hash: hash32(publisher) };
  return assertPresent(logs[lastHashed.hash % logs.length], "a database has shards");
}
