// A trie of filters that remembers what its owner made of the match of a topic.
//
// - Topics that match the same filters share one result: 10,000 topics for 10,000 subscribers of "#"
//   are one list, which the processor's cache holds too.
// - A change forgets its branch only: the topic of an exact filter, else those of its first level.
// - Bounded in topics, in results and in the values of all; at any bound everything is forgotten.
// - Where few topics come again most are not looked for (hit-rate.ts): they find their shared result
//   by a walk that keeps nothing.

import type { TopicFilter } from "./filter.ts";
import { HitRate } from "./hit-rate.ts";
import { FilterTrie, type Trie } from "./trie.ts";
import { firstLevelOf, rememberedTopicMax } from "./words.ts";

/** Values in all results, for each topic that may be remembered; and so many results. */
const valuesPerTopic = 8;

/** The filters on the way to it are those of its result. */
type Shared<R> = { result: R | undefined; next: Map<unknown, Shared<R>> | undefined };

export class CachedTrie<V, R extends object> {
  readonly #trie: Trie<V>;
  readonly #topicsMax: number;
  readonly #resultOf: (values: V[]) => R;
  readonly #results = new Map<string, R>();
  /** Topics by their first level. */
  readonly #branches = new Map<string, string[]>();
  readonly #hits = new HitRate();
  #shared: Shared<R> | undefined;
  #version = 0;
  /** Since everything was last forgotten. */
  #topicsTaken = 0;
  #resultsTaken = 0;
  #valuesTaken = 0;

  /** `resultOf` gets, and may keep, the values of all that match. `trie` is changed only here. */
  constructor(topicsMax: number, resultOf: (values: V[]) => R, trie: Trie<V> = new FilterTrie()) {
    this.#trie = trie;
    this.#topicsMax = topicsMax;
    this.#resultOf = resultOf;
  }

  /** Distinct filters. */
  get filterCount(): number {
    return this.#trie.filterCount;
  }

  /** Topics whose results are remembered. */
  get cachedCount(): number {
    return this.#results.size;
  }

  /** Grows with each change of the filters. */
  get version(): number {
    return this.#version;
  }

  add(filter: TopicFilter, value: V): void {
    if (this.#trie.add(filter, value)) this.#forget(filter);
  }

  remove(filter: TopicFilter, value: V): void {
    if (this.#trie.remove(filter, value)) this.#forget(filter);
  }

  /** The result may be kept, not changed: later changes of filters do not show in it. */
  match(topic: string): R {
    if (!this.#hits.asks()) return this.#search(topic);
    const known = this.#results.get(topic);
    if (known !== undefined) {
      this.#hits.hit();
      return known;
    }
    this.#hits.missed();
    if (this.#topicsTaken >= this.#topicsMax) this.#forgetAll();
    const result = this.#search(topic);
    if (topic.length <= rememberedTopicMax) this.#remember(topic, result);
    return result;
  }

  #search(topic: string): R {
    return this.#sharedFor(topic).result ?? this.#make(topic);
  }

  #remember(topic: string, result: R): void {
    this.#topicsTaken++;
    this.#results.set(topic, result);
    const first = firstLevelOf(topic);
    const branch = this.#branches.get(first);
    if (branch === undefined) this.#branches.set(first, [topic]);
    else branch.push(topic);
  }

  #make(topic: string): R {
    const values: V[] = [];
    this.#trie.match(topic, (value) => values.push(value));
    const resultsMax = this.#topicsMax * valuesPerTopic;
    // Beside the bound, so that the one list of a large broadcast never pushes itself out.
    const valuesMax = resultsMax + this.#trie.valueCount;
    if (this.#resultsTaken >= resultsMax || this.#valuesTaken + values.length > valuesMax) {
      this.#forgetAll();
    }
    this.#resultsTaken++;
    this.#valuesTaken += values.length;
    const result = this.#resultOf(values);
    this.#sharedFor(topic).result = result;
    return result;
  }

  #sharedFor(topic: string): Shared<R> {
    this.#shared ??= { result: undefined, next: undefined };
    return this.#trie.foldMarks(topic, this.#shared, sharedBehind);
  }

  #forget({ words }: TopicFilter): void {
    this.#version++;
    this.#shared = undefined;
    if (this.#results.size === 0) return;
    const first = words[0] as string;
    if (isWildcard(first)) {
      this.#forgetAll();
    } else if (words.some(isWildcard)) {
      for (const topic of this.#branches.get(first) ?? []) this.#results.delete(topic);
      this.#branches.delete(first);
    } else {
      this.#results.delete(words.join("/"));
    }
  }

  #forgetAll(): void {
    this.#results.clear();
    this.#branches.clear();
    this.#shared = undefined;
    this.#topicsTaken = 0;
    this.#resultsTaken = 0;
    this.#valuesTaken = 0;
  }
}

function sharedBehind<R>(shared: Shared<R>, mark: unknown): Shared<R> {
  shared.next ??= new Map();
  let next = shared.next.get(mark);
  if (next === undefined) {
    next = { result: undefined, next: undefined };
    shared.next.set(mark, next);
  }
  return next;
}

function isWildcard(word: string): boolean {
  return word === "+" || word === "#";
}
