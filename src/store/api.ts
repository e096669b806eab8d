// What the store gives to the floors above: appends for publishes, transactions on map databases,
// durable interest, and subscribers that are pushed TTVs in commit order.
//
// All callbacks run synchronously at commit (after the log's fdatasync and the apply), in the log's
// order. Positions are commit times: position p of a shard means "everything with time <= p is
// done". A shard is named by its log number (`ShardNumber`), unique in a data directory for ever.

import type { Cancel, CodedError } from "../base/index.ts";

export type ShardNumber = number;

/**
 * Commit times by shard; a shard that is absent counts as position 0. Those that a store of
 * `openLocalStore` hands out have one more entry, under `identityKey`: keep it with the others. Such a
 * store refuses positions of another one (STORE_POSITION_FOREIGN), and those that name a shard of a
 * dropped database (STORE_POSITION_GONE).
 */
export type Positions = ReadonlyMap<ShardNumber, number>;

/** The number of no shard: what positions have there says of which store they are. */
export const identityKey = 0;

// ---------------------------------------------------------------- TTVs

/** What `frame` holds: a bare value, or a whole PUBLISH packet of MQTT 3.1.1 or 5. */
export type TtvForm = "raw" | "v4" | "v5";

/** A topic-time-value as stored. Byte fields are views: copy what must outlive the call. */
export type Ttv = {
  readonly topic: string;
  /** Commit time, unique and growing within a shard. */
  readonly timeUs: number;
  /** Client id of the publisher, "" for the broker itself. */
  readonly publisher: string;
  readonly form: TtvForm;
  readonly qos: 0 | 1 | 2;
  readonly retain: boolean;
  /** Absolute expiry deadline in wall microseconds; 0 = never. */
  readonly expiryUs: number;
  /** Where the frame holds its four bytes of Message Expiry Interval; 0 = nowhere. */
  readonly expiryOffset: number;
  /** Raw value, or PUBLISH packet with DUP clear and the packet id bytes as a slot. */
  readonly frame: Buffer;
};

/** Where a stored TTV lives: enough to read it again after a restart. */
export type TtvRef = {
  readonly shard: ShardNumber;
  readonly generation: number;
  readonly stream: number;
  readonly timeUs: number;
};

// ---------------------------------------------------------------- appending

/** Identity of a durable publisher, for exactly-once at QoS 2. */
export type PublisherClaim = {
  /** Commit time of the session's creation. */
  readonly incarnation: number;
  /** Commit time of the session's last claim: appends of an older owner are refused. */
  readonly ownerEpoch: number;
};

export type AppendRequest = {
  readonly topic: string;
  readonly publisher: string;
  readonly form: TtvForm;
  readonly qos: 0 | 1 | 2;
  readonly retain: boolean;
  readonly expiryUs: number;
  readonly expiryOffset: number;
  /** Belongs to the store until `done`. */
  readonly frame: Uint8Array;
  /** False: nobody durable wants the body; only the evidence is written. */
  readonly keep: boolean;
  /** For QoS 2 publishes of durable sessions: recorded in the same entry as the message. */
  readonly evidence:
    | (PublisherClaim & {
        readonly packetId: number;
        /** Set by the store: the body belongs to another database than this evidence. */
        readonly routed?: boolean;
      })
    | undefined;
  /** Makes a repeat of the same sequence an answer instead of a second TTV. */
  readonly writer?: WriterStamp;
  /** Nobody wanted it when it came: a repeat at another node may have been acked unstored. */
  readonly isWantedLate?: boolean;
  /** It is retained already: it may use the reserve of quota and volume. */
  readonly room?: "reserve";
};

/**
 * A topic that its owner meets again and again. `note` begins as undefined, and is for one store
 * alone to read and write: 2 KB at most, which keep no message in memory.
 */
export type NotedTopic = { readonly text: string; note: unknown };

/** By append: its `expiryUs`, above 0, and its `expiryOffset`. */
export type RunExpiry = {
  readonly timesUs: readonly number[];
  readonly offsets: readonly number[];
};

/** Packet ids of one owner. */
export type RunEvidence = PublisherClaim & { readonly packetIds: readonly number[] };

