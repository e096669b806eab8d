// Value of a key in a `map` slab: format version u8 | commit time u64 | bytes.

import { type Allocate, ByteReader, lentPart } from "../../base/index.ts";
import { storeErrors } from "../errors.ts";

const formatVersion = 1;
const headerBytes = 9;
const versionOverheadBytes = 128;

/** What is known of a key. `value` undefined: absent since `timeUs` (0: as far as is known). */
export type Version = { readonly timeUs: number; readonly value: Buffer | undefined };

/** A write with its commit time. `isNew`: see `MapWrite`. */
export type Row = Version & { readonly key: string; readonly isNew: boolean };

/** What it takes in memory, about. */
export function versionBytes(version: Version, key: string): number {
  return versionOverheadBytes + key.length + (version.value?.length ?? 0);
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
