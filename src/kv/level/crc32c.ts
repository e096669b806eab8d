// CRC-32C (Castagnoli), the checksum in LevelDB's files, which zlib does not know.
//
// Eight bytes a step, by tables made at the first use (Kounavis and Berry, "Slicing-by-8", 2005).

import { viewOf } from "../../base/index.ts";

const polynomial = 0x82f63b78 | 0;
const tableSize = 256;
const stepBytes = 8;
/** What LevelDB adds to a rotated checksum, so that sums of data with sums in it stay good. */
const maskDelta = 0xa282ead8;

/** One behind the other: table n is of a byte that n more follow. Signed, so that no sum is boxed. */
const tables = new Int32Array(stepBytes * tableSize);

function fillTables(): void {
  if (tables[1] !== 0) return;
  for (let byte = 0; byte < tableSize; byte++) {
    let crc = byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc & 1) === 1 ? (crc >>> 1) ^ polynomial : crc >>> 1;
    tables[byte] = crc;
  }
  for (let at = tableSize; at < tables.length; at++) {
    tables[at] = withByte(tables[at - tableSize] as number, 0);
  }
}

function withByte(crc: number, byte: number): number {
  return (crc >>> 8) ^ (tables[(crc ^ byte) & 0xff] as number);
}

/** What four bytes add, which `following` more follow in their step. */
function ofWord(word: number, following: number): number {
  const at = following * tableSize;
  return (
    (tables[at + 3 * tableSize + (word & 0xff)] as number) ^
    (tables[at + 2 * tableSize + ((word >>> 8) & 0xff)] as number) ^
    (tables[at + tableSize + ((word >>> 16) & 0xff)] as number) ^
    (tables[at + (word >>> 24)] as number)
  );
}

/** Of `bytes` from `start` up to `end`. REQUIRES: they reach that far. */
export function crc32c(bytes: Uint8Array, start = 0, end = bytes.length): number {
  fillTables();
  const view = viewOf(bytes);
  let crc = -1;
  let at = start;
  for (; at + stepBytes <= end; at += stepBytes) {
    crc = ofWord(crc ^ view.getInt32(at, true), 4) ^ ofWord(view.getInt32(at + 4, true), 0);
  }
  for (; at < end; at++) crc = withByte(crc, bytes[at] as number);
  return ~crc >>> 0;
}

/** As LevelDB stores it. */
export function masked(crc: number): number {
  return ((((crc >>> 15) | (crc << 17)) >>> 0) + maskDelta) >>> 0;
}

/**
 * Where the checksum of `bytes` from `start` on first stands, masked, behind the bytes it covers:
 * the end of those bytes; undefined when it is found nowhere.
 */
export function endOfChecked(bytes: Buffer, start: number): number | undefined {
  fillTables();
  let crc = -1;
  for (let at = start; at + 4 < bytes.length;) {
    crc = withByte(crc, bytes[at] as number);
    at++;
    if (bytes.readUInt32LE(at) === masked(~crc >>> 0)) return at;
  }
  return undefined;
}
