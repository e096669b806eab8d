// Retained messages: one entry per topic in the `state` database, in the shard of the topic. The
// order of puts to one topic is the order of the calls.
//
// Reading with a filter goes shard by shard in key order; a position is "<shard index>:<topic>", so
// a job can go on after a restart. Pages are as large as the store makes them, never unbounded.
//
// A client whose session goes on at another node may have a put under way at its former one, which
// shall not take the place of what it puts afterwards. Who takes a session without the answer of its
// owner leaves a fence in each shard first; puts of sessions are guarded by the fence that they know,
// and who meets another one goes on only if the session is still its own.
//
// A page is read and decoded once for all who ask for it at about the same time, as when everybody
// comes back at once: pages are kept under a byte budget until something is put into their shard, by
// whichever node.

import { type CodedError, createLru, isCodedError, type Lru, toError } from "../base/index.ts";
import type { MapEntry, MapGuard, MapShard, MapWrite, Store, Ttv } from "../store/index.ts";
import { hasWildcard } from "../topic/index.ts";
import type { Retained } from "./api.ts";
import { isExpired } from "./core/choose.ts";
import { decodeMessage, encodeMessage } from "./core/records.ts";
import { sessionErrors } from "./errors.ts";
import { fenceKey, retainedPrefix, retainedTopicBytesMax } from "./keys.ts";

export type RetainedEntry = {
  readonly message: Ttv;
  /** Where to go on after this entry. */
  readonly position: string;
  /** State shard and commit time of the put. */
  readonly shard: number;
};

export type RetainedPage = {
  readonly entries: readonly RetainedEntry[];
  /** Undefined at the end. A page may be empty before the end. */
  readonly next: string | undefined;
};

export type RetainedOptions = {
  /** Wall clock, for expiries. */
  readonly nowUs: () => number;
  /** Hears of each entry that is passed over. */
  readonly onCorrupt: (key: string, error: CodedError) => void;
  readonly cacheBytesMax: number;
  /** Behind a barrier: the session of this client is served here, and by nobody else. */
  readonly owns: (clientId: string) => Promise<boolean>;
};

type KeptPage = { readonly revision: number; readonly page: RetainedPage };

type Done = (error: CodedError | undefined) => void;

type Fenced = { readonly shard: MapShard; readonly clientId: string; readonly write: MapWrite };

/** Fences that were met, by shard and client. */
const fencesMax = 10_000;
/** Each is that of another owner: a client that is fenced so often has gone on. */
const fenceAttemptsMax = 4;

/** What an entry takes beside its frame and topic, about. */
const entryOverheadBytes = 250;
/** What a page takes beside its entries and its name, as measured. */
const pageOverheadBytes = 350;

/** An empty page counts too, and its name: a filter may be as long as a message. */
function pageBytes({ page }: KeptPage, name: string): number {
  let bytes = pageOverheadBytes + 2 * name.length;
  for (const { message } of page.entries) {
    bytes += message.frame.length + 4 * message.topic.length + entryOverheadBytes;
  }
  return bytes;
}

function writeTo(
  shard: MapShard,
  writes: readonly MapWrite[],
  guards: readonly MapGuard[],
): Promise<CodedError | undefined> {
  return new Promise((resolve) => shard.write(writes, guards, resolve, "admitted"));
}

export class RetainedStore implements Retained {
  readonly #store: Store;
  readonly #nowUs: () => number;
  readonly #onCorrupt: (key: string, error: CodedError) => void;
  readonly #pages: Lru<KeptPage>;
  /** Pages that are being read. */
  readonly #reading = new Map<string, { revision: number; page: Promise<RetainedPage> }>();
  /** Counts what was put, as it is applied, by state shard: a page is of one count. */
  readonly #revisions = new Map<number, number>();
  readonly #owns: RetainedOptions["owns"];
  readonly #fences = createLru<{ readonly timeUs: number }>(fencesMax, () => 1);
  /** The last put of those that have met a fence, by shard and client: others wait for it. */
  readonly #fenced = new Map<string, Promise<void>>();
  /** By client: shards to which a put of unknown fate may be on its way. */
  readonly #doubts = createLru<ReadonlySet<MapShard>>(fencesMax, () => 1);

  constructor(store: Store, options: RetainedOptions) {
    this.#store = store;
    this.#nowUs = options.nowUs;
    this.#onCorrupt = options.onCorrupt;
    this.#owns = options.owns;
    this.#pages = createLru(options.cacheBytesMax, pageBytes);
    for (const shard of store.stateShards) {
      const changed = (): undefined => {
        this.#revisions.set(shard.number, (this.#revisions.get(shard.number) ?? 0) + 1);
      };
      shard.watch(retainedPrefix, { applied: changed, replaced: changed });
    }
  }

