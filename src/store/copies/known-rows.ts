// Rows of a map that the replica which copies has already (docs/formats/raft.md, "Known rows"). Both
// sides cut a page into runs by what is in it, so that equal rows give equal runs wherever a page
// begins; the one that asks names its runs by digests, and gets a number back in the place of each.
//
// Keeps: a page that is filled in again is the very page that was read at its source.

import { createHash } from "node:crypto";
import { ByteWriter, crc32 } from "../../base/index.ts";
import type { KvEntry } from "../../kv/index.ts";
import { storeErrors } from "../errors.ts";

/** On average: a changed row costs so many, and each run a digest. */
const runRows = 8;
/** A value of this size is worth a digest by itself. */
const largeBytes = 1024;
/** No key of a map, which is UTF-8. */
const standIn = Buffer.from([0xff]);

/** The digest is a whole SHA-256: clients choose the rows. */
export type Run = { readonly digest: Buffer; readonly rows: readonly KvEntry[] };

export function runsOf(page: readonly KvEntry[]): Run[] {
  const runs: Run[] = [];
  const writer = new ByteWriter();
  let rows: KvEntry[] = [];
  for (const [at, row] of page.entries()) {
    const [key, value] = row;
    rows.push(row);
    writer.bytes(key).bytes(value);
    if (at < page.length - 1 && value.length < largeBytes && crc32(key) % runRows !== 0) continue;
    runs.push({ digest: createHash("sha256").update(writer.finish()).digest(), rows });
    writer.reset();
    rows = [];
  }
  return runs;
}

export function leaveOutKnown(page: readonly KvEntry[], known: readonly Buffer[]): KvEntry[] {
  const numbers = new Map(known.map((digest, at) => [digest.toString("latin1"), at]));
  return runsOf(page).flatMap(({ digest, rows }): readonly KvEntry[] => {
    const number = numbers.get(digest.toString("latin1"));
    return number === undefined ? rows : [[standIn, new ByteWriter(4).u32(number).finish()]];
  });
}

/** @throws STORE_COPY_GONE: it names a run that was not said to be known. */
export function fillInKnown(page: readonly KvEntry[], known: readonly Run[]): KvEntry[] {
  return page.flatMap((row) => {
    const [key, value] = row;
    if (!standIn.equals(key)) return [row];
    const run = value.length === 4 ? known[value.readUInt32BE(0)] : undefined;
    if (run === undefined) throw storeErrors.copyGone({ what: "the rows that it left out" });
    return run.rows;
  });
}
