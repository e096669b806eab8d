// Tells whether what a filter matches among the retained messages of one state shard may have
// changed (docs/decisions/116-retained-branches.md).
//
// Keeps: a filter never has the same revision before and after a row that it matches is applied.
// It may get another without that: a revision is forgotten to end it, and none is given twice.
//
// Filters that were asked for are known by a hash of their shape (where the wildcards stand) and
// their words. Of each shape just one filter matches a topic, so a row costs one look-up a shape,
// however many filters there are.

import { hash32 } from "../base/index.ts";
import type { MapShard } from "../store/index.ts";
import { isDollarTopic } from "../topic/index.ts";
import { retainedPrefix } from "./keys.ts";

/** About half a MiB. At the brim all are forgotten, and each page is read once more. */
const filtersMax = 16_384;
/** Each costs every row a look-up. A filter of yet another shape counts as its whole branch. */
const shapesMax = 32;
/** A deeper filter counts as "#" from there on. */
const levelsMax = 12;

type Shape = {
  /** Different for each shape. */
  readonly id: number;
  /** A bit for each level that has a word, not "+". */
  readonly wordLevels: number;
  /** Without "#". */
  readonly levelCount: number;
  /** It ends in "#". */
  readonly isOpen: boolean;
};

export type RevisionCounters = { retainedFiltersFull: number; retainedShapesFull: number };

export class RetainedRevisions {
  readonly #counters: RevisionCounters | undefined;
  /** Holds the shape of every filter that has a revision. */
  readonly #shapes = new Map<number, Shape>();
  readonly #revisions = new Map<number, number>();
  #last = 0;

  constructor(shard: Pick<MapShard, "watch">, counters?: RevisionCounters) {
    this.#counters = counters;
    shard.watch(retainedPrefix, {
      applied: (key) => this.#applied(key),
      replaced: () => void this.#forgetAll(),
    });
  }

  /** Filters that have a revision. */
  get filterCount(): number {
    return this.#revisions.size;
  }

  /** What was read behind this call holds for as long as it returns the same. */
  of(filter: string): number {
    const words = filter.split("/", levelsMax + 1);
    const shape = this.#shapeFor(words);
    const key = keyOf(shape, hashesOf(words));
    const isFull = this.#revisions.size >= filtersMax;
    if (isFull && !this.#revisions.has(key)) {
      if (this.#counters !== undefined) this.#counters.retainedFiltersFull++;
      this.#forgetAll();
    }
    this.#shapes.set(shape.id, shape);
    const revision = this.#revisions.get(key) ?? ++this.#last;
    this.#revisions.set(key, revision);
    return revision;
  }

  #shapeFor(words: readonly string[]): Shape {
    const shape = shapeOf(words);
    if (this.#shapes.size < shapesMax || this.#shapes.has(shape.id)) return shape;
    // Branches have no more shapes than there are levels.
    const plus = words.indexOf("+");
    if (plus < 0) return shape;
    if (this.#counters !== undefined) this.#counters.retainedShapesFull++;
    return shapeOf([...words.slice(0, plus), "#"]);
  }

  #applied(key: string): void {
    if (this.#shapes.size === 0) return;
    const topic = key.slice(retainedPrefix.length);
    const hashes = hashesOf(topic.split("/", levelsMax + 1));
    const isDollar = isDollarTopic(topic);
    for (const shape of this.#shapes.values()) {
      const { wordLevels, levelCount, isOpen } = shape;
      if (isOpen ? hashes.length < levelCount : hashes.length !== levelCount) continue;
      if (isDollar && (wordLevels & 1) === 0) continue;
      this.#revisions.delete(keyOf(shape, hashes));
    }
    if (this.#revisions.size === 0) this.#shapes.clear();
  }

  #forgetAll(): void {
    this.#revisions.clear();
    this.#shapes.clear();
  }
}

function shapeOf(words: readonly string[]): Shape {
  const isOpen = words.length > levelsMax || words.at(-1) === "#";
  const levelCount = isOpen ? words.length - 1 : words.length;
  let wordLevels = 0;
  for (let level = 0; level < levelCount; level++) {
    if (words[level] !== "+") wordLevels |= 1 << level;
  }
  const id = 2 * ((1 << levelCount) | wordLevels) + Number(isOpen);
  return { id, wordLevels, levelCount, isOpen };
}

function hashesOf(words: readonly string[]): number[] {
  return words.map((word) => hash32(word));
}

/** The same for a filter and the topics that it matches. 30 bits: no number is allocated. */
function keyOf({ id, wordLevels, levelCount }: Shape, hashes: readonly number[]): number {
  let key = id;
  for (let level = 0; level < levelCount; level++) {
    if (wordLevels & (1 << level)) key = Math.imul(key, 0x01000193) ^ (hashes[level] as number);
  }
  return key & 0x3fffffff;
}
