// A trie of filters that remembers what its owner made of the match of a topic.
//
// - Topics that match the same filters share one result: 10,000 topics for 10,000 subscribers of "#"
//   are one list, which the processor's cache holds too. It lasts until one of those filters
//   changes: nothing here holds a value that was removed.
// - A change makes the topics of its branch walk the trie again (branch-versions.ts).
// - Bounded in topics, which are all forgotten at the brim; and in results and their values, at
//   whose brim everything is.
// - Where few topics come again most are not looked for (hit-rate.ts): they find their shared result
//   by a walk that keeps nothing.
// - Where a walk forks often, it is remembered for all topics of its outline (outlines.ts).

import { SlimMap, SlimSet } from "../base/index.ts";
import { BranchVersions } from "./branch-versions.ts";
import type { TopicFilter } from "./filter.ts";
import { HitRate } from "./hit-rate.ts";
import { Outlines } from "./outlines.ts";
import { FilterTrie, type Trie } from "./trie.ts";
import { ownWord, rememberedTopicMax } from "./words.ts";

/** Values in all results, for each topic that may be remembered; and so many results. */
const valuesPerTopic = 8;
/** Steps on the ways to all results, for each of those. */
const stepsPerResult = 2;
/** A change that concerns more takes too long to go through them: everything is forgotten. */
const droppedMax = 1024;
/** A walk with fewer costs little more than an outline. */
const forksMin = 2;
/** Outlines pay where they are far fewer than topics. All are forgotten when one more comes. */
export const outlinesMax = 8192;

/** The marks on the way to it are those of the filters of its result. */
type Shared<R> = {
  before: Shared<R> | undefined;
  mark: unknown;
  next: SlimMap<unknown, Shared<R>> | undefined;
  result: R | undefined;
  valueCount: number;
};

/** Where a topic has led, as of this version of the filters. */
type Known<R> = { shared: Shared<R>; version: number };

type Outlined<R> = Known<R> & { readonly forkCount: number };

export type CachedTrieCounters = { topicCacheFull: number; matchesForgotten: number };

export class CachedTrie<V, R extends object> {
  readonly #trie: Trie<V>;
  readonly #topicsMax: number;
  readonly #resultOf: (values: V[]) => R;
  readonly #counters: CachedTrieCounters | undefined;
  readonly #topics = new Map<string, Known<R>>();
  readonly #versions = new BranchVersions();
  readonly #hits = new HitRate();
  readonly #outlines = new Outlines();
  readonly #outlined = new Map<string, Outlined<R>>();
  readonly #outlineHits = new HitRate();
  #root = createShared<R>(undefined, undefined);
  /** All but the root, by their marks. */
  readonly #marked = new Map<unknown, SlimSet<Shared<R>>>();
  #sharedCount = 0;
  #resultCount = 0;
  #valueCount = 0;

  /** `resultOf` gets, and may keep, the values of all that match. `trie` is changed only here. */
  constructor(
    topicsMax: number,
    resultOf: (values: V[]) => R,
    trie: Trie<V> = new FilterTrie(),
    counters?: CachedTrieCounters,
  ) {
    this.#counters = counters;
    this.#trie = trie;
    this.#topicsMax = topicsMax;
    this.#resultOf = resultOf;
  }

  /** Distinct filters. */
  get filterCount(): number {
    return this.#trie.filterCount;
  }

  /** Topics that are remembered. */
  get cachedCount(): number {
    return this.#topics.size;
  }

  /** Grows with each change of the filters, and when all results are forgotten. */
  get version(): number {
    return this.#versions.version;
  }

  /** True: what `match` said of the topic at that version still holds. Nothing does of -1. */
  isUnchanged(topic: string, version: number): boolean {
    return this.#versions.isUnchanged(topic, version);
  }