  /** Pages that are kept. */
  get pageCount(): number {
    return this.#pages.count;
  }

  put(message: Ttv, isEmpty: boolean, done: Done): void {
    const write = this.#writeOf(message, isEmpty, done);
    if (write === undefined) return;
    this.#store.state(message.topic).write([write], [], (error) => done(error), "admitted");
  }

  putOwned(message: Ttv, isEmpty: boolean, done: Done): void {
    if (!this.#store.isShared) return this.put(message, isEmpty, done);
    const write = this.#writeOf(message, isEmpty, done);
    if (write === undefined) return;
    const { publisher: clientId, topic } = message;
    const shard = this.#store.state(topic);
    const name = `${shard.number} ${clientId}`;
    if (this.#fenced.has(name)) return this.#putFenced(name, { shard, clientId, write }, done);
    const guard = { key: fenceKey(clientId), timeUs: this.#fences.get(name)?.timeUs };
    shard.write(
      [write],
      [guard],
      (error) => {
        this.#noteDoubt(clientId, shard, error);
        if (error?.code !== "STORE_GUARD_FAILED") return done(error);
        this.#putFenced(name, { shard, clientId, write }, done);
      },
      "admitted",
    );
  }

  putIf(isOwed: () => Promise<boolean>, message: Ttv, isEmpty: boolean, done: Done): void {
    const write = this.#writeOf(message, isEmpty, done);
    if (write === undefined) return;
    const shard = this.#store.state(message.topic);
    const put = async (): Promise<CodedError | undefined> => {
      await shard.barrier();
      const guard = { key: write.key, timeUs: (await shard.get(write.key))?.timeUs };
      if (!(await isOwed())) return undefined;
      const error = await writeTo(shard, [write], [guard]);
      // What was put since has taken its place.
      return error?.code === "STORE_GUARD_FAILED" ? undefined : error;
    };
    put().then(done, (error: unknown) => {
      if (!isCodedError(error)) throw toError(error);
      done(error as CodedError);
    });
  }

  /** Resolves when no put of this client whose fate was not known is on its way any more. */
  async landed(clientId: string, isStopped: () => boolean): Promise<void> {
    for (const shard of this.#doubts.get(clientId) ?? []) {
      // Writes of a node keep their order, and each waits as long as a publish does.
      for (let isBehind = false; !isBehind && !isStopped(); ) {
        isBehind = (await writeTo(shard, [], []))?.code !== "STORE_FATE_UNKNOWN";
      }
    }
    this.#doubts.delete(clientId);
  }

  #noteDoubt(clientId: string, shard: MapShard, error: CodedError | undefined): void {
    if (error?.code !== "STORE_FATE_UNKNOWN") return;
    this.#doubts.set(clientId, new Set(this.#doubts.get(clientId)).add(shard));
  }

  /** In the order of the calls. */
  #putFenced(name: string, put: Fenced, done: Done): void {
    const before = this.#fenced.get(name) ?? Promise.resolve();
    const next = before
      .then(() => this.#putBehindFence(name, put))
      .then(
        () => done(undefined),
        (error: unknown) => {
          if (!isCodedError(error)) throw toError(error);
          done(error as CodedError);
        },
      )
      .finally(() => {
        if (this.#fenced.get(name) === next) this.#fenced.delete(name);
      });
    this.#fenced.set(name, next);
  }

  async #putBehindFence(name: string, { shard, clientId, write }: Fenced): Promise<void> {
    const key = fenceKey(clientId);
    for (let attempt = 1; ; attempt++) {
      await shard.barrier();
      const timeUs = (await shard.get(key))?.timeUs;
      // In this order: who takes the session from here on leaves another fence.
      if (!(await this.#owns(clientId))) {
        throw sessionErrors.putFenced({ clientId: JSON.stringify(clientId) });
      }
      const error = await writeTo(shard, [write], [{ key, timeUs }]);
      this.#noteDoubt(clientId, shard, error);
      const isMet = error?.code === "STORE_GUARD_FAILED" && attempt < fenceAttemptsMax;
      if (error !== undefined && !isMet) throw error;
      if (error !== undefined) continue;
      if (timeUs === undefined) this.#fences.delete(name);
      else this.#fences.set(name, { timeUs });
      return;
    }
  }

  #writeOf(message: Ttv, isEmpty: boolean, done: Done): MapWrite | undefined {
    const size = Buffer.byteLength(message.topic);
    if (size > retainedTopicBytesMax) {
      done(sessionErrors.retainedTopicTooLong({ max: retainedTopicBytesMax, size }));
      return undefined;
    }
    // The publisher has asked the group of its topic, which need not be that of the state.
    const refusal = isEmpty ? undefined : this.#store.growthRefusal;
    if (refusal !== undefined) {
      done(refusal);
      return undefined;
    }
    const key = retainedPrefix + message.topic;
    return { key, value: isEmpty ? undefined : encodeMessage(message) };
  }

  async get(topic: string): Promise<Ttv | undefined> {
    const entry = await this.#store.state(topic).get(retainedPrefix + topic);
    if (entry === undefined) return undefined;
    const message = messageOf(entry);
    return isExpired(message, this.#nowUs()) ? undefined : message;
  }

  async page(
    filter: string,
    after: string | undefined,
    countMax: number,
  ): Promise<{ messages: Ttv[]; next: string | undefined }> {
    const page = await this.readPage(filter, after, countMax);
    const nowUs = this.#nowUs();
    const messages = page.entries.map((entry) => entry.message);
    return { messages: messages.filter((one) => !isExpired(one, nowUs)), next: page.next };
  }

  /** As `page`, with the position of each entry. What has expired since it was read may be in it. */
  readPage(filter: string, after: string | undefined, countMax: number): Promise<RetainedPage> {
    if (!hasWildcard(filter)) return this.#readOne(filter, after);
    const shard = this.#store.stateShards[parsePosition(after).index];
    if (shard === undefined) return Promise.resolve({ entries: [], next: undefined });
    const revision = this.#revisions.get(shard.number) ?? 0;
    const name = `${countMax} ${filter} ${after ?? ""}`;
    const kept = this.#reading.get(name) ?? this.#pages.get(name);
    if (kept?.revision === revision) return Promise.resolve(kept.page);
    const page = this.#readShard(shard, filter, after, countMax);
    const reading = { revision, page };
    this.#reading.set(name, reading);
    const over = (): void => {
      if (this.#reading.get(name) === reading) this.#reading.delete(name);
    };
    page.then((read) => {
      over();
      const isCurrent = (this.#revisions.get(shard.number) ?? 0) === revision;
      if (isCurrent) this.#pages.set(name, { revision, page: read });
    }, over);
    return page;
  }

  async #readShard(
    shard: MapShard,
    filter: string,
    after: string | undefined,
    countMax: number,
  ): Promise<RetainedPage> {
    const shards = this.#store.stateShards;
    const { index, topic } = parsePosition(after);
    const afterKey = topic === undefined ? {} : { afterKey: retainedPrefix + topic };
    const found = await shard.match(retainedPrefix, filter, { countMax, ...afterKey });
    const entries = this.#live(shard, found.entries, index);
    if (found.nextAfterKey !== undefined) {
      const nextTopic = found.nextAfterKey.slice(retainedPrefix.length);
      return { entries, next: formatPosition(index, nextTopic) };
    }
    const isLast = index + 1 >= shards.length;
    return { entries, next: isLast ? undefined : `${index + 1}` };
  }

  /** Where the next state shard begins; undefined behind the last. */
  positionPastShard(filter: string, after: string | undefined): string | undefined {
    if (!hasWildcard(filter)) return undefined;
    const next = parsePosition(after).index + 1;
    return next < this.#store.stateShards.length ? `${next}` : undefined;
  }

  async #readOne(topic: string, after: string | undefined): Promise<RetainedPage> {
    if (after !== undefined) return { entries: [], next: undefined };
    const shard = this.#store.state(topic);
    const entry = await shard.get(retainedPrefix + topic);
    const found = entry === undefined ? [] : [entry];
    return { entries: this.#live(shard, found, 0), next: undefined };
  }

  #live(shard: MapShard, found: readonly MapEntry[], index: number): RetainedEntry[] {
    const nowUs = this.#nowUs();
    const entries: RetainedEntry[] = [];
    for (const entry of found) {
      const message = this.#readable(entry);
      if (message === undefined || isExpired(message, nowUs)) continue;
      const position = formatPosition(index, message.topic);
      entries.push({ message, position, shard: shard.number });
    }
    return entries;
  }

  /** One damaged entry must not keep its readers from all the others. */
  #readable(entry: MapEntry): Ttv | undefined {
    try {
      return messageOf(entry);
    } catch (error) {
      if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      this.#onCorrupt(entry.key, error);
      return undefined;
    }
  }
}

function messageOf(entry: MapEntry): Ttv {
  return { ...decodeMessage(entry.value), timeUs: entry.timeUs };
}

function formatPosition(index: number, topic: string): string {
  return `${index}:${topic}`;
}

function parsePosition(position: string | undefined): { index: number; topic: string | undefined } {
  if (position === undefined) return { index: 0, topic: undefined };
  const colon = position.indexOf(":");
  if (colon < 0) return { index: Number(position), topic: undefined };
  return { index: Number(position.slice(0, colon)), topic: position.slice(colon + 1) };
}
