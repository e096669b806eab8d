// The store: databases and their shards over one write-ahead log.
//
// Start order: `meta`, then the other map databases (open), then, once the owners of durable filters
// have counted their interest, the log databases (`start`). All callbacks run in the log's order.
// The store opens what is under its directory; the log, the disk and the clocks are given.

import {
  assertPresent,
  type Cancel,
  type CodedError,
  createCounters,
  type DiskSpace,
  isCodedError,
  sleep,
} from "../base/index.ts";
import type {
  AppendDone,
  AppendRequest,
  AppendRun,
  AppendRunDone,
  InterestFace,
  MapShard as MapShardFace,
  MapWrite,
  Positions,
  ShardNumber,
  Store,
  Subscriber,
  SubscriberOptions,
  Ttv,
  TtvRef,
  WriterStamp,
} from "./api.ts";
import { cookedApplied } from "./applied-waits.ts";
import { appendError, ownRequest, runError } from "./arguments.ts";
import {
  type DatabaseRecord,
  ensureDatabase,
  fitDatabase,
  isSame,
  metaDatabase,
  readCatalogue,
} from "./catalog.ts";
import type { CatalogueRows } from "./catalog-rows.ts";
import { Checkpointer } from "./checkpointer.ts";
import type { StoreTime } from "./commit-clock.ts";
import type { StoreComponents } from "./components.ts";
import { appendEach } from "./cooked-run.ts";
import { dropCounterHelp } from "./database-drop.ts";
import { Databases, type OpenDatabase, shardOf } from "./databases.ts";
import { storeErrors } from "./errors.ts";
import { EvidenceRouter } from "./evidence-router.ts";
import type { PlacedLog } from "./far/placed-log.ts";
import { createPlacing } from "./far/placing.ts";
import { type Group, groupCounterHelp } from "./group.ts";
import type { ConsumedFloors } from "./group-freeing.ts";
import { Groups } from "./groups.ts";
import { StoreIdentity } from "./identity.ts";
import type { LogShard } from "./log-shard.ts";
import { expectRows } from "./map/map-room.ts";
import { Operator } from "./operator.ts";
import type { DatabaseSpec } from "./operator-api.ts";
import { BlockCache } from "./pools/block-cache.ts";
import type { FilterUse } from "./pools/filter-use.ts";
import { InterestTable } from "./pools/interest.ts";
import { ReadAhead } from "./pools/read-ahead.ts";
import { Rests } from "./pools/rests.ts";
import type { ShardSource } from "./pools/source.ts";
import {
  type PoolParts,
  type PoolState,
  poolCounterHelp,
  SubscriberState,
} from "./pools/subscriber.ts";
import { CatchUpTurns } from "./pools/turns.ts";
import { type RetainedDatabase, RetentionKeeper, retentionCounterHelp } from "./retention.ts";
import { defaultDatabase } from "./routes.ts";
import type { StoreSettings } from "./settings.ts";
import { ShardOpener } from "./shard-opener.ts";
import { type CatalogueReplicas, SharedCatalogue } from "./shared-catalog.ts";
import { BlockReader } from "./slab/block-reader.ts";
import { OpenSlabs } from "./slab/open-slabs.ts";
import { slabCounterHelp } from "./slab/slab-stores.ts";

/** Wait before a failed catch-up read is tried again. */
const readRetryMs = 200;
/** Wait before a replica looks again whether the catalogue has what it needs. */
const leaderWaitMs = 50;

/** Opens the map databases; call `start` for the rest. */
export async function openStore(
  settings: StoreSettings,
  components: StoreComponents,
): Promise<LocalStore> {
  await components.disk.makeDir(settings.dir);
  const store = new LocalStore(settings, components, await components.disk.space(settings.dir));
  try {
    await store.openMaps();
    return store;
  } catch (error) {
    await store.close();
    throw error;
  }
}

