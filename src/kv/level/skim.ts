// Reads a range of a LevelDB from its tables, without LevelDB: a start reads millions of rows once,
// and a cursor allocates memory for each and leaves their files mapped
// (docs/decisions/144-skimming.md).
//
// Gives what a cursor gives, in the same order, from blocks whose checksums are right. It judges no
// damage: at whatever it cannot read it stops, and says what is left for a cursor.
// REQUIRES: the write logs are empty, as they are from an opening to the first write.

import {
  type Allocate,
  createLender,
  type Disk,
  type DiskFile,
  isCodedError,
  joinPath,
  lentPart,
} from "../../base/index.ts";
import { type KvRange, type KvTextVisit, kvErrors } from "../kv.ts";
import { boundsOf, type KvBounds, successorOf } from "../range.ts";
import { readState } from "./check.ts";
import { listLevel, tableName } from "./folder.ts";
import type { TableFile } from "./manifest.ts";
import {
  footerBytes,
  footerHandle,
  type Handle,
  readBlock,
  readHandle,
  trailerBytes,
} from "./table.ts";
import { Varints } from "./varints.ts";

/** Read of a table at a time: its rows, some thousand, are visited in one turn. */
const windowBytes = 16 * 1024;
/** A block ends with the row that brings it to 4 KiB. */
const blockBytesMax = 8 * 1024;
/** Behind a key in a table: type and sequence number, little-endian. */
const tailBytes = 8;
const typeValue = 1;
const nothing: Buffer = Buffer.alloc(0);
/** Shared by all skims, so never held over an await. The index of 2 MiB of small rows has 40 KiB. */
const lendIndex = createLender(64 * 1024);

type Lenders = readonly [window: Allocate, block: Allocate];

/** Of walks that have ended, for those that follow; the first full collection takes them. */
let spares = new WeakRef<Lenders[]>([]);

function createLenders(): Lenders {
  return [createLender(windowBytes), createLender(blockBytesMax)];
}

function spareLenders(): Lenders[] {
  const list = spares.deref() ?? [];
  spares = new WeakRef(list);
  return list;
}

export type SkimParts = {
  readonly disk: Disk;
  readonly path: string;
  readonly isClosed: () => boolean;
  /** With what it could not read. */
  readonly gaveUp: (error: Error) => void;
};

/** Resolves with what is left of the range: the range itself where no row was met. */
export async function skimTables(
  parts: SkimParts,
  range: KvRange,
  visit: KvTextVisit,
): Promise<KvRange | undefined> {
  const merge = new Merge(parts, boundsOf(range));
  // A compaction has removed the file, or it is damaged: then LevelDB meets that, and tells.
  const refused = (error: unknown): false => {
    if (!isCodedError(error)) throw error;
    parts.gaveUp(error);
    return false;
  };
  try {
    // Asked behind the reading: the folder of a closed store may be that of another by then.
    while ((await merge.load().then(() => true, refused)) && !parts.isClosed()) {
      if (merge.visitLoaded(visit) === "done") return undefined;
    }
    const { lastKey } = merge;
    return lastKey === undefined ? range : { ...boundsOf(range), gte: successorOf(lastKey) };
  } finally {
    await merge.close(refused);
  }
}

class Merge {
  readonly #parts: SkimParts;
  readonly #bounds: KvBounds;
  /** By their keys, of equal ones the newer first. Only the first may have run out of rows. */
  #walks: TableWalk[] | undefined;
  /** Visited, or found deleted. */
  lastKey: Buffer | undefined;
  readonly #lendKey = createLender();
  readonly #lendValue = createLender();

  constructor(parts: SkimParts, bounds: KvBounds) {
    this.#parts = parts;
    this.#bounds = bounds;
  }

