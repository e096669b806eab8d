// Items of a log shard's entries (docs/formats/entries.md).
//
// append: flags u8 | evidence? | writer? | learned? | stream, topic, publisher, TTV flags, expiry,
// expiry offset, frame? — the flags say which parts are there.

import { ByteReader, ByteSource, ByteWriter } from "../base/index.ts";
import type { AppendRequest, WriterStamp } from "./api.ts";
import { readLtsRecords, writeLtsRecords } from "./core/lts-codec.ts";
import type { LtsRecord } from "./core/lts-trie.ts";
import { type EntryNames, readPublisher, skipPublisher } from "./entry-names.ts";
import { type EvidenceItem, itemOf, readEvidence, writeEvidence } from "./evidence.ts";
import type { Ttv, TtvRunSource } from "./types.ts";
import { readStamp, writeStamp } from "./writers.ts";

export const logItemKind = {
  append: 1,
  release: 2,
  endEvidence: 3,
  openWriter: 4,
  rotate: 5,
  drop: 6,
  hold: 7,
  releaseHold: 8,
  closeWriter: 9,
  /** Of replicas alone, as the next. */
  stamped: 10,
  claim: 11,
} as const;

const hasEvidence = 1;
const hasWriter = 2;
const hasLearned = 4;
const hasBody = 8;
/** The body belongs to another database: its evidence says so. */
const isRouted = 16;

/** What `writeAppend` puts into an entry. */
export type AppendParts = {
  readonly request: AppendRequest;
  readonly flags: number;
  readonly stream: number;
  readonly learned: readonly LtsRecord[];
};

export type AppendItem = {
  readonly evidence: EvidenceItem | undefined;
  readonly writer: WriterStamp | undefined;
  readonly learned: readonly LtsRecord[];
  readonly stream: number;
  /** Undefined when only the evidence was kept. */
  readonly ttv: Ttv | undefined;
};

const nothingLearned: readonly LtsRecord[] = [];

/** Flags, numbers and lengths of an item, with room to spare. */
const itemOverheadBytes = 128;
const utf8BytesMax = 3;
/** A learned level is an edge of 10 bytes and its word. */
const levelBytes = 16;

/** At least what `writeAppend` writes for it; learned records are part of it. */
export function appendBytesMax({ frame, topic, publisher, writer }: AppendRequest): number {
  const names = (publisher.length * 2 + (writer?.name.length ?? 0)) * utf8BytesMax;
  return frame.length + names + topicBytesMax(topic) + itemOverheadBytes;
}

/** A topic, and what may be learned of it. */
export function topicBytesMax(topic: string): number {
  let levels = 1;
  for (let at = topic.indexOf("/"); at >= 0; at = topic.indexOf("/", at + 1)) levels++;
  return 2 * topic.length * utf8BytesMax + levels * levelBytes;
}

/** At least what an item of one name and some numbers takes. */
export function namesBytesMax(name: string): number {
  return name.length * utf8BytesMax + itemOverheadBytes;
}

export function learnedBytesMax(records: readonly LtsRecord[]): number {
  let sizeBytes = itemOverheadBytes;
  for (const record of records) {
    sizeBytes += levelBytes + (record.kind === "edge" ? record.word.length * utf8BytesMax : 0);
  }
  return sizeBytes;
}

export function writeAppend(writer: ByteWriter, cooked: AppendParts, names: EntryNames): void {
  const { request, learned } = cooked;
  const { evidence, publisher } = request;
  writer.u8(
    (evidence === undefined ? 0 : hasEvidence) |
      (request.writer === undefined ? 0 : hasWriter) |
      (learned.length === 0 ? 0 : hasLearned) |
      (request.keep ? hasBody : 0) |
      (evidence?.routed === true ? isRouted : 0),
  );
  if (evidence !== undefined) writeEvidence(writer, itemOf(publisher, evidence), names);
  if (request.writer !== undefined) writeStamp(writer, request.writer);
  if (learned.length > 0) writeLtsRecords(writer, learned);
  if (!request.keep) return;
  writer.varint(cooked.stream).string(request.topic);
  names.write(writer, publisher).u8(cooked.flags);
  writer.varint(request.expiryUs).varint(request.expiryOffset).bytes(request.frame);
}

/** Of an append of a run, what stands before its stream. */
export function beginRunAppend(
  writer: ByteWriter,
  names: EntryNames,
  evidence: EvidenceItem | undefined,
  stamp: WriterStamp | undefined,
  learned: readonly LtsRecord[],
): void {
  writer.u8(
    hasBody |
      (evidence === undefined ? 0 : hasEvidence) |
      (stamp === undefined ? 0 : hasWriter) |
      (learned.length === 0 ? 0 : hasLearned),
  );
  if (evidence !== undefined) writeEvidence(writer, evidence, names);
  if (stamp !== undefined) writeStamp(writer, stamp);
  if (learned.length > 0) writeLtsRecords(writer, learned);
}

export function readAppend(reader: ByteReader, timeUs: number): AppendItem {
  const flags = reader.u8();
  const taken = (flags & hasEvidence) === 0 ? undefined : readEvidence(reader);
  const evidence =
    taken !== undefined && (flags & isRouted) !== 0 ? { ...taken, routed: true } : taken;
  const writer = (flags & hasWriter) === 0 ? undefined : readStamp(reader);
  const learned = (flags & hasLearned) === 0 ? nothingLearned : readLtsRecords(reader);
  if ((flags & hasBody) === 0) return { evidence, writer, learned, stream: 0, ttv: undefined };
  const stream = reader.varint();
  const topic = reader.string();
  const publisher = readPublisher(reader);
  const ttv: Ttv = {
    topic,
    timeUs,
    publisher,
    flags: reader.u8(),
    expiryUs: reader.varint(),
    expiryOffset: reader.varint(),
    frame: reader.bytes(),
  };
  return { evidence, writer, learned, stream, ttv };
}

