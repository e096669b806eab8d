// The slab of a map shard: one key-value store, the writes it has not taken yet (`overlay`) and a
// bounded cache of versions, also of keys that were looked for and are absent.
//
// Applied writes go to the overlay at once and to the store in batches, for which they wait a moment:
// many rows are replaced or deleted by then, and of a new row that is deleted the store never hears.
// After a crash the log brings back what the store lost.
// An overlay is sealed when its writing begins, and thrown away when that ends. A key is answered by
// overlay, sealed overlay, cache, store, in this order.

import {
  type Cancel,
  type Clock,
  createLender,
  createLru,
  isCodedError,
  toError,
} from "../../base/index.ts";
import type { KvBatch } from "../../kv/index.ts";
import type { MapEntry, MapPage, MatchPage } from "../api.ts";
import { invalid } from "../arguments.ts";
import type { BlockRoom } from "../block-room.ts";
import { type CopyPage, readPage } from "../copies/copy-source.ts";
import type { DurableKv } from "../durable-kv.ts";
import { storeErrors } from "../errors.ts";
import { prefixEnd } from "../shard-store.ts";
import { decodeMapKey, encodeMapKey, encodeMapKeyIn, isKeyText } from "./keys.ts";
import type { MapCopier, MapCopyPoint } from "./map-copy.ts";
import { choiceOf, rangeOf, scanMatching } from "./match.ts";
import { Overlay } from "./overlay.ts";
import { RowCache, type RowCacheCounters } from "./row-cache.ts";
import {
  absent,
  decodeMapValue,
  encodeMapValue,
  entryBytes,
  isFullPage,
  lendMapValue,
  mapPageBytesMax,
  type Row,
  type Version,
  versionBytes,
} from "./value.ts";

/** Of keys that are not there. Clients make them up without end: they push out no row that is. */
const absentBytesMax = 256 * 1024;
/** Keys of one batch of applied writes. */
const batchKeysMax = 4_096;
/**
 * Writes wait so long, or until they are so many: each time all that is in flight is written, and
 * later deleted. The records of a full window are 200 KB.
 */
const gatherMs = 1000;
const gatherBytesMax = 2 * 1024 * 1024;
/** Replay waits above this many unwritten keys. */
const overlayKeysMax = 65_536;
const listPageCount = 512;
/** Rows of the first trip for a small page: all of a session that has nothing in flight. */
const smallTripCount = 6;

/** A read of the disk; overtaken when the key was set since it began. */
type Load = { version: Promise<Version>; overtaken: boolean };

export type MapMatch = { entries: MapEntry[]; nextAfterKey: string | undefined; keysRead: number };

export class MapSlab {
  readonly #kv: DurableKv;
  readonly #clock: Clock;
  readonly #onMemory: (deltaBytes: number) => void;
  readonly #copier: MapCopier | undefined;
  readonly #room: Pick<BlockRoom, "keepsReplay"> | undefined;
  #overlay = new Overlay();
  #sealed = new Overlay();
  readonly #cache: RowCache;
  readonly #absent = createLru<Version>(absentBytesMax, versionBytes);
  readonly #loads = new Map<string, Load>();
  #gathering: Cancel | undefined;
  #writing: Promise<void> | undefined;
  #closed = false;
  /** A failure that no waiting mends: what it holds is in the log, nothing more is taken. */
  #failure: Error | undefined;
  #onFailure: (error: Error) => void = () => undefined;

  /** `onMemory`: bytes of the overlay changed by this much. `copier`: keeps a copy of the rows. */
  constructor(
    kv: DurableKv,
    clock: Clock,
    counters: RowCacheCounters,
    onMemory: (deltaBytes: number) => void = () => undefined,
    { copier, room }: { copier?: MapCopier; room?: Pick<BlockRoom, "keepsReplay"> } = {},
  ) {
    this.#kv = kv;
    this.#clock = clock;
    this.#cache = new RowCache(counters);
    this.#onMemory = onMemory;
    this.#copier = copier;
    this.#room = room;
  }

  get isClosed(): boolean {
    return this.#closed;
  }