  /** The next block of the first table. */
  async load(): Promise<void> {
    this.#walks ??= await this.#listWalks();
    const first = this.#walks[0];
    if (first === undefined) return;
    if (await first.nextBlock(this.#bounds)) return sinkFirst(this.#walks);
    this.#walks.shift();
    await first.close();
  }

  visitLoaded(visit: KvTextVisit): "done" | "load" {
    const walks = this.#walks ?? [];
    const { lt } = this.#bounds;
    for (let first = walks[0]; first !== undefined; first = walks[0]) {
      const { rows } = first;
      if (lt !== undefined && rows.compareTo(lt, lt.length) >= 0) break;
      if (!first.isOpen) return "load";
      const { lastKey } = this;
      if (lastKey === undefined || rows.compareTo(lastKey, lastKey.length) !== 0) {
        const key = rows.key(this.#lendKey);
        this.lastKey = key;
        if (rows.isValue) visit(key, rows.value(this.#lendValue));
      }
      if (!rows.next()) return "load";
      sinkFirst(walks);
    }
    return "done";
  }

  async close(refused: (error: unknown) => void): Promise<void> {
    await Promise.all((this.#walks ?? []).map((walk) => walk.close().catch(refused)));
  }

  async #listWalks(): Promise<TableWalk[]> {
    const { disk, path } = this.#parts;
    const files = await listLevel(disk, path);
    const state = await readState(disk, path, files);
    if (typeof state === "string") throw kvErrors.corrupt({ path, reason: state });
    const { gte = nothing } = this.#bounds;
    return [...state.tables]
      .filter(([, { largest }]) => largest.subarray(0, -tailBytes).compare(gte) >= 0)
      .map(([number, table]) => new TableWalk(disk, joinPath(path, tableName(number)), table))
      .sort((a, b) => a.rows.compare(b.rows));
  }
}

/** Mostly it stays where it is. */
function sinkFirst(walks: TableWalk[]): void {
  const walk = walks[0] as TableWalk;
  for (let at = 1; at < walks.length; at++) {
    const other = walks[at] as TableWalk;
    if (walk.rows.compare(other.rows) <= 0) return;
    walks[at - 1] = other;
    walks[at] = walk;
  }
}

class TableWalk {
  /** Until it is opened, they stand at its first key. */
  readonly rows: BlockRows;
  /** Of the range, still to be read; the last one first. */
  readonly #blocks: Array<Handle | undefined> = [];
  readonly #disk: Disk;
  readonly #path: string;
  readonly #sizeBytes: number;
  #file: DiskFile | undefined;
  #window: Buffer = nothing;
  #windowAt = 0;
  #windowEnd = 0;
  /** Its own while it is open. */
  #lendWindow: Allocate = Buffer.allocUnsafe;
  #lendBlock: Allocate = Buffer.allocUnsafe;

  constructor(disk: Disk, path: string, { sizeBytes, smallest }: TableFile) {
    this.rows = new BlockRows(smallest);
    this.#disk = disk;
    this.#path = path;
    this.#sizeBytes = sizeBytes;
  }

  get isOpen(): boolean {
    return this.#file !== undefined;
  }

  /** To the first row of it that is not below `gte`; false behind the last. */
  async nextBlock({ gte = nothing, lt }: KvBounds): Promise<boolean> {
    const { rows } = this;
    const file = this.#file ?? (await this.#open(gte, lt));
    while (rows.isAtEnd && this.#blocks.length > 0) {
      rows.begin(this.#unpack(await this.#stored(file, this.#blocks.pop()), this.#lendBlock));
      while (rows.next()) if (rows.compareTo(gte, gte.length) >= 0) return true;
    }
    if (rows.isAtEnd) return false;
    throw this.#damage();
  }

  async close(): Promise<void> {
    if (this.isOpen) spareLenders().push([this.#lendWindow, this.#lendBlock]);
    await this.#file?.close();
  }

  async #open(gte: Buffer, lt: Buffer | undefined): Promise<DiskFile> {
    const file = await this.#disk.open(this.#path, "read");
    this.#file = file;
    [this.#lendWindow, this.#lendBlock] = spareLenders().pop() ?? createLenders();
    const footer = await this.#read(file, Math.max(0, this.#sizeBytes - footerBytes), footerBytes);
    // A row for each block, whose key is not below any of that block.
    const index = new BlockRows(nothing);
    index.begin(this.#unpack(await this.#stored(file, footerHandle(footer, "index")), lendIndex));
    for (let isLast = false; !isLast && !index.isAtEnd;) {
      if (!index.next()) throw this.#damage();
      if (index.compareTo(gte, gte.length) < 0) continue;
      this.#blocks.push(readHandle(new Varints(index.value(Buffer.allocUnsafe))));
      isLast = lt !== undefined && index.compareTo(lt, lt.length) >= 0;
    }
    this.#blocks.reverse();
    return file;
  }

  /** Valid until the next call. */
  #stored(file: DiskFile, handle: Handle | undefined): Promise<Buffer> {
    if (handle === undefined) throw this.#damage();
    return this.#read(file, handle.offset, handle.sizeBytes + trailerBytes);
  }

  #unpack(stored: Buffer, lend: Allocate): Buffer {
    const block = readBlock(stored, { offset: 0, sizeBytes: stored.length - trailerBytes }, lend);
    if (block === undefined) throw this.#damage();
    return block;
  }

  async #read(file: DiskFile, offset: number, sizeBytes: number): Promise<Buffer> {
    const end = offset + sizeBytes;
    if (end > this.#sizeBytes) throw this.#damage();
    if (offset < this.#windowAt || end > this.#windowEnd) {
      this.#window = this.#lendWindow(Math.max(sizeBytes, windowBytes));
      this.#windowAt = offset;
      this.#windowEnd = offset + (await file.read(this.#window, offset));
      if (end > this.#windowEnd) throw this.#damage();
    }
    return this.#window.subarray(offset - this.#windowAt, end - this.#windowAt);
  }

  #damage(): Error {
    return kvErrors.corrupt({ path: this.#path, reason: "a block cannot be read" });
  }
}

/** The rows of one block after the other, without an object for any. */
class BlockRows {
  /** The tail follows behind `#keyBytes`. */
  #key: Buffer;
  #keyBytes: number;
  #block: Buffer = nothing;
  #reader = new Varints(nothing);
  #valueAt = 0;
  #nextAt = 0;
  #end = 0;

  constructor(key: Buffer) {
    this.#key = Buffer.from(key);
    this.#keyBytes = key.length - tailBytes;
  }

  /** All was read, and nothing was amiss. */
  get isAtEnd(): boolean {
    return this.#nextAt === this.#end;
  }

  begin(block: Buffer): void {
    this.#block = block;
    this.#reader = new Varints(block);
    this.#nextAt = 0;
    // Behind the rows stand the places where a search may begin, and their number.
    const listAt = block.length - 4;
    this.#end = listAt < 0 ? listAt : listAt - 4 * block.readUInt32LE(listAt);
  }

  next(): boolean {
    const reader = this.#reader;
    if (this.#nextAt >= this.#end) return false;
    reader.offset = this.#nextAt;
    const shared = reader.next() ?? Number.NaN;
    const own = reader.next() ?? Number.NaN;
    const nextAt = (reader.next() ?? Number.NaN) + reader.offset + own;
    const size = shared + own;
    if (!(nextAt <= this.#end && shared <= this.#keyBytes + tailBytes && size >= tailBytes)) {
      return false;
    }
    if (this.#key.length < size) this.#key = Buffer.concat([this.#key], 2 * size);
    const key = this.#key;
    const block = this.#block;
    let from = reader.offset;
    for (let at = shared; at < size; at++) key[at] = block[from++] as number;
    this.#keyBytes = size - tailBytes;
    this.#valueAt = from;
    this.#nextAt = nextAt;
    return true;
  }

  /** Else it says that its key was deleted. */
  get isValue(): boolean {
    return this.#key[this.#keyBytes] === typeValue;
  }

  key(lend: Allocate): Buffer {
    const key = lend(this.#keyBytes);
    for (let at = 0; at < key.length; at++) key[at] = this.#key[at] as number;
    return key;
  }

  value(lend: Allocate): Buffer {
    return lentPart(this.#block, this.#valueAt, this.#nextAt, lend);
  }

  /** Keys are short: a call out of JavaScript costs more than the loop. */
  compareTo(other: Buffer, otherBytes: number): number {
    const key = this.#key;
    const keyBytes = this.#keyBytes;
    for (let at = 0, end = Math.min(keyBytes, otherBytes); at < end; at++) {
      if (key[at] !== other[at]) return (key[at] as number) - (other[at] as number);
    }
    return keyBytes - otherBytes;
  }

  /** In the order of a table. */
  compare(other: BlockRows): number {
    let order = this.compareTo(other.#key, other.#keyBytes);
    for (let at = this.#keyBytes + tailBytes - 1; order === 0 && at >= this.#keyBytes; at--) {
      order = (other.#key[at] as number) - (this.#key[at] as number);
    }
    return order;
  }
}
