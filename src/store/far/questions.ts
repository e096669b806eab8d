// What a node without a replica of a log shard asks one that has it (docs/formats/raft.md).
//
// Keeps: a question names commit times and nothing of a replica, so each of them gives the same answer,
// and one that is lost is asked anew of any. Bytes come from another process and are not trusted.

import { ByteReader, ByteWriter } from "../../base/index.ts";
import type { DeliverableTtv, MissedReport, ShardNumber, TtvRef, WriterStamp } from "../api.ts";
import { storeErrors } from "../errors.ts";
import type { Hold } from "../holds.ts";
import { decodeSparseBatch, encodeSparseBatch } from "../sparse/batch.ts";

export type PageFilter = { readonly filter: string; readonly startUs: number };

/** Each is answered once the replica has applied `atUs`. */
export type Question = { readonly atUs: number } & (
  | { readonly kind: "barrier" }
  /** All that is later than `atUs`, as soon as there is any; without `wantsTtvs` how far it goes. */
  | { readonly kind: "follow"; readonly wantsTtvs: boolean }
  /** The first of what matches above `afterUs`, up to `atUs`. */
  | { readonly kind: "page"; readonly afterUs: number; readonly filters: readonly PageFilter[] }
  | { readonly kind: "fetch"; readonly ref: Pick<TtvRef, "generation" | "stream"> }
  | { readonly kind: "taken"; readonly publisher: string; readonly incarnation: number }
  | { readonly kind: "result"; readonly stamp: WriterStamp }
  | { readonly kind: "facts" }
  | { readonly kind: "unreleased" }
);

/** TTVs in the order of their times: all that were asked for up to `throughUs`. */
export type Page = {
  readonly ttvs: readonly DeliverableTtv[];
  readonly throughUs: number;
  /** A page that has any has no TTVs. */
  readonly missed: readonly MissedReport[];
  /** False of a `follow` whose TTVs are not wanted, or not at hand any more. */
  readonly isWhole: boolean;
};

/** What operators and retention have to know of a shard that is elsewhere. */
export type ShardSummary = {
  /** The most that a reader can miss, were the shard to go now. */
  readonly ttvsMax: number;
  readonly sizeBytes: number;
  readonly holds: readonly Hold[];
};

/** Of the TTVs of a page; one may go over it. Heartbeats wait behind it. */
export const pageBytesMax = 256 * 1024;

/** What counts towards `pageBytesMax`. */
export function pageBytesOf({ frame, topic, publisher }: DeliverableTtv): number {
  return frame.length + topic.length + publisher.length;
}

/** Of the filters of a question: half of a frame between nodes. */
const filterBytesMax = 8 * 1024 * 1024;
/** Its length and its start. */
const filterOverheadBytes = 11;

/** A few that match all that these do, where they are too much for a question; else undefined. */
export function widenToFit(filters: readonly PageFilter[]): PageFilter[] | undefined {
  let sizeBytes = 0;
  for (const { filter } of filters) sizeBytes += Buffer.byteLength(filter) + filterOverheadBytes;
  if (sizeBytes <= filterBytesMax) return undefined;
  const starts = new Map<string, number>();
  for (const { filter, startUs } of filters) {
    // No wildcard matches a first level with a dollar.
    const wider = filter.startsWith("$") ? `${filter.split("/", 1)[0]}/#` : "#";
    starts.set(wider, Math.min(startUs, starts.get(wider) ?? startUs));
  }
  return Array.from(starts, ([filter, startUs]) => ({ filter, startUs }));
}

const kinds: readonly Question["kind"][] = [
  ...(["barrier", "follow", "page", "fetch"] as const),
  ...(["taken", "result", "facts", "unreleased"] as const),
];