/** Appends as a run has them, with the stream of each; its frames are a copy. */
export type ReadRun = Omit<TtvRunSource, "places" | "firstUs" | "expiry"> & {
  readonly streams: readonly number[];
  /** Of the last. */
  readonly writer: WriterStamp | undefined;
};

/**
 * Reads the append at `body` with those that follow it by a microsecond each, and differ from it in
 * topic and frame alone: none brings evidence, an expiry or anything learned, and none but the last a
 * stamp. Undefined where these are less than two: `body` has not moved then.
 */
export function readAppendRun(body: ByteReader, countMax: number): ReadRun | undefined {
  const entry = body.source;
  if (entry[body.offset] !== hasBody) return undefined;
  const ahead = new ByteReader(entry, body.offset + 1);
  const first = locateAppend(ahead);
  if (first === undefined) return undefined;
  const located = [first];
  let writer: WriterStamp | undefined;
  while (writer === undefined && located.length < countMax && continuesRun(entry, ahead.offset)) {
    ahead.skip(2);
    const stamp = ahead.u8() === hasBody ? undefined : readStamp(ahead);
    const next = locateAppend(ahead);
    if (next === undefined || !areEqual(entry, first.topicTo, next.topicTo, first.originBytes))
      break;
    located.push(next);
    writer = stamp;
  }
  if (located.length < 2) return undefined;
  body.skip((located.at(-1) as Located).frameTo - body.offset);
  return gatherRun(entry, located, writer);
}

/** Offsets in the entry. Behind the topic stands its origin: the publisher and the TTV's flags. */
type Located = {
  readonly stream: number;
  readonly topicFrom: number;
  readonly topicTo: number;
  readonly originBytes: number;
  readonly frameFrom: number;
  readonly frameTo: number;
};

function continuesRun(entry: Buffer, at: number): boolean {
  if (entry[at] !== logItemKind.append || entry[at + 1] !== 1) return false;
  return entry[at + 2] === hasBody || entry[at + 2] === (hasBody | hasWriter);
}

/** From its stream on. Undefined for one that expires. */
function locateAppend(reader: ByteReader): Located | undefined {
  const stream = reader.varint();
  const topicBytes = reader.varint();
  const topicFrom = reader.offset;
  reader.skip(topicBytes);
  const topicTo = reader.offset;
  skipPublisher(reader);
  reader.skip(1);
  const originBytes = reader.offset - topicTo;
  if (reader.varint() !== 0 || reader.varint() !== 0) return undefined;
  const frameBytes = reader.varint();
  const frameFrom = reader.offset;
  reader.skip(frameBytes);
  return { stream, topicFrom, topicTo, originBytes, frameFrom, frameTo: reader.offset };
}

function gatherRun(entry: Buffer, located: Located[], writer: WriterStamp | undefined): ReadRun {
  const sizeBytes = located.reduce((sum, one) => sum + one.frameTo - one.frameFrom, 0);
  const [source, frames] = [new ByteSource(entry), new ByteWriter(sizeBytes)];
  const [topics, streams, starts] = [[] as string[], [] as number[], [0]];
  let [topic, lastFrom, lastBytes] = ["", 0, 0];
  for (const { stream, topicFrom, topicTo, frameFrom, frameTo } of located) {
    if (topicTo - topicFrom !== lastBytes || !areEqual(entry, lastFrom, topicFrom, lastBytes)) {
      topic = entry.toString("utf8", topicFrom, topicTo);
      lastFrom = topicFrom;
      lastBytes = topicTo - topicFrom;
    }
    topics.push(topic);
    streams.push(stream);
    starts.push(frames.rawFrom(source, frameFrom, frameTo).length);
  }
  const origin = new ByteReader(entry, (located[0] as Located).topicTo);
  const [publisher, flags] = [readPublisher(origin), origin.u8()];
  return { topics, streams, publisher, flags, bytes: frames.finish(), starts, writer };
}

/** From the end: that is where names mostly differ. */
function areEqual(bytes: Buffer, one: number, other: number, sizeBytes: number): boolean {
  for (let at = sizeBytes - 1; at >= 0; at--)
    if (bytes[one + at] !== bytes[other + at]) return false;
  return true;
}

/** Goes to the end of an item other than an append. False when its kind is not known. */
export function skipItem(kind: number, reader: ByteReader): boolean {
  switch (kind) {
    case logItemKind.release:
      readEvidence(reader);
      return true;
    case logItemKind.endEvidence:
      reader.string();
      reader.u64();
      for (let left = reader.varint(); left > 0; left--) reader.u16();
      return true;
    case logItemKind.openWriter:
    case logItemKind.releaseHold:
      reader.string();
      return true;
    case logItemKind.rotate:
      reader.u32();
      readLtsRecords(reader);
      return true;
    case logItemKind.drop:
      for (let left = reader.varint(); left > 0; left--) reader.u32();
      return true;
    case logItemKind.hold:
      reader.string();
      reader.u64();
      return true;
    default:
      return false;
  }
}
