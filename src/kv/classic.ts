// The LevelDB driver: with the other `classic-*.ts` the only home of classic-level.
//
// What it keeps to, each measured or read in LevelDB's source: chained batches (the array form
// costs ten times as much); Buffers for keys and values; `sync: true` never taken for more than
// its own batch, since the log file may have been switched since the earlier ones; at most two
// batches outstanding in the process; `nextv` with a high-water mark of 1 MiB (the default of 16
// KiB makes a trip to the thread pool for every block); background errors are sticky until the
// store is reopened.
// Before LevelDB sees a folder, `level/` looks at it: LevelDB itself drops rotten ends without a word.
// Checkpoints, and what becomes of a damaged store, are left to the owner.

import type { ClassicLevel, Iterator as LevelIterator } from "classic-level";
import {
  asBuffer,
  type Disk,
  diskErrors,
  isCodedError,
  parentDir,
  realPath,
  replaceFile,
  syncFully,
  toError,
} from "../base/index.ts";
import type { ClassicBatches } from "./classic-batch.ts";
import { closeIterator, keptBytesOf } from "./classic-iterators.ts";
import { createGate, type Gate } from "./gate.ts";
import { GatheredGets } from "./gathered-gets.ts";
import {
  type Kv,
  type KvBatch,
  type KvCursor,
  type KvDriver,
  type KvEntry,
  type KvOptions,
  type KvRange,
  type KvSalvage,
  type KvTextKey,
  type KvTextRange,
  type KvTextVisit,
  kvErrors,
  writeBufferBytesOn,
} from "./kv.ts";
import { decodeProof, levelFault, takeProof } from "./level/check.ts";
import type { LevelEntry } from "./level/entries.ts";
import { closeLogs, type OpenLog, openLogs, syncFiles } from "./level/folder.ts";
import { salvageLevel } from "./level/salvage.ts";
import { boundsOf, type KvBounds } from "./range.ts";
import { WriteQueue } from "./writes.ts";

type Level = ClassicLevel<Buffer, Buffer>;

type Addon = { readonly Level: typeof ClassicLevel; readonly Batches: typeof ClassicBatches };

let loading: Promise<Addon> | undefined;

/** With the first store on a disk: a broker in memory has no use for the addon. */
function loadLevel(): Promise<Addon> {
  loading ??= import("classic-level").then(async (loaded) => ({
    Level: loaded.ClassicLevel,
    Batches: (await import("./classic-batch.ts")).ClassicBatches,
  }));
  return loading;
}

/** Two keep LevelDB busy while one is prepared; more only take threads from fdatasync. */
const batchesOutstandingMax = 2;
/** The gate of this process. */
export const batchGate: Gate = createGate(batchesOutstandingMax);

/**
 * An opening makes tables of the write logs before it removes them. With less room than this the stores
 * of a process are opened one by one, so that the same room serves all.
 */
const crowdedBytes = 1024 * 1024 * 1024;
const crowdedGate: Gate = createGate(1);
/** Beside the tables: their indexes, and a new manifest. */
const openingSpareBytes = 256 * 1024;

const cursorBytes = 1024 * 1024;
const defaultWriteBufferBytes = 4 * 1024 * 1024;
const defaultCacheBytes = 8 * 1024 * 1024;
const emptyKey = Buffer.alloc(0);
/** Above every key in use, for the upper end of an open range. */
const lastKey = Buffer.alloc(64, 0xff);
/** So many write buffers of rows are compacted at a time; read in pages to find where they end. */
const stretchBuffers = 4;
const stretchPageRows = 100;
/**
 * Of all tables of a store: some thousand rows. Fewer are not worth a look at the manifest. The size
 * of the range does not count: behind an empty one too a cursor walks deleted rows, and maps them.
 */
const skimBytesMin = 64 * 1024;

export type ClassicComponents = {
  readonly disk: Disk;
  /** Shared by all stores of a process; a test may bring its own. */
  readonly gate?: Gate;
};

export function createClassicDriver(components: ClassicComponents): KvDriver {
  const { disk, gate = batchGate } = components;
  return {
    open: (path, options = {}) => openLevel(path, options, { disk, gate }),
    destroy: (path) => destroyLevel(path, disk),
    setAside: (path, to) => dropMended(path, disk).then(() => moveLevel(path, to, disk)),
    sizeBytes: (path) => disk.usedBytes(path),
    salvage: (path, to, proof) => mendLevel(path, to, { disk, gate }, proof),
    condemn: (path) => replaceFile(disk, path + condemnedSuffix, Buffer.from("condemned\n")),
  };
}

