// The second copy of a map shard's rows: files beside the store, written before each checkpoint.
// Sessions live in these rows; a rotten block of the store would take dozens of them along.
//
// Few rows are one file, written anew each time. Many are parts: all rows once, then what changed up
// to each checkpoint, until the changes are as large as the rows and all are written once more. The
// file `map.copy` names the parts that count; parts that it does not name are removed.
// What changed is taken from the cache of rows, and only what that has forgotten from the store.
// The copy holds at least what was applied at its index. It is decoded only when the store was damaged.
// A process that closes a store which has no more than its parts says so in `map.closed`. The next one
// takes that file away before it writes, and goes on with them.

import {
  ByteReader,
  ByteWriter,
  type Clock,
  createLender,
  type Disk,
  joinPath,
  toError,
} from "../../base/index.ts";
import type { KvEntry, KvTextKey } from "../../kv/index.ts";
import {
  beginCopy,
  type CopyPlace,
  peekCopy,
  readCopy,
  readRows,
  removeCopy,
  writeCopy,
} from "../copy-file.ts";
import type { DurableKv } from "../durable-kv.ts";
import { encodeMapKey, encodeMapKeyIn } from "./keys.ts";
import { isSmallRow, type RowCache } from "./row-cache.ts";
import { absent, decodeMapValue, encodeMapValue } from "./value.ts";

export type MapCopySizes = {
  /** Bytes of rows that are one file. */
  readonly wholeBytesMax: number;
  /** Bytes of rows of one part. */
  readonly partBytes: number;
  /** Bytes of rows of which there is a copy: mending holds them in memory. */
  readonly bytesMax: number;
  /** Changed keys that are remembered where `changedShareMax` of the rows are fewer. */
  readonly changedKeysMin: number;
  /** Keys of small rows are remembered beyond that, up to so many: about what the cache holds. */
  readonly cachedKeysMax: number;
};

const mib = 1024 * 1024;
export const mapCopySizesDefault: MapCopySizes = {
  wholeBytesMax: mib,
  partBytes: 4 * mib,
  bytesMax: 1024 * mib,
  changedKeysMin: 5_000,
  cachedKeysMax: 120_000,
};
/**
 * Where more were deleted, or need a look-up, all rows are written: what was deleted would keep its
 * room, and a look-up costs some four rows of a scan.
 */
const changedShareMax = 1 / 4;
/** Asked together, they share trips to the store; so few leave the log a thread of the pool. */
const lookupsMax = 32;
/** Parts of changes between two copies of all rows. */
const changePartsMax = 240;
/** Rows that were too many are not counted again for so long: to count them costs a whole copy. */
const restMs = 3_600_000;

/** Everything applied up to here is in the copy. */
export type MapCopyPoint = { readonly index: number; readonly timeUs: number };

/** Where a copy finds the rows. */
export type MapCopySource = {
  readonly kv: DurableKv;
  /** Of each row that it has, the version that the copier was last told of. */
  readonly cache: Pick<RowCache, "get">;
  readonly clock: Clock;
};

type Change = "small" | "large" | "deleted";

/** By key, as latin1; undefined for a row that was deleted. */
export type MapCopyRows = ReadonlyMap<string, Buffer | undefined>;
export type MapCopy = MapCopyPoint & { readonly rows: MapCopyRows };

/** What the parts of a group hold. */
type Tally = {
  /** Of the copy of all rows. */
  readonly rowsCount: number;
  readonly rowsBytes: number;
  /** Of the parts behind that. */
  changeParts: number;
  changesBytes: number;
};

type Parted = MapCopyPoint & { readonly group: number; readonly parts: number };

/** Parts that have all that the store has. */
export type LeftCopy = Parted & { readonly tally: Tally };

export const mapCopyName = "map.copy";
const closedName = "map.closed";
/** Rows of one batch. */
const batchRowsMax = 1_000;
/** Rows that are copied in one turn: an ack beside them takes some four. */
const pageRowsMax = 128;
/** Changed keys that are gone through in one turn, without the store. */
const cachedRowsMax = 512;
/** Also one that was cut short. */
const partPattern = /^map\.copy-(\d+)-(\d+)(?:\.new)?$/;
const partName = (group: number, part: number): string => `${mapCopyName}-${group}-${part}`;