export class LocalStore implements Store {
  readonly counters = createCounters({
    ...poolCounterHelp,
    ...retentionCounterHelp,
    ...groupCounterHelp,
    ...dropCounterHelp,
  });
  readonly blockCache: BlockCache;
  readonly catchUp: CatchUpTurns;
  readonly readAhead: ReadAhead;
  readonly openSlabs: OpenSlabs;
  readonly slabCounters = createCounters(slabCounterHelp);
  /** Counters of those who read slabs, and of shards. */
  readonly partCounters: Record<"cache" | "blocks" | "slabs" | "open" | "shards", object>;
  readonly evidence: EvidenceRouter;
  readonly operator: Operator;
  readonly #settings: StoreSettings;
  readonly #components: StoreComponents;
  readonly #checkpointer: Checkpointer;
  readonly #interest: InterestTable<FilterUse>;
  readonly #databases: Databases;
  readonly #time: StoreTime;
  readonly #groups: Groups;
  readonly #subscribers = new Set<SubscriberState>();
  readonly #byOrdinal: Array<ShardSource | undefined> = [];
  readonly #shared: SharedCatalogue | undefined;
  /** Log databases that `start` opens. */
  readonly #announced: DatabaseRecord[] = [];
  #retention: RetentionKeeper | undefined;
  #consumed: (() => Promise<ConsumedFloors>) | undefined;
  #poolParts: PoolParts | undefined;
  #identity: StoreIdentity | undefined;
  #failure: CodedError | undefined;
  #isClosed = false;

