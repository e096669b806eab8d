// Publishing wills. The will of a durable session is marked first (a record under `fire/`, written
// together with what set it off), appended under a writer of its own whose epoch stands in the mark,
// then unmarked, and the writer is closed. A crash in between goes on at the next start, after the
// grace, and the writer tells whether the will has gone out: it is published once.
//
// Several nodes may have the same mark at hand: one that made it and one that finds it left. Whoever
// wants to open the writer takes the mark first, guarded by what it has read, and writes the epoch
// guarded by that; whoever finds no mark any more has nothing to do.
//
// What cannot be published now (no quorum, full disk) is tried again; what the publish path refuses
// for good (rights) is dropped and counted, and so is a will without a mark that still waits at a stop.

import { isCodedError } from "../base/index.ts";
import type { MapEntry, MapWrite, Store, WriterStamp } from "../store/index.ts";
import type { ConnectRequest, Will, WillMark } from "./api.ts";
import type { SessionContext } from "./context.ts";
import { decodeFire, encodeFire, type FireRecord, type Owner } from "./core/records.ts";
import { sessionErrors } from "./errors.ts";
import { firePrefix, sessionKeys } from "./keys.ts";
import { Lanes } from "./lanes.ts";
import type { StateWriter } from "./state-writer.ts";
import { deleteKey } from "./stored-session.ts";
import type { Turnstile } from "./turnstile.ts";

/** A will that lives in memory only is not kept for ever. */
const memoryAttemptsMax = 10;
/** Marks of a client looked for at a CONNECT; more wait for the next one. */
const marksMax = 16;

export type MarkedWill = {
  readonly record: { -readonly [K in keyof FireRecord]: FireRecord[K] };
  /** Undefined: not stored. Names the writer too. */
  readonly key: string | undefined;
  /** Names the writer of one that is not stored, once it has needed one. */
  writerName?: string;
  attempts: number;
  /** Its failure is in the log. The attempt behind a fenced one may be the first that fails. */
  isLogged?: boolean;
  /** Commit time of the mark as this node has read it, where others may have it too. */
  readUs?: number;
  /** Where its writer was opened: a hook may have changed the topic. */
  writerTopic?: string;
  /** As hooks have left it at the last attempt that got so far. */
  hookedTopic?: string;
  /** A writer that was lost. */
  fencedEpoch?: number;
};

export class WillFirer {
  readonly #context: SessionContext;
  readonly #turnstile: Turnstile;
  /** Marked by an earlier run or failed in this one, by client id. */
  readonly #pending = new Map<string, MarkedWill[]>();
  /** Clients whose one retry is planned or under way. Each tries all wills: more would multiply. */
  readonly #timed = new Set<string>();
  /** How many wills without a mark are not over, by client id. */
  readonly #unstored = new Map<string, number>();
  #writerCount = 0;
  #stopped = false;

  constructor(context: SessionContext, turnstile: Turnstile) {
    this.#context = context;
    this.#turnstile = turnstile;
  }

  /** The mark, to be written with what sets the will off. `epoch` tells two of a client apart. */
  mark(client: { clientId: string; user: string | undefined }, epoch: number, will: Will) {
    const { clientId, user } = client;
    const record: FireRecord = { clientId, user, will, writerEpoch: 0 };
    const key = sessionKeys(client.clientId).fire(epoch);
    const write: MapWrite = { key, value: encodeFire(record) };
    const marked: MarkedWill = { key, record, attempts: 0 };
    return { write, marked };
  }

  /** Reads what a crash has left marked. */
  async load(): Promise<void> {
    // Where there are others, some of what is marked is their work under way.
    if (this.#context.owner !== undefined) return;
    for (const shard of this.#context.store.stateShards) {
      await shard.scan(firePrefix, (key, value) => this.#keep({ key, value }));
    }
  }

  #keep(entry: Pick<MapEntry, "key" | "value">): void {
    const { key } = entry;
    const record = this.#read(entry);
    if (record === undefined) return;
    const known = this.#pending.get(record.clientId);
    if (!known?.some((marked) => marked.key === key)) this.#add({ key, record, attempts: 0 });
  }

  #read({ key, value }: Pick<MapEntry, "key" | "value">): FireRecord | undefined {
    try {
      return decodeFire(value);
    } catch (error) {
      this.#context.counters.recordsCorrupt++;
      this.#context.logger.error("session.record_corrupt", { key, error });
      return undefined;
    }
  }

  /** The grace is over: publishes everything left marked. */
  firePending(): Promise<void> {
    return this.#fire([...this.#pending.keys()]);
  }

