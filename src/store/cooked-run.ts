// A run between its cooking and its `done`: many appends of one publisher as one item of their entry,
// where they stand as the appends they are. Whoever replays the entry sees no difference.
//
// What is applied, and shown to readers at the tail, are the bytes of the run itself, stream by stream
// in one piece: they belong to the store, and nobody changes them afterwards.

import { asBuffer, ByteSource, type ByteWriter, type CodedError } from "../base/index.ts";
import type { AppendRequest, AppendRun, AppendRunDone } from "./api.ts";
import type { Lts } from "./core/lts.ts";
import { writeLtsRecords } from "./core/lts-codec.ts";
import type { LtsRecord } from "./core/lts-trie.ts";
import { notedPlace, type Place } from "./core/place.ts";
import { flagsOf } from "./deliverable.ts";
import type { LiveOffers } from "./live-offers.ts";
import { logItemKind, namesBytesMax, runBodyFlags, topicBytesMax } from "./log-items.ts";
import type { Item } from "./machine.ts";
import type { Shard } from "./shard.ts";
import type { LogSlab } from "./slab/log-slab.ts";
import type { TtvRunSource } from "./types.ts";

const nothingLearned: readonly LtsRecord[] = [];

/** Most of one item, so that an entry has room for it beside others; a larger append goes alone. */
const itemAppendsMax = 256;
const itemBytesMax = 128 * 1024;
const utf8BytesMax = 3;
/** A note keeps its place beyond the bounds of the cache of places. */
const notedWordsMax = 8;

export type CookRunParts = {
  readonly run: AppendRun;
  /** What topics have their places in now. */
  readonly lts: () => Lts;
  readonly done: AppendRunDone;
};

/** Cooks all of it, in as many items as it takes. */
export function cookRun(shard: Shard, parts: CookRunParts): void {
  const places = new Array<Place | undefined>(parts.run.topics.length).fill(undefined);
  for (let from = 0; from < places.length; ) {
    const item = new CookedRun(parts, places, from);
    const refusal = shard.refusal ?? shard.sizeError(item.sizeBytes);
    if (refusal === undefined) {
      item.learn();
      shard.cook(item);
    } else {
      item.done(refusal);
    }
    from += item.count;
  }
}

export type CommittedRun = {
  readonly firstUs: number;
  readonly live: LiveOffers;
};

/** Where an append stands in its entry, up to its frame. Others of its stream differ in topic. */
type Head = {
  readonly place: Place;
  readonly from: number;
  readonly topicFrom: number;
  readonly topicTo: number;
  readonly to: number;
};

export class CookedRun implements Item {
  readonly kind = logItemKind.append;
  readonly count: number;
  readonly sizeBytes: number;
  readonly isEarly = true;
  readonly hasOwnBytes = true;
  readonly lts: Lts;
  readonly #run: AppendRun;
  readonly #flags: number;
  readonly #from: number;
  readonly #to: number;
  readonly #done: AppendRunDone;
  /** Of the whole run, like its topics; undefined before it is learned. */
  readonly #places: Array<Place | undefined>;
  #learned: Map<number, readonly LtsRecord[]> | undefined;
  #firstUs = 0;

  /** As many of the run as fit one item, from `from` on. */
  constructor(
    { run, lts: ltsNow, done }: CookRunParts,
    places: Array<Place | undefined>,
    from: number,
  ) {
    const lts = ltsNow();
    this.lts = lts;
    this.#done = done;
    this.#run = run;
    this.#from = from;
    this.#places = places;
    this.#flags = flagsOf({ form: run.form, qos: run.qos, retain: false });
    const { topics, starts } = run;
    const max = Math.min(topics.length, from + itemAppendsMax);
    const namesBytes = namesBytesMax(run.publisher);
    let sizeBytes = 0;
    let at = from;
    for (; at < max; at++) {
      const topic = topics[at] as string;
      const place = at > from && isSameTopic(run, at) ? places[at - 1] : placeOf(run, at, lts);
      const topicBytes = place === undefined ? topicBytesMax(topic) : topic.length * utf8BytesMax;
      const bytes = (starts[at + 1] as number) - (starts[at] as number) + topicBytes + namesBytes;
      if (at > from && sizeBytes + bytes > itemBytesMax) break;
      sizeBytes += bytes;
      places[at] = place;
    }
    this.sizeBytes = sizeBytes;
    this.#to = at;
    this.count = at - from;
  }