  constructor(settings: StoreSettings, components: StoreComponents, space: DiskSpace) {
    const { disk, kv, log, clock, logger } = components;
    const { dir, quarantineDir } = settings;
    this.#settings = settings;
    this.#components = components;
    this.blockCache = new BlockCache(settings.blockCacheBytesMax);
    this.catchUp = new CatchUpTurns(components.clock, components.log, this.counters);
    this.readAhead = new ReadAhead(settings.readAheadBytesMax, this.counters);
    this.openSlabs = new OpenSlabs(settings.openSlabsMax, settings.restingTriesBytesMax);
    this.#interest = new InterestTable((ordinal) => this.#byOrdinal[ordinal]?.appliedUs ?? 0);
    this.#groups = new Groups(settings, {
      ...components,
      space,
      counters: this.counters,
      databases: () => this.#databases.list,
      consumed: () => this.#consumed,
      isBackedUp: (): boolean => opener.sender.isBackedUp,
    });
    const checkpoint = this.#groups.checkpointPolicy(settings.checkpoint);
    this.#checkpointer = new Checkpointer(checkpoint, components);
    const reader = new BlockReader({ cache: this.blockCache, disk, quarantineDir, logger });
    const opener = new ShardOpener({
      reader,
      dir,
      quarantineDir,
      disk,
      kv,
      log,
      clock,
      logger,
      openSlabs: this.openSlabs,
      blockRoom: this.#groups.blockRoom,
      shardLogs: components.shardLogs,
      slabCounters: this.slabCounters,
      mapCopySizes: settings.mapCopySizes,
      phase: (name) => components.phase?.(name),
      onFailure: (error) => this.#fail(error),
      onCopied: ({ group }) => this.#groups.keeper?.measureSoon(group),
    });
    this.#time = opener.time;
    this.partCounters = {
      cache: this.blockCache.counters,
      blocks: reader.counters,
      slabs: this.slabCounters,
      open: this.openSlabs.counters,
      shards: opener.counters,
    };
    const onMoved = ({ ordinal, appliedUs }: ShardSource, tailUs: number): void => {
      this.#interest.mayHaveMatched(ordinal, appliedUs);
      for (const subscriber of this.#subscribers) subscriber.moved(ordinal, tailUs);
    };
    this.#databases = new Databases({
      opener,
      log,
      clock,
      logger,
      lts: settings.lts,
      interest: this.#interest,
      fronts: components.fronts,
      catalogue: components.catalogue,
      checkpointer: this.#checkpointer,
      groups: this.#groups,
      onSealed: (database, shard) => this.#grown(database, shard),
      onOpened: (database) => this.#opened(database),
      onClosing: (database) => this.#closing(database),
      onRerouted: (cut) => this.evidence.rerouted(cut),
      onMoved,
      place: createPlacing(components, {
        onMoved,
        interest: this.#interest,
        subscribeTo: (sources) => (options) => this.#subscribe(sources, options),
      }),
    });
    const { replicas } = components;
    const shared = replicas && this.#share(replicas);
    this.#shared = shared;
    this.evidence = new EvidenceRouter({
      home: (publisher) => this.#databases.home(publisher),
      others: (publisher) => this.#databases.others(publisher),
      barrier: shared && (() => shared.barrier()),
    });
    this.operator = new Operator({
      databases: this.#databases,
      changes: shared ?? this.#databases,
      configured: settings.databases,
      hangs: opener.hangs,
      checkpointer: this.#checkpointer,
      retentionFailing: () => this.#retention?.failing,
      time: opener.time,
      isClosed: () => this.#isClosed,
      groups: this.#groups,
      log,
      clock,
      logger: this.#components.logger,
      counters: this.counters,
      evidence: this.evidence,
      checkPositions: (...all) => this.checkPositions(...all),
      barrier: shared && (() => shared.barrier()),
    });
  }

  #share(replicas: CatalogueReplicas): SharedCatalogue {
    const { clock, logger } = this.#components;
    return new SharedCatalogue({
      replicas,
      clock,
      logger,
      databases: this.#databases,
      onOpened: (database) => this.#opened(database),
      onFailure: (error) => this.#fail(error),
    });
  }

  async openMaps(): Promise<void> {
    const { shards, stateShards = shards, retention, topics, databases } = this.#settings;
    await this.#databases.open(metaDatabase);
    const catalogue = this.#catalogue();
    if (!this.isShared) await this.#databases.forgetRemoved();
    await this.#databases.resumeRemovals();
    await this.#ensure(catalogue, { name: "state", layout: "map", shards: stateShards });
    const messages = { name: defaultDatabase, layout: "log", shards, retention, topics } as const;
    await this.#ensure(catalogue, messages);
    for (const spec of databases) {
      await this.#databases.removalOf(spec.name);
      await this.#ensure(catalogue, spec);
    }
    for (const record of await (this.#shared?.read() ?? readCatalogue(catalogue))) {
      if (record.isDropped) continue;
      if (record.layout === "log") {
        this.#databases.announce(record);
        this.#announced.push(record);
      } else await this.#databases.open(record);
    }
  }

  #catalogue(): CatalogueRows {
    const { maps } = this.#databases.get("meta");
    return this.#components.catalogue ?? assertPresent(maps[0], "meta has one shard");
  }

  /** A replica waits until whoever leads `meta` has made it. */
  async #ensure(catalogue: CatalogueRows, spec: DatabaseSpec): Promise<void> {
    for (;;) {
      try {
        if (this.#shared !== undefined) return await this.#shared.ensure(spec);
        const record = await ensureDatabase(catalogue, spec);
        if (isSame(fitDatabase(record, spec), record)) return;
        this.#components.logger.warn("store.database_unlike_configured", { database: spec.name });
        return;
      } catch (error) {
        if (this.#components.shardLogs === undefined || this.#failure !== undefined) throw error;
        const isPassing = isCodedError(error) && ["retry", "conflict"].includes(error.kind);
        // Another node was faster: the next round finds its record.
        if (!isPassing && !isCodedError(error, "STORE_DATABASE_EXISTS")) throw error;
        await sleep(this.#components.clock, leaderWaitMs);
      }
    }
  }

  async start(): Promise<void> {
    const catalogue = this.#catalogue();
    // What another node has made since is opened by following.
    const records = this.#shared === undefined ? await readCatalogue(catalogue) : this.#announced;
    const opened = await Promise.allSettled(
      records
        .filter(({ layout, isDropped }) => layout === "log" && !isDropped)
        .map(async (record) => this.#databases.open(record)),
    );
    for (const each of opened) {
      if (each.status === "rejected") throw each.reason;
      this.#databases.activate(each.value);
      for (const log of each.value.sources) this.#byOrdinal[log.ordinal] = log;
    }
    const { log } = this.#components;
    if (log.damage.length > 0 && this.#shared === undefined) await this.#checkpointer.leaveLog();
    await log.gapsRecorded();
    // A replica that was away may know a shorter retention than holds now.
    if (this.#shared === undefined) this.#retain();
    else this.#shared.follow(() => this.#retain());
    await this.#groups.start();
  }

  #retain(): void {
    const { clock, logger } = this.#components;
    const databases = (): RetainedDatabase[] =>
      this.#databases.list.map((each) => this.#retained(each));
    const parts = { clock, time: this.#time, logger, counters: this.counters, databases };
    this.#retention = new RetentionKeeper(parts);
  }

  // -------------------------------------------------------------- faces

  get logShards(): readonly ShardNumber[] {
    return this.#interest.shards;
  }

  /** For the cluster, which says where they lie. */
  get placedLogs(): readonly PlacedLog[] {
    return this.#databases.list.flatMap(({ placed }) => placed);
  }

  /** The database `meta`: what belongs to the node or cluster as a whole. One shard. */
  get meta(): MapShardFace {
    return assertPresent(this.#databases.get("meta").mapFronts[0], "meta has one shard");
  }

  get stateShards(): readonly MapShardFace[] {
    return this.#databases.get("state").mapFronts;
  }

  get interest(): InterestFace {
    return this.#interest;
  }

  get refusal(): CodedError | undefined {
    return this.#failure ?? this.#homeGroup().gate.refusal;
  }

  get growthRefusal(): CodedError | undefined {
    return this.#groups.of("state").growthRefusal;
  }

  get catchUpTtvs(): number {
    return this.counters.catchUpTtvs;
  }

  /** For who writes much, and for the nodes of a cluster to tell each other. */
  get room(): Pick<Groups, "isBusy" | "isStateTight" | "shortage" | "heed"> {
    return this.#groups;
  }

  expectGrowth(writes: readonly MapWrite[]): Cancel {
    return expectRows(this.#groups.of("state"), writes);
  }

  refusalOf(topic: string, room?: AppendRequest["room"]): CodedError | undefined {
    return this.#failure ?? this.#databases.byTopic(topic).group.appendRefusal(room);
  }

  state(ownerKey: string): MapShardFace {
    return this.#databases.mapShard("state", ownerKey);
  }

  append(given: AppendRequest, done: AppendDone): void {
    const request = ownRequest(given);
    const error = this.#failure ?? appendError(request);
    if (error !== undefined) return done(error, undefined);
    const { group, logFronts, record } = this.#databases.byTopic(request.topic);
    const { publisher, keep, writer, room } = request;
    const refusal = keep && group.isRefusing ? group.appendRefusal(room) : undefined;
    if (refusal !== undefined) {
      this.counters.quotaRefusals++;
      return done(refusal, undefined);
    }
    if (record.name === defaultDatabase || (!keep && writer === undefined)) {
      this.evidence.appendHome(request, done);
      return;
    }
    this.evidence.appendAway(request, shardOf(logFronts, publisher), done);
  }

  /** The same for many at once, and for much less. */
  appendRun(run: AppendRun, done: AppendRunDone): void {
    const fault = runError(run);
    if (fault !== undefined) return done(fault, { from: 0, count: run.topics.length, timeUs: 0 });
    const { group, logFronts, record } = this.#databases.byTopic(run.topics[0] ?? "");
    const isPlain = this.#failure === undefined && !group.isRefusing;
    const isDirect = isPlain && this.evidence.mayGoWhole(run, record.name);
    const shard = isDirect ? shardOf(logFronts, run.publisher) : undefined;
    if (shard !== undefined && this.#databases.routes.areAlike(run.topics)) {
      shard.appendRun(run, done);
      return;
    }
    // One by one each finds its database, or hears why it is refused.
    appendEach(run, this, done);
  }

  shardOf(topic: string, publisher: string): ShardNumber {
    return shardOf(this.#databases.byTopic(topic).logs, publisher).number;
  }

  openWriter(name: string, publisher: string, topic?: string): Promise<number> {
    return this.#databases.writerShard(publisher, topic).openWriter(name);
  }

  async hasAppended(stamp: WriterStamp, publisher: string): Promise<boolean> {
    await this.catalogueBarrier();
    return this.#databases.hasAppended(stamp, publisher, (shard) => this.barrier(shard));
  }

  async closeWriter(name: string, publisher: string, topic?: string): Promise<void> {
    const others = topic === undefined ? this.#databases.others(publisher) : [];
    const logs = [this.#databases.writerShard(publisher, topic), ...others];
    await Promise.all(logs.map((log) => log.closeWriter(name)));
  }

  get isShared(): boolean {
    return this.#components.shardLogs !== undefined;
  }

  barrier(number: ShardNumber): Promise<void> | undefined {
    const { list } = this.#databases;
    const map = list.flatMap(({ mapFronts }) => mapFronts).find((each) => each.number === number);
    if (map !== undefined) return map.barrier();
    if (this.#shared !== undefined) return this.#shared.shardBarrier(number);
    const log = list.flatMap(({ logs }) => logs).find((each) => each.number === number);
    if (log === undefined) throw storeErrors.shardMissing({ shard: number });
    return log.shard.barrier();
  }

  catalogueBarrier(): Promise<void> | undefined {
    return this.#shared?.barrier();
  }

  onceWritable(listener: () => void, topic?: string): Cancel {
    if (this.#failure !== undefined) return () => undefined;
    const gateOf = () =>
      (topic === undefined ? this.#homeGroup() : this.#databases.byTopic(topic).group).gate;
    return gateOf().onceWritable(listener, gateOf);
  }

  /** Who says up to where the sessions have everything: asked near a quota. */
  useConsumed(look: () => Promise<ConsumedFloors>): void {
    this.#consumed = look;
  }

  allApplied(): Promise<unknown> | undefined {
    if (this.isShared) return undefined;
    const busy = this.#databases.list
      .flatMap(({ shards }) => shards)
      .filter(({ shard }) => shard.cookedUs > shard.appliedUs);
    return busy.length === 0 ? undefined : Promise.all(busy.map(cookedApplied));
  }

  tail(): Map<ShardNumber, number> {
    const tail = new Map<ShardNumber, number>();
    for (const log of this.#databases.sources) tail.set(log.number, log.appliedUs);
    return this.#identity?.mark(tail) ?? tail;
  }

  /** From now on positions are marked and checked. Not under a broker, which keeps them inside. */
  identify(id: number): void {
    this.#identity = new StoreIdentity(id, () => this.logShards);
  }

  checkPositions(...all: readonly Positions[]): void {
    this.#identity?.check(all);
  }

  subscribe<T>(options: SubscriberOptions<T>): Subscriber<T> {
    return this.#subscribe(this.#databases.sources, options);
  }

  #subscribe<T>(sources: readonly ShardSource[], options: SubscriberOptions<T>): Subscriber<T> {
    const { clock, logger } = this.#components;
    this.#poolParts ??= {
      interest: this.#interest,
      counters: this.counters,
      readAhead: this.readAhead,
      order: this.#databases.order,
      identity: () => this.#identity,
      wideStreamsMin: this.#settings.wideStreamsMin,
      logger,
      nowMs: () => clock.elapsedMs(),
      turns: this.catchUp,
      rests: new Rests(clock),
      later: (task) => clock.schedule(readRetryMs, task),
      onClosed: (closed) => this.#subscribers.delete(closed),
    };
    const subscriber = new SubscriberState(this.#poolParts, sources, options);
    this.#subscribers.add(subscriber);
    if (this.#isClosed) subscriber.close();
    // Not at once: the caller has to know the subscriber before it is offered anything.
    clock.soon(() => subscriber.wake());
    return subscriber as unknown as Subscriber<T>;
  }

  fetch(refs: readonly TtvRef[]): Promise<Array<Ttv | undefined>> {
    if (this.#isClosed) return Promise.reject(storeErrors.closed());
    return this.catchUp.fetching(refs.length, () => this.#databases.fetch(refs));
  }

  /** How its readers stand now. */
  pools(): PoolState {
    const state: PoolState = { tail: 0, behind: 0, stuck: 0, lagUsMax: 0 };
    for (const subscriber of this.#subscribers) subscriber.addTo(state);
    return state;
  }

  async rotate(database?: string): Promise<void> {
    await this.operator.rotate(database);
  }

  async dropUntil(untilUs: number, database = defaultDatabase): Promise<void> {
    await this.operator.dropUntil(untilUs, { database });
  }

  checkpoint(): Promise<void> {
    return this.#checkpointer.checkpointAll();
  }

  /**
   * Ends without a checkpoint: the log brings back what is not in the slabs. Whoever waits for
   * something that is not durable yet is told STORE_CLOSED.
   */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#retention?.close();
    this.#checkpointer.close();
    this.#groups.close();
    this.#failure ??= storeErrors.closed();
    for (const subscriber of this.#subscribers) subscriber.close();
    if (this.#shared !== undefined) await this.#shared.close();
    for (const { shards } of this.#databases.list) for (const { shard } of shards) shard.close();
    await this.#databases.close();
  }

  // -------------------------------------------------------------- inside

  #homeGroup(): Group {
    return this.#databases.find(defaultDatabase)?.group ?? this.#groups.of(defaultDatabase);
  }

  #retained({ record, logs, placed, group, lts }: OpenDatabase): RetainedDatabase {
    const { name, retention } = record;
    const ownBytes = this.#groups.generationBytes(group, retention);
    const generationBytesMax = this.#settings.generationBytesMax || ownBytes;
    return { name, logs, placed, retention, lts, generationBytesMax };
  }

  #grown(database: OpenDatabase, log: LogShard): void {
    this.#retention?.grown(log, this.#retained(database));
    this.#groups.grown(database.group);
  }

  /** Other nodes may write to it already: readers do not wait until this one can. */
  async #opened({ sources: logs, logFronts }: OpenDatabase): Promise<void> {
    if (logs.length === 0) return;
    // Filters that came while it was opened know nothing of what was applied by then.
    for (const { ordinal, appliedUs } of logs) this.#interest.mayHaveMatched(ordinal, appliedUs);
    for (const log of logs) {
      this.#byOrdinal[log.ordinal] = log;
      for (const subscriber of this.#subscribers) subscriber.addSource(log);
    }
    const pause = () => sleep(this.#components.clock, leaderWaitMs);
    await this.evidence.cover((publisher) => shardOf(logFronts, publisher), pause);
  }

  #closing({ sources: logs }: OpenDatabase): void {
    for (const log of logs) {
      this.#byOrdinal[log.ordinal] = undefined;
      for (const subscriber of this.#subscribers) subscriber.removeSource(log);
    }
  }

  #fail(error: CodedError): void {
    if (this.#failure !== undefined) return;
    this.#failure = error;
    this.#components.onFailure?.(error);
  }
}