/**
 * Appends of one publisher that differ in topic, bytes, expiry and packet id alone: kept, without
 * RETAIN. Belongs to the store, which shows it to readers at the tail: never changed afterwards.
 * What is refused at once, and may pass, is refused with all that is behind it.
 */
export type AppendRun = {
  readonly publisher: string;
  readonly form: TtvForm;
  readonly qos: 0 | 1 | 2;
  /** One for each. */
  readonly topics: readonly string[];
  /** The same topics, where the caller keeps an object for each: none is looked up by its text then. */
  readonly noted?: readonly NotedTopic[];
  /** Their frames back to back: that of the nth goes from `starts[n]` to `starts[n + 1]`. */
  readonly bytes: Uint8Array;
  readonly starts: Uint32Array | readonly number[];
  /** Where all of them expire; without it none does. */
  readonly expiry?: RunExpiry | undefined;
  /** As that of a single append, with a packet id for each. */
  readonly evidence?: RunEvidence | undefined;
};

/** `count` appends of a run, from that at `from` on. */
export type AppendRunSpan = {
  readonly from: number;
  readonly count: number;
  /**
   * Commit time of the first; those of the others follow without a gap. 0 with an error, and of what
   * its evidence shows to be a repeat.
   */
  readonly timeUs: number;
};

/** Runs once or more: together the spans are the run, those of a shard in their order. */
export type AppendRunDone = (error: CodedError | undefined, span: AppendRunSpan) => void;

/** One append of a named writer, opened with `Store.openWriter`. */
export type WriterStamp = {
  readonly name: string;
  readonly epoch: number;
  /** From 1, without gaps. */
  readonly sequence: number;
};

/**
 * - `stored`: durable and applied under this commit time.
 * - `repeat`: the evidence shows that this packet id was taken already; nothing was written now,
 *   and what was written then is durable.
 */
export type AppendOutcome =
  { readonly kind: "stored"; readonly timeUs: number } | { readonly kind: "repeat" };

export type AppendDone = (
  error: CodedError | undefined,
  outcome: AppendOutcome | undefined,
) => void;

/** QoS 2 evidence of one publisher. Open before the first evidence append of a connection. */
export interface EvidenceFace {
  /** Loads what is known of this incarnation and refuses older owners from now on. */
  open(publisher: string, claim: PublisherClaim): Promise<void>;
  /** Packet ids taken and not released, sorted. `open` must have resolved. */
  list(publisher: string, claim: PublisherClaim): number[];
  /** Removes the evidence of one id; durable at `done`. Releasing an unknown id is no error. */
  release(
    publisher: string,
    claim: PublisherClaim,
    packetId: number,
    done: (error: CodedError | undefined, known: boolean) => void,
  ): void;
  /**
   * The same for many that are all known, and for less. False: nothing was done and `done` does not
   * run; each has to come by itself.
   */
  releaseRun?(
    publisher: string,
    evidence: RunEvidence,
    done: (error: CodedError | undefined) => void,
  ): boolean;
  /** Forgets the publisher in memory (its connection has closed); disk is left alone. */
  close(publisher: string, claim: PublisherClaim): void;
  /** The incarnation has ended: removes all of its evidence. Resolves when durable. */
  end(publisher: string, incarnation: number): Promise<void>;
}

// ---------------------------------------------------------------- map databases

export type MapEntry = {
  readonly key: string;
  /** Commit time of the write: the version. */
  readonly timeUs: number;
  /** Shared with the store's cache: copy it to change it. */
  readonly value: Buffer;
};

/** An absolute write. `value` undefined deletes. */
export type MapWrite = {
  readonly key: string;
  readonly value: Uint8Array | undefined;
  /**
   * The writer is certain that the key is absent: a row that is deleted again soon then costs the log
   * alone. Not checked, and not logged. Where it is wrong the older row may come back with that delete.
   */
  readonly isNew?: boolean;
  /** The value belongs to the store from now on: it is not copied, and nobody changes it. */
  readonly isGiven?: boolean;
  /**
   * It may share its entry of the log, which is cheaper: such writes of one turn to different shards
   * are applied in any order. All else that follows stays behind them.
   */
  readonly sharesEntry?: boolean;
};

