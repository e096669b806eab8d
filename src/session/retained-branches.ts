// Which branches of the topic tree may have retained messages in one state shard, so that a SUBSCRIBE
// for a branch that has none reads nothing (docs/decisions/116-retained-branches.md).
//
// A Bloom filter of the beginnings of all topics: "a", "a/b" and "a/b/c" for "a/b/c"; and of their
// words by level, "b" second and "c" third, for what a filter has behind a wildcard. It may say
// "perhaps" of an empty branch, never "no" of one with a row. Rows are noted when put or applied;
// those from before are listed when it is first asked, and until that is done everything may be there.
// Nothing is taken out: a shard with very many topics, or very many that came and went, says "perhaps"
// of most. A second filter is of large rows alone: it tells what a read may bring.
// The words of each level are kept too, while they are few: tried in the place of a "+", they tell
// which branches a search can jump over (docs/decisions/198-searches.md).

import { hash32, isCodedError, toError } from "../base/index.ts";
import type { MapShard } from "../store/index.ts";
import { ownWord } from "../topic/index.ts";
import { retainedPrefix } from "./keys.ts";
import { pagesOf } from "./listing.ts";

/** 256 KiB, from the first row on. With 100,000 branches and words one "no" of 120 is missed. */
const bitCount = 2 ** 21;
/** Deeper levels count as the branch above them; one bit says that there are any. */
const levelsMax = 8;
const deeperBit = 0;
/** A listing gives up behind so much: the filter would be too full, or the reading too long. */
const listedRowsMax = 250_000;
const listedBytesMax = 128 * 1024 * 1024;
/** Of the words of one level: some 3,000, which are tried in the time of two trips to the store. */
const levelBytesMax = 256 * 1024;
const wordOverheadBytes = 64;
/** With more, much of what a search passes matches, and to choose among them gains little. */
const plusWordsMax = 64;

/** Words that have had a level below them, with their hashes. */
type LevelWords = { readonly hashes: Map<string, number>; sizeBytes: number };

type BranchCounters = { retainedLevelsFull: number };

/** Key and value of a row that is not large. */
export const smallRowBytesMax = 16 * 1024;

export class RetainedBranches {
  readonly #shard: Pick<MapShard, "list">;
  readonly #onGivenUp: (reason: string) => void;
  readonly #counters: BranchCounters;
  /** By level. One that was full stays so. */
  readonly #levels: Array<LevelWords | "full"> = [];
  #bits: Uint8Array | undefined;
  #largeBits: Uint8Array | undefined;
  #largestBytes = 0;
  /** Of the rows that the shard has now; undefined before somebody has asked. */
  #listing: { isWhole: boolean } | undefined;

  constructor(
    shard: Pick<MapShard, "list" | "watch">,
    counters: BranchCounters,
    onGivenUp: (reason: string) => void,
  ) {
    this.#shard = shard;
    this.#counters = counters;
    this.#onGivenUp = onGivenUp;
    shard.watch(retainedPrefix, {
      applied: (key, value) => {
        if (value !== undefined) this.#noteRow(key, value);
      },
      replaced: (): undefined => {
        this.#listing = undefined;
      },
    });
  }

