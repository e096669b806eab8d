// The open block of a stream: committed TTVs in memory, for which the log is the durability.
//
// It takes TTVs in time order, copies their frames into memory of its own, and is a `TtvBatch` at any
// moment. Full at 256 TTVs, 64 KiB of frames or 4 MiB of names; one larger frame fills a block
// alone. When it is full, or at a checkpoint, it is sealed: from then on it never changes, and is
// read like any other block until its bytes are on disk and after. One that no reader was given
// then leaves its memory.

import { assert, SlimMap, viewOf } from "../../base/index.ts";
import { rememberedTopicMax } from "../../topic/index.ts";
import { countAsShared, nextNumber, type Place, textsBytes } from "../core/place.ts";
import { type ResidualPattern, residualMatches } from "../core/structure.ts";
import { sourceOf, type Ttv, type TtvRunSource, type TtvSource } from "../types.ts";
import type { TtvBatch } from "./ttv-view.ts";

export type OpenBlockSettings = {
  /** TTVs after which a block is full. Fewer than 16 cost more than a key per message. */
  readonly ttvsMax: number;
  /** Bytes of frames after which a block is full. */
  readonly bytesMax: number;
};

export const openBlockSettingsDefault: OpenBlockSettings = { ttvsMax: 256, bytesMax: 64 * 1024 };

const ttvsInitial = 16;
const framesInitialBytes = 4096;
/** Typed tables: time 8, expiry 8, start 4, expiry offset 4, ids 2 + 2, flags 1. */
const rowBytes = 29;
/** Estimate of a dictionary entry: map slot, array slot, string head. */
const entryBytes = 96;
/** Only very long topics or client ids reach it. A block must fit what carries it to a node. */
const dictionaryBytesMax = 4 * 1024 * 1024;

/** What a block is likely to hold, so that its memory need not grow: mostly what the last one held. */
export type OpenBlockHint = { readonly ttvs: number; readonly framesBytes: number };

/** What a block has left. `view` is of `frames`. */
export type BlockMemory = { readonly frames: Buffer; readonly view: DataView; readonly rows: Rows };

const firstHint: OpenBlockHint = { ttvs: ttvsInitial, framesBytes: framesInitialBytes };
const noMemory = allocate({ ttvs: 0, framesBytes: 0 });

export class OpenBlock implements TtvBatch {
  readonly #settings: OpenBlockSettings;
  readonly #topics = new SlimMap<string, number>();
  /** By topic id. */
  readonly #listed: Array<Pick<Place, "varying">> = [];
  /** All of those are places, whose words are of one table. */
  #arePlaces = true;
  readonly #number = nextNumber();
  readonly #publisherIds = new SlimMap<string, number>();
  readonly #publishers: string[] = [];
  #count = 0;
  #sealed = false;
  #isShared = false;
  /** Its slab has let it go: only readers keep it alive. */
  isWritten = false;
  #dictionaryBytes = 0;
  #frames: Buffer;
  /** Of the same memory. */
  #view: DataView;
  #rows: Rows;

  /** The last of `spares` is taken out, where it is of about the size. */
  constructor(settings = openBlockSettingsDefault, hint = firstHint, spares: BlockMemory[] = []) {
    this.#settings = settings;
    const spare = suits(spares.at(-1), hint) ? spares.pop() : undefined;
    const { frames, view, rows } = spare ?? allocate(withRoom(hint, settings));
    this.#frames = frames;
    this.#view = view;
    this.#rows = rows;
  }

  /** For the next block of its stream. A frame that fills a block alone says nothing about that. */
  get hint(): OpenBlockHint {
    const { count, framesBytes } = this;
    return framesBytes > this.#settings.bytesMax ? firstHint : { ttvs: count, framesBytes };
  }

  get count(): number {
    return this.#count;
  }

  get topicCount(): number {
    return this.#listed.length;
  }

  get publisherCount(): number {
    return this.#publishers.length;
  }

  get isSealed(): boolean {
    return this.#sealed;
  }

  get places(): readonly Place[] | undefined {
    return this.#arePlaces ? (this.#listed as Place[]) : undefined;
  }

  /** Bytes of frames held. */
  get framesBytes(): number {
    return this.#rows.starts[this.#count] as number;
  }

  /** Memory held, for the write buffer of the group; changes with `append` only. */
  get memoryBytes(): number {
    return this.#frames.length + rowBytes * this.#rows.times.length + this.#dictionaryBytes;
  }

