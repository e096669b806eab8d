// The rows of a map shard that were written, or fetched from its store, last.
//
// Small rows are packed into a few pieces of memory that the collector does not look into. As objects,
// those of sessions would be most of the heap, and each be copied twice and marked ever after
// (docs/decisions/117-packed-rows.md). Large ones are kept as they are.
// It may forget any row at any time; it never answers with another version than the last that was set.

import { ByteSource, type Counters, createLru, hash32, viewOf } from "../../base/index.ts";
import { type Version, versionBytes } from "./value.ts";

export const rowCacheCounterHelp = {
  rowsEvicted: "rows of maps that a full cache forgot",
  rowsUnplaced: "rows of maps that were not cached because too many keys hash alike",
};

export type RowCacheCounters = Counters<typeof rowCacheCounterHelp>;

export type RowCacheSizes = {
  /** Of each page of small rows, a power of two. Its index takes a quarter more. */
  readonly pageBytesMax: number;
  readonly pageCount: number;
  readonly largeBytesMax: number;
};

/** 80,000 to 160,000 rows of sessions. A full page is packed anew in less than a millisecond. */
const sizesDefault: RowCacheSizes = {
  pageBytesMax: 512 * 1024,
  pageCount: 24,
  largeBytesMax: 16 * 1024 * 1024,
};

/** Key and value of a small row together. */
const smallBytesMax = 512;
const beyondLatin1 = /[\u0100-\uffff]/;

/** Such rows are packed, and the cache has room for many more of them. */
export function isSmallRow(key: string, value: Buffer): boolean {
  return key.length + value.length <= smallBytesMax && !beyondLatin1.test(key);
}

export class RowCache {
  readonly #counters: RowCacheCounters;
  readonly #sizes: RowCacheSizes;
  readonly #large;
  /** By the hash of the key; each from its first row on. */
  #pages: Array<Page | undefined> = [];

  constructor(counters: RowCacheCounters, sizes = sizesDefault) {
    this.#counters = counters;
    this.#sizes = sizes;
    this.#large = createLru(sizes.largeBytesMax, versionBytes);
  }

  get sizeBytes(): number {
    return this.#pages.reduce((sum, page) => sum + (page?.sizeBytes ?? 0), this.#large.sizeBytes);
  }

  get(key: string): Version | undefined {
    // No page has it, and its hash would cost more than all else.
    if (key.length > smallBytesMax) return this.#large.get(key);
    const hash = hash32(key) | 0;
    return this.#pages[this.#pageOf(hash)]?.get(key, hash) ?? this.#large.get(key);
  }

  /** A key that was deleted is seldom asked for again: what has ended costs no memory. */
  set(key: string, version: Version): void {
    const { timeUs, value } = version;
    const hash = key.length > smallBytesMax ? 0 : hash32(key) | 0;
    const at = this.#pageOf(hash);
    this.#pages[at]?.delete(key, hash);
    this.#large.delete(key);
    if (value === undefined) return;
    if (!isSmallRow(key, value)) {
      const count = this.#large.count + 1;
      this.#large.set(key, version);
      this.#counters.rowsEvicted += count - this.#large.count;
    } else {
      this.#pages[at] ??= new Page(this.#counters, this.#sizes.pageBytesMax);
      this.#pages[at].add(key, hash, timeUs, value);
    }
  }

  clear(): void {
    this.#pages = [];
    this.#large.clear();
  }

  /** By other bits than its slot. */
  #pageOf(hash: number): number {
    return (hash >>> 16) % this.#sizes.pageCount;
  }
}

/** A row: hash i32 | bytes of the key u16 | bytes of the row u16 | time f64 | key, latin1 | value. */
const [keyBytesAt, rowBytesAt, timeAt, keyAt] = [4, 6, 8, 16];
/** In place of the time of a row, and of its offset in a slot. */
const deleted = -1;
const neverUsed = -2;
/** Half of it holds the largest row. */
const pageBytesMin = 2048;
/** Rows of sessions have some 80 bytes: less than half of the slots are used. */
const bytesPerSlot = 32;
/** Clients choose keys, and so their slots: a row that finds none near its own is not kept. */
const probesMax = 32;

/** Rows one behind the other, oldest first, and a hash table of their offsets. */
class Page {
  readonly #counters: RowCacheCounters;
  readonly #bytesMax: number;
  #bytes = Buffer.allocUnsafeSlow(pageBytesMin);
  #view = viewOf(this.#bytes);
  #slots = slotsFor(pageBytesMin);
  #endBytes = 0;
  #liveBytes = 0;

  constructor(counters: RowCacheCounters, bytesMax: number) {
    this.#counters = counters;
    this.#bytesMax = bytesMax;
  }