  /** False only when no retained message of the shard matches the filter. */
  mayHave(filter: string): boolean {
    if (this.#listing === undefined) {
      this.#list().catch((error: unknown) => {
        if (isCodedError(error) && error.kind === "closed") return;
        this.#onGivenUp(toError(error).message);
      });
    }
    if (!this.isListed) return true;
    return this.#bits !== undefined && everyBit(this.#bits, filter, 0, isSet);
  }

  /**
   * All that the first "+" of the filter stands for in the rows applied so far, and perhaps more.
   * Undefined where that is not known, or they are many, or no word follows it.
   */
  plusWords(filter: string): string[] | undefined {
    const words = filter.split("/", levelsMax);
    const plus = words.indexOf("+");
    const [known, bits] = [this.#levels[plus], this.#bits];
    if (!this.isListed || typeof known !== "object" || bits === undefined) return undefined;
    const open = words.findIndex((word, level) => level > plus && (word === "+" || word === "#"));
    const hashes = words.slice(0, open < 0 ? levelsMax : open).map((one, at) => wordHash(one, at));
    if (hashes.length === plus + 1) return undefined;
    const found: string[] = [];
    for (const [word, hash] of known.hashes) {
      hashes[plus] = hash;
      if (hasBranch(bits, hashes) && found.push(word) > plusWordsMax) return undefined;
    }
    return found;
  }

  /** A row is there, or on its way. */
  note(key: string): void {
    this.#bits ??= new Uint8Array(bitCount / 8);
    everyBit(this.#bits, key, retainedPrefix.length, set);
  }

  /** Else there may be large rows that it has not heard of. */
  get isListed(): boolean {
    return this.#listing?.isWhole === true;
  }

  /** Of the rows that a read meets: all before the first wildcard, also those that it passes. */
  rowBytesMax(filter: string): number {
    if (this.#largeBits === undefined) return smallRowBytesMax;
    const plus = filter.indexOf("+");
    const branch = plus < 0 ? filter : filter.slice(0, plus + 1);
    return everyBit(this.#largeBits, branch, 0, isSet) ? this.#largestBytes : smallRowBytesMax;
  }

  /** Nothing for a small row. */
  noteSize(key: string, value: Uint8Array): void {
    const sizeBytes = key.length + value.length;
    if (sizeBytes <= smallRowBytesMax) return;
    this.#largestBytes = Math.max(this.#largestBytes, sizeBytes);
    this.#largeBits ??= new Uint8Array(bitCount / 8);
    everyBit(this.#largeBits, key, retainedPrefix.length, set);
  }

  #noteRow(key: string, value: Uint8Array): void {
    this.note(key);
    this.noteSize(key, value);
    for (let level = 0, at = retainedPrefix.length; level < levelsMax - 1; level++) {
      const end = key.indexOf("/", at);
      if (end < 0) return;
      this.#noteWord(key.slice(at, end), level);
      at = end + 1;
    }
  }

  #noteWord(word: string, level: number): void {
    this.#levels[level] ??= { hashes: new Map(), sizeBytes: 0 };
    const known = this.#levels[level];
    if (known === "full" || known.hashes.has(word)) return;
    known.hashes.set(ownWord(word), wordHash(word, level));
    known.sizeBytes += wordOverheadBytes + 2 * word.length;
    if (known.sizeBytes <= levelBytesMax) return;
    this.#levels[level] = "full";
    this.#counters.retainedLevelsFull++;
  }

  async #list(): Promise<void> {
    const listing = { isWhole: false };
    this.#listing = listing;
    let [rows, bytes] = [0, 0];
    for await (const { entries, sizeBytes, isLast } of pagesOf(this.#shard, retainedPrefix)) {
      if (this.#listing !== listing) return;
      for (const { key, value } of entries) this.#noteRow(key, value);
      listing.isWhole = isLast;
      if (isLast) return;
      rows += entries.length;
      bytes += sizeBytes;
      if (rows >= listedRowsMax || bytes >= listedBytesMax) break;
    }
    this.#onGivenUp(`it has more than ${rows} retained messages of ${bytes} bytes`);
  }
}

/**
 * Whether `holds` says so of each bit of a topic or filter that begins at `from`: two for each of its
 * beginnings up to a wildcard, and two for each later word with its level. Every put asks twice, so no
 * text is made.
 */
function everyBit(
  bits: Uint8Array,
  text: string,
  from: number,
  holds: (bits: Uint8Array, bit: number) => boolean,
): boolean {
  let [branch, isBranch, at] = [0, true, from];
  for (let level = 0; level < levelsMax && at <= text.length; level++) {
    const slash = text.indexOf("/", at);
    const end = slash < 0 ? text.length : slash;
    if (end === at + 1 && (text[at] === "+" || text[at] === "#")) isBranch = false;
    else {
      const word = wordHash(text, level, at, end);
      branch = branchHash(branch, word);
      if (isBranch && !(holds(bits, firstBit(branch)) && holds(bits, secondBit(branch))))
        return false;
      if (level > 0 && !(holds(bits, firstBit(word)) && holds(bits, secondBit(word)))) return false;
    }
    at = end + 1;
  }
  return at > text.length || text[at] === "#" || holds(bits, deeperBit);
}

/** Whether a topic may begin with the words that have these hashes. */
function hasBranch(bits: Uint8Array, hashes: readonly number[]): boolean {
  let branch = 0;
  for (const word of hashes) {
    branch = branchHash(branch, word);
    if (!(isSet(bits, firstBit(branch)) && isSet(bits, secondBit(branch)))) return false;
  }
  return true;
}

function wordHash(text: string, level: number, from = 0, to = text.length): number {
  return hash32(text, hash32("", level), from, to);
}

const branchHash = (above: number, word: number): number => hash32("", above ^ word);
const firstBit = (hash: number): number => hash & (bitCount - 1);
const secondBit = (hash: number): number => firstBit(Math.imul(hash, 0x9e3779b1) >>> 11);

function isSet(bits: Uint8Array, bit: number): boolean {
  return ((bits[bit >>> 3] as number) & (1 << (bit & 7))) !== 0;
}

function set(bits: Uint8Array, bit: number): true {
  bits[bit >>> 3] = (bits[bit >>> 3] as number) | (1 << (bit & 7));
  return true;
}