  /** Gives a place to each topic that is new. REQUIRES: it is cooked next. */
  learn(): void {
    const { topics } = this.#run;
    const places = this.#places;
    for (let at = this.#from; at < this.#to; at++) {
      if (places[at] !== undefined) continue;
      if (at > this.#from && topics[at] === topics[at - 1]) {
        places[at] = places[at - 1];
        continue;
      }
      const learned: LtsRecord[] = [];
      places[at] = this.lts.place(topics[at] as string, learned);
      if (learned.length === 0) continue;
      this.#learned ??= new Map();
      this.#learned.set(at, learned);
    }
  }

  /** Puts all of it into the slab, and before those who read there. REQUIRES: its trie is `lts`. */
  applyTo(slab: LogSlab, { firstUs, live }: CommittedRun): void {
    const { topics, publisher, bytes, starts } = this.#run;
    const places = this.#places;
    const run: TtvRunSource = {
      topics,
      places,
      publisher,
      flags: this.#flags,
      bytes: asBuffer(bytes),
      starts,
      firstUs: firstUs - this.#from,
    };
    for (const [at, learned] of this.#learned ?? []) slab.learn(learned, run.firstUs + at);
    for (let from = this.#from, to = from; from < this.#to; from = to) {
      const { stream } = places[from] as Place;
      for (to++; to < this.#to && places[to]?.stream === stream; to++);
      const span = { from, to };
      slab.appendRun(run, span);
      live.addRun(run, span, slab.generation);
    }
  }

  encode(writer: ByteWriter, timeUs: number): void {
    this.#firstUs = timeUs;
    const { bytes, starts, topics } = this.#run;
    const places = this.#places;
    const source = new ByteSource(bytes);
    let head: Head | undefined;
    for (let at = this.#from; at < this.#to; at++) {
      const place = places[at] as Place;
      if (place === head?.place) {
        writer.again(head.from, head.to);
      } else if (place.stream === head?.place.stream && !this.#learned?.has(at)) {
        writer.again(head.from, head.topicFrom).string(topics[at] as string);
        writer.again(head.topicTo, head.to);
      } else {
        head = this.#encodeHead(writer, at);
      }
      const from = starts[at] as number;
      const to = starts[at + 1] as number;
      writer.varint(to - from).rawFrom(source, from, to);
    }
  }

  /** All before the frame. Undefined where no later one begins with the same bytes. */
  #encodeHead(writer: ByteWriter, at: number): Head | undefined {
    const { topics, publisher } = this.#run;
    const place = this.#places[at] as Place;
    const learned = this.#learned?.get(at) ?? nothingLearned;
    const from = writer.length;
    // Their times follow each other.
    if (at > this.#from) writer.u8(this.kind).u8(1);
    writer.u8(runBodyFlags(learned));
    if (learned.length > 0) writeLtsRecords(writer, learned);
    const topicFrom = writer.varint(place.stream).length;
    const topicTo = writer.string(topics[at] as string).length;
    const to = writer.string(publisher).u8(this.#flags).u8(0).u8(0).length;
    const isUsual = at > this.#from && learned.length === 0;
    return isUsual ? { place, from, topicFrom, topicTo, to } : undefined;
  }

  done(error: CodedError | undefined): void {
    const { count } = this;
    const timeUs = error === undefined ? this.#firstUs : 0;
    this.#done(error, { from: this.#from, count, timeUs });
  }
}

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

/** The same as an append by itself. */
export function requestOf(run: AppendRun, index: number): AppendRequest {
  const { publisher, form, qos, topics, bytes, starts } = run;
  return {
    topic: topics[index] as string,
    publisher,
    form,
    qos,
    retain: false,
    expiryUs: 0,
    expiryOffset: 0,
    keep: true,
    evidence: undefined,
    frame: bytes.subarray(starts[index], starts[index + 1]),
  };
}