  get sizeBytes(): number {
    return this.#bytes.length + this.#slots.byteLength;
  }

  /** The value is a copy. */
  get(key: string, hash: number): Version | undefined {
    const slot = this.#slotOf(key, hash);
    if (slot === undefined) return undefined;
    const row = this.#slots[slot] as number;
    const from = row + keyAt + key.length;
    const value = Buffer.allocUnsafe(row + this.#view.getUint16(row + rowBytesAt) - from);
    for (let at = 0; at < value.length; at++) value[at] = this.#bytes[from + at] as number;
    return { timeUs: this.#view.getFloat64(row + timeAt), value };
  }

  /** REQUIRES: it is small, and its key is not here. */
  add(key: string, hash: number, timeUs: number, value: Buffer): void {
    const rowBytes = keyAt + key.length + value.length;
    if (this.#endBytes + rowBytes > this.#bytes.length) this.#pack();
    const row = this.#reserve(hash, rowBytes);
    if (row === undefined) return;
    this.#view.setInt32(row, hash);
    this.#view.setUint16(row + keyBytesAt, key.length);
    this.#view.setUint16(row + rowBytesAt, rowBytes);
    this.#view.setFloat64(row + timeAt, timeUs);
    for (let at = 0; at < key.length; at++) this.#bytes[row + keyAt + at] = key.charCodeAt(at);
    this.#bytes.set(value, row + keyAt + key.length);
  }

  delete(key: string, hash: number): void {
    const slot = this.#slotOf(key, hash);
    if (slot === undefined) return;
    const row = this.#slots[slot] as number;
    this.#slots[slot] = deleted;
    this.#view.setFloat64(row + timeAt, deleted);
    this.#liveBytes -= this.#view.getUint16(row + rowBytesAt);
    const { length } = this.#bytes;
    if (length > pageBytesMin && this.#liveBytes < length / 16) this.#pack();
  }

  #slotOf(key: string, hash: number): number | undefined {
    const slots = this.#slots;
    for (let probe = 0; probe < probesMax; probe++) {
      const slot = ((hash + probe) << 1) & (slots.length - 1);
      const row = slots[slot] as number;
      if (row === neverUsed) break;
      if (row !== deleted && slots[slot + 1] === hash && this.#hasKey(row, key)) return slot;
    }
    return undefined;
  }

  #hasKey(row: number, key: string): boolean {
    if (this.#view.getUint16(row + keyBytesAt) !== key.length) return false;
    for (let at = 0; at < key.length; at++) {
      if (this.#bytes[row + keyAt + at] !== key.charCodeAt(at)) return false;
    }
    return true;
  }

  /** The offset of a new row; undefined where it finds no slot. REQUIRES: there is room. */
  #reserve(hash: number, rowBytes: number): number | undefined {
    const slots = this.#slots;
    for (let probe = 0; probe < probesMax; probe++) {
      const slot = ((hash + probe) << 1) & (slots.length - 1);
      if ((slots[slot] as number) >= 0) continue;
      slots[slot] = this.#endBytes;
      slots[slot + 1] = hash;
      this.#endBytes += rowBytes;
      this.#liveBytes += rowBytes;
      return slots[slot];
    }
    this.#counters.rowsUnplaced++;
    return undefined;
  }

  /** Into new memory, of which half at least is free then. At the brim the oldest rows go. */
  #pack(): void {
    const [source, view, endBytes] = [new ByteSource(this.#bytes), this.#view, this.#endBytes];
    let sizeBytes = pageBytesMin;
    while (sizeBytes < 2 * this.#liveBytes && sizeBytes < this.#bytesMax) sizeBytes *= 2;
    let surplusBytes = this.#liveBytes - sizeBytes / 2;
    this.#bytes = Buffer.allocUnsafeSlow(sizeBytes);
    this.#view = viewOf(this.#bytes);
    this.#slots = slotsFor(sizeBytes);
    this.#endBytes = 0;
    this.#liveBytes = 0;
    for (let row = 0, rowBytes = 0; row < endBytes; row += rowBytes) {
      rowBytes = view.getUint16(row + rowBytesAt);
      if (view.getFloat64(row + timeAt) === deleted) continue;
      if (surplusBytes > 0) this.#counters.rowsEvicted++;
      const to = surplusBytes > 0 ? undefined : this.#reserve(view.getInt32(row), rowBytes);
      if (to === undefined) surplusBytes -= rowBytes;
      else source.copy(row, row + rowBytes, this.#bytes, this.#view, to);
    }
  }
}

/** Two numbers for each: the offset of a row, and its hash. */
function slotsFor(pageBytes: number): Int32Array {
  return new Int32Array((2 * pageBytes) / bytesPerSlot).fill(neverUsed);
}
