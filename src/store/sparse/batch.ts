// What one remote consumer is sent for all its subscriptions: each TTV once, and for each subscription
// which of them it gets (docs/formats/sparse.md).
//
// Bytes come from another process: nothing of them is trusted, and a count above its limit is refused
// before anything is made for it. Framing and checksums are the transport's.

import { ByteReader, ByteWriter, isCodedError } from "../../base/index.ts";
import type { DeliverableTtv, MissedReport, Positions, ShardNumber } from "../api.ts";
import { flagsOf, toDeliverable } from "../deliverable.ts";
import { storeErrors } from "../errors.ts";
import { areFlags } from "../types.ts";

export type SparseBatch = {
  readonly ttvs: readonly DeliverableTtv[];
  /** Those for which there is news. */
  readonly subscriptions: readonly SparseShare[];
};

/** What a batch holds for one subscription. */
export type SparseShare = {
  readonly id: number;
  /** Into `ttvs`, in the order of delivery: by commit time within a shard. */
  readonly indexes: readonly number[];
  /** Where it resumes once this batch is handled; shards that have not moved are left out. */
  readonly positions: Positions;
  /** What retention or damage removed before it got there. */
  readonly missed: readonly MissedReport[];
  /** Nothing more waited for it when the batch was taken. */
  readonly atTail: boolean;
};

/** An entry of the log fits: what commits together can leave together. */
export const sparseTtvsMax = 1_024;
/** With the above it bounds the index lists of a batch: ten million entries. */
export const sparseSubscriptionsMax = 10_000;

const version = 1;
const reasons = ["expired", "damaged", "restored"] as const;

export function encodeSparseBatch({ ttvs, subscriptions }: SparseBatch): Buffer {
  const writer = new ByteWriter().u8(version).varint(ttvs.length);
  for (const ttv of ttvs) {
    const { shard, generation, stream } = ttv.ref;
    writer.varint(shard).varint(generation).varint(stream).varint(ttv.timeUs);
    writer.string(ttv.topic).string(ttv.publisher).u8(flagsOf(ttv));
    writer.varint(ttv.expiryUs).varint(ttv.expiryOffset).bytes(ttv.frame);
  }
  writer.varint(subscriptions.length);
  for (const share of subscriptions) writeShare(writer, share);
  return writer.finish();
}

function writeShare(writer: ByteWriter, share: SparseShare): void {
  const { id, atTail, indexes, positions, missed } = share;
  writer.varint(id).u8(Number(atTail)).varint(indexes.length);
  for (const index of indexes) writer.varint(index);
  writer.varint(positions.size);
  for (const [shard, positionUs] of positions) writer.varint(shard).varint(positionUs);
  writer.varint(missed.length);
  for (const { shard, fromUs, toUs, count, reason, estimated } of missed) {
    // What was lost from the very begin lies above -1; no TTV has the time 0.
    writer.varint(shard).varint(Math.max(0, fromUs)).varint(toUs).varint(count);
    writer.u8(reasons.indexOf(reason)).u8(Number(estimated));
  }
}

/** Frames are views of `bytes`. @throws STORE_BATCH_MALFORMED, STORE_FORMAT_NEWER. */
export function decodeSparseBatch(bytes: Uint8Array): SparseBatch {
  const reader = new ByteReader(bytes);
  try {
    const found = reader.u8();
    if (found > version) throw storeErrors.formatNewer({ what: "a sparse batch", version: found });
    if (found !== version) throw malformed(`version ${found}`);
    const ttvs = readList(reader, "TTVs", sparseTtvsMax, () => readTtv(reader));
    const subscriptions = readList(reader, "subscriptions", sparseSubscriptionsMax, () =>
      readShare(reader, ttvs.length),
    );
    if (reader.remaining > 0) throw malformed(`${reader.remaining} bytes behind its end`);
    return { ttvs, subscriptions };
  } catch (error) {
    if (!isCodedError(error) || !error.code.startsWith("BYTES_")) throw error;
    throw storeErrors.batchMalformed({ reason: error.message }, error);
  }
}

function readTtv(reader: ByteReader): DeliverableTtv {
  const [shard, generation, stream] = [reader.varint(), reader.varint(), reader.varint()];
  const ttv = {
    timeUs: reader.varint(),
    topic: reader.string(),
    publisher: reader.string(),
    flags: reader.u8(),
    expiryUs: reader.varint(),
    expiryOffset: reader.varint(),
    frame: reader.bytes(),
  };
  if (!areFlags(ttv.flags)) throw malformed(`flags ${ttv.flags} of a TTV`);
  return toDeliverable(ttv, { shard, generation, stream, timeUs: ttv.timeUs });
}

function readShare(reader: ByteReader, ttvCount: number): SparseShare {
  const id = reader.varint();
  const atTail = readFlag(reader);
  const indexes = readList(reader, "indexes", ttvCount, () => reader.varint());
  if (indexes.some((index) => index >= ttvCount)) throw malformed("an index behind its last TTV");
  const readPosition = (): [ShardNumber, number] => [reader.varint(), reader.varint()];
  const positions = new Map(readList(reader, "positions", reader.remaining, readPosition));
  const missed = readList(reader, "reports", reader.remaining, () => readMissed(reader));
  return { id, indexes, positions, missed, atTail };
}

function readMissed(reader: ByteReader): MissedReport {
  const span = { shard: reader.varint(), fromUs: reader.varint(), toUs: reader.varint() };
  const count = reader.varint();
  const reason = reasons[reader.u8()];
  if (reason === undefined) throw malformed("a report without a known reason");
  return { ...span, count, reason, estimated: readFlag(reader) };
}

function readFlag(reader: ByteReader): boolean {
  const byte = reader.u8();
  if (byte > 1) throw malformed(`${byte} for yes or no`);
  return byte === 1;
}

function readList<T>(reader: ByteReader, what: string, countMax: number, read: () => T): T[] {
  const count = reader.varint();
  if (count > countMax) throw malformed(`${count} ${what}, where ${countMax} can be`);
  return Array.from({ length: count }, read);
}

function malformed(reason: string): Error {
  return storeErrors.batchMalformed({ reason });
}