  /** Side by side: each may wait for rights. */
  async #fire(clientIds: Iterable<string>): Promise<void> {
    const lanes = new Lanes(this.#context.settings.timerJobsMax);
    let failure: unknown;
    for (const clientId of clientIds) {
      const fire = async (): Promise<void> => {
        if (!this.#stopped) await this.finishPending(clientId);
      };
      await lanes.run(() =>
        this.#turnstile.run(clientId, fire).catch((error: unknown) => {
          failure = error;
        }),
      );
    }
    await lanes.idle();
    if (failure !== undefined) throw failure;
  }

  /**
   * A CONNECT waits for what is left of its client: one attempt, so that a will that cannot be
   * published now does not keep its client away. REQUIRES: the client's turn.
   */
  async finishPending(clientId: string): Promise<void> {
    if (this.#context.owner !== undefined) await this.#findMarks(clientId);
    if (this.#pending.has(clientId)) await this.#publishPending(clientId);
  }

  async #publishPending(clientId: string): Promise<void> {
    const pending = this.#pending.get(clientId) ?? [];
    this.#pending.delete(clientId);
    for (const marked of pending) await this.publish(marked);
  }

  /** The same, for who has or may have written a mark that is not known here. */
  async finishMarked(clientId: string, epoch?: number): Promise<void> {
    if (this.#context.owner === undefined) await this.#findMarks(clientId, epoch);
    await this.finishPending(clientId);
  }

  /** A client has few, mostly none. In a storm of wills a listing steps over all that were deleted. */
  async #findMarks(clientId: string, epoch?: number): Promise<void> {
    const [shard, keys] = [this.#context.store.state(clientId), sessionKeys(clientId)];
    const found =
      epoch === undefined
        ? await shard.list(keys.firePrefix, { countMax: marksMax })
        : [await shard.get(keys.fire(epoch))];
    for (const entry of found) if (entry !== undefined) this.#keep(entry);
  }

  /**
   * Marks that whoever made them has not got rid of in a while. Not those that are tried again here
   * anyway: an attempt may wait long for a majority, and the sweep of the whole shard with it.
   */
  adopt(entries: readonly MapEntry[]): Promise<void> {
    const clientIds = new Set(entries.flatMap((entry) => this.#read(entry)?.clientId ?? []));
    return this.#fire(clientIds.difference(this.#timed));
  }

  /** REQUIRES: the client's turn. Never rejects. */
  async publish(marked: MarkedWill): Promise<void> {
    const { wills, counters } = this.#context;
    const { will, clientId, user } = marked.record;
    // Whatever their topics: hooks may lead them to one.
    const hasEarlier = marked.attempts++ === 0 && this.#failedBefore(marked).length > 0;
    if (hasEarlier) await this.#publishPending(clientId);
    const hadWriter = marked.record.writerEpoch !== 0;
    try {
      if (this.#isBehind(marked)) throw sessionErrors.willBehind();
      if (!(await this.#isLeft(marked))) return;
      await wills.publishWill(will, clientId, user, this.#markOf(marked));
      counters.willsPublished++;
    } catch (error) {
      // Its writer was forgotten: whether the will went out is not known, and it is owed.
      if (isCodedError(error, "STORE_WRITER_FENCED")) {
        marked.fencedEpoch = marked.record.writerEpoch;
        marked.record.writerEpoch = 0;
        // As behind a change of routes. A CONNECT waits for one attempt: this was none yet.
        if (hadWriter) return this.publish(marked);
      }
      if (!isFinal(error, marked)) {
        this.#retry(marked, error);
        return;
      }
      this.#drop(clientId, error);
    }
    if (marked.key === undefined) this.#countUnstored(clientId, -1);
    await this.#unmark(marked);
  }

  /** Of a session in memory that has no row. REQUIRES: the client's turn. Never rejects. */
  publishUnstored({
    clientId,
    user,
    will,
  }: Pick<ConnectRequest, "clientId" | "user" | "will">): Promise<void> {
    if (will === undefined) return Promise.resolve();
    const record = { clientId, user, will, writerEpoch: 0 };
    this.#countUnstored(clientId, 1);
    return this.publish({ key: undefined, record, attempts: 0 });
  }

  /**
   * One attempt without a mark, for who has a row to fall back on. False: it is still owed.
   * REQUIRES: the client's turn. Never rejects.
   */
  async tryUnmarked(client: Pick<FireRecord, "clientId" | "user">, will: Will): Promise<boolean> {
    const { wills, counters } = this.#context;
    const { clientId, user } = client;
    const record = { clientId, user, will, writerEpoch: 0 };
    const marked = { key: undefined, record, attempts: 1 };
    if (this.#isBehind(marked)) return false;
    try {
      await wills.publishWill(will, clientId, user, undefined);
      counters.willsPublished++;
    } catch (error) {
      if (!isFinal(error, marked)) {
        counters.willsFailed++;
        return false;
      }
      this.#drop(clientId, error);
    }
    return true;
  }

  /** A will of this client that no row tells of is still to go out. */
  hasUnstored(clientId: string): boolean {
    return this.#unstored.has(clientId);
  }

  #countUnstored(clientId: string, by: 1 | -1): void {
    const count = (this.#unstored.get(clientId) ?? 0) + by;
    if (count > 0) this.#unstored.set(clientId, count);
    else this.#unstored.delete(clientId);
  }

  stop(): void {
    this.#stopped = true;
  }

  /** No later run finds these. REQUIRES: stopped, and no attempt is under way. */
  dropUnstored(): void {
    for (const { key, record } of [...this.#pending.values()].flat()) {
      if (key === undefined) this.#drop(record.clientId, sessionErrors.closed());
    }
    this.#pending.clear();
  }

  #drop(clientId: string, error: unknown): void {
    this.#context.counters.willsDropped++;
    this.#context.logger.warn("session.will_dropped", { clientId, error });
  }

  /** Of one that has failed for the same topic: there the later shall be the last word. */
  #isBehind(marked: MarkedWill): boolean {
    const { key, attempts } = marked;
    // Out of order rather than not at all.
    if (key === undefined && attempts >= memoryAttemptsMax) return false;
    const topics = topicsOf(marked);
    return this.#failedBefore(marked).some((other) => !topics.isDisjointFrom(topicsOf(other)));
  }

  /** Other wills of its client that have failed here, and wait. */
  #failedBefore({ key, record }: MarkedWill): MarkedWill[] {
    return (this.#pending.get(record.clientId) ?? []).filter(
      (other) => other.attempts > 0 && (key === undefined || other.key !== key),
    );
  }

  /** Reads the mark as it stands where other nodes may have it too. False: the will has gone out. */
  async #isLeft(marked: MarkedWill): Promise<boolean> {
    const { key, record } = marked;
    const { owner, store } = this.#context;
    if (key === undefined || owner === undefined) return true;
    const entry = await store.state(record.clientId).get(key);
    if (entry === undefined) return false;
    const { writerEpoch } = decodeFire(entry.value);
    // One that was closed or opened anew is of no use any more.
    record.writerEpoch = writerEpoch === marked.fencedEpoch ? 0 : writerEpoch;
    marked.readUs = entry.timeUs;
    return true;
  }

  async #isMarked(clientId: string, key: string): Promise<boolean> {
    const shard = this.#context.store.state(clientId);
    await shard.barrier();
    return (await shard.get(key)) !== undefined;
  }

  #markOf(marked: MarkedWill): WillMark | undefined {
    const { key, record } = marked;
    const { store, owner } = this.#context;
    if (key === undefined) return owner && this.#markInMemory(marked, owner);
    const stamp = (): WriterStamp => ({ name: key, epoch: record.writerEpoch, sequence: 1 });
    return {
      // Whoever opened the writer may have published it, and by other routes than those known here.
      hasGoneOut: async () =>
        record.writerEpoch !== 0 && (await store.hasAppended(stamp(), record.clientId)),
      stampFor: async (topic) => {
        marked.hookedTopic = topic;
        if (this.#isBehind(marked)) throw sessionErrors.willBehind();
        if (record.writerEpoch === 0) await this.#openWriter(marked, key, topic);
        return stamp();
      },
      isOwed: owner && (() => this.#isMarked(record.clientId, key)),
    };
  }

  /** An append of unknown fate may still land, beside that of each further attempt. */
  #markInMemory(marked: MarkedWill, { node, start }: Owner): WillMark {
    const { record } = marked;
    const { store } = this.#context;
    return {
      // Nobody else has it, and no attempt that failed has sent it to who is connected.
      hasGoneOut: async () => false,
      stampFor: async (topic, isWanted) => {
        // Who is connected hears of it also without room or a majority.
        if (!isWanted) return undefined;
        // An opening that waits out a cut lands behind the last attempt, and nobody closes it.
        if (record.writerEpoch === 0) await store.barrier(store.shardOf(topic, record.clientId));
        marked.writerName ??= `will ${node}.${start} ${++this.#writerCount}`;
        const name = marked.writerName;
        record.writerEpoch ||= await store.openWriter(name, record.clientId, topic);
        marked.writerTopic = topic;
        return { name, epoch: record.writerEpoch, sequence: 1 };
      },
      isOwed: undefined,
    };
  }

  /** The writer is opened once and its epoch is durable in the mark before anything is appended. */
  async #openWriter(marked: MarkedWill, key: string, topic: string): Promise<void> {
    const { record, readUs } = marked;
    const takenUs = readUs === undefined ? undefined : await this.#rewrite(marked, readUs);
    record.writerEpoch = await this.#context.store.openWriter(key, record.clientId, topic);
    marked.writerTopic = topic;
    try {
      await this.#rewrite(marked, takenUs);
    } catch (error) {
      record.writerEpoch = 0;
      throw error;
    }
  }

  #rewrite({ key = "", record }: MarkedWill, knownUs: number | undefined): Promise<number> {
    const writes = [{ key, value: encodeFire(record) }];
    const guards = knownUs === undefined ? [] : [{ key, timeUs: knownUs }];
    return this.#writer(record.clientId).write(() => ({ writes, guards }));
  }

  #retry(marked: MarkedWill, error: unknown): void {
    const { counters, logger } = this.#context;
    const { clientId } = marked.record;
    counters.willsFailed++;
    if (!marked.isLogged) logger.warn("session.will_failed", { clientId, error });
    marked.isLogged = true;
    this.#add(marked);
    this.#planRetry(clientId);
  }

  #planRetry(clientId: string): void {
    const { clock, settings } = this.#context;
    const [first] = this.#pending.get(clientId) ?? [];
    if (first === undefined || this.#timed.has(clientId)) return;
    this.#timed.add(clientId);
    const attempt = async (): Promise<void> => {
      // Where marks cannot be listed, those that are known are tried.
      await this.finishPending(clientId).catch(() => this.#publishPending(clientId));
      this.#timed.delete(clientId);
      this.#planRetry(clientId);
    };
    const delayMs = settings.retryDelayMs * 2 ** Math.min(first.attempts, 16);
    clock.schedule(Math.min(delayMs, settings.retryDelayMsMax), () => {
      if (!this.#stopped) void this.#turnstile.run(clientId, attempt);
    });
  }

  async #unmark(marked: MarkedWill): Promise<void> {
    const { key, record, writerName, writerTopic } = marked;
    if (writerName !== undefined) this.#closeWriter(marked, writerName);
    if (key === undefined) return;
    const { logger } = this.#context;
    const { clientId, writerEpoch } = record;
    try {
      await this.#writer(clientId).write(() => ({ writes: [deleteKey(key)], guards: [] }));
    } catch (error) {
      // The next start finds the mark, and the writer says that the will has gone out.
      logger.warn("session.will_unmark_failed", { clientId, error });
      return;
    }
    if (writerEpoch !== 0 || writerTopic !== undefined) this.#closeWriter(marked, key);
  }

  #closeWriter({ record, writerTopic, attempts }: MarkedWill, name: string): void {
    const { store, counters } = this.#context;
    // An earlier attempt, here or elsewhere, may have gone by other routes and hooks.
    const topic = attempts === 1 ? writerTopic : undefined;
    // Nobody waits for it: what is left goes when the table of writers is full.
    store.closeWriter(name, record.clientId, topic).catch(() => {
      counters.willWritersLeft++;
    });
  }

  #add(marked: MarkedWill): void {
    const { clientId } = marked.record;
    const pending = this.#pending.get(clientId);
    if (pending === undefined) this.#pending.set(clientId, [marked]);
    else pending.push(marked);
  }

  #writer(clientId: string): StateWriter {
    const { store } = this.#context;
    return this.#context.checkpointer(store.state(clientId)).writer;
  }
}

/** Before the hooks, and behind them where that is known. */
function topicsOf({ record: { will }, hookedTopic = will.topic }: MarkedWill): Set<string> {
  return new Set([will.topic, hookedTopic]);
}

function isFinal(error: unknown, { key, attempts }: MarkedWill): boolean {
  if (isCodedError(error) && error.kind === "invalid") return true;
  return key === undefined && attempts >= memoryAttemptsMax;
}

/** A session may add so much beyond the quota, since it may come to read. Most say "offline". */
const smallWillBytesMax = 4096;

/** Of who may have a durable session. @throws what the state refuses to grow with. */
export function checkRoomForWill(store: Store, request: ConnectRequest): void {
  const { will, cleanStart, expiryS } = request;
  if (will === undefined || (cleanStart && expiryS === 0)) return;
  if (will.frame.length + will.topic.length <= smallWillBytesMax) return;
  const { growthRefusal } = store;
  if (growthRefusal !== undefined) throw growthRefusal;
}