type Parts = { readonly disk: Disk; readonly gate: Gate };
type OpenParts = Parts & { readonly batches: ClassicBatches };

/** A store that was mended, before it takes the place of the damaged one. */
const mendedSuffix = ".mended";
/** Beside a store that failed while it was open, in a way that only mending ends. */
const condemnedSuffix = ".condemned";

async function openLevel(path: string, options: KvOptions, parts: Parts): Promise<Kv> {
  const { disk } = parts;
  if (openPaths.has(path)) throw kvErrors.locked({ path });
  const mended = path + mendedSuffix;
  // A crash between the two steps of a mending.
  if (!(await disk.exists(path)) && (await disk.exists(mended))) {
    await moveLevel(mended, path, disk);
  }
  await disk.makeDir(path);
  const folder = await realPath(path);
  if (takenFolders.has(folder)) throw kvErrors.locked({ path });
  takenFolders.add(folder);
  try {
    const level = await startLevel(path, folder, options, disk);
    const { Batches } = await loadLevel();
    openPaths.add(path);
    return new ClassicKv(path, level, options, { ...parts, batches: new Batches(level) });
  } catch (error) {
    takenFolders.delete(folder);
    throw error;
  }
}

async function startLevel(
  path: string,
  folder: string,
  options: KvOptions,
  disk: Disk,
): Promise<Level> {
  await guarded(path, checkLevel(path, options, disk));
  const space = await guarded(path, disk.space(path));
  const { writeBufferBytes = defaultWriteBufferBytes, cacheBytes = defaultCacheBytes } = options;
  // It opens by itself in the turn in which it is made.
  const open = async (): Promise<Level> => {
    const made = new (await loadLevel()).Level<Buffer, Buffer>(folder, {
      keyEncoding: "buffer",
      valueEncoding: "buffer",
      writeBufferSize: writeBufferBytesOn(space, writeBufferBytes),
      cacheSize: cacheBytes,
    });
    await guarded(path, made.open({ passive: false }));
    return made;
  };
  const level = await (space.freeBytes < crowdedBytes ? crowdedGate.run(open) : open());
  try {
    // LevelDB does not sync a manifest that it has just begun: after a power cut a store that was
    // made and written with `sync` might not open.
    await syncFiles(disk, path, /^(MANIFEST-\d+|CURRENT)$/);
  } catch (error) {
    await level.close();
    throw levelError(path, error);
  }
  return level;
}

async function checkLevel(path: string, options: KvOptions, disk: Disk): Promise<void> {
  const { proof, verifyBytesMax = 0 } = options;
  const expected = proof === undefined ? undefined : decodeProof(proof);
  const fault = (await disk.exists(path + condemnedSuffix))
    ? "it failed while it was open"
    : await levelFault(disk, path, { proof: expected, verifyBytesMax });
  if (fault !== undefined) throw kvErrors.corrupt({ path, reason: fault });
}

/** Bytes of the batches in which a mended store is written. */
const mendBatchBytes = 1024 * 1024;

async function mendLevel(
  path: string,
  to: string,
  parts: Parts,
  proof?: Uint8Array,
): Promise<KvSalvage> {
  const { disk } = parts;
  if (openPaths.has(path)) throw kvErrors.locked({ path });
  const mended = path + mendedSuffix;
  await disk.removeDir(mended);
  const found = await writeMended(path, parts, proof).catch(async (error: unknown) => {
    await disk.removeDir(mended);
    throw error;
  });
  if (await disk.exists(path)) await moveLevel(path, to, disk);
  await moveLevel(mended, path, disk);
  await disk.remove(path + condemnedSuffix);
  await disk.syncDir(parentDir(path));
  return found;
}

async function writeMended(path: string, parts: Parts, proof?: Uint8Array): Promise<KvSalvage> {
  const kv = await openLevel(path + mendedSuffix, {}, parts);
  try {
    let batch = kv.batch();
    const take = ({ key, value }: LevelEntry): Promise<void> | undefined => {
      batch.put(key, value ?? emptyKey);
      if (batch.sizeBytes < mendBatchBytes) return undefined;
      const full = batch;
      batch = kv.batch();
      return full.write();
    };
    const found = await salvageLevel(parts.disk, path, take, proof && decodeProof(proof));
    await batch.write();
    await kv.sync();
    return found;
  } finally {
    await kv.close();
  }
}

