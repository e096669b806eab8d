// A decoded block: tables made once by `decodeBlock`, strings made when they are asked for.
//
// Everything here was checked by block.ts; the view adds no checks and owns no rules of the format.
// Residuals are compared as bytes and word ids, so that a selective reader makes no string at all.
// It keeps no literal, through which its bytes would outlive it (docs/decisions/053-shapes.md).

import { formatTopic, type ResidualPattern, type Structure } from "../core/structure.ts";
import type { TtvBatch } from "./ttv-view.ts";

/** Strings of a dictionary, as their UTF-8 in the block. */
export class Texts {
  readonly bytes: Buffer;
  /** Where each begins and ends. */
  readonly bounds: Uint32Array;
  /** Made when the first is asked for: a reader that counts asks for none. */
  #texts: Array<string | undefined> | undefined;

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
const unknownWord = -3;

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

  matchVarying(pattern: ResidualPattern): Uint8Array {
    const match = new Uint8Array(this.topicCount);
    const ids = pattern.map((word) => patternId(this.#words, word));
    if (ids.includes(unknownWord)) return match;
    for (let topic = 0; topic < match.length; topic++) {
      if (this.#topicMatches(topic, ids)) match[topic] = 1;
    }
    return match;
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

function patternId(texts: Texts, word: string): number {
  if (word === "+") return anyWord;
  if (word === "#") return anyRest;
  const wanted = Buffer.from(word);
  const { bytes, bounds } = texts;
  for (let at = 0; at < bounds.length; at += 2) {
    const start = bounds[at] as number;
    const size = (bounds[at + 1] as number) - start;
    if (size === wanted.length && sameBytes(bytes, start, wanted)) return at / 2;
  }
  return unknownWord;
}

function sameBytes(bytes: Buffer, start: number, wanted: Buffer): boolean {
  // Words differ at their ends more often than at their beginnings.
  for (let index = wanted.length - 1; index >= 0; index--) {
    if (bytes[start + index] !== wanted[index]) return false;
  }
  return true;
}