  /** `listener` runs once, when only a start can mend the slab. */
  onFailure(listener: (error: Error) => void): void {
    this.#onFailure = listener;
  }

  set(row: Row): void {
    this.#onMemory(this.#overlay.set(row));
    const load = this.#loads.get(row.key);
    if (load !== undefined) load.overtaken = true;
    this.#gather();
  }

  /** Without disk: undefined when only the disk knows. */
  peek(key: string): Version | undefined {
    const unwritten = this.#overlay.rows.get(key) ?? this.#sealed.rows.get(key);
    return unwritten ?? this.#cache.get(key) ?? this.#absent.get(key);
  }

  /** Those that are there; undefined when only the disk knows of one. */
  peekAll(keys: readonly string[]): MapEntry[] | undefined {
    const entries: MapEntry[] = [];
    for (const key of keys) {
      const version = this.peek(key);
      if (version === undefined) return undefined;
      const { timeUs, value } = version;
      if (value !== undefined) entries.push({ key, timeUs, value });
    }
    return entries;
  }

  /** The applied version. Of an empty store it is not worth a place in the cache. */
  get(key: string): Promise<Version> {
    return this.#kv.isEmpty ? Promise.resolve(this.peek(key) ?? absent) : this.load(key);
  }

  /** The applied version; brings it into the cache. */
  load(key: string): Promise<Version> {
    const known = this.peek(key);
    if (known !== undefined) return Promise.resolve(known);
    if (!isKeyText(key)) return Promise.resolve(absent);
    const underway = this.#loads.get(key);
    if (underway !== undefined) return underway.version;
    const load: Load = { version: Promise.resolve(absent), overtaken: false };
    load.version = this.#read(key, load).finally(() => this.#loads.delete(key));
    this.#loads.set(key, load);
    return load.version;
  }

  async list(prefix: string, options: MapPage): Promise<MapEntry[]> {
    if (countOf(options) === 0 || !isKeyText(prefix)) return [];
    await this.#settled(prefix);
    if (this.#kv.isEmpty) return [];
    return this.#kv.steady(() => this.#list(prefix, options));
  }

  async #list(prefix: string, options: MapPage): Promise<MapEntry[]> {
    const start = encodeMapKey(prefix);
    const { afterKey, countMax } = options;
    const from = lowerBound(start, afterKey);
    const range = start.length === 0 ? from : { lt: prefixEnd(start), ...from };
    const cursor = await this.#kv.cursor({ ...range, keys: "text" });
    const entries: MapEntry[] = [];
    const add = fillerOf(entries, options);
    // A trip brings up to a MiB, however little is wanted.
    const isSmall = (options.bytesMax ?? mapPageBytesMax) < mapPageBytesMax;
    try {
      for (
        let count = isSmall ? smallTripCount : listPageCount;
        entries.length < countMax;
        count *= 8
      ) {
        const left = Math.ceil(countMax - entries.length);
        const page = await cursor.next(Math.min(count, listPageCount, left));
        if (page.length === 0) break;
        for (const [key, value] of page) if (!add(decodeMapKey(key), value)) return entries;
      }
    } finally {
      await cursor.close();
    }
    return entries;
  }

