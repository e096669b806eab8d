// The summary of a block: a small Bloom filter over the varying words of its topics, kept in the
// slab's index, so that a selective reader passes over blocks unread. It may say "perhaps" for a
// block without a match, never "no" for one with.
//
// Two kinds of keys go in: (level, word) for filters with wildcards, and whole topics for filters
// that name one, since a block may hold host 7 and core 3 without holding core 3 of host 7.
// Keys of the first kind take "1" at level 1 for "2" at level 2, since the level only changes the first
// character. So where several levels are numbers each has a third kind of key, told by the length.
// Stored bytes: the hashes (base/hash.ts) and the probe sequence here are part of the format.

import { hash32 } from "../../base/index.ts";
import type { Place, Word } from "../core/place.ts";
import type { Residual } from "../core/structure.ts";
import { type TtvBatch, varyingWords } from "./ttv-view.ts";

/** With four probes one of 400 blocks without a match is read in vain. Readers go by the length. */
const bitsPerKey = 16;
const probes = 4;
const granuleBytes = 8;
/** Larger blocks of more distinct topics get a weaker filter, not a larger row. */
export const summaryBytesMax = 1024;
/** Seed of whole-topic keys; no topic has as many levels. */
const topicSeed = 0x7fff_ffff;
/** Bytes beyond whole granules, which say that there are keys of numbers. */
const numbersMark = 4;
const levelStride = 0x9e37_79b9;

const noSummary = Buffer.alloc(0);
const noKeys = new Uint32Array(0);

/** Empty where nothing varies: then every block of the stream matches alike. */
export function summarize(batch: TtvBatch): Buffer {
  const keys = keysOf(batch);
  const count = keys.length;
  if (count === 0) return noSummary;
  const numbers = numberKeysOf(batch);
  const markedBytes = bytesFor(count + numbers.length) + numbersMark;
  const isMarked = numbers.length > 0 && markedBytes <= summaryBytesMax;
  const summary = Buffer.alloc(isMarked ? markedBytes : Math.min(bytesFor(count), summaryBytesMax));
  if (isMarked) for (const key of numbers) addKey(summary, key);
  for (let at = 0; at < count; at++) addKey(summary, keys[at] as number);
  return summary;
}

/** What a summary has where a topic of its block matches a residual; `numbers` only if it is marked. */
export type SummaryKeys = {
  readonly words: readonly number[];
  readonly numbers: readonly number[];
};

export function summaryKeysOf(residual: Residual): SummaryKeys {
  const [words, numbers]: [number[], number[]] = [[], []];
  if (residual === "all") return { words, numbers };
  for (const [level, word] of residual.entries()) {
    if (word === "+" || word === "#") continue;
    const key = hash32(word, level);
    words.push(key | 0);
    if (isNumber(word)) numbers.push(numberKey(key, level) | 0);
  }
  if (words.length === residual.length && words.length > 1) words.push(topicKey(residual) | 0);
  return { words, numbers };
}

/** False only when no topic of the block matches the residual of these keys. */
export function mayHave(summary: Uint8Array, { words, numbers }: SummaryKeys): boolean {
  if (summary.length === 0) return true;
  for (const key of words) if (!hasKey(summary, key)) return false;
  if (summary.length % granuleBytes !== numbersMark) return true;
  for (const key of numbers) if (!hasKey(summary, key)) return false;
  return true;
}

/** The same with keys that are made anew. */
export function mayMatch(summary: Uint8Array, residual: Residual): boolean {
  return mayHave(summary, summaryKeysOf(residual));
}

function bytesFor(keyCount: number): number {
  return Math.ceil((keyCount * bitsPerKey) / 8 / granuleBytes) * granuleBytes;
}

function isNumber(word: string): boolean {
  const first = word.charCodeAt(0);
  return first >= 0x30 && first <= 0x39;
}

function numberKey(wordKey: number, level: number): number {
  return (wordKey + Math.imul(level + 1, levelStride)) >>> 0;
}