  add(filter: TopicFilter, value: V): void {
    const mark = this.#markOf(filter);
    const { filterCount } = this;
    if (this.#trie.add(filter, value)) this.#changed(filter, mark);
    if (this.filterCount > filterCount) this.#outlines.add(filter);
  }

  remove(filter: TopicFilter, value: V): void {
    const mark = this.#markOf(filter);
    const { filterCount } = this;
    if (this.#trie.remove(filter, value)) this.#changed(filter, mark);
    if (this.filterCount < filterCount) this.#outlines.remove(filter);
  }

  /** The result may be kept, not changed: later changes of filters do not show in it. */
  match(topic: string): R {
    if (!this.#hits.asks()) return this.#search(topic).result as R;
    const known = this.#topics.get(topic);
    if (known === undefined) return this.#learn(topic);
    this.#hits.hit();
    if (!this.#holds(topic, known)) known.shared = this.#search(topic);
    known.version = this.version;
    return known.shared.result as R;
  }

  #holds(topic: string, { shared, version }: Known<R>): boolean {
    return shared.result !== undefined && this.isUnchanged(topic, version);
  }

  #learn(topic: string): R {
    this.#hits.missed();
    const shared = this.#search(topic);
    if (topic.length <= rememberedTopicMax) {
      if (this.#topics.size >= this.#topicsMax) this.#forgetTopics();
      this.#topics.set(topic, { shared, version: this.version });
    }
    return shared.result as R;
  }

  /** What it gives has a result. */
  #search(topic: string): Shared<R> {
    if (!this.#outlineHits.asks()) return this.#walk(topic);
    const outline = this.#outlines.of(topic);
    const known = this.#outlined.get(outline);
    if (known !== undefined && this.#holds(outline, known)) {
      this.#outlineHits.hit(known.forkCount);
      known.version = this.version;
      return known.shared;
    }
    this.#outlineHits.missed();
    const shared = this.#walk(topic);
    const { forkCount } = this.#trie;
    if (forkCount >= forksMin && outline.length <= rememberedTopicMax) {
      if (this.#outlined.size >= outlinesMax) this.#outlined.clear();
      this.#outlined.set(ownWord(outline), { shared, version: this.version, forkCount });
    }
    return shared;
  }

  #walk(topic: string): Shared<R> {
    let shared = this.#trie.foldMarks(topic, this.#root, this.#behind);
    if (shared.result !== undefined) return shared;
    const values: V[] = [];
    this.#trie.match(topic, (value) => values.push(value));
    if (!this.#hasRoomFor(values.length)) {
      this.#forgetAll();
      shared = this.#trie.foldMarks(topic, this.#root, this.#behind);
    }
    shared.result = this.#resultOf(values);
    shared.valueCount = values.length;
    this.#resultCount++;
    this.#valueCount += values.length;
    return shared;
  }

  #hasRoomFor(valueCount: number): boolean {
    const resultsMax = this.#topicsMax * valuesPerTopic;
    if (this.#resultCount >= resultsMax) return false;
    if (this.#sharedCount > resultsMax * stepsPerResult) return false;
    // Beside the bound, so that the one list of a large broadcast never pushes itself out.
    return this.#valueCount + valueCount <= resultsMax + this.#trie.valueCount;
  }

  readonly #behind = (before: Shared<R>, mark: unknown): Shared<R> =>
    before.next?.get(mark) ?? this.#extend(before, mark);

  #extend(before: Shared<R>, mark: unknown): Shared<R> {
    const shared = createShared(before, mark);
    before.next ??= new SlimMap();
    before.next.set(mark, shared);
    const alike = this.#marked.get(mark) ?? new SlimSet();
    alike.add(shared);
    this.#marked.set(mark, alike);
    this.#sharedCount++;
    return shared;
  }

  #markOf(filter: TopicFilter): unknown {
    return this.#marked.size === 0 ? undefined : this.#trie.markOf(filter);
  }

  /** `mark`: the filter's until now. */
  #changed(filter: TopicFilter, mark: unknown): void {
    this.#versions.changed(filter);
    const alike = this.#marked.get(mark);
    if (alike === undefined) return;
    if (alike.size > droppedMax) return this.#forgetAll();
    // It grows by what lies behind them. A mark may be on one way twice.
    const gone = new Set(alike.values());
    for (const shared of gone) {
      if (gone.size + (shared.next?.size ?? 0) > droppedMax) return this.#forgetAll();
      for (const next of shared.next?.values() ?? []) gone.add(next);
      this.#drop(shared);
    }
  }

  /** Topics may still lead to it: it keeps nothing. */
  #drop(shared: Shared<R>): void {
    const { before, mark } = shared;
    before?.next?.delete(mark);
    const alike = this.#marked.get(mark);
    alike?.delete(shared);
    if (alike?.size === 0) this.#marked.delete(mark);
    this.#sharedCount--;
    if (shared.result !== undefined) this.#resultCount--;
    this.#valueCount -= shared.valueCount;
    Object.assign(shared, createShared(undefined, undefined));
  }

  #forgetTopics(): void {
    if (this.#counters !== undefined) this.#counters.topicCacheFull++;
    this.#topics.clear();
  }

  #forgetAll(): void {
    if (this.#counters !== undefined) this.#counters.matchesForgotten++;
    // Who has kept a result asks again: it would not be the one that other topics share.
    this.#versions.changedAll();
    this.#topics.clear();
    this.#outlined.clear();
    this.#marked.clear();
    this.#root = createShared(undefined, undefined);
    this.#sharedCount = 0;
    this.#resultCount = 0;
    this.#valueCount = 0;
  }
}

function createShared<R>(before: Shared<R> | undefined, mark: unknown): Shared<R> {
  return { before, mark, next: undefined, result: undefined, valueCount: 0 };
}