  get isFull(): boolean {
    const { ttvsMax, bytesMax } = this.#settings;
    if (this.#dictionaryBytes >= dictionaryBytesMax) return true;
    return this.#count >= ttvsMax || this.framesBytes >= bytesMax;
  }

  /** False when the block should be sealed before a frame of this size is added. */
  fits(frameBytes: number): boolean {
    if (this.#sealed || this.isFull) return false;
    return this.#count === 0 || this.framesBytes + frameBytes <= this.#settings.bytesMax;
  }

  /**
   * Adds a TTV; its frame is copied. `varying` is what its place says, and is kept.
   * REQUIRES: not sealed; its time is above all times here.
   */
  append(ttv: Ttv, varying: readonly string[]): void {
    this.#add(sourceOf(ttv), this.#topicIdFor(ttv.topic, varying));
  }

  /** The same for a frame among other bytes, of a topic whose place is known. */
  appendAt(ttv: TtvSource, place: Place): void {
    this.#add(ttv, this.#topicIdAt(ttv.topic, place));
  }

  /** How many of a run, from `from` on and before `to`, go in before the block should be sealed. */
  roomFor({ starts }: TtvRunSource, from: number, to: number): number {
    const { ttvsMax, bytesMax } = this.#settings;
    if (this.#sealed) return 0;
    let at = from;
    let bytes = this.framesBytes;
    for (let count = this.#count; at < to && count < ttvsMax && bytes < bytesMax; at++, count++) {
      const size = (starts[at + 1] as number) - (starts[at] as number);
      if (count > 0 && bytes + size > bytesMax) break;
      bytes += size;
    }
    return at - from;
  }

  /** `appendAt` for those of a run from `from` on and before `to`. REQUIRES: there is room for them. */
  appendRun(run: TtvRunSource, from: number, to: number): void {
    const publisherId = this.#publisherIdFor(run.publisher);
    const first = this.#count;
    const firstUs = run.firstUs + from;
    assert(!this.#sealed, "a sealed block takes no more TTVs");
    assert(first === 0 || firstUs > this.timeUs(first - 1), "times in a block grow strictly");
    while (first + to - from > this.#rows.times.length) this.#growTables();
    const { bytes, starts, topics, places, expiry } = run;
    const begin = starts[from] as number;
    const start = this.framesBytes;
    const shift = start - begin;
    const end = (starts[to] as number) + shift;
    if (end > this.#frames.length) this.#growFrames(end);
    bytes.copy(this.#frames, start, begin, starts[to]);
    const rows = this.#rows;
    for (let at = from, index = first; at < to; at++, index++) {
      rows.starts[index + 1] = (starts[at + 1] as number) + shift;
      rows.times[index] = run.firstUs + at;
      rows.flags[index] = run.flags;
      rows.topicIds[index] = this.#topicIdAt(topics[at] as string, places[at] as Place);
      rows.publisherIds[index] = publisherId;
      if (expiry === undefined) continue;
      rows.expiries[index] = expiry.timesUs[at] as number;
      rows.expiryOffsets[index] = expiry.offsets[at] as number;
    }
    this.#count = first + to - from;
  }

  #add(ttv: TtvSource, topicId: number): void {
    const index = this.#count;
    const { timeUs, from, to } = ttv;
    assert(!this.#sealed, "a sealed block takes no more TTVs");
    assert(index === 0 || timeUs > this.timeUs(index - 1), "times in a block grow strictly");
    if (index === this.#rows.times.length) this.#growTables();
    const start = this.framesBytes;
    const end = start + to - from;
    if (end > this.#frames.length) this.#growFrames(end);
    ttv.bytes.copy(from, to, this.#frames, this.#view, start);
    this.#rows.starts[index + 1] = end;
    this.#rows.times[index] = timeUs;
    this.#rows.flags[index] = ttv.flags;
    this.#rows.expiries[index] = ttv.expiryUs;
    this.#rows.expiryOffsets[index] = ttv.expiryOffset;
    this.#rows.topicIds[index] = topicId;
    this.#rows.publisherIds[index] = this.#publisherIdFor(ttv.publisher);
    this.#count = index + 1;
  }

  /** No append after this. Sealing twice is the same. REQUIRES: at least one TTV. */
  seal(): void {
    assert(this.#count > 0, "an empty block is not sealed");
    this.#sealed = true;
  }

  /** For a reader, who may keep it, and views of it, for ever. */
  share(): TtvBatch {
    this.#isShared = true;
    return this;
  }

  /** It is written: gives its memory up and is empty, unless it was shared or has a huge frame. */
  vacate(): BlockMemory | undefined {
    this.isWritten = true;
    if (this.#isShared || this.framesBytes > this.#settings.bytesMax) return undefined;
    const memory = { frames: this.#frames, view: this.#view, rows: this.#rows };
    // Runs that never expire leave these as they find them.
    memory.rows.expiries.fill(0);
    memory.rows.expiryOffsets.fill(0);
    ({ frames: this.#frames, view: this.#view, rows: this.#rows } = noMemory);
    this.#count = 0;
    return memory;
  }

  timeUs(index: number): number {
    return this.#rows.times[index] as number;
  }

  flags(index: number): number {
    return this.#rows.flags[index] as number;
  }

  topicId(index: number): number {
    return this.#rows.topicIds[index] as number;
  }

  publisherId(index: number): number {
    return this.#rows.publisherIds[index] as number;
  }

  expiryUs(index: number): number {
    return this.#rows.expiries[index] as number;
  }

  expiryOffset(index: number): number {
    return this.#rows.expiryOffsets[index] as number;
  }

  frameStart(index: number): number {
    return this.#rows.starts[index] as number;
  }

  frames(): Buffer {
    return this.#frames.subarray(0, this.framesBytes);
  }

  frame(index: number): Buffer {
    return this.#frames.subarray(this.frameStart(index), this.frameStart(index + 1));
  }

  varying(topicId: number): readonly string[] {
    return (this.#listed[topicId] as Place).varying;
  }

  publisher(publisherId: number): string {
    return this.#publishers[publisherId] as string;
  }

  matchVarying(pattern: ResidualPattern): number[] {
    const match: number[] = [];
    for (let id = 0; id < this.topicCount; id++) {
      if (residualMatches(pattern, this.varying(id))) match.push(id);
    }
    return match;
  }

  #topicIdFor(topic: string, varying: readonly string[]): number {
    const known = this.#topics.get(topic);
    if (known !== undefined) return known;
    this.#arePlaces = false;
    this.#dictionaryBytes += textsBytes(varying);
    const id = this.#addTopic(topic, { varying });
    this.#topics.set(topic, id);
    return id;
  }

  #topicIdAt(topic: string, place: Place): number {
    return place.block === this.#number ? place.topicId : this.#listPlace(topic, place);
  }

  /** A topic that has got another place meanwhile is listed twice, unless it is a long one. */
  #listPlace(topic: string, place: Place): number {
    if (topic.length > rememberedTopicMax) return this.#topicIdFor(topic, place.varying);
    const id = this.#addTopic(topic, place);
    this.#dictionaryBytes += place.countedBytes;
    if (place.block === 0) countAsShared(place);
    place.block = this.#number;
    place.topicId = id;
    this.#arePlaces &&= place.words !== undefined && place.table === this.places?.[0]?.table;
    return id;
  }

  #addTopic(topic: string, listed: Pick<Place, "varying">): number {
    this.#dictionaryBytes += entryBytes + 2 * topic.length;
    return this.#listed.push(listed) - 1;
  }

  #publisherIdFor(publisher: string): number {
    const known = this.#publisherIds.get(publisher);
    if (known !== undefined) return known;
    const id = this.#publishers.push(publisher) - 1;
    this.#publisherIds.set(publisher, id);
    this.#dictionaryBytes += entryBytes + 2 * publisher.length;
    return id;
  }

  // Views handed out keep the memory they were made of: it is left behind, never written again.
  #growFrames(needBytes: number): void {
    const roomBytes = this.#count === 0 ? 0 : 2 * this.#frames.length;
    const grown = Buffer.allocUnsafeSlow(Math.max(needBytes, roomBytes));
    this.#frames.copy(grown, 0, 0, this.framesBytes);
    this.#frames = grown;
    this.#view = viewOf(grown);
  }

  #growTables(): void {
    const rows = Math.min(
      2 * this.#rows.times.length,
      Math.max(this.#settings.ttvsMax, ttvsInitial),
    );
    const grown = allocateRows(Math.max(rows, this.#rows.times.length + 1));
    for (const name of Object.keys(grown) as Array<keyof Rows>) grown[name].set(this.#rows[name]);
    this.#rows = grown;
  }
}

function suits(memory: BlockMemory | undefined, { ttvs, framesBytes }: OpenBlockHint): boolean {
  if (memory === undefined || memory.rows.times.length < ttvs) return false;
  return memory.frames.length >= framesBytes && memory.frames.length <= 2 * framesBytes;
}

/** A little more than many frames took: they are seldom of exactly the same size again. */
function withRoom({ ttvs, framesBytes }: OpenBlockHint, { bytesMax }: OpenBlockSettings) {
  const roomBytes = ttvs > ttvsInitial ? framesBytes >>> 3 : 0;
  return {
    ttvs: Math.max(ttvsInitial, ttvs),
    framesBytes: Math.max(framesInitialBytes, Math.min(framesBytes + roomBytes, bytesMax)),
  };
}

function allocate({ ttvs, framesBytes }: OpenBlockHint): BlockMemory {
  const frames = Buffer.allocUnsafeSlow(framesBytes);
  return { frames, view: viewOf(frames), rows: allocateRows(ttvs) };
}

type Rows = ReturnType<typeof allocateRows>;

/** In one piece of memory: each piece by itself costs more than what it holds. */
function allocateRows(count: number) {
  const memory = new ArrayBuffer(rowBytes * count + 4);
  return {
    times: new Float64Array(memory, 0, count),
    expiries: new Float64Array(memory, 8 * count, count),
    expiryOffsets: new Uint32Array(memory, 16 * count, count),
    starts: new Uint32Array(memory, 20 * count, count + 1),
    topicIds: new Uint16Array(memory, 24 * count + 4, count),
    publisherIds: new Uint16Array(memory, 26 * count + 4, count),
    flags: new Uint8Array(memory, 28 * count + 4, count),
  };
}