/** Must hold when the writes are decided; `timeUs` undefined = the key is absent. */
export type MapGuard = { readonly key: string; readonly timeUs: number | undefined };

/** Is told of rows as they are applied here, whoever has written them. */
export interface MapWatcher {
  /** Within the apply, in the order of the log; `value` undefined: deleted. */
  applied(key: string, value: Buffer | undefined): void;
  /** The rows are those of another replica now; barriers wait for what is returned. */
  replaced(): Promise<void> | undefined;
}

/**
 * Reads of a transaction: each is remembered and checked for conflicts at commit. A call that throws
 * has done nothing; once the body has ended each throws STORE_ARGUMENT_INVALID.
 */
export interface MapTransaction {
  get(key: string): Promise<MapEntry | undefined>;
  /** Entries whose key begins with `prefix`, in key order. */
  list(prefix: string, countMax: number): Promise<MapEntry[]>;
  /** The value is copied. */
  put(key: string, value: Uint8Array): void;
  delete(key: string): void;
  /**
   * Deletes every key that begins with `prefix`, of those that are there and of those that this
   * transaction has put so far: resolves with how many were there. A key that comes there before the
   * commit is a conflict. Each counts as an operation: above 1,000 STORE_LIMIT_REACHED.
   */
  deletePrefix(prefix: string): Promise<number>;
  /** Fails the transaction with STORE_PRECONDITION_FAILED when it does not hold at commit. */
  assertPresent(key: string): void;
  assertAbsent(key: string): void;
}

export type MapPage = {
  readonly afterKey?: string;
  readonly countMax: number;
  /** The page ends with the entry that brings the lengths of keys and values to so much. */
  readonly bytesMax?: number;
};

export type MatchPage = MapPage & {
  /**
   * The page ends early, perhaps empty, once passing what does not match has cost about as much as
   * reading so many small rows. `nextAfterKey` need not match then. Default: no bound.
   */
  readonly vainRowsMax?: number;
  /** From a caller who knows: the first "+" stands for one of these few. Others are jumped over. */
  readonly plusWords?: readonly string[] | undefined;
};

/**
 * One shard of a map database. Keys are strings of levels joined by "/" (at most 64 KiB as UTF-8,
 * no U+0000); they sort level by level. Escape foreign text with `escapeLevel`.
 */
export interface MapShard {
  readonly number: ShardNumber;
  /** Commit time of the last applied write. */
  readonly appliedUs: number;
  get(key: string): Promise<MapEntry | undefined>;
  /** Those of these keys that are there, where memory knows of all; else undefined. */
  peek?(keys: readonly string[]): MapEntry[] | undefined;
  /** Entries in key order whose key begins with `prefix`, after `afterKey` when given. */
  list(prefix: string, options: MapPage): Promise<MapEntry[]>;
  /**
   * Visits all of them in one walk, which leaves far less garbage than a `list` for each page. Those
   * that change meanwhile may be seen as they were. It may begin anew when the rows are exchanged for
   * those of another replica. A value is lent for its visit.
   */
  scan(prefix: string, visit: (key: string, value: Buffer) => void): Promise<void>;
  /**
   * Entries under `prefix` whose remaining levels match an MQTT topic filter, in key order.
   * Skips from level to level: keys read stay near keys returned (`keysRead`). The prefix is one
   * whole level or more: "" is the empty one, as "/" is, and not the root.
   */
  match(
    prefix: string,
    filter: string,
    options: MatchPage,
  ): Promise<{ entries: MapEntry[]; nextAfterKey: string | undefined; keysRead: number }>;
  /**
   * Blind writes with guards, decided in call order and applied as one item. `done` gets the
   * commit time, or STORE_GUARD_FAILED when a guard does not hold. Those that put are refused as
   * transactions are, unless they are `admitted`: progress, or what has asked `growthRefusal`.
   * Values are read at the call; the guards belong to the store until `done`. Who is told that a
   * guard or a precondition has failed finds the reason in the next read.
   */
  write(
    writes: readonly MapWrite[],
    guards: readonly MapGuard[],
    done: (error: CodedError | undefined, timeUs: number) => void,
    admission?: "admitted",
  ): void;
  /**
   * Optimistic transaction; runs `body` again on a conflict, at most 8 times. One that puts ends
   * with STORE_QUOTA_EXCEEDED or STORE_VOLUME_LOW where this node has no room; reads and deletes pass.
   * A run may read a state that never was, and is repeated then, also if it throws. What it throws is
   * passed on where its reads still hold, where they cannot be checked, and from the last run.
   * STORE_LIMIT_REACHED where a database has 65,536 under way, or these have put 256 MiB.
   */
  transact<T>(body: (tx: MapTransaction) => Promise<T>): Promise<{ timeUs: number; value: T }>;
  /** Tells of rows under `prefix` from now on; what is there already has to be listed. */
  watch(prefix: string, watcher: MapWatcher): Cancel;
  /**
   * Resolves when all that was acked before the call, at any node, is applied here and known to those
   * who watch. Undefined: nobody else writes here. Rejects where no quorum answers in some seconds.
   */
  barrier(): Promise<void> | undefined;
}

