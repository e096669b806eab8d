// A shard of a map database: latest value per key, blind writes with guards, optimistic
// transactions (docs/architecture.md, "Writing").
//
// Decisions are made in call order against `proposed` (decided, not yet durable) over the slab's
// applied state; a decision that needs a key which is only on disk waits for it, and later ones
// wait behind it, but for writes without conditions to other keys. Replay is idempotent: every item
// holds absolute values.

import {
  assertPresent,
  type ByteReader,
  type Cancel,
  type CodedError,
  type Counters,
  isCodedError,
  Queue,
  toError,
} from "../../base/index.ts";
import type { KvEntry } from "../../kv/index.ts";
import type {
  MapEntry,
  MapGuard,
  MapPage,
  MapShard as MapShardFace,
  MapTransaction,
  MapWatcher,
  MapWrite,
  MatchPage,
  WriterStamp,
} from "../api.ts";
import type { CopySource } from "../copies/copy-source.ts";
import type { StagedMap } from "../copies/map-staging.ts";
import { MapSupply } from "../copies/map-supply.ts";
import { checkpointOf, type StagedState } from "../copies/staged.ts";
import { putRecord, RecentWrites } from "../core/conflicts.ts";
import { storeErrors } from "../errors.ts";
import { asCodedError } from "../evidence.ts";
import type { MapReplica } from "../fronts.ts";
import { namesBytesMax } from "../log-items.ts";
import type { CheckpointImage, Item, ShardMachine } from "../machine.ts";
import type { Shard } from "../shard.ts";
import { mapProofKey, rowPrefix, type ShardStore } from "../shard-store.ts";
import { readStamped, Stamping } from "../stamped.ts";
import { type Decided, refusalOf, refusals, type ShardRequest } from "../verdict.ts";
import { nodeWritersMax, WriterTable } from "../writers.ts";
import {
  type Asked,
  type Decision,
  DecisionQueue,
  failureOf,
  guardsError,
  isLateDrop,
  type Newest,
  preconditionsError,
} from "./decision.ts";
import type { MapRoom } from "./map-room.ts";
import type { MapMatch, MapSlab } from "./map-slab.ts";
import {
  CookedWrites,
  decodeRows,
  malformedError,
  mapItemKind,
  readRecords,
  writesBytesMax,
} from "./map-writes.ts";
import { ProposedRows } from "./proposed-rows.ts";
import { type Commit, type TransactionHost, TransactionRunner } from "./transaction.ts";
import type { Row, Version } from "./value.ts";
import { MapWatches } from "./watches.ts";

export const mapCounterHelp = {
  keysWritten: "keys of maps put or deleted, replayed ones included",
  conflicts: "transactions that had to start again",
  transactionsRefused: "transactions and their writes refused because too much was under way",
  guardsFailed: "writes to maps refused because a guard did not hold",
};

export type MapCounters = Counters<typeof mapCounterHelp>;

/** Copies the rows of another replica into a new slab; `settle` removes the old one. */
export type StageMap = (source: CopySource) => Promise<
  Pick<StagedMap, "rows" | "counts" | "remove"> & {
    readonly slab: MapSlab;
    settle(): Promise<void>;
  }
>;

/** What becomes of a shard that is replicated. */
export type MapReplicaParts = {
  readonly stage: StageMap;
  /** Loads them anew, once the stores hold what another replica had. */
  readonly loadWriters: () => Promise<WriterTable>;
};