/** Writes the copy of one shard. One write at a time. */
export class MapCopier {
  readonly #place: CopyPlace;
  readonly #sizes: MapCopySizes;
  /** Since the last copy; undefined where the next one is of all rows. */
  #changed: ChangedKeys | undefined;
  #group = 0;
  #parts = 0;
  #tally: Tally = { rowsCount: 0, rowsBytes: 0, changeParts: 0, changesBytes: 0 };
  /** Of the parts; undefined while more are written. */
  #point: MapCopyPoint | undefined;
  /** Its parts are another process's, and have not been looked at. */
  #isInherited = false;
  /** Until then the rows are taken to be too many for a copy. */
  #restsUntilMs: number | undefined;

  /** `found`: the copy to go on with. */
  constructor(place: CopyPlace, sizes: MapCopySizes = mapCopySizesDefault, found?: LeftCopy) {
    this.#place = place;
    this.#sizes = sizes;
    if (found === undefined) return;
    this.#changed = new ChangedKeys();
    this.#group = found.group;
    this.#parts = found.parts;
    this.#tally = found.tally;
    this.#point = found;
    this.#isInherited = true;
  }

  /** The store has taken it. `value` undefined: it was deleted. */
  changed(key: string, value: Buffer | undefined): void {
    const changed = this.#changed;
    if (changed === undefined) return;
    changed.note(key, value);
    const { rowsCount } = this.#tally;
    const dearMax = Math.max(this.#sizes.changedKeysMin, rowsCount * changedShareMax);
    const keysMax = Math.max(dearMax, Math.min(rowsCount, this.#sizes.cachedKeysMax));
    if (changed.dearCount > dearMax || changed.keys.size > keysMax) this.#changed = undefined;
  }

  /** The next copy is of all rows: what the last ones say of deleted rows goes. */
  renew(): void {
    this.#changed = undefined;
    this.#restsUntilMs = undefined;
  }

  /** Before the checkpoint of `point`. If it cannot be written, the older copy stands: logged. */
  async write(source: MapCopySource, point: MapCopyPoint): Promise<void> {
    if (this.#restsUntilMs !== undefined && source.clock.elapsedMs() < this.#restsUntilMs) return;
    const changed = this.#changed;
    this.#changed = new ChangedKeys();
    this.#point = undefined;
    let isWritten = false;
    try {
      const { changeParts, changesBytes, rowsBytes } = this.#tally;
      const hasRoom = changeParts < changePartsMax && changesBytes < rowsBytes;
      const adds = changed !== undefined && hasRoom && (await this.#verifyInherited());
      isWritten = await (adds
        ? this.#writeChanges(source, changed, point)
        : this.#writeAll(source, point));
      this.#point = point;
    } finally {
      this.#isInherited = false;
      // What was taken of the changes is in no copy: all rows are.
      // So are they, each time, as long as they fit the head: nobody asks which have changed.
      if (!isWritten || this.#parts === 0) this.#changed = undefined;
    }
  }

  /** REQUIRES: the store is closed, and `changed` was told of all that it may have taken. */
  async close(): Promise<void> {
    const point = this.#point;
    this.#point = undefined;
    if (point === undefined || this.#changed?.keys.size !== 0) return;
    const { rowsCount, rowsBytes, changeParts, changesBytes } = this.#tally;
    const body = beginCopy().u64(point.index).u64(point.timeUs);
    body.varint(this.#group).varint(this.#parts);
    body.varint(rowsCount).varint(rowsBytes).varint(changeParts).varint(changesBytes);
    await writeCopy(this.#place, closedName, body);
  }

  /** False where a part is missing or rotten. */
  async #verifyInherited(): Promise<boolean> {
    if (!this.#isInherited) return true;
    for (let part = 0; part < this.#parts; part++) {
      const found = await readCopy(this.#place, partName(this.#group, part), () => "whole");
      if (found !== "whole") return false;
    }
    return true;
  }

  async #writeAll({ kv, clock }: MapCopySource, point: MapCopyPoint): Promise<boolean> {
    const { wholeBytesMax, partBytes, bytesMax } = this.#sizes;
    const group = (await this.#namedGroup()) + 1;
    let rows = new PartRows();
    let [rowsCount, rowsBytes, parts] = [0, 0, 0];
    for await (const page of pagesOf(kv)) {
      for (const [key, value] of page) {
        rowsBytes += rows.add(key, value);
        rowsCount++;
        if (rowsBytes > bytesMax) {
          await this.#giveUp(clock);
          return false;
        }
        if (rowsBytes <= wholeBytesMax || rows.sizeBytes < partBytes) continue;
        if (!(await this.#writePart(group, parts++, rows))) return false;
        rows = new PartRows();
      }
    }
    if (rowsBytes > wholeBytesMax && rows.sizeBytes > 0) {
      if (!(await this.#writePart(group, parts++, rows))) return false;
    }
    this.#tally = { rowsCount, rowsBytes, changeParts: 0, changesBytes: 0 };
    this.#group = group;
    this.#parts = parts;
    if (!(await this.#writeHead(point, parts === 0 ? rows : undefined))) return false;
    await this.#removeOthers();
    return true;
  }

  async #writeChanges(
    source: MapCopySource,
    changed: ChangedKeys,
    point: MapCopyPoint,
  ): Promise<boolean> {
    const tally = this.#tally;
    for await (const rows of changesOf(source, changed, this.#sizes.partBytes)) {
      tally.changesBytes += rows.sizeBytes;
      // Where all rows have become too many for a copy is found by counting them.
      if (tally.rowsBytes + tally.changesBytes > this.#sizes.bytesMax) {
        return this.#writeAll(source, point);
      }
      if (!(await this.#writePart(this.#group, this.#parts, rows))) return false;
      this.#parts++;
      tally.changeParts++;
    }
    return this.#writeHead(point);
  }

  #writePart(group: number, part: number, rows: PartRows): Promise<boolean> {
    return writeCopy(this.#place, partName(group, part), rows.asPart(beginCopy()));
  }

  /** `whole`: all rows, where there are no parts. */
  #writeHead({ index, timeUs }: MapCopyPoint, whole?: PartRows): Promise<boolean> {
    const body = beginCopy().u64(index).u64(timeUs);
    if (whole === undefined) body.varint(0).varint(this.#group).varint(this.#parts);
    else whole.asWhole(body);
    return writeCopy(this.#place, mapCopyName, body);
  }

  async #giveUp(clock: Clock): Promise<void> {
    const { disk, dir } = this.#place;
    this.#parts = 0;
    await removeCopy(this.#place, mapCopyName);
    await this.#removeOthers();
    // One that stays would bring back what is deleted meanwhile: the next checkpoint tries again.
    const isGone = !(await disk.exists(joinPath(dir, mapCopyName)));
    if (isGone) this.#restsUntilMs = clock.elapsedMs() + restMs;
    const fields = { path: dir, limitBytes: this.#sizes.bytesMax };
    this.#place.logger.warn("store.map_too_large_to_copy", fields);
  }

  /** Parts of older groups, of this process or others. */
  async #removeOthers(): Promise<void> {
    const { disk, dir } = this.#place;
    for (const { name, group, number } of await this.#listParts()) {
      if (group === this.#group && number < this.#parts) continue;
      // One that stays is removed behind the next copy of all rows.
      await disk.remove(joinPath(dir, name)).catch((error: unknown) => {
        this.#place.logger.warn("store.copy_failed", { name, reason: toError(error).message });
      });
    }
  }

  /** Whose parts count until the head names others, whichever process wrote them; 0 for none. */
  async #namedGroup(): Promise<number> {
    const groups = (await this.#listParts()).map(({ group }) => group);
    if (groups.length === 0) return 0;
    const head = await readMapCopyHead(this.#place);
    // It may be readable again tomorrow.
    if (head === "damaged") return Math.max(...groups);
    return head !== "missing" && "group" in head ? head.group : 0;
  }

  async #listParts(): Promise<Array<{ name: string; group: number; number: number }>> {
    const entries = await this.#place.disk.list(this.#place.dir);
    return entries.flatMap(({ name }) => {
      const match = partPattern.exec(name);
      return match === null ? [] : [{ name, group: Number(match[1]), number: Number(match[2]) }];
    });
  }
}

class ChangedKeys {
  /** What became of each last. */
  readonly keys = new Map<string, Change>();
  /** Of those that are no small rows; a long key counts once for each KiB that it takes here. */
  dearCount = 0;

  note(key: string, value: Buffer | undefined): void {
    const weight = 1 + (key.length >> 10);
    if ((this.keys.get(key) ?? "small") !== "small") this.dearCount -= weight;
    const change = changeOf(key, value);
    if (change !== "small") this.dearCount += weight;
    this.keys.set(key, change);
  }
}

function changeOf(key: string, value: Buffer | undefined): Change {
  if (value === undefined) return "deleted";
  return isSmallRow(key, value) ? "small" : "large";
}

/** Encoded as they come: to keep two buffers for each would cost more than all else of a copy. */
class PartRows {
  /** Of keys and values. */
  sizeBytes = 0;
  #count = 0;
  readonly #encoded = new ByteWriter();

  /** As the store has them; `value` undefined: it was deleted. Returns their bytes. */
  add(key: KvTextKey, value: Buffer | undefined): number {
    if (typeof key === "string") this.#encoded.string(key);
    else this.#encoded.bytes(key);
    this.#encoded.u8(value === undefined ? 0 : 1);
    if (value !== undefined) this.#encoded.bytes(value);
    const sizeBytes = Buffer.byteLength(key) + (value?.length ?? 0);
    this.#count++;
    this.sizeBytes += sizeBytes;
    return sizeBytes;
  }

  asPart(body: ByteWriter): ByteWriter {
    return body.varint(this.#count).raw(this.#encoded.finish());
  }

  /** REQUIRES: none was deleted. */
  asWhole(body: ByteWriter): void {
    const reader = new ByteReader(this.#encoded.finish());
    body.varint(this.#count);
    while (reader.remaining > 0) {
      body.bytes(reader.bytes());
      reader.skip(1);
      body.bytes(reader.bytes());
    }
  }
}

async function* changesOf(
  { kv, cache, clock }: MapCopySource,
  changed: ChangedKeys,
  partBytes: number,
): AsyncGenerator<PartRows> {
  const [lendKey, lendValue] = [createLender(), createLender()];
  const forgotten: string[] = [];
  let rows = new PartRows();
  let count = 0;
  for (const [key, change] of changed.keys) {
    if (++count % cachedRowsMax === 0) await new Promise<void>((resolve) => clock.soon(resolve));
    const version = change === "deleted" ? absent : cache.get(key);
    if (version === undefined) {
      forgotten.push(key);
      continue;
    }
    const value = version.value && encodeMapValue(version.timeUs, version.value, lendValue);
    rows.add(encodeMapKeyIn(key, lendKey(key.length)), value);
    if (rows.sizeBytes < partBytes) continue;
    yield rows;
    rows = new PartRows();
  }
  for (let at = 0; at < forgotten.length; at += lookupsMax) {
    const some = forgotten.slice(at, at + lookupsMax).map(encodeMapKey);
    const values = await Promise.all(some.map((key) => kv.get(key)));
    for (const [index, key] of some.entries()) {
      rows.add(key, values[index]);
      if (rows.sizeBytes < partBytes) continue;
      yield rows;
      rows = new PartRows();
    }
  }
  if (rows.sizeBytes > 0) yield rows;
}

async function* pagesOf(kv: DurableKv): AsyncGenerator<KvEntry<KvTextKey>[]> {
  const cursor = await kv.cursor({ keys: "text" });
  try {
    for (;;) {
      const entries = await cursor.next(pageRowsMax);
      if (entries.length === 0) return;
      yield entries;
    }
  } finally {
    await cursor.close();
  }
}

/** "missing" where none was ever written, or the rows are too many. A damaged part ends the copy. */
export async function readMapCopy(place: CopyPlace): Promise<MapCopy | "missing" | "damaged"> {
  const head = await readCopy(place, mapCopyName, readHead);
  if (typeof head === "string" || "rows" in head) return head;
  const rows = new Map<string, Buffer | undefined>();
  for (let part = 0; part < head.parts; part++) {
    const found = await readCopy(place, partName(head.group, part), readPart);
    if (typeof found === "string") return "damaged";
    for (const [key, value] of found) rows.set(key, value);
  }
  return { index: head.index, timeUs: head.timeUs, rows };
}

/** Only whether there is one, and how far it goes: no row is decoded, and no part read. */
export function readMapCopyHead(
  place: CopyPlace,
): Promise<MapCopyPoint | Parted | "missing" | "damaged"> {
  return readCopy(place, mapCopyName, readOutline);
}

/** Paths of the parts that count. Sets nothing aside. */
export async function listMapCopyParts(disk: Disk, dir: string): Promise<string[]> {
  const head = await peekCopy(disk, joinPath(dir, mapCopyName), readOutline);
  if (head === undefined || !("group" in head)) return [];
  return Array.from({ length: head.parts }, (_, at) => joinPath(dir, partName(head.group, at)));
}

function readOutline(reader: ByteReader): MapCopyPoint | Parted {
  const point = { index: reader.u64(), timeUs: reader.u64() };
  return reader.varint() === 0 && reader.remaining > 0 ? readParted(reader, point) : point;
}

function readHead(reader: ByteReader): MapCopy | Parted {
  const point = { index: reader.u64(), timeUs: reader.u64() };
  const rows = readRows(reader);
  // Parts stand behind a count of no rows.
  if (rows.size > 0 || reader.remaining === 0) return { ...point, rows };
  return readParted(reader, point);
}

function readParted(reader: ByteReader, point: MapCopyPoint): Parted {
  return { ...point, group: reader.varint(), parts: reader.varint() };
}

/** What the last process has said of these parts when it closed; no later one finds it. */
export async function takeLeftCopy(
  { disk, dir }: CopyPlace,
  head: Parted,
): Promise<LeftCopy | undefined> {
  const path = joinPath(dir, closedName);
  const left = await peekCopy(disk, path, (reader) => {
    const parted = readParted(reader, { index: reader.u64(), timeUs: reader.u64() });
    return { ...parted, tally: readTally(reader) };
  });
  await disk.remove(path);
  await disk.syncDir(dir);
  const fields = ["index", "timeUs", "group", "parts"] as const;
  return fields.every((field) => left?.[field] === head[field]) ? left : undefined;
}

function readTally(reader: ByteReader): Tally {
  return {
    rowsCount: reader.varint(),
    rowsBytes: reader.varint(),
    changeParts: reader.varint(),
    changesBytes: reader.varint(),
  };
}

function readPart(reader: ByteReader): MapCopyRows {
  const rows = new Map<string, Buffer | undefined>();
  for (let left = reader.varint(); left > 0; left--) {
    const key = reader.bytes().toString("latin1");
    rows.set(key, reader.u8() === 1 ? reader.bytes() : undefined);
  }
  return rows;
}

/**
 * Brings into a store that has lost rows what the copy has: newer rows win. `isExact`: the copy is
 * as new as the checkpoint, so that a row that it does not have had been deleted.
 */
export async function restoreMapCopy(
  kv: DurableKv,
  copy: MapCopy,
  isExact: boolean,
): Promise<{ readonly rowsRestored: number }> {
  const changes: Array<readonly [key: Buffer, value: Buffer | undefined]> = [];
  const there = new Map<string, number>();
  await kv.scan({}, (key, value) => {
    const name = key.toString("latin1");
    const { timeUs } = decodeMapValue(value);
    there.set(name, timeUs);
    const isGone = copy.rows.get(name) === undefined;
    if (isExact && isGone && timeUs <= copy.timeUs) changes.push([key, undefined]);
  });
  let rowsRestored = 0;
  for (const [name, value] of copy.rows) {
    if (value === undefined) continue;
    const known = there.get(name);
    if (known !== undefined && known >= decodeMapValue(value).timeUs) continue;
    rowsRestored++;
    changes.push([Buffer.from(name, "latin1"), value]);
  }
  for (let at = 0; at < changes.length; at += batchRowsMax) {
    await kv.write((batch) => {
      for (const [key, value] of changes.slice(at, at + batchRowsMax)) {
        if (value === undefined) batch.delete(key);
        else batch.put(key, value);
      }
    });
  }
  await kv.sync();
  return { rowsRestored };
}
