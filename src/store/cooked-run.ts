// A run between its cooking and its `done`: many appends of one publisher as one item of their entry,
// where they stand as the appends they are. Whoever replays the entry sees no difference.
//
// What is applied, and shown to readers at the tail, are the bytes of the run itself: they
// belong to the store, and nobody changes them afterwards.
// Releases of many packet ids are one item in the same way.

import {
  asBuffer,
  assert,
  assertPresent,
  ByteSource,
  type ByteWriter,
  type CodedError,
} from "../base/index.ts";
import type {
  AppendDone,
  AppendRequest,
  AppendRun,
  AppendRunDone,
  RunEvidence,
  WriterStamp,
} from "./api.ts";
import type { CookingReign } from "./cooked-append.ts";
import type { Lts } from "./core/lts.ts";
import type { LtsRecord } from "./core/lts-trie.ts";
import { notedPlace, type Place } from "./core/place.ts";
import { flagsOf } from "./deliverable.ts";
import type { EntryNames } from "./entry-names.ts";
import { type EvidenceItem, itemAt, writeEvidence } from "./evidence.ts";
import { beginRunAppend, logItemKind, namesBytesMax, topicBytesMax } from "./log-items.ts";
import type { Item } from "./machine.ts";
import type { Shard } from "./shard.ts";
import type { RunSpan, TtvRunSource } from "./types.ts";

const nothingLearned: readonly LtsRecord[] = [];
const noEvidence: readonly EvidenceItem[] = [];
/** Only a repeat waits. */
const nobody = (): void => undefined;

/** Most of one item, and of a run that nodes send each other: frozen with version 5 of a cluster. */
export const runAppendsMax = 256;
/** So that an entry has room for an item beside others; a larger append goes alone. */
const itemBytesMax = 128 * 1024;
const utf8BytesMax = 3;
const packetIdBytes = 2;
/** A note keeps its place beyond the bounds of the cache of places. */
const notedWordsMax = 8;

export type CookRunParts = {
  readonly run: AppendRun;
  /** What topics have their places in now. */
  readonly lts: () => Lts;
  readonly done: AppendRunDone;
  /** Goes with the last append. */
  readonly writer: WriterStamp | undefined;
  readonly reign: CookingReign;
};

/** Cooks all of it, in as many items as it takes. REQUIRES: its ids are new, if it has any. */
export function cookRun(shard: Shard, parts: CookRunParts): void {
  const places = new Array<Place | undefined>(parts.run.topics.length).fill(undefined);
  for (let from = 0; from < places.length;) {
    const item = new CookedRun(parts, places, from);
    const refusal = shard.refusal ?? shard.sizeError(item.sizeBytes + item.lts.patternBytesMax);
    if (refusal === undefined) {
      item.learn();
      item.take();
      shard.cook(item);
    } else {
      item.done(refusal);
    }
    from += item.count;
  }
}

/** Where an append stands in its entry, up to frame or expiry. Its like differ in id and topic. */
type Head = {
  readonly place: Place;
  readonly from: number;
  /** Behind the packet id, where there is one. */
  readonly streamFrom: number;
  readonly topicFrom: number;
  readonly topicTo: number;
  readonly to: number;
};

export class CookedRun implements Item, RunSpan {
  readonly kind = logItemKind.append;
  readonly count: number;
  readonly sizeBytes: number;
  readonly isEarly = true;
  readonly hasOwnBytes = true;
  readonly lts: Lts;
  readonly from: number;
  readonly to: number;
  readonly writer: WriterStamp | undefined;
  /** By the append that brings it. */
  learned: Map<number, readonly LtsRecord[]> | undefined;
  /** Of its appends, from when they are taken, if they have any. */
  evidence: readonly EvidenceItem[] = noEvidence;
  readonly #reign: CookingReign;
  readonly #run: AppendRun;
  readonly #flags: number;
  readonly #done: AppendRunDone;
  /** Of the whole run, like its topics; undefined before it is learned. */
  readonly #places: Array<Place | undefined>;
  #firstUs = 0;