// ---------------------------------------------------------------- interest and subscribers

/**
 * A filter of a subscriber, with what the subscriber wants to know when it matched. It keeps nothing
 * from being dropped: a hold does.
 */
export type SubscriberFilter<T = unknown> = {
  readonly filter: string;
  /** First commit time of interest, exclusive, by shard (absent = 0). */
  readonly start: Positions;
  /** Given back with each match. */
  readonly context: T;
};

/**
 * A TTV on its way to subscribers: one object for all of them. Valid during the call, and what keeps it
 * copies it field by field: one that comes from a slab looks each up when it is asked, so a spread
 * (`{ ...ttv }`) has none of them.
 */
export type DeliverableTtv = Ttv & { readonly ref: TtvRef };

/**
 * TTVs of one generation of a shard that follow each other for a reader: of one form, QoS and retain
 * flag, and the same filters match them all. All their topics begin with `$`, or none. All have an
 * expiry, or none; it may have passed. Valid during the call.
 */
export interface TtvRun {
  readonly kind: "stored";
  readonly count: number;
  readonly form: TtvForm;
  readonly qos: 0 | 1 | 2;
  readonly retain: boolean;
  /** Where they stand, but for their times. */
  readonly ref: Omit<TtvRef, "timeUs">;
  /** Frames back to back, those of the run among them. Lent: never to be written to, or kept. */
  readonly frames: Buffer;
  /** Only of a run that may be of several streams: it counts in place of that of `ref`. */
  stream?(index: number): number;
  timeUs(index: number): number;
  /** In `frames`; for `count` the end of the last one. */
  frameStart(index: number): number;
  frameBytes(index: number): number;
  /** Equal ids are equal topics. */
  topicId(index: number): number;
  topic(index: number): string;
  /** Whether this one has published any of them. */
  hasAnyOf(publisher: string): boolean;
  /** As of a `Ttv`; 0 for all of them or for none. */
  expiryUs(index: number): number;
  expiryOffset(index: number): number;
}

export interface SubscriberPort<T = unknown> {
  /**
   * The next TTV of a shard in time order that matches at least one filter past its start.
   * True = taken, the shard's position is its time now. False = no room: it is offered again
   * after `wake()`. Called synchronously; must not call back into the subscriber.
   */
  offer(ttv: DeliverableTtv, matches: readonly T[]): boolean;
  /**
   * One or several at once, for ports that take them so. Returns how many were taken, from the first
   * on; the others are offered again, one by one after 0. "full" is false of `offer`, for the first.
   */
  offerRun?(run: TtvRun, matches: readonly T[]): number | "full";
  /** The position of a shard moved past TTVs that did not match, or are gone. Cheap; called rarely. */
  moved(shard: ShardNumber, positionUs: number): void;
  /** Retention or damage removed TTVs before this subscriber got them. */
  missed(report: MissedReport): void;
  /** Everything of a shard that matches was taken, or the shard has gone: the rest comes live. */
  reachedTail?(shard: ShardNumber): void;
}

export type MissedReport = {
  readonly shard: ShardNumber;
  readonly fromUs: number;
  readonly toUs: number;
  readonly count: number;
  /** True when `count` is only an upper bound. */
  readonly estimated: boolean;
  readonly reason: "expired" | "damaged" | "restored";
};

