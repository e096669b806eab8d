// A decoded block: tables made once by `decodeBlock`, strings made when they are asked for.
//
// Everything here was checked by block.ts; the view adds no checks and owns no rules of the format.
// Residuals are compared as bytes and word ids, so that a selective reader makes no string at all.
// It keeps no literal, through which its bytes would outlive it (docs/decisions/053-shapes.md).

import { hashBytes32 } from "../../base/index.ts";
import { formatTopic, type ResidualPattern, type Structure } from "../core/structure.ts";
import type { TtvBatch } from "./ttv-view.ts";

/** Strings of a dictionary, as their UTF-8 in the block. */
export class Texts {
  readonly bytes: Buffer;
  /** Where each begins and ends. */
  readonly bounds: Uint32Array;
  /** Made when the first is asked for: a reader that counts asks for none. */
  #texts: Array<string | undefined> | undefined;
  /**
   * Ids from 1: behind each the next of its bucket, then the first of each bucket. Made when one is
   * looked for. Chained, so that words that were chosen to collide do not make that quadratic.
   */
  #links: Uint32Array | undefined;

  constructor(bytes: Buffer, bounds: Uint32Array) {
    this.bytes = bytes;
    this.bounds = bounds;
  }

  get count(): number {
    return this.bounds.length / 2;
  }

  at(id: number): string {
    const { bytes, bounds } = this;
    this.#texts ??= new Array(this.count);
    this.#texts[id] ??= bytes.toString("utf8", bounds[2 * id], bounds[2 * id + 1]);
    return this.#texts[id];
  }

  idOf(text: string): number | undefined {
    const { count } = this;
    if (count === 0) return undefined;
    const wanted = Buffer.from(text);
    this.#links ??= this.#hashAll();
    let link = this.#links[count + (hashBytes32(wanted) % count)] as number;
    while (link > 0 && !this.#is(link - 1, wanted)) link = this.#links[link - 1] as number;
    return link > 0 ? link - 1 : undefined;
  }

  #hashAll(): Uint32Array {
    const { bytes, bounds, count } = this;
    const links = new Uint32Array(2 * count);
    for (let id = 0; id < count; id++) {
      const bucket = count + (hashBytes32(bytes, 0, bounds[2 * id], bounds[2 * id + 1]) % count);
      links[id] = links[bucket] as number;
      links[bucket] = id + 1;
    }
    return links;
  }

  #is(id: number, wanted: Buffer): boolean {
    const { bytes, bounds } = this;
    const start = bounds[2 * id] as number;
    if ((bounds[2 * id + 1] as number) - start !== wanted.length) return false;
    // Words differ at their ends more often than at their beginnings.
    for (let at = wanted.length - 1; at >= 0; at--) {
      if (bytes[start + at] !== wanted[at]) return false;
    }
    return true;
  }
}

export type BlockParts = {
  readonly count: number;
  readonly isUniform: boolean;
  readonly frames: Buffer;
  readonly words: Texts;
  readonly publishers: Texts;
  /** Of each topic, from its place in topicStarts on: how many words vary in it, and their ids. */
  readonly topicWords: Uint32Array;
  readonly topicStarts: Uint32Array;
  readonly times: Float64Array;
  readonly flags: Uint8Array;
  readonly topicIds: Uint16Array;
  readonly publisherIds: Uint16Array;
  readonly frameStarts: Uint32Array;
  readonly expiries: Float64Array | undefined;
  readonly expiryOffsets: Uint32Array | undefined;
};

/** Tables of a TTV: times and expiries 8 bytes, the others less. */
const tableBytesPerTtv = 32;
/** Of a topic, a word or a publisher that was asked for: a short string, and its places in tables. */
const textBytes = 56;
const viewBytes = 1024;

/** Ids in a pattern that is being matched. */
const anyWord = -1;
const anyRest = -2;

export class BlockView implements TtvBatch {
  readonly count: number;
  readonly isUniform: boolean;
  readonly #frames: Buffer;
  readonly #words: Texts;
  readonly #publishers: Texts;
  readonly #topicWords: Uint32Array;
  readonly #topicStarts: Uint32Array;
  readonly #times: Float64Array;
  readonly #flags: Uint8Array;
  readonly #topicIds: Uint16Array;
  readonly #publisherIds: Uint16Array;
  readonly #frameStarts: Uint32Array;
  readonly #expiries: Float64Array | undefined;
  readonly #expiryOffsets: Uint32Array | undefined;
  #topics: Array<string | undefined> | undefined;
  /** The first and the last topic of each word. Made when the first is looked for. */
  #wordSpans: Uint32Array | undefined;