/** Left by a mending that was cut off, it would take the place of a store that goes. */
async function dropMended(path: string, disk: Disk): Promise<void> {
  if (await disk.exists(path + mendedSuffix)) await disk.removeDir(path + mendedSuffix);
}

async function syncLogs(disk: Disk, folder: string, logs: readonly OpenLog[]): Promise<Buffer> {
  try {
    await Promise.all(logs.map(({ file }) => syncFully(file)));
    await disk.syncDir(folder);
    return await takeProof(
      disk,
      folder,
      logs.map(({ number, sizeBytes }) => [number, sizeBytes] as const),
    );
  } finally {
    await closeLogs(logs);
  }
}

async function destroyLevel(path: string, disk: Disk): Promise<void> {
  await dropMended(path, disk);
  await disk.remove(path + condemnedSuffix);
  if (!(await disk.exists(path))) return;
  try {
    await (await loadLevel()).Level.destroy(await realPath(path));
  } catch (error) {
    throw levelError(path, error);
  }
  await disk.removeDir(path);
  await disk.syncDir(parentDir(path));
}

/** Stores that are open, by path: a folder that was moved under one would be written to still. */
const openPaths = new Set<string>();

/**
 * Real paths of the stores that are open or opening. The kernel's lock keeps out other processes only,
 * and LevelDB knows those of its own by the name that it was given: `data` is not `./data` to it.
 */
const takenFolders = new Set<string>();

async function moveLevel(path: string, to: string, disk: Disk): Promise<void> {
  if (openPaths.has(path)) throw kvErrors.locked({ path });
  if (!(await disk.exists(path))) return disk.remove(path + condemnedSuffix);
  await disk.rename(path, to);
  await disk.syncDir(parentDir(to));
  await disk.remove(path + condemnedSuffix);
  await disk.syncDir(parentDir(path));
}

class ClassicKv implements Kv {
  readonly path: string;
  readonly #level: Level;
  readonly #disk: Disk;
  readonly #gate: Gate;
  readonly #writes: WriteQueue;
  readonly #gets: GatheredGets;
  readonly #batches: ClassicBatches;
  readonly #stretchBytes: number;
  readonly #flushAtCloseBytes: number;
  #writtenBytes = 0;
  #closing: Promise<void> | undefined;

  constructor(path: string, level: Level, options: KvOptions, parts: OpenParts) {
    this.path = path;
    this.#level = level;
    this.#gets = new GatheredGets(level);
    this.#disk = parts.disk;
    this.#stretchBytes = stretchBuffers * (options.writeBufferBytes ?? defaultWriteBufferBytes);
    this.#flushAtCloseBytes = options.flushAtCloseBytes ?? Number.POSITIVE_INFINITY;
    this.#gate = parts.gate;
    this.#writes = new WriteQueue(path);
    this.#batches = parts.batches;
  }

  get(key: Uint8Array): Promise<Buffer | undefined> {
    return this.#read(() => this.#gets.get(asBuffer(key)));
  }

  getMany(keys: readonly Uint8Array[]): Promise<Array<Buffer | undefined>> {
    return this.#read(() => this.#level.getMany(keys.map(asBuffer)));
  }