  async scan(prefix: string, visit: (key: string, value: Buffer) => void): Promise<void> {
    if (!isKeyText(prefix)) return;
    await this.#settled(prefix);
    const gte = encodeMapKey(prefix);
    const range = gte.length === 0 ? {} : { gte, lt: prefixEnd(gte) };
    const lend = createLender();
    await this.#kv.scanTexts(range, (key, row) =>
      visit(decodeMapKey(key), lendMapValue(row, lend)),
    );
  }

  async match(prefix: string, filter: string, options: MatchPage): Promise<MapMatch> {
    if (countOf(options) === 0 || !isKeyText(prefix) || !isKeyText(filter)) {
      return { entries: [], nextAfterKey: undefined, keysRead: 0 };
    }
    await this.#settled(prefix);
    return this.#kv.steady(() => this.#match(prefix, filter, options));
  }

  async #match(prefix: string, filter: string, options: MatchPage): Promise<MapMatch> {
    // "retained/" and "retained" name the same level: `list` takes the former.
    const level = prefix.endsWith("/") ? prefix.slice(0, -1) : prefix;
    const words = filter.split("/");
    const choice = choiceOf(words, options.plusWords);
    const { gte, lt } = rangeOf(level, words, choice);
    const cursor = await this.#kv.cursor({ ...lowerBound(gte, options.afterKey), lt });
    const entries: MapEntry[] = [];
    const add = fillerOf(entries, options);
    try {
      const { vainRowsMax = Number.POSITIVE_INFINITY } = options;
      const scan = { prefix: level, filterWords: words, choice, visit: add, vainRowsMax };
      const { keysRead, cutAfterKey } = await scanMatching(cursor, scan);
      const last = isFullPage(entries, options) ? entries.at(-1)?.key : cutAfterKey;
      return { entries, nextAfterKey: last, keysRead };
    } finally {
      await cursor.close();
    }
  }

  /** Resolves when the overlay is small enough for more; undefined when it is. */
  room(): Promise<void> | undefined {
    const count = this.#overlay.rows.size + this.#sealed.rows.size;
    return count < overlayKeysMax ? undefined : this.#settled();
  }

  /** What waits is written now: its memory is wanted. */
  relieve(): void {
    if (this.#overlay.sizeBytes > 0) this.#kick();
  }

  /** Everything set before the call is in the store and synced; resolves with the proof of it. */
  async sync(): Promise<Uint8Array> {
    await this.#settled();
    return this.#kv.sync();
  }

  /** Copies all rows, so that a rotten store can be mended. Before the checkpoint of `point`. */
  async copy(point: MapCopyPoint): Promise<void> {
    await this.#copier?.write({ kv: this.#kv, cache: this.#cache, clock: this.#clock }, point);
  }

  /** The next copy says nothing of deleted rows. */
  renewCopy(): void {
    this.#copier?.renew();
  }

  /** Deleted rows give their room back. */
  async compact(): Promise<void> {
    await this.#settled();
    await this.#kv.compact();
  }

  /** Rows as they lie, for another replica: what is not written yet is in the log. */
  page(after: Uint8Array | undefined): Promise<CopyPage> {
    return readPage(this.#kv, after);
  }

  /** What is not written yet stays in the log. */
  async close(): Promise<void> {
    this.#closed = true;
    this.#gathering?.();
    await this.#kv.close();
    await this.#writing;
    // Else the store may have rows of which the copy has not heard.
    if (this.#failure === undefined) await this.#copier?.close();
    this.#dropSealed();
    this.#onMemory(-this.#overlay.sizeBytes);
    this.#overlay = new Overlay();
    for (const known of [this.#cache, this.#absent]) known.clear();
  }

  async #read(key: string, load: Load): Promise<Version> {
    for (;;) {
      load.overtaken = false;
      const row = await this.#kv.get(encodeMapKey(key)).catch((error: unknown) => {
        throw this.#readFailed(error);
      });
      // Written while the disk was read: the overlay, or what it has become, is newer.
      const newer = this.peek(key);
      if (newer !== undefined) return newer;
      if (load.overtaken) continue;
      const version: Version = row === undefined ? absent : decodeMapValue(row);
      if (row === undefined) this.#absent.set(key, version);
      else this.#cache.set(key, version);
      return version;
    }
  }

  /** A key that cannot be read may be anything: nobody may build on it. */
  #readFailed(error: unknown): unknown {
    if (!isCodedError(error, "KV_CORRUPT") || this.#closed) return error;
    void this.#kv.condemn(error).then((damage) => this.#fail(damage));
    return error;
  }

  #fail(error: Error): void {
    if (this.#failure !== undefined) return;
    this.#failure = error;
    if (!this.#closed) this.#onFailure(error);
  }

  #gather(): void {
    if (this.#overlay.sizeBytes >= gatherBytesMax) return this.#kick();
    if (this.#writing !== undefined || this.#closed || this.#failure !== undefined) return;
    this.#gathering ??= this.#clock.schedule(gatherMs, this.#kick);
  }

  readonly #kick = (): void => {
    this.#gathering?.();
    this.#gathering = undefined;
    if (this.#writing !== undefined || this.#closed || this.#failure !== undefined) return;
    this.#writing = this.#write();
  };

  async #write(): Promise<void> {
    // Begins after the current turn's applies, so that they share a batch.
    await Promise.resolve();
    try {
      await this.#writeOverlay();
    } catch (error) {
      this.#fail(toError(error));
    }
    this.#writing = undefined;
    if (this.#overlay.rows.size > 0) this.#gather();
  }

  async #writeOverlay(): Promise<void> {
    [this.#sealed, this.#overlay] = [this.#overlay, new Overlay()];
    const rows = [...this.#sealed.rows.values()];
    for (let at = 0; at < rows.length; at += batchKeysMax) {
      const taken = rows.slice(at, at + batchKeysMax);
      const lacking = this.#room?.keepsReplay === true ? await this.#lacking(taken) : taken;
      await this.#kv.write((batch) => addRows(batch, lacking));
      this.#written(taken);
    }
    this.#dropSealed();
  }

  /** Those that the store does not have in this very version: after a kill it has most of a replay. */
  async #lacking(rows: readonly Row[]): Promise<readonly Row[]> {
    const keys = rows.map(({ key }) => encodeMapKey(key));
    const stored = await this.#kv.getMany(keys).catch(() => []); // all are written then
    return rows.filter(
      ({ timeUs, value }, at) => !(value && stored[at]?.equals(encodeMapValue(timeUs, value))),
    );
  }

  #written(rows: readonly Row[]): void {
    for (const row of rows) {
      const { key } = row;
      // Not before: a copy reads the store.
      this.#copier?.changed(key, row.value);
      this.#absent.delete(key);
      this.#cache.set(key, this.#overlay.rows.has(key) ? absent : row);
    }
  }

  #dropSealed(): void {
    this.#onMemory(-this.#sealed.sizeBytes);
    this.#sealed = new Overlay();
  }

  /** Of every row with this prefix the store has the version of now, or a later one. */
  async #settled(prefix = ""): Promise<void> {
    if (!this.#hasUnwritten(prefix)) return;
    // That write may have sealed its rows earlier. The next one takes all others.
    if (this.#writing !== undefined) await this.#writing;
    if (this.#hasUnwritten(prefix)) {
      this.#kick();
      await this.#writing;
    }
    if (this.#closed) throw storeErrors.closed();
    if (this.#failure !== undefined) throw this.#failure;
  }

  #hasUnwritten(prefix: string): boolean {
    return this.#overlay.hasPrefix(prefix) || this.#sealed.hasPrefix(prefix);
  }
}

/** Programs without types may give none. */
function countOf(page: MapPage | undefined): number {
  const countMax = page?.countMax;
  if (typeof countMax === "number" && countMax >= 0) return countMax;
  throw invalid("countMax", "amount");
}

/** The later of the two. */
function lowerBound(gte: Buffer, afterKey: string | undefined): { gte: Buffer } | { gt: Buffer } {
  const gt = afterKey === undefined ? undefined : encodeMapKey(afterKey);
  return gt === undefined || gt.compare(gte) < 0 ? { gte } : { gt };
}

/** What it returns adds a row, and says whether there is room for another. */
function fillerOf(entries: MapEntry[], page: MapPage): (key: string, row: Buffer) => boolean {
  let freeBytes = page.bytesMax ?? Number.POSITIVE_INFINITY;
  return (key, row) => {
    const entry = toEntry(key, row);
    freeBytes -= entryBytes(entry);
    return entries.push(entry) < page.countMax && freeBytes > 0;
  };
}

function toEntry(key: string, row: Buffer): MapEntry {
  const { timeUs, value } = decodeMapValue(row);
  return { key, timeUs, value: value ?? Buffer.alloc(0) };
}

function addRows(batch: KvBatch, rows: readonly Row[]): void {
  for (const { key, timeUs, value } of rows) {
    const name = encodeMapKeyIn(key, lendKey(key.length));
    if (value === undefined) batch.delete(name);
    else batch.put(name, encodeMapValue(timeUs, value, lendValue));
  }
}

/** A batch copies what it is given, and a Buffer costs more to make than to fill. */
const [lendKey, lendValue] = [createLender(), createLender()];