  /** As many of the run as fit one item, from `from` on. */
  constructor(
    { run, lts: ltsNow, done, writer, reign }: CookRunParts,
    places: Array<Place | undefined>,
    from: number,
  ) {
    const lts = ltsNow();
    this.lts = lts;
    this.#done = done;
    this.#reign = reign;
    this.writer = writer;
    this.#run = run;
    this.from = from;
    this.#places = places;
    this.#flags = flagsOf({ form: run.form, qos: run.qos, retain: false });
    const { topics, starts } = run;
    const max = Math.min(topics.length, from + runAppendsMax);
    const namesBytes = namesBytesMax(run.publisher) * (run.evidence === undefined ? 1 : 2);
    let sizeBytes = 0;
    let at = from;
    for (; at < max; at++) {
      const topic = topics[at] as string;
      const place = at > from && isSameTopic(run, at) ? places[at - 1] : placeOf(run, at, lts);
      const topicBytes = place === undefined ? topicBytesMax(topic) : topic.length * utf8BytesMax;
      const bytes = (starts[at + 1] as number) - (starts[at] as number) + topicBytes + namesBytes;
      // One with a stamp has been cut by who has sent it.
      if (at > from && sizeBytes + bytes > itemBytesMax && writer === undefined) break;
      sizeBytes += bytes;
      places[at] = place;
    }
    assert(writer === undefined || at === topics.length, "a run with a stamp is one item");
    this.sizeBytes = sizeBytes + (writer === undefined ? 0 : namesBytesMax(writer.name));
    this.to = at;
    this.count = at - from;
  }

  /** Gives a place to each topic that is new. REQUIRES: it is cooked next. */
  learn(): void {
    const { topics } = this.#run;
    const places = this.#places;
    for (let at = this.from; at < this.to; at++) {
      if (places[at] !== undefined) continue;
      if (at > this.from && topics[at] === topics[at - 1]) {
        places[at] = places[at - 1];
        continue;
      }
      const learned: LtsRecord[] = [];
      places[at] = this.lts.place(topics[at] as string, learned);
      if (learned.length === 0) continue;
      this.learned ??= new Map();
      this.learned.set(at, learned);
    }
  }