export function encodeQuestion(question: Question): Buffer {
  const writer = new ByteWriter().u8(kinds.indexOf(question.kind)).varint(question.atUs);
  switch (question.kind) {
    case "follow":
      writer.u8(Number(question.wantsTtvs));
      break;
    case "page":
      writer.varint(question.afterUs).varint(question.filters.length);
      for (const { filter, startUs } of question.filters) writer.string(filter).varint(startUs);
      break;
    case "fetch":
      writer.varint(question.ref.generation).varint(question.ref.stream);
      break;
    case "taken":
      writer.string(question.publisher).varint(question.incarnation);
      break;
    case "result":
      writer.string(question.stamp.name).varint(question.stamp.epoch);
      writer.varint(question.stamp.sequence);
      break;
  }
  return writer.finish();
}

/** @throws STORE_BATCH_MALFORMED, BYTES_*. */
export function decodeQuestion(bytes: Uint8Array): Question {
  const reader = new ByteReader(bytes);
  const kind = kinds[reader.u8()];
  const atUs = reader.varint();
  switch (kind) {
    case undefined:
      throw storeErrors.batchMalformed({ reason: "a question of no known kind" });
    case "follow":
      return { kind, atUs, wantsTtvs: reader.u8() === 1 };
    case "page": {
      const afterUs = reader.varint();
      const filters = readList(reader, () => ({
        filter: reader.string(),
        startUs: reader.varint(),
      }));
      return { kind, atUs, afterUs, filters };
    }
    case "fetch":
      return { kind, atUs, ref: { generation: reader.varint(), stream: reader.varint() } };
    case "taken":
      return { kind, atUs, publisher: reader.string(), incarnation: reader.varint() };
    case "result": {
      const stamp = { name: reader.string(), epoch: reader.varint(), sequence: reader.varint() };
      return { kind, atUs, stamp };
    }
    default:
      return { kind, atUs };
  }
}

/** A sparse batch of one subscription without a list: who asks has the filters, and matches. */
export function encodePage(shard: ShardNumber, { ttvs, throughUs, missed, isWhole }: Page): Buffer {
  const positions = new Map([[shard, throughUs]]);
  const share = { id: 0, indexes: [], positions, missed, atTail: !isWhole };
  return encodeSparseBatch({ ttvs, subscriptions: [share] });
}

/** @throws STORE_BATCH_MALFORMED. */
export function decodePage(shard: ShardNumber, bytes: Uint8Array): Page {
  // Its frames are kept for a while.
  const { ttvs, subscriptions } = decodeSparseBatch(Buffer.from(bytes));
  const [share] = subscriptions;
  const throughUs = share?.positions.get(shard);
  if (share === undefined || throughUs === undefined) {
    throw storeErrors.batchMalformed({ reason: "a page without its end" });
  }
  return { ttvs, throughUs, missed: share.missed, isWhole: !share.atTail };
}

export function encodeNumbers(numbers: readonly number[]): Buffer {
  const writer = new ByteWriter().varint(numbers.length);
  for (const number of numbers) writer.varint(number);
  return writer.finish();
}

/** @throws BYTES_*. */
export function decodeNumbers(bytes: Uint8Array): number[] {
  const reader = new ByteReader(bytes);
  return readList(reader, () => reader.varint());
}

export function encodeSummary({ ttvsMax, sizeBytes, holds }: ShardSummary): Buffer {
  const writer = new ByteWriter().varint(ttvsMax).varint(sizeBytes).varint(holds.length);
  for (const { name, afterUs, lostTtvs } of holds) {
    writer.string(name).varint(afterUs).varint(lostTtvs);
  }
  return writer.finish();
}

/** @throws BYTES_*. */
export function decodeSummary(bytes: Uint8Array): ShardSummary {
  const reader = new ByteReader(bytes);
  const amount = { ttvsMax: reader.varint(), sizeBytes: reader.varint() };
  const hold = () => ({
    name: reader.string(),
    afterUs: reader.varint(),
    lostTtvs: reader.varint(),
  });
  return { ...amount, holds: readList(reader, hold) };
}

/** A count above what is there ends with the bytes. */
function readList<T>(reader: ByteReader, read: () => T): T[] {
  const list: T[] = [];
  for (let left = reader.varint(); left > 0; left--) list.push(read());
  return list;
}