/** A reader of all log shards: in the realtime pool where it is at the tail, else catching up. */
export interface Subscriber<T = unknown> {
  /** Position by shard: everything matching at or below was taken. */
  position(shard: ShardNumber): number;
  positions(): Map<ShardNumber, number>;
  /** True when nothing that matches is left to offer on any shard. */
  readonly atTail: boolean;
  /**
   * By shard, a time up to which applied TTVs of this filter may still be to offer, also while their
   * publishers are being told. Undefined when there are none.
   */
  waitingOf(filter: string): Positions | undefined;
  /** Room again: offers resume, round-robin over the shards. */
  wake(): void;
  /**
   * Adds a filter or replaces the one with the same text (its start is kept by the caller). At the tail
   * a new one is not owed what is applied already.
   */
  setFilter(filter: SubscriberFilter<T>): void;
  removeFilter(filter: string): void;
  /** Goes to the tail of these shards unread. Within the call its port hears `moved` and `missed`. */
  giveUp(shards: readonly ShardNumber[]): void;
  close(): void;
}

export type SubscriberOptions<T> = {
  readonly filters: readonly SubscriberFilter<T>[];
  readonly positions: Positions;
  readonly port: SubscriberPort<T>;
  /**
   * Keeps the order of a publisher and topic where the topic was routed to another database. A TTV
   * that the port refuses may then hold up those of other shards. Default: each shard by itself.
   */
  readonly acrossRoutes?: boolean;
  /**
   * Behind the tail it waits for a later turn of the event loop where others have taken much of this
   * one; so it does at the tail, where a TTV has very many readers. Default: those who begin together
   * read in step.
   */
  readonly sharesTurns?: boolean;
};

/** Filters that make a message worth keeping; counted by filter text, without sessions. */
export interface InterestFace {
  /** True when somebody durable wants this topic. */
  wants(topic: string | NotedTopic): boolean;
  /**
   * Counts one durable subscription of `filter` that wants what is newer than `start`. At start-up
   * called for every stored subscription before `Store.start`, so that replay sees the filters.
   */
  add(filter: string, start: Positions): FilterRow;
  remove(filter: string): void;
  /** Time of the last TTV that matched, by shard; undefined when it has to be scanned for. */
  lastMatchUs(filter: string, shard: ShardNumber): number | undefined;
  /**
   * Whether something that matched after `afterUs` may still wait, not expired at `nowUs`. False is
   * certain; undefined when it has to be scanned for.
   */
  mayWait(
    filter: string | FilterRow,
    shard: ShardNumber,
    when: { readonly afterUs: number; readonly nowUs: number },
  ): boolean | undefined;
  /**
   * Lowers the last match of a filter, which may have been only a bound, to `afterUs`.
   * REQUIRES: a reader of it has come from there to the tail in this turn, and was offered nothing.
   */
  noneAfter(filter: string, shard: ShardNumber, afterUs: number): void;
  /** Of a filter that is counted, for as long as it is: what `anyWaits` judges by. */
  rowOf(filter: string): FilterRow | undefined;
  /** Its text, made anew. REQUIRES: it is counted. */
  filterAt(row: FilterRow): string;
  /**
   * `mayWait` of any filter on any shard, for readers and filters in very great numbers: nothing is
   * looked up for a filter, and the positions once.
   */
  anyWaits(rows: readonly FilterRow[], after: Pick<Positions, "get">, nowUs: number): boolean;
}

/**
 * Where the times stand at which a filter matched last: a number, since who asks for millions of
 * filters would wait for memory at each object on the way. Another filter may get it once this one
 * counts no more.
 */
export type FilterRow = number;

// ---------------------------------------------------------------- the store

export interface Store {
  /** Shards of all log databases, in order of their numbers. */
  readonly logShards: readonly ShardNumber[];
  /** The map database `state`, by owner key (client id, topic, group). */
  state(ownerKey: string): MapShard;
  readonly stateShards: readonly MapShard[];
  readonly interest: InterestFace;
  readonly evidence: EvidenceFace;