export class MapShard implements MapShardFace, ShardMachine, MapReplica {
  /** Of all map shards of its store. */
  readonly counters: MapCounters;
  readonly room: MapRoom;
  /** Another one once its rows were copied from another replica. */
  #slab: MapSlab;
  readonly #replica: MapReplicaParts | undefined;
  /** Of the nodes that ask for writes. */
  #writers = new WriterTable();
  readonly #stamping = new Stamping(mapItemKind.stamped);
  /** Kept from the first transaction on, and where other nodes may ask for one. */
  #recent: RecentWrites | undefined;
  readonly #proposed = new ProposedRows();
  readonly #queue = new DecisionQueue();
  readonly #transactions: TransactionRunner;
  /** Those who wait for what was proposed when they came, in order. */
  readonly #onApplied = new Queue<{ readonly untilUs: number; readonly resolve: () => void }>();
  readonly #watches = new MapWatches(
    (call) => this.shard.callSafely(call),
    (error) => this.shard.fail(storeErrors.failed({ reason: toError(error).message }, error)),
  );
  #proposedUs = 0;
  /** Counts how often this process was deposed. */
  #reign = 0;
  #pumping = false;
  #shard: Shard | undefined;

  constructor(slab: MapSlab, room: MapRoom, counters: MapCounters, replica?: MapReplicaParts) {
    this.counters = counters;
    this.room = room;
    this.#slab = slab;
    this.#replica = replica;
    const host: TransactionHost = {
      get: (key) => this.get(key),
      list: (prefix, options) => this.list(prefix, options),
      commit: (commit) => this.#commit(commit),
      afterConflict: () => this.#afterConflict(),
      readUs: () => this.appliedUs,
      refused: () => void this.counters.transactionsRefused++,
    };
    this.#transactions = new TransactionRunner(host, room.transactions);
  }

  /** Before anything is replayed. */
  async load(): Promise<void> {
    if (this.#replica !== undefined) this.#writers = await this.#replica.loadWriters();
  }

  /** Closes the circle of shard and machine; called once, before anything else. */
  attach(shard: Shard): void {
    this.#shard = shard;
    this.#superintend(this.#slab);
  }

  #superintend(slab: MapSlab): void {
    slab.onFailure((error) => {
      this.shard.fail(storeErrors.failed({ reason: error.message }, error));
    });
  }

  /** Replay is over: transactions read from now on, and are judged by writes from now on. */
  claim(): void {
    this.#recent = this.#replica && new RecentWrites(this.appliedUs);
  }

  get number(): number {
    return this.shard.number;
  }

  get appliedUs(): number {
    return this.shard.appliedUs;
  }

  get shard(): Shard {
    return assertPresent(this.#shard, "map shard without its engine");
  }

  get failure(): CodedError | undefined {
    return this.shard.failure;
  }

  whenApplied(timeUs: number, then: () => void): void {
    this.shard.whenApplied(timeUs, then);
  }

  callSafely(call: () => void): void {
    this.shard.callSafely(call);
  }

  sizeError(sizeBytes: number): CodedError | undefined {
    return this.shard.sizeError(sizeBytes);
  }

  get writers(): WriterTable {
    return this.#writers;
  }

  async get(key: string): Promise<MapEntry | undefined> {
    const version = this.#slab.peek(key) ?? (await this.#read((slab) => slab.get(key)));
    return version.value === undefined
      ? undefined
      : { key, timeUs: version.timeUs, value: version.value };
  }

  peek(keys: readonly string[]): MapEntry[] | undefined {
    return this.#slab.peekAll(keys);
  }

  list(prefix: string, options: MapPage): Promise<MapEntry[]> {
    return this.#read((slab) => slab.list(prefix, options));
  }

  scan(prefix: string, visit: (key: string, value: Buffer) => void): Promise<void> {
    return this.#read((slab) => slab.scan(prefix, visit));
  }

  match(prefix: string, filter: string, options: MatchPage): Promise<MapMatch> {
    return this.#read((slab) => slab.match(prefix, filter, options));
  }

  /** Deleted rows give their room back: in the copy, the log and the store. */
  async compact(): Promise<void> {
    this.room.churn = { writtenBytes: 0, hasDeleted: false };
    try {
      // One that is under way may only add to the copy.
      if (this.shard.isCheckpointing) await this.shard.checkpoint();
      this.#slab.renewCopy();
      await this.shard.checkpoint();
      await this.#read((slab) => slab.compact());
    } catch (error) {
      this.room.churn.hasDeleted = true;
      throw error;
    }
  }

  roomRefusal(writes: readonly MapWrite[]): CodedError | undefined {
    return this.room.refusalOf(writes);
  }

  /** Once more where the slab gave way to another while it was read. */
  async #read<T>(read: (slab: MapSlab) => Promise<T>): Promise<T> {
    for (;;) {
      const slab = this.#slab;
      try {
        // An empty store would answer, without the rows that only the log has.
        if (slab.isClosed) throw storeErrors.closed();
        return await read(slab);
      } catch (error) {
        if (slab !== this.#slab) continue;
        throw slab.isClosed && isCodedError(error, "KV_CLOSED") ? storeErrors.closed() : error;
      }
    }
  }

  write(
    writes: readonly MapWrite[],
    guards: readonly MapGuard[],
    done: (error: CodedError | undefined, timeUs: number) => void,
    admission?: "admitted",
  ): void {
    const refusal = admission === "admitted" ? undefined : this.roomRefusal(writes);
    if (refusal !== undefined) return done(refusal, 0);
    this.#submit({
      needs: guards.map((guard) => guard.key),
      decide: (newest) => this.#checkGuards(guards, newest),
      writes,
      done,
    });
  }

  transact<T>(body: (tx: MapTransaction) => Promise<T>): Promise<{ timeUs: number; value: T }> {
    this.#recent ??= this.#proposedWrites();
    return this.#transactions.run(body);
  }

  /** All that can overtake what is read from now on. */
  #proposedWrites(): RecentWrites {
    const recent = new RecentWrites(this.appliedUs);
    const writes = [...this.#proposed.entries()].map(([key, { timeUs }]) => putRecord(key, timeUs));
    for (const write of writes.sort((a, b) => a.timeUs - b.timeUs)) recent.record(write);
    return recent;
  }

  watch(prefix: string, watcher: MapWatcher): Cancel {
    return this.#watches.add(prefix, watcher);
  }

  barrier(): Promise<void> | undefined {
    return this.shard.barrier()?.then(() => this.#watches.settled);
  }

  /** Resolves when what is proposed now has been applied: only then can a read see it. */
  #afterConflict(): Promise<void> {
    this.counters.conflicts++;
    if (this.#proposed.isEmpty || this.shard.refusal !== undefined) return Promise.resolve();
    const untilUs = this.#proposedUs;
    return new Promise((resolve) => this.#onApplied.push({ untilUs, resolve }));
  }

  // -------------------------------------------------------------- deciding

  #commit(commit: Commit): Promise<number> {
    const refusal = this.roomRefusal(commit.writes);
    if (refusal !== undefined) return Promise.reject(refusal);
    return new Promise((resolve, reject) => {
      this.#submit({
        needs: [...commit.present, ...commit.absent],
        decide: (newest) => this.#checkTransaction(commit, newest),
        writes: commit.writes,
        done: (error, timeUs) => (error === undefined ? resolve(timeUs) : reject(error)),
      });
    });
  }

  takes(kind: ShardRequest["kind"]): boolean {
    return kind === "write" || kind === "commit";
  }

  prepare(): undefined {
    return undefined;
  }

  /** Opens a writer; its epoch is the commit time of the opening. */
  async openWriter(name: string): Promise<number> {
    const sizeBytes = namesBytesMax(name);
    const refusal = this.shard.refusal ?? this.shard.sizeError(sizeBytes);
    if (refusal !== undefined) throw refusal;
    this.#writers.decideOpen(name, this.shard.nowUs(), nodeWritersMax);
    return new Promise((resolve, reject) => {
      const timeUs = this.shard.cook({
        kind: mapItemKind.openWriter,
        sizeBytes,
        encode: (writer) => void writer.string(name),
        done: (error) => (error === undefined ? resolve(timeUs) : reject(error)),
      });
    });
  }

  take(stamp: WriterStamp, request: ShardRequest, decided: Decided): void {
    const done = (error: CodedError | undefined): void => decided(error, 0, 0);
    const asked = { stamp, request, decided };
    if (request.kind === "write") {
      const { writes, guards } = request;
      const decide = (newest: Newest) => this.#checkGuards(guards, newest);
      this.#submit({ needs: guards.map(({ key }) => key), decide, writes, done, asked });
    } else if (request.kind === "commit") {
      const { commit } = request;
      const decide = (newest: Newest) => this.#checkTransaction(commit, newest);
      const needs = [...commit.present, ...commit.absent];
      this.#submit({ needs, decide, writes: commit.writes, done, asked });
    }
  }

  #submit(decision: Decision): void {
    const error = this.writesError(decision.writes);
    if (error !== undefined) return decision.done(error, 0);
    if (this.#queue.letsPass(decision) && decision.needs.every((key) => this.#peek(key))) {
      this.#decide(decision, nothingLoaded);
      return;
    }
    this.#queue.push(decision);
    if (!this.#pumping) void this.#pump();
  }

  relieve(): void {
    this.#slab.relieve();
  }

  writesError(writes: readonly MapWrite[]): CodedError | undefined {
    return malformedError(writes) ?? this.shard.sizeError(writesBytesMax(writes));
  }

  async #pump(): Promise<void> {
    this.#pumping = true;
    for (let next = this.#queue.first; next !== undefined; next = this.#queue.first) {
      const decision = next;
      // Nothing is decided before this one, so what is loaded now stays the newest.
      const loaded = new Map<string, Version>();
      try {
        // What was known may be forgotten again while others are loaded: pushed out of the cache, or
        // deleted and written.
        const isUnknown = (key: string) => (this.#peek(key) ?? loaded.get(key)) === undefined;
        const load = async (key: string) =>
          loaded.set(key, await this.#read((slab) => slab.load(key)));
        while (decision.needs.some(isUnknown)) {
          await Promise.all(decision.needs.filter(isUnknown).map(load));
        }
        this.#queue.shift();
        this.shard.callSafely(() => this.#decide(decision, loaded));
      } catch (error) {
        this.#queue.shift();
        this.shard.callSafely(() => decision.done(failureOf(error), 0));
      }
    }
    this.#pumping = false;
  }

  #decide(decision: Decision, loaded: ReadonlyMap<string, Version>): void {
    const newest = (key: string): Version =>
      assertPresent(this.#peek(key) ?? loaded.get(key), "a key that was loaded is known");
    if (decision.asked !== undefined) return this.#decideAsked(decision.asked, decision, newest);
    if (this.shard.refusal !== undefined) return decision.done(this.shard.refusal, 0);
    const unmet = decision.decide(newest);
    if (unmet !== undefined || decision.writes.length === 0) return this.#answer(decision, unmet);
    const sharesEntry = decision.writes.every((write) => write.sharesEntry === true);
    this.#propose(decision);
    if (!sharesEntry) this.shard.flush();
  }

  /** These always share entries: the shards of a cluster keep no order among them. */
  #decideAsked(asked: Asked, { decide, writes }: Decision, newest: Newest): void {
    const { stamp, request, decided } = asked;
    if (this.shard.refusal !== undefined) return decided(this.shard.refusal, 0, 0);
    let error: CodedError | undefined;
    try {
      const known = this.#writers.decide(stamp, (lost, timeUs, why) => {
        this.shard.callSafely(() => decided(lost, timeUs, why));
      });
      if (known === "repeat") return;
      error = decide(newest);
    } catch (fault) {
      this.#writers.undecide(stamp);
      return decided(asCodedError(fault), 0, 0);
    }
    const refusal = error === undefined ? refusals.none : refusalOf(error, request);
    if (refusal === undefined) {
      this.#writers.undecide(stamp);
      return decided(error, 0, 0);
    }
    this.#stamping.begin({
      stamp,
      decided: (lost, timeUs, why) => {
        if (lost !== undefined) this.#writers.refuse(stamp, lost);
        decided(lost, timeUs, why);
      },
    });
    if (refusal === refusals.none) return this.#propose({ writes, done: () => undefined });
    const left = assertPresent(this.#stamping.end(), "what was begun");
    this.shard.cook(this.#stamping.item(left, undefined, refusal));
  }

  /**
   * Writes nothing. The answer waits until what it was decided on is applied: who reads and tries
   * again before that would never let the event loop get there.
   */
  #answer({ needs, done }: Decision, unmet: CodedError | undefined): void {
    const tell = (error?: CodedError) => done(error, error === undefined ? this.appliedUs : 0);
    if (needs.every((key) => this.#proposed.get(key) === undefined)) return tell(unmet);
    const resolve = (): void => this.callSafely(() => tell(this.shard.refusal ?? unmet));
    this.#onApplied.push({ untilUs: this.#proposedUs, resolve });
  }

  #propose({ writes, done }: Pick<Decision, "writes" | "done">): void {
    const reign = this.#reign;
    const item = new CookedWrites(writes, (error) => {
      // Nothing more will be applied: whoever waits for it goes on, and meets the failure.
      if (this.shard.failure !== undefined) this.dispatch(Number.MAX_SAFE_INTEGER);
      done(error, error === undefined ? timeUs : 0);
    });
    const timeUs = this.shard.cook(this.#stamping.wrap(item));
    // Deposed within it, by an entry that was refused: it never happens.
    if (reign !== this.#reign) return this.shard.flush();
    this.#proposedUs = timeUs;
    this.#proposed.add(timeUs, item.rows);
    for (const { key } of item.rows) this.#recent?.record(putRecord(key, timeUs));
    this.room.proposed(item.rows);
  }

  /** The newest version as far as it is in memory. */
  #peek(key: string): Version | undefined {
    return this.#proposed.get(key) ?? this.#slab.peek(key);
  }

  #checkGuards(guards: readonly MapGuard[], newest: Newest): CodedError | undefined {
    const error = guardsError(guards, newest);
    if (error !== undefined) this.counters.guardsFailed++;
    return error;
  }

  #checkTransaction(commit: Commit, newest: Newest): CodedError | undefined {
    this.#recent ??= this.#proposedWrites();
    // Only a replica logs a conflict, and so has a later time for the next attempt to read at.
    const isLate = this.#replica && this.room.isOfMeta && isLateDrop(commit, this.shard.nowUs());
    if (isLate || this.#recent.check(readRecords(commit), commit.readUs) !== undefined) {
      return storeErrors.txConflict({ attempts: commit.attempt });
    }
    return preconditionsError(commit, newest);
  }

  // -------------------------------------------------------------- machine

  apply(kind: number, timeUs: number, body: ByteReader): void {
    if (kind === mapItemKind.stamped) {
      const { stamp, refusal, kind: inner } = readStamped(body);
      if (inner !== 0) this.apply(inner, timeUs, body);
      return this.#writers.applyResult(stamp, timeUs, refusal);
    }
    if (kind === mapItemKind.openWriter) return this.#writers.applyOpen(body.string(), timeUs);
    if (kind !== mapItemKind.write) {
      throw storeErrors.shardCorrupt({ shard: this.number, reason: `item of kind ${kind}` });
    }
    this.#applyRows(decodeRows(body, timeUs), timeUs);
  }

  applyCooked(item: Item, timeUs: number): boolean {
    if (!(item instanceof CookedWrites)) return false;
    this.#applyRows(item.rows, timeUs);
    return true;
  }

  #applyRows(rows: readonly Row[], timeUs: number): void {
    for (const row of rows) {
      this.#slab.set(row);
      this.#watches.applied(row.key, row.value);
    }
    this.#proposed.applied(timeUs);
    this.room.applied(rows);
    this.counters.keysWritten += rows.length;
  }

  dispatch(timeUs: number): void {
    for (let first = this.#onApplied.first; first !== undefined; first = this.#onApplied.first) {
      if (first.untilUs > timeUs) return;
      this.#onApplied.shift();
      first.resolve();
    }
  }

  beforeReplay(): Promise<void> | undefined {
    return this.#slab.room();
  }

  supply(store: ShardStore): CopySource {
    return new MapSupply(store, () => this.#slab);
  }

  async stage(source: CopySource, facts: readonly KvEntry[]): Promise<StagedState> {
    const { stage, loadWriters } = assertPresent(this.#replica, "a replica can copy");
    const [old, staged] = [this.#slab, await stage(source)];
    const copied = facts.filter(([key]) => key[0] === rowPrefix.writer);
    return {
      checkpoint: checkpointOf(facts),
      rows: async () => [...staged.rows, ...copied],
      counts: staged.counts,
      leave: async () => undefined,
      enter: async () => {
        const writers = await loadWriters();
        return () => {
          this.depose(storeErrors.fateUnknown({ shard: this.number }));
          this.#slab = staged.slab;
          this.room.copied(this.room.uncopiedBytes);
          this.#writers = writers;
          this.#superintend(staged.slab);
          this.claim();
          this.#watches.replaced();
        };
      },
      settle: async () => {
        // Whoever reads it reads the new one instead.
        await old.close();
        await staged.settle();
      },
      abandon: () => staged.slab.close().then(staged.remove),
    };
  }

  entriesLost(): void {
    // Items hold absolute values: what follows a loss builds on nothing before it.
  }

  depose(reason: CodedError): void {
    this.#reign++;
    this.#writers.depose(reason);
    this.#proposed.clear();
    this.room.depose();
    this.dispatch(Number.MAX_SAFE_INTEGER);
  }

  capture(): CheckpointImage {
    this.#recent?.forgetThrough(this.appliedUs);
    let proof: Uint8Array | undefined;
    const addWriters = this.#writers.capture();
    const { uncopiedBytes } = this.room;
    const point = { index: this.shard.appliedIndex, timeUs: this.appliedUs };
    return {
      prepare: async () => {
        proof = await this.#slab.sync();
        await this.#slab.copy(point);
        this.room.copied(uncopiedBytes);
      },
      addRows: (batch) => {
        if (proof !== undefined) batch.put(mapProofKey, proof);
        addWriters(batch);
      },
      finish: (committed) => this.#writers.finish(committed),
    };
  }

  close(): Promise<void> {
    this.room.close();
    return this.#slab.close();
  }
}

const nothingLoaded: ReadonlyMap<string, Version> = new Map();
