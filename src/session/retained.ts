// Retained messages: one entry per topic in the `state` database, in the shard of the topic. The
// order of puts to one topic is the order of the calls.
//
// Reading with a filter goes shard by shard in key order; a position is "<shard index>:<topic>", so
// a job can go on after a restart. A page ends with the message that brings it to a MiB.
//
// On a cluster a put that lands late shall not replace a later one: for sessions see owned-puts.ts,
// for wills `putIf`.
//
// A page is read and decoded once for all who ask for it at about the same time, as when everybody
// comes back at once: pages are kept under a byte budget until something that their filter matches
// is put or cleared in their shard, by whichever node (retained-revisions.ts). A shard that has
// nothing in the branch of a filter is not read (retained-branches.ts). Reads wait in three lines a
// shard (retained-reads.ts): small rows, large ones, and searches that find little (decision 198).

import {
  assertPresent,
  type CodedError,
  createLru,
  isCodedError,
  type Lru,
  toError,
} from "../base/index.ts";
import {
  isFullPage,
  type MapEntry,
  type MapShard,
  type MapWrite,
  mapPageBytesMax,
  type Store,
  type Ttv,
} from "../store/index.ts";
import { hasWildcard } from "../topic/index.ts";
import type { Retained } from "./api.ts";
import { isExpired } from "./core/choose.ts";
import { decodeMessage, encodeMessage, type RetainedRef } from "./core/records.ts";
import { sessionErrors } from "./errors.ts";
import { HeldPages } from "./held-pages.ts";
import { retainedPrefix, retainedTopicBytesMax } from "./keys.ts";
import { OwnedPuts, type PutOwners } from "./owned-puts.ts";
import { PutsAhead, type PutsAheadParts } from "./puts-ahead.ts";
import { RetainedBranches, smallRowBytesMax } from "./retained-branches.ts";
import { type Asker, lineBytesMax, type Read, ReadLine } from "./retained-reads.ts";
import { RetainedRevisions, type RevisionCounters } from "./retained-revisions.ts";
import type { SessionSettings } from "./settings.ts";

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
  /** It has ended because much was read in vain. */
  readonly isCut?: boolean;
};

export type RetainedOptions = PutOwners & {
  /** Hears of each entry that is passed over. */
  readonly onCorrupt: (key: string, error: CodedError) => void;
  /** Hears of a state shard that is read for every SUBSCRIBE from now on. */
  readonly onUnlisted?: (shard: number, reason: string) => void;
  readonly live?: PutsAheadParts["live"];
  readonly settings: Pick<SessionSettings, "retainedCacheBytesMax" | "retainedHeldBytesMax">;
  readonly counters: RevisionCounters & {
    retainedPagesDropped: number;
    retainedWaitsOver: number;
    retainedReadsHeld: number;
    retainedLevelsFull: number;
    retainedPagesCut: number;
  };
};

type KeptPage = { readonly revision: number; readonly page: RetainedPage };

type Line = ReadLine<RetainedPage>;

type Reading = Read<RetainedPage> & { readonly revision: number; readonly line: Line };

type Asked = {
  readonly filter: string;
  readonly after: string | undefined;
  readonly countMax: number;
  /** `search`: a session whose last page was cut. Operators and programs wait for no search. */
  readonly by: "session" | "search" | "program";
};

type Put = MapWrite & { sharesEntry: boolean };

type Done = (error: CodedError | undefined) => void;

/** What an entry takes beside its frame and topic, about. */
const entryOverheadBytes = 250;
/** What a page takes beside its entries and its name, as measured. */
const pageOverheadBytes = 350;

/** What a read may pass in vain: at first about what a full page costs. */
const vainRowsMax = { session: 256, search: 8192, program: 8192 };
/** Under way in a shard. With more, acks would wait for the event loop and its threads. */
const searchesMax = 2;

/** Names some 3,000 large messages. Of one that it has forgotten a second copy is made. */
const largeNamesBytesMax = 1024 * 1024;

/** An empty page counts too, and its name: a filter may be as long as a message. */
function pageBytes({ page }: KeptPage, name: string): number {
  // Its frames lie side by side, and share a slab of Node's buffer pool at each end.
  const sharedBytes = Math.min(2, page.entries.length) * Buffer.poolSize;
  return pageOverheadBytes + 2 * name.length + sharedBytes + entriesBytes(page);
}

