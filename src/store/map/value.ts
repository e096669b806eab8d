// Value of a key in a `map` slab: format version u8 | commit time u64 | bytes.

import { type Allocate, ByteReader, lentPart } from "../../base/index.ts";
import type { MapEntry, MapPage } from "../api.ts";
import { storeErrors } from "../errors.ts";

const formatVersion = 1;
const headerBytes = 9;
const versionOverheadBytes = 128;

/** What is known of a key. `value` undefined: absent since `timeUs` (0: as far as is known). */
export type Version = { readonly timeUs: number; readonly value: Buffer | undefined };

export const absent: Version = { timeUs: 0, value: undefined };

/** A write with its commit time. `isNew`: see `MapWrite`. */
export type Row = Version & { readonly key: string; readonly isNew: boolean };

/** What it takes in memory, about. */
export function versionBytes(version: Version, key: string): number {
  return versionOverheadBytes + key.length + (version.value?.length ?? 0);
}

/** Of a page of rows whose sizes clients choose: what one trip to the store brings. */
export const mapPageBytesMax = 1024 * 1024;

export function entryBytes({ key, value }: MapEntry): number {
  return key.length + value.length;
}

/** What `list` gave has reached a bound of its page: more may follow. */
export function isFullPage(entries: readonly MapEntry[], page: MapPage): boolean {
  const { countMax, bytesMax = Number.POSITIVE_INFINITY } = page;
  if (entries.length >= countMax) return true;
  return entries.reduce((sum, entry) => sum + entryBytes(entry), 0) >= bytesMax;
}

export function encodeMapValue(
  timeUs: number,
  value: Uint8Array,
  allocate: Allocate = Buffer.allocUnsafe,
): Buffer {
  const bytes = allocate(headerBytes + value.length);
  bytes[0] = formatVersion;
  bytes.writeUInt32BE(Math.floor(timeUs / 2 ** 32), 1);
  bytes.writeUInt32BE(timeUs >>> 0, 5);
  bytes.set(value, headerBytes);
  return bytes;
}

export function decodeMapValue(bytes: Buffer): Version {
  const reader = new ByteReader(bytes);
  const version = reader.u8();
  if (version > formatVersion) throw storeErrors.formatNewer({ what: "a map value", version });
  const timeUs = reader.u64();
  return { timeUs, value: reader.raw(reader.remaining) };
}

/** The bytes alone, for who looks at very many. */
export function lendMapValue(bytes: Buffer, lend: Allocate): Buffer {
  const isPlain = bytes[0] === formatVersion && bytes.length >= headerBytes;
  if (isPlain) return lentPart(bytes, headerBytes, bytes.length, lend);
  return decodeMapValue(bytes).value as Buffer;
}