  constructor(parts: BlockParts) {
    this.count = parts.count;
    this.isUniform = parts.isUniform;
    this.#frames = parts.frames;
    this.#words = parts.words;
    this.#publishers = parts.publishers;
    this.#topicWords = parts.topicWords;
    this.#topicStarts = parts.topicStarts;
    this.#times = parts.times;
    this.#flags = parts.flags;
    this.#topicIds = parts.topicIds;
    this.#publisherIds = parts.publisherIds;
    this.#frameStarts = parts.frameStarts;
    this.#expiries = parts.expiries;
    this.#expiryOffsets = parts.expiryOffsets;
  }

  get topicCount(): number {
    return this.#topicStarts.length;
  }

  get publisherCount(): number {
    return this.#publishers.count;
  }

  /** Memory held, for the budget of a cache: the block's bytes and what is made of them. */
  get memoryBytes(): number {
    const texts = this.topicCount + this.#words.count + this.publisherCount;
    return this.#words.bytes.length + tableBytesPerTtv * this.count + textBytes * texts + viewBytes;
  }

  timeUs(index: number): number {
    return this.#times[index] as number;
  }

  flags(index: number): number {
    return this.#flags[index] as number;
  }

  topicId(index: number): number {
    return this.#topicIds[index] as number;
  }

  publisherId(index: number): number {
    return this.#publisherIds[index] as number;
  }

  expiryUs(index: number): number {
    return this.#expiries?.[index] ?? 0;
  }

  expiryOffset(index: number): number {
    return this.#expiryOffsets?.[index] ?? 0;
  }

  frameStart(index: number): number {
    return this.#frameStarts[index] as number;
  }

  frames(): Buffer {
    return this.#frames;
  }

  frame(index: number): Buffer {
    return this.#frames.subarray(this.frameStart(index), this.frameStart(index + 1));
  }

  /** Not kept: the list would take more than its message. */
  varying(topicId: number): readonly string[] {
    const topicWords = this.#topicWords;
    const words: string[] = [];
    const start = this.#topicStarts[topicId] as number;
    const end = start + (topicWords[start] as number);
    for (let at = start + 1; at <= end; at++) {
      words.push(this.#words.at(topicWords[at] as number));
    }
    return words;
  }

  /** REQUIRES: the structure is that of the block's stream. */
  topic(topicId: number, structure: Structure): string {
    this.#topics ??= new Array(this.topicCount);
    let topic = this.#topics[topicId];
    if (topic === undefined) {
      topic = formatTopic(structure, this.varying(topicId));
      this.#topics[topicId] = topic;
    }
    return topic;
  }

  publisher(publisherId: number): string {
    return this.#publishers.at(publisherId);
  }

  indexOfTopic(topicId: number, from: number): number {
    return this.#topicIds.indexOf(topicId, from);
  }

  matchVarying(pattern: ResidualPattern): number[] {
    const ids: number[] = [];
    // Only between these can all of its words be: mostly one topic, for the name of a device.
    let [first, last] = [0, this.topicCount - 1];
    for (const word of pattern) {
      const id = word === "+" ? anyWord : word === "#" ? anyRest : this.#words.idOf(word);
      if (id === undefined) return [];
      ids.push(id);
      if (id < 0) continue;
      this.#wordSpans ??= this.#spanWords();
      first = Math.max(first, this.#wordSpans[2 * id] as number);
      last = Math.min(last, this.#wordSpans[2 * id + 1] as number);
    }
    const match: number[] = [];
    for (let topic = first; topic <= last; topic++) {
      if (this.#topicMatches(topic, ids)) match.push(topic);
    }
    return match;
  }

  #spanWords(): Uint32Array {
    const topicWords = this.#topicWords;
    const spans = new Uint32Array(2 * this.#words.count);
    for (let topic = this.topicCount - 1; topic >= 0; topic--) {
      const start = this.#topicStarts[topic] as number;
      for (let at = start + (topicWords[start] as number); at > start; at--) {
        const span = 2 * (topicWords[at] as number);
        spans[span] = topic;
        spans[span + 1] ||= topic;
      }
    }
    return spans;
  }

  #topicMatches(topicId: number, ids: readonly number[]): boolean {
    const topicWords = this.#topicWords;
    const start = this.#topicStarts[topicId] as number;
    const end = start + 1 + (topicWords[start] as number);
    let at = start + 1;
    for (const id of ids) {
      if (id === anyRest) return true;
      if (at === end || (id !== anyWord && id !== topicWords[at])) return false;
      at++;
    }
    return at === end;
  }
}