export function entriesBytes({ entries }: RetainedPage): number {
  let bytes = 0;
  for (const { message } of entries) {
    bytes += message.frame.length + 4 * message.topic.length + entryOverheadBytes;
  }
  return bytes;
}

/** `late`: puts of its client that were given up may still be on their way from this node. */
async function putWhileOwed(
  shard: MapShard,
  write: MapWrite,
  isOwed: () => Promise<boolean>,
  late: { readonly isInDoubt: boolean },
): Promise<CodedError | undefined> {
  const { key } = write;
  for (let { isInDoubt } = late; ; isInDoubt = false) {
    await shard.barrier();
    const guard = { key, timeUs: (await shard.get(key))?.timeUs };
    if (!(await isOwed())) return undefined;
    const error = await new Promise<CodedError | undefined>((resolve) => {
      shard.write([write], [guard], resolve, "admitted");
    });
    if (error?.code !== "STORE_GUARD_FAILED") return error;
    // It may have met one of those, which are all decided now: writes of a node keep their order.
    if (isInDoubt) continue;
    // What was put since has taken its place. What has gone since may only have expired.
    if ((await shard.get(key)) !== undefined) return undefined;
  }
}

export class RetainedStore implements Retained {
  readonly #store: Store;
  readonly #nowUs: () => number;
  readonly #onCorrupt: (key: string, error: CodedError) => void;
  readonly #counters: RetainedOptions["counters"];
  readonly #pages: Lru<KeptPage>;
  /** Pages that are being read. */
  readonly #reading = new Map<string, Reading>();
  readonly #lines = new Map<number, Readonly<Record<"small" | "large" | "search", Line>>>();
  /** By key: all pages and windows have the same copy, for as long as any has it. */
  readonly #large = createLru<WeakRef<Ttv>>(
    largeNamesBytesMax,
    (_, key) => entryOverheadBytes + 2 * key.length,
  );
  /** The same for the copies that sessions bring back, by commit time and topic. */
  readonly #copies = createLru<WeakRef<Buffer>>(
    largeNamesBytesMax,
    (_, key) => entryOverheadBytes + 2 * key.length,
  );
  /** By state shard: a page is of one revision of its filter. */
  readonly #revisions = new Map<number, RetainedRevisions>();
  readonly #branches = new Map<number, RetainedBranches>();
  readonly owned: OwnedPuts;
  readonly held: HeldPages;
  readonly ahead: PutsAhead;

  constructor(store: Store, options: RetainedOptions) {
    this.#store = store;
    this.#nowUs = () => options.clock.wallUs();
    this.#onCorrupt = options.onCorrupt;
    this.#counters = options.counters;
    this.ahead = new PutsAhead(store, options);
    this.owned = new OwnedPuts(options);
    this.held = new HeldPages(options.settings.retainedHeldBytesMax, options.counters);
    this.#pages = createLru(options.settings.retainedCacheBytesMax, pageBytes);
    for (const shard of store.stateShards) {
      this.#lines.set(shard.number, {
        small: new ReadLine(options.counters),
        large: new ReadLine(options.counters),
        search: new ReadLine(options.counters),
      });
      this.#revisions.set(shard.number, new RetainedRevisions(shard, options.counters));
      this.#branches.set(
        shard.number,
        new RetainedBranches(shard, options.counters, (reason) =>
          options.onUnlisted?.(shard.number, reason),
        ),
      );
    }
  }

  /** Pages that are kept. */
  get pageCount(): number {
    return this.#pages.count;
  }

  put(message: Ttv, isEmpty: boolean, done: Done): void {
    const write = this.#writeOf(message, isEmpty, done);
    if (write !== undefined) this.#write(message.topic, write, done);
  }

  #write(topic: string, write: MapWrite, done: Done): void {
    const told = (error: CodedError | undefined): void => {
      if (error === undefined) this.ahead.note();
      done(error);
    };
    this.#store.state(topic).write([write], [], told, "admitted");
  }

  putOwned(message: Ttv, isEmpty: boolean, done: Done, isWanted?: () => boolean): void {
    const write = this.#writeOf(message, isEmpty, done);
    if (write === undefined) return;
    // The queue of its client keeps the order, and a stop waits for it.
    write.sharesEntry = true;
    if (!this.#store.isShared) return this.#write(message.topic, write, done);
    this.owned.put(this.#store.state(message.topic), message.publisher, { write, done, isWanted });
  }

  putIf(isOwed: () => Promise<boolean>, message: Ttv, isEmpty: boolean, done: Done): void {
    const write = this.#writeOf(message, isEmpty, done);
    if (write === undefined) return;
    const shard = this.#store.state(message.topic);
    const isInDoubt = this.owned.isInDoubt(message.publisher);
    putWhileOwed(shard, write, isOwed, { isInDoubt }).then(done, (error: unknown) => {
      if (!isCodedError(error)) throw toError(error);
      done(error as CodedError);
    });
  }

  #writeOf(message: Ttv, isEmpty: boolean, done: Done): Put | undefined {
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
    if (!isEmpty) this.#branches.get(this.#store.state(message.topic).number)?.note(key);
    const value = isEmpty ? undefined : encodeMessage(message);
    return { key, value, isGiven: true, sharesEntry: false };
  }

  async get(topic: string): Promise<Ttv | undefined> {
    const entry = await this.#store.state(topic).get(retainedPrefix + topic);
    if (entry === undefined) return undefined;
    const message = messageOf(entry);
    return isExpired(message, this.#nowUs()) ? undefined : message;
  }

  /** Undefined where it has been replaced or cleared, has expired or is damaged. */
  async fetch({ topic, timeUs }: RetainedRef): Promise<Ttv | undefined> {
    const shard = this.#store.state(topic);
    // It may have been sent by a node that was further.
    if (shard.appliedUs < timeUs) await shard.barrier();
    try {
      const message = (await this.#readExact(topic, undefined)).entries[0]?.message;
      return message?.timeUs === timeUs ? message : undefined;
    } catch (error) {
      if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      this.#onCorrupt(retainedPrefix + topic, error);
      return undefined;
    }
  }

  /** Gives a copy that was read from a record the frame that other sessions have of it. */
  shareFrame(copy: Pick<Ttv, "topic" | "timeUs"> & { frame: Buffer }): void {
    const name = `${copy.timeUs} ${copy.topic}`;
    const known = this.#copies.get(name)?.deref();
    if (known?.equals(copy.frame)) copy.frame = known;
    else this.#copies.set(name, new WeakRef(copy.frame));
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

  positionAfter(topic: string): string {
    return formatPosition(this.#store.stateShards.indexOf(this.#store.state(topic)), topic);
  }

  /** As `page`, with the position of each entry. What has expired since it was read may be in it. */
  readPage(
    filter: string,
    after: string | undefined,
    countMax: number,
    asker?: Asker,
  ): Promise<RetainedPage> {
    if (!hasWildcard(filter)) return this.#readExact(filter, after, asker);
    const shards = this.#store.stateShards;
    const { index } = parsePosition(after);
    const first = shards.findIndex((one, at) => at >= index && this.#mayHave(one, filter));
    const shard = shards[first];
    if (shard === undefined) return Promise.resolve({ entries: [], next: undefined });
    // A page is of the shard that its position names: who fails to read it passes that one.
    if (first > index) return Promise.resolve({ entries: [], next: `${first}` });
    const by = asker === undefined ? "program" : asker.isSearching ? "search" : "session";
    return this.#readShared(shard, { filter, after, countMax, by }, asker);
  }

  /** False only where nothing that matches is retained, or on its way there from any node. */
  mayMatch(filter: string): boolean {
    if (this.#store.isShared) return true;
    if (!hasWildcard(filter)) return this.#mayHave(this.#store.state(filter), filter);
    return this.#store.stateShards.some((shard) => this.#mayHave(shard, filter));
  }

  #mayHave(shard: MapShard, filter: string): boolean {
    return this.#branches.get(shard.number)?.mayHave(filter) ?? true;
  }

  /** Where a read waits, and what it may bring. */
  #placeOf(shard: MapShard, { filter, countMax, by }: Asked) {
    const lines = assertPresent(this.#lines.get(shard.number), "a state shard has lines");
    const branches = assertPresent(this.#branches.get(shard.number), "a state shard is watched");
    const rowBytes = branches.rowBytesMax(filter);
    const knownBytes = Math.min(countMax * rowBytes, mapPageBytesMax + rowBytes);
    const sizeBytes = branches.isListed ? knownBytes : Math.max(knownBytes, mapPageBytesMax);
    const isLarge = rowBytes > smallRowBytesMax;
    if (by === "search") {
      const shareBytes = Math.max(sizeBytes, lineBytesMax / searchesMax);
      return { line: lines.search, sizeBytes: shareBytes, isLarge };
    }
    return { line: isLarge ? lines.large : lines.small, sizeBytes, isLarge };
  }

  #readShared(shard: MapShard, asked: Asked, asker?: Asker): Promise<RetainedPage> {
    const { filter, after, countMax } = asked;
    const revisions = assertPresent(this.#revisions.get(shard.number), "a state shard is watched");
    const revision = revisions.of(filter);
    // No filter holds U+0000: behind a space, the end of one could pass for a position.
    const name = `${countMax} ${filter}\0${after ?? ""}`;
    const kept = this.#pages.get(name);
    if (kept?.revision === revision) return Promise.resolve(kept.page);
    const other = this.#reading.get(name);
    if (other?.revision === revision) return other.line.join(other, asker);
    const { line, sizeBytes } = this.#placeOf(shard, asked);
    const run = async (): Promise<RetainedPage> => {
      const read = hasWildcard(filter)
        ? this.#readShard(shard, asked)
        : this.#readOne(shard, filter);
      const page = await read;
      if (revisions.of(filter) === revision) this.#pages.set(name, { revision, page });
      return page;
    };
    const over = (): void => {
      if (this.#reading.get(name) === reading) this.#reading.delete(name);
    };
    const reading: Reading = { revision, line, sizeBytes, waiters: new Set(), run, over };
    this.#reading.set(name, reading);
    return line.add(reading, asker);
  }

  async #readShard(shard: MapShard, asked: Asked): Promise<RetainedPage> {
    const { filter, after, countMax, by } = asked;
    const shards = this.#store.stateShards;
    const { index, topic } = parsePosition(after);
    const afterKey = topic === undefined ? {} : { afterKey: retainedPrefix + topic };
    const page = { countMax, bytesMax: mapPageBytesMax, vainRowsMax: vainRowsMax[by], ...afterKey };
    const plusWords = this.#branches.get(shard.number)?.plusWords(filter);
    const found = await shard.match(retainedPrefix, filter, { ...page, plusWords });
    const entries = this.#live(shard, found.entries, index);
    if (found.nextAfterKey !== undefined) {
      const nextTopic = found.nextAfterKey.slice(retainedPrefix.length);
      const isCut = !isFullPage(found.entries, page);
      if (isCut) this.#counters.retainedPagesCut++;
      return { entries, next: formatPosition(index, nextTopic), isCut };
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

  #readExact(topic: string, after: string | undefined, asker?: Asker): Promise<RetainedPage> {
    const shard = this.#store.state(topic);
    if (after !== undefined || !this.#mayHave(shard, topic))
      return Promise.resolve({ entries: [], next: undefined });
    const asked: Asked = { filter: topic, after, countMax: 1, by: "session" };
    const { line, sizeBytes, isLarge } = this.#placeOf(shard, asked);
    if (isLarge) return this.#readShared(shard, asked, asker);
    // Not kept: a fleet with a topic each would push out all other pages.
    const run = () => this.#readOne(shard, topic);
    return line.add({ sizeBytes, waiters: new Set(), run }, asker);
  }

  async #readOne(shard: MapShard, topic: string): Promise<RetainedPage> {
    const entry = await shard.get(retainedPrefix + topic);
    const found = entry === undefined ? [] : [entry];
    return { entries: this.#live(shard, found, 0), next: undefined };
  }

  #live(shard: MapShard, found: readonly MapEntry[], index: number): RetainedEntry[] {
    const nowUs = this.#nowUs();
    const entries: RetainedEntry[] = [];
    for (const entry of found) {
      const isSmall = entry.key.length + entry.value.length <= smallRowBytesMax;
      const message = isSmall ? this.#readable(entry) : this.#oneCopy(shard, entry);
      if (message === undefined || isExpired(message, nowUs)) continue;
      const position = formatPosition(index, message.topic);
      entries.push({ message, position, shard: shard.number });
    }
    return entries;
  }

  #oneCopy(shard: MapShard, entry: MapEntry): Ttv | undefined {
    const known = this.#large.get(entry.key)?.deref();
    if (known?.timeUs === entry.timeUs) return known;
    // A listing may have given up before it.
    this.#branches.get(shard.number)?.noteSize(entry.key, entry.value);
    const message = this.#readable(entry);
    if (message !== undefined) this.#large.set(entry.key, new WeakRef(message));
    return message;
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
