// What a map shard's writes look like in an entry, and what a transaction's reads are judged by.

import { asBuffer, type ByteReader, type ByteWriter, type CodedError } from "../../base/index.ts";
import type { MapWrite } from "../api.ts";
import { invalid } from "../arguments.ts";
import type { ReadRecord } from "../core/conflicts.ts";
import type { Item } from "../machine.ts";
import { mapKeyError } from "./keys.ts";
import type { Commit } from "./transaction.ts";
import type { Row } from "./value.ts";

/** All but the first are of replicas alone. */
export const mapItemKind = { write: 1, stamped: 2, openWriter: 3 } as const;

/** Whole values are read, whatever their time. A prefix is no filter: "+", "#" and "$" are text. */
export function readRecords(commit: Commit): ReadRecord[] {
  const always = { fromUs: 0, toUs: Number.MAX_SAFE_INTEGER };
  const keys = commit.reads.keys.map((target) => ({ target, ...always }));
  const prefixes = commit.reads.prefixes.map((target) => ({ target, isPrefix: true, ...always }));
  return [...keys, ...prefixes];
}

/** Why one of them can never be written; undefined when all can. */
export function malformedError(writes: readonly MapWrite[]): CodedError | undefined {
  for (const { key, value } of writes) {
    const error = mapKeyError(key);
    if (error !== undefined) return error;
    if (value !== undefined && !(value instanceof Uint8Array)) return invalid("a value", "bytes");
  }
  return undefined;
}

const utf8BytesMax = 3;
/** Lengths and marks of a write. */
const writeOverheadBytes = 16;

/** At least what `encodeWrites` writes. */
export function writesBytesMax(writes: readonly MapWrite[]): number {
  let sizeBytes = writeOverheadBytes;
  for (const write of writes) sizeBytes += countedBytes(write);
  return sizeBytes;
}

/** What a write counts towards the largest entry. */
export function countedBytes({ key, value }: MapWrite): number {
  return writeOverheadBytes + key.length * utf8BytesMax + (value?.length ?? 0);
}

export function encodeWrites(writer: ByteWriter, writes: readonly MapWrite[]): void {
  writer.varint(writes.length);
  for (const { key, value } of writes) {
    writer.string(key);
    if (value === undefined) writer.u8(0);
    else writer.u8(1).bytes(value);
  }
}

/** Values are copies: the entry's bytes go back to the log when it has been applied. */
export function decodeRows(reader: ByteReader, timeUs: number): Row[] {
  const rows: Row[] = [];
  for (let left = reader.varint(); left > 0; left--) {
    const key = reader.string();
    const value = reader.u8() === 0 ? undefined : Buffer.from(reader.bytes());
    rows.push({ key, timeUs, value, isNew: false });
  }
  return rows;
}

/** Writes between their decision and their `done`. What is applied is what was encoded, undecoded. */
export class CookedWrites implements Item {
  readonly kind = mapItemKind.write;
  readonly sizeBytes: number;
  readonly done: Item["done"];
  /** Once it is encoded. Values are copies, unless they were given. */
  rows: readonly Row[] = [];
  readonly #writes: readonly MapWrite[];

  constructor(writes: readonly MapWrite[], done: Item["done"]) {
    this.#writes = writes;
    this.sizeBytes = writesBytesMax(writes);
    this.done = done;
  }

  encode(writer: ByteWriter, timeUs: number): void {
    encodeWrites(writer, this.#writes);
    const rows: Row[] = [];
    for (const { key, value, isNew = false, isGiven } of this.#writes) {
      const kept = value && (isGiven ? asBuffer(value) : Buffer.from(value));
      rows.push({ key, timeUs, value: kept, isNew });
    }
    this.rows = rows;
  }
}