  /** Where an append of this topic and publisher goes. */
  shardOf(topic: string, publisher: string): ShardNumber;
  /**
   * Routes by topic to a database and by publisher to a shard. `done` in commit order; with
   * STORE_ARGUMENT_INVALID, at once, where a field is missing or could not be read back as it is,
   * and with `refusal` where the quota, the volume or the queue of the log is full.
   */
  append(request: AppendRequest, done: AppendDone): void;
  /** Many at once, and for much less; a store that cannot do it has none. */
  appendRun?(run: AppendRun, done: AppendRunDone): void;
  /**
   * Opens a writer on the shard of `publisher`; its epoch refuses whoever opened it before. `topic`
   * is what it appends to, where that may be routed to another database than `messages`.
   */
  openWriter(name: string, publisher: string, topic?: string): Promise<number>;
  /**
   * Whether something was appended under this stamp, at any node and wherever its topic led then.
   * @throws what a barrier throws.
   */
  hasAppended(stamp: WriterStamp, publisher: string): Promise<boolean>;
  /**
   * Forgets a writer that appends nothing more: where `topic` leads, without one in every database.
   * Resolves when durable.
   */
  closeWriter(name: string, publisher: string, topic?: string): Promise<void>;
  /** Why appends would not be taken now: full disk, quota, write buffer at its brim, failure. */
  readonly refusal: CodedError | undefined;
  /** Why nothing that lasts is to be added to the state. Who writes as `admitted` asks here. */
  readonly growthRefusal?: CodedError | undefined;
  /**
   * `isBusy`: it has enough to write for now, and would soon refuse much more. `isStateTight`:
   * quota or volume of the state are nearly used; what can be done without is not to be put there.
   */
  readonly room?: { readonly isBusy: boolean; readonly isStateTight?: boolean } | undefined;
  /** How many TTVs readers have taken while they were behind the tail, since the start. */
  readonly catchUpTtvs?: number | undefined;
  /** `behindLine` calls back when those of them that wait for a turn have had it, or at once. */
  readonly catchUp?: { behindLine(task: () => void): void } | undefined;
  /** Counts admitted rows of the state that wait for their turn, until that is cancelled, once. */
  expectGrowth?(writes: readonly MapWrite[]): Cancel;
  /** `refusal` for what is published to this topic: databases may have quotas of their own. */
  refusalOf(topic: string, room?: AppendRequest["room"]): CodedError | undefined;
  /**
   * Calls back once when `refusal`, or `refusalOf` the topic, has become undefined, unless it is
   * cancelled before.
   */
  onceWritable(listener: () => void, topic?: string): Cancel;
  /**
   * Resolves when all that its shards have taken by now is applied and told of. Undefined where it is
   * applied, and on a cluster.
   */
  allApplied?(): Promise<unknown> | undefined;
  /** Applied commit time of every log shard: where a new filter starts. */
  tail(): Map<ShardNumber, number>;
  /** Other nodes write as well: what is not applied here may have been acked there. */
  readonly isShared: boolean;
  /** As that of a map shard, for any shard. @throws STORE_SHARD_NOT_FOUND on a single node. */
  barrier(shard: ShardNumber): Promise<void> | undefined;
  /** The same for databases that were made, altered or dropped: behind it `logShards` has them. */
  catalogueBarrier?(): Promise<void> | undefined;

  /** Of a store that marks its positions. @throws STORE_POSITION_FOREIGN, STORE_POSITION_GONE. */
  checkPositions?(...all: readonly Positions[]): void;
  /**
   * Offers begin in a later turn of the event loop, without a `wake`; of a closed store none come.
   * @throws as `checkPositions`.
   */
  subscribe<T>(options: SubscriberOptions<T>): Subscriber<T>;
  /**
   * TTVs by reference, undefined where the body is gone. Order of the input. Shares turns.
   * @throws STORE_CLOSED.
   */
  fetch(refs: readonly TtvRef[]): Promise<Array<Ttv | undefined>>;

  /** Ends the current generation of every shard of a database (default `messages`). */
  rotate(database?: string): Promise<void>;
  /** Drops sealed generations that end at or before `untilUs`. */
  dropUntil(untilUs: number, database?: string): Promise<void>;
  /** Brings every dirty shard's checkpoint up to now. */
  checkpoint(): Promise<void>;
  /** Begins to serve: replays the log over all log shards. Interest must have been added before. */
  start(): Promise<void>;
  close(): Promise<void>;
}