  batch(expectedBytes?: number): KvBatch {
    if (this.#writes.isClosed) throw kvErrors.closed({ path: this.path });
    return this.#batches.begin((write, sizeBytes) => {
      this.#writtenBytes += sizeBytes;
      return this.#writes.run(() => this.#gate.run(() => guarded(this.path, write())));
    }, expectedBytes);
  }

  cursor(range: KvTextRange): KvCursor<KvTextKey>;
  cursor(range: KvRange): KvCursor;
  cursor(range: KvRange): KvCursor<KvTextKey> {
    if (this.#writes.isClosed) throw kvErrors.closed({ path: this.path });
    return new ClassicCursor(this.#level, this.#writes, range);
  }

  async skim(
    range: KvRange,
    visit: KvTextVisit,
    gaveUp: (error: Error) => void,
  ): Promise<KvRange | undefined> {
    const writes = this.#writes;
    if (writes.hasTaken || (await this.approximateBytes({})) < skimBytesMin) return range;
    const loaded = await import("./level/skim.ts").catch(gaveUp);
    const parts = { disk: this.#disk, path: this.path, isClosed: () => writes.isClosed, gaveUp };
    return loaded ? loaded.skimTables(parts, range, visit) : range;
  }

  clear(range: KvRange): Promise<void> {
    const bounds = boundsOf(range);
    const { gte = emptyKey, lt } = bounds;
    const hasEmptyKey = gte.length === 0 && lt?.length !== 0;
    return this.#writes.run(() =>
      this.#gate.run(async () => {
        // classic-level's clear stops at a step without key bytes: it would leave an empty key.
        if (hasEmptyKey) await guarded(this.path, this.#level.del(emptyKey));
        await guarded(this.path, this.#level.clear(bounds));
      }),
    );
  }

  // The sizes are taken between two writes, so that a proof ends where a batch does; the syncs, which
  // take long, run beside later ones.
  sync(): Promise<Buffer> {
    const [disk, path] = [this.#disk, this.path];
    return this.#writes.runThen(
      () => guarded(path, openLogs(disk, path)),
      (logs) => guarded(path, syncLogs(disk, path, logs)),
    );
  }

  async writeBack(): Promise<void> {
    const logs = await openLogs(this.#disk, this.path).catch(() => []); // as without descriptors
    const synced = Promise.all(logs.map(({ file }) => syncFully(file)));
    await guarded(this.path, synced).finally(() => closeLogs(logs));
  }

  async hasRoomToOpen(): Promise<boolean> {
    const logs = await openLogs(this.#disk, this.path);
    await closeLogs(logs);
    const logBytes = logs.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    return (await this.#disk.space(this.path)).freeBytes >= logBytes + openingSpareBytes;
  }

  approximateBytes(range: KvRange): Promise<number> {
    const { gte = emptyKey, lt = lastKey } = boundsOf(range);
    if (Buffer.compare(gte, lt) >= 0) return Promise.resolve(0);
    return this.#read(() => this.#level.approximateSize(gte, lt));
  }

  /** A range without keys: only the memtable is written. */
  flush(): Promise<void> {
    return this.#compactRange(emptyKey, emptyKey);
  }

  // LevelDB writes rows and what deleted them into one table, which it merges with the levels above
  // it only: a table that lies deepest keeps both. So each stretch of keys gets a new write at either
  // end, which makes a table above all that the stretch has. Stretch by stretch: all stores share
  // LevelDB's one thread.
  async compact(): Promise<void> {
    await this.flush();
    for (let from: Buffer | undefined = emptyKey; from !== undefined;) {
      const next: Buffer | undefined = await this.#endOfStretch(from);
      await this.#renew([from, next ?? lastKey]);
      await this.#compactRange(from, next ?? lastKey);
      from = next;
    }
  }

  #compactRange(from: Buffer, to: Buffer): Promise<void> {
    return this.#read(() => this.#level.compactRange(from, to));
  }

  /** A key that enough rows lie before; undefined where there are fewer. */
  async #endOfStretch(from: Buffer): Promise<Buffer | undefined> {
    const cursor = this.cursor({ gte: from });
    try {
      for (let seenBytes = 0; ;) {
        const rows = await cursor.next(stretchPageRows);
        const last = rows.at(-1);
        if (last === undefined) return undefined;
        for (const [key, value] of rows) seenBytes += key.length + value.length;
        if (seenBytes >= this.#stretchBytes && !last[0].equals(from)) return last[0];
      }
    } finally {
      // One that is open keeps what it may still read.
      await cursor.close();
    }
  }

  /** Writes what these keys have. */
  #renew(keys: readonly Buffer[]): Promise<void> {
    return this.#writes.run(() =>
      this.#gate.run(async () => {
        const values = await guarded(this.path, this.#level.getMany([...keys]));
        const batch = this.#level.batch();
        for (const [at, key] of keys.entries()) {
          const value = values[at];
          if (value === undefined) batch.del(key);
          else batch.put(key, value);
        }
        await guarded(this.path, batch.write());
      }),
    );
  }

  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async #close(): Promise<void> {
    await this.#writes.close();
    const isWorth = this.#writtenBytes > this.#flushAtCloseBytes;
    try {
      // A range without keys: only the memtable is written.
      if (isWorth && this.#writes.failure === undefined) {
        const flushing = this.#gate.run(() => this.#level.compactRange(emptyKey, emptyKey));
        await flushing.catch(() => undefined); // the next opening replays that log
      }
      await guarded(this.path, this.#level.close());
    } finally {
      openPaths.delete(this.path);
      takenFolders.delete(this.#level.location);
    }
  }

  async #read<T>(call: () => Promise<T>): Promise<T> {
    if (this.#writes.isClosed) throw kvErrors.closed({ path: this.path });
    return guarded(this.path, call());
  }
}

/** Keys come as strings, and go as the bytes they are: a bound need not be UTF-8. */
const textKeys = {
  name: "text",
  format: "utf8",
  encode: (key: KvTextKey) => key as string,
  decode: (key: string): KvTextKey => key,
} as const;

// A seek is a new iterator over the rest of the range, at the same snapshot. That of classic-level
// 3.0.0 runs on the event loop, where it reads the disk and passes any number of deleted rows; and it
// aborts the process when it goes outside the range of an empty store.
class ClassicCursor implements KvCursor<KvTextKey> {
  readonly #level: Level;
  readonly #store: WriteQueue;
  readonly #range: KvRange;
  readonly #snapshot: ReturnType<Level["snapshot"]>;
  #iterator: LevelIterator<Level, KvTextKey, Buffer>;
  /** What is left of the range behind a seek, until the next read. */
  #sought: KvBounds | undefined;
  #keptBytes = 0;
  #isClosed = false;

  constructor(level: Level, store: WriteQueue, range: KvRange) {
    this.#level = level;
    this.#store = store;
    this.#range = range;
    this.#snapshot = level.snapshot();
    this.#iterator = this.#open(boundsOf(range));
  }

  async next(countMax: number): Promise<KvEntry<KvTextKey>[]> {
    this.#refuseClosed();
    const left = this.#iterator;
    if (this.#sought !== undefined) this.#iterator = this.#open(this.#sought);
    this.#sought = undefined;
    const closed = left === this.#iterator ? undefined : closeIterator(left, this.#keptBytes);
    const both = Promise.all([this.#iterator.nextv(countMax), closed]);
    const [page] = await guarded(this.#store.path, both);
    // One that had reached its end has not read again.
    if (page.length > 0 || closed !== undefined) this.#keptBytes = keptBytesOf(page);
    return page;
  }

  seek(key: Uint8Array): void {
    this.#refuseClosed();
    const bounds = boundsOf(this.#range);
    // Copied: the caller may use its memory again.
    const target = Buffer.from(key);
    const isReverse = this.#range.reverse === true;
    const { gte } = bounds;
    this.#sought = isReverse
      ? boundsOf({ ...bounds, lte: target })
      : { ...bounds, gte: gte !== undefined && gte.compare(target) > 0 ? gte : target };
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    const closed = closeIterator(this.#iterator, this.#keptBytes);
    await guarded(
      this.#store.path,
      closed.finally(() => this.#snapshot.close()),
    );
  }

  #open(bounds: KvBounds): LevelIterator<Level, KvTextKey, Buffer> {
    return this.#level.iterator<KvTextKey, Buffer>({
      keyEncoding: "keys" in this.#range ? textKeys : "buffer",
      reverse: this.#range.reverse === true,
      highWaterMarkBytes: cursorBytes,
      snapshot: this.#snapshot,
      ...bounds,
    });
  }

  #refuseClosed(): void {
    if (this.#isClosed || this.#store.isClosed) throw kvErrors.closed({ path: this.#store.path });
  }
}

async function guarded<T>(path: string, call: Promise<T>): Promise<T> {
  try {
    return await call;
  } catch (error) {
    throw levelError(path, error);
  }
}

const closedCodes = new Set([
  "LEVEL_DATABASE_NOT_OPEN",
  "LEVEL_ITERATOR_NOT_OPEN",
  "LEVEL_BATCH_NOT_OPEN",
]);

/** classic-level wraps what LevelDB said: the innermost code and message count. */
function levelError(path: string, error: unknown): Error {
  if (isCodedError(error)) {
    if (error.code === "DISK_FULL") return kvErrors.full({ path }, error);
    return error.code.startsWith("KV_") ? error : failed(path, error);
  }
  const outer = toError(error);
  const inner = outer.cause === undefined ? outer : toError(outer.cause);
  const code = "code" in inner ? String(inner.code) : "";
  const reason = inner.message;
  if (code === "LEVEL_LOCKED") return kvErrors.locked({ path }, error);
  if (code === "LEVEL_CORRUPTION") return kvErrors.corrupt({ path, reason }, error);
  if (/no space left|disk quota/i.test(reason)) return kvErrors.full({ path, reason }, error);
  if (/too many open/i.test(reason)) return failed(path, diskErrors.noDescriptor({ path }, error));
  if (closedCodes.has(code)) return kvErrors.closed({ path }, error);
  return failed(path, inner);
}

function failed(path: string, cause: Error): Error {
  return kvErrors.failed({ path, reason: cause.message }, cause);
}