  /** Takes its packet ids. REQUIRES: as `learn`. */
  take(): void {
    const { publisher, evidence } = this.#run;
    if (evidence === undefined) return;
    const packetIds = evidence.packetIds.slice(this.from, this.to);
    this.evidence = packetIds.map((packetId) => itemAt(publisher, evidence, packetId));
    const table = assertPresent(this.#reign.evidence(), "who cooks reigns");
    for (const item of this.evidence) assert(table.decide(item, nobody) === "new", "ids are new");
  }

  /** The whole run, of which it is a span. */
  sourceAt(timeUs: number): TtvRunSource {
    const { topics, publisher, bytes, starts, expiry } = this.#run;
    const [places, flags, firstUs] = [this.#places, this.#flags, timeUs - this.from];
    return { topics, places, publisher, flags, bytes: asBuffer(bytes), starts, firstUs, expiry };
  }

  encode(writer: ByteWriter, timeUs: number, names: EntryNames): void {
    this.#firstUs = timeUs;
    const { bytes, starts, topics, expiry } = this.#run;
    const places = this.#places;
    const source = new ByteSource(bytes);
    const stampedAt = this.writer === undefined ? -1 : this.to - 1;
    let head: Head | undefined;
    for (let at = this.from; at < this.to; at++) {
      const place = places[at] as Place;
      if (at === stampedAt) {
        this.#encodeHead(writer, names, at, this.writer);
      } else if (place === head?.place) {
        writer.again(this.#beginLike(writer, head, at), head.to);
      } else if (place.stream === head?.place.stream && !this.learned?.has(at)) {
        writer.again(this.#beginLike(writer, head, at), head.topicFrom);
        writer.string(topics[at] as string).again(head.topicTo, head.to);
      } else {
        head = this.#encodeHead(writer, names, at, undefined);
      }
      if (expiry !== undefined) {
        writer.varint(expiry.timesUs[at] as number).varint(expiry.offsets[at] as number);
      }
      const from = starts[at] as number;
      const to = starts[at + 1] as number;
      writer.varint(to - from).rawFrom(source, from, to);
    }
  }

  /** Writes the head as far as the packet id, if it has one; returns where the rest begins. */
  #beginLike(writer: ByteWriter, { from, streamFrom }: Head, at: number): number {
    const packetId = this.#run.evidence?.packetIds[at];
    if (packetId === undefined) return from;
    writer.again(from, streamFrom - packetIdBytes).u16(packetId);
    return streamFrom;
  }

  /** Undefined where no later one begins with the same bytes. */
  #encodeHead(
    writer: ByteWriter,
    names: EntryNames,
    at: number,
    stamp: WriterStamp | undefined,
  ): Head | undefined {
    const { topics, publisher, expiry } = this.#run;
    const place = this.#places[at] as Place;
    const learned = this.learned?.get(at) ?? nothingLearned;
    const from = writer.length;
    // Their times follow each other.
    if (at > this.from) writer.u8(this.kind).u8(1);
    beginRunAppend(writer, names, this.evidence[at - this.from], stamp, learned);
    const streamFrom = writer.length;
    const topicFrom = writer.varint(place.stream).length;
    const topicTo = writer.string(topics[at] as string).length;
    names.write(writer, publisher).u8(this.#flags);
    const to = (expiry === undefined ? writer.u8(0).u8(0) : writer).length;
    const isUsual = at > this.from && learned.length === 0;
    return isUsual ? { place, from, streamFrom, topicFrom, topicTo, to } : undefined;
  }

  done(error: CodedError | undefined): void {
    const { count } = this;
    if (error !== undefined) {
      for (const item of this.evidence) this.#reign.evidence()?.refuseTaken(item, error);
    }
    const timeUs = error === undefined ? this.#firstUs : 0;
    this.#done(error, { from: this.from, count, timeUs });
  }
}

/** Of one owner. In their entry they stand as the releases they are. */
export class CookedReleases implements Item {
  readonly kind = logItemKind.release;
  readonly hasOwnBytes = true;
  readonly count: number;
  readonly sizeBytes: number;
  readonly evidence: readonly EvidenceItem[];
  readonly #reign: CookingReign;
  readonly #done: (error: CodedError | undefined) => void;

  /** As `EvidenceFace.releaseRun`. */
  static cook(shard: Shard, parts: ReleaseRunParts): boolean {
    const table = parts.reign.evidence();
    const item = new CookedReleases(parts);
    // Not `itemBytesMax`: a long name counts in `sizeBytes` for each, and is written once.
    if (item.count === 0 || item.count > runAppendsMax) return false;
    if ((shard.refusal ?? shard.sizeError(item.sizeBytes)) !== undefined) return false;
    if (!table?.areTaken(parts.publisher, parts.evidence)) return false;
    for (const one of item.evidence) table.decideRelease(one, nobody);
    shard.cook(item);
    return true;
  }

  private constructor({ publisher, evidence, reign, done }: ReleaseRunParts) {
    this.evidence = evidence.packetIds.map((packetId) => itemAt(publisher, evidence, packetId));
    this.count = this.evidence.length;
    this.sizeBytes = this.count * namesBytesMax(publisher);
    this.#reign = reign;
    this.#done = done;
  }

  encode(writer: ByteWriter, _: number, names: EntryNames): void {
    const { evidence } = this;
    writeEvidence(writer, evidence[0] as EvidenceItem, names);
    if (evidence.length === 1) return;
    // The rest are like the second: the first may spell out a name that they refer to.
    const from = writer.u8(this.kind).u8(1).length;
    writeEvidence(writer, evidence[1] as EvidenceItem, names);
    const idFrom = writer.length - packetIdBytes;
    for (let at = 2; at < evidence.length; at++) {
      const { packetId } = evidence[at] as EvidenceItem;
      writer.u8(this.kind).u8(1).again(from, idFrom).u16(packetId);
    }
  }

  done(error: CodedError | undefined): void {
    if (error !== undefined) {
      for (const item of this.evidence) this.#reign.evidence()?.refuseReleased(item, error);
    }
    this.#done(error);
  }
}

type ReleaseRunParts = {
  readonly publisher: string;
  readonly evidence: RunEvidence;
  readonly reign: CookingReign;
  readonly done: (error: CodedError | undefined) => void;
};

/** Objects are compared where there are any: texts that differ are compared letter by letter. */
function isSameTopic({ topics, noted }: AppendRun, at: number): boolean {
  return noted === undefined ? topics[at] === topics[at - 1] : noted[at] === noted[at - 1];
}

/** Undefined where the topic has yet to be learned. */
function placeOf({ topics, noted }: AppendRun, at: number, lts: Lts): Place | undefined {
  const topic = noted?.[at];
  if (topic === undefined) return lts.lookup(topics[at] as string);
  const known = notedPlace(topic);
  if (known !== undefined && lts.isCurrent(known)) return known;
  const place = lts.lookup(topic.text);
  const isSmall = place?.words !== undefined && place.words.length <= notedWordsMax;
  topic.note = isSmall ? place : undefined;
  return place;
}

/** Some appends of a run, as a run; `from`: where they begin in the whole. */
export type RunPiece = {
  readonly from: number;
  readonly run: AppendRun;
  readonly bytesMax: number;
};

/** In pieces of one item each, whatever has to be learned, in its bytes. REQUIRES: no expiry. */
export function cutRun(run: AppendRun): RunPiece[] {
  const { publisher, form, qos, bytes } = run;
  assert(run.expiry === undefined, "a piece has no place for expiries");
  const pieces: RunPiece[] = [];
  for (let from = 0; from < run.topics.length;) {
    const { to, bytesMax } = measure(run, from, itemBytesMax);
    if (to - from === run.topics.length) return [{ from, run, bytesMax }];
    const [topics, starts] = [run.topics.slice(from, to), run.starts.slice(from, to + 1)];
    pieces.push({ from, run: { publisher, form, qos, topics, bytes, starts }, bytesMax });
    from = to;
  }
  return pieces;
}

/** At least what it takes as one item. REQUIRES: at most `runAppendsMax`. */
export function runBytesMax(run: AppendRun): number {
  return measure(run, 0, Number.POSITIVE_INFINITY).bytesMax;
}

/** How far it goes within the limit, whatever has to be learned, and at least what that takes. */
function measure(run: AppendRun, from: number, limitBytes: number) {
  const { topics, starts, publisher } = run;
  const max = Math.min(topics.length, from + runAppendsMax);
  let [to, headBytes, bytesMax] = [from, 0, 0];
  for (; to < max; to++) {
    if (to === from || !isSameTopic(run, to)) {
      headBytes = topicBytesMax(topics[to] as string) + namesBytesMax(publisher);
    }
    const bytes = (starts[to + 1] as number) - (starts[to] as number) + headBytes;
    if (to > from && bytesMax + bytes > limitBytes) break;
    bytesMax += bytes;
  }
  return { to, bytesMax };
}

/** One by one. Behind one that finds a queue full none is tried: a smaller one would overtake it. */
export function appendEach(
  run: AppendRun,
  target: { append(request: AppendRequest, done: AppendDone): void },
  done: AppendRunDone,
): void {
  const { length } = run.topics;
  let full: CodedError | undefined;
  for (let from = 0; from < length; from++) {
    if (full !== undefined) return done(full, { from, count: length - from, timeUs: 0 });
    target.append(requestOf(run, from), (error, outcome) => {
      if (error?.code === "STORE_LIMIT_REACHED") full = error;
      done(error, { from, count: 1, timeUs: outcome?.kind === "stored" ? outcome.timeUs : 0 });
    });
  }
}

function requestOf(run: AppendRun, index: number): AppendRequest {
  const { publisher, form, qos, topics, bytes, starts, expiry, evidence } = run;
  return {
    topic: topics[index] as string,
    publisher,
    form,
    qos,
    retain: false,
    expiryUs: expiry?.timesUs[index] ?? 0,
    expiryOffset: expiry?.offsets[index] ?? 0,
    keep: true,
    evidence: evidence && itemAt(publisher, evidence, evidence.packetIds[index] as number),
    frame: bytes.subarray(starts[index], starts[index + 1]),
  };
}