/** Of all numbers, or none: the first topic stands for the others in whether they are worth it. */
function numberKeysOf(batch: TtvBatch): Uint32Array {
  if (batch.varying(0).filter(isNumber).length < 2) return noKeys;
  const { topicCount, places } = batch;
  const keys = new KeySet(varyingWords(batch));
  for (let topic = 0; topic < topicCount; topic++) {
    const texts = batch.varying(topic);
    const words = places?.[topic]?.words;
    for (let level = 0; level < texts.length; level++) {
      const text = texts[level] as string;
      if (!isNumber(text)) continue;
      const word = words?.[level];
      keys.add(numberKey(word === undefined ? hash32(text, level) : keyOf(word, level), level) | 0);
    }
  }
  return keys.found();
}

/** Each key once, in no order. They are handed on with a sign, so that none is an object. */
function keysOf(batch: TtvBatch): Uint32Array {
  const { topicCount, places } = batch;
  const keys = new KeySet(topicCount + varyingWords(batch));
  if (places !== undefined) for (const place of places) addPlace(keys, place);
  else for (let topic = 0; topic < topicCount; topic++) addTexts(keys, batch.varying(topic));
  return keys.found();
}

function addTexts(keys: KeySet, texts: readonly string[]): void {
  for (const [level, text] of texts.entries()) keys.add(hash32(text, level) | 0);
  if (texts.length > 1) keys.add(topicKey(texts) | 0);
}

/** The same keys, out of words that encoding the block has just fetched from memory. */
function addPlace(keys: KeySet, place: Place): void {
  const words = place.words as readonly Word[];
  for (let level = 0; level < words.length; level++) keys.add(keyOf(words[level] as Word, level));
  if (words.length < 2) return;
  place.key ??= topicKey(place.varying) | 0;
  keys.add(place.key);
}

function keyOf(word: Word, level: number): number {
  if (word.level !== level) {
    word.level = level;
    word.key = hash32(word.text, level) | 0;
  }
  return word.key;
}

// A table with open addressing: a Set of numbers makes an object for each that is larger than 31 bits.
class KeySet {
  readonly #found: Uint32Array;
  /** Places in `#found`, from 1. */
  readonly #slots: Uint32Array;
  #count = 0;

  constructor(keysMax: number) {
    this.#found = new Uint32Array(keysMax);
    this.#slots = new Uint32Array(2 ** Math.ceil(Math.log2(2 * keysMax + 1)));
  }

  add(signed: number): void {
    const found = this.#found;
    const slots = this.#slots;
    const mask = slots.length - 1;
    const key = signed >>> 0;
    let slot = key & mask;
    for (let at = slots[slot] as number; at !== 0; at = slots[slot] as number) {
      if (found[at - 1] === key) return;
      slot = (slot + 1) & mask;
    }
    found[this.#count++] = key;
    slots[slot] = this.#count;
  }

  found(): Uint32Array {
    return this.#found.subarray(0, this.#count);
  }
}

function topicKey(words: readonly string[]): number {
  let key = topicSeed;
  for (const word of words) key = hash32(word, key);
  return key;
}

// Double hashing (Kirsch and Mitzenmacher): the second hash is the first one mixed again, odd.
function addKey(summary: Buffer, key: number): void {
  const bits = summary.length * 8;
  const step = stepOf(key);
  let at = key;
  for (let probe = 0; probe < probes; probe++) {
    const bit = at % bits;
    summary[bit >>> 3] = (summary[bit >>> 3] as number) | (1 << (bit & 7));
    at = (at + step) >>> 0;
  }
}

function hasKey(summary: Uint8Array, signed: number): boolean {
  const bits = summary.length * 8;
  const step = stepOf(signed);
  let at = signed >>> 0;
  for (let probe = 0; probe < probes; probe++) {
    const bit = at % bits;
    if (((summary[bit >>> 3] as number) & (1 << (bit & 7))) === 0) return false;
    at = (at + step) >>> 0;
  }
  return true;
}

function stepOf(key: number): number {
  const mixed = Math.imul(key ^ (key >>> 15), 0x2c1b3c6d) >>> 0;
  return (mixed ^ (mixed >>> 13)) | 1;
}
