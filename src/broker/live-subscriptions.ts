// The live trie: who is to get a message by direct fan-out, now. Sessions in memory are served this
// way alone; durable ones only with what is not stored.
//
// Invariants: a target appears once in a match, with all of its subscriptions that match; a new match
// never names a target that has left.

import { SlimMap } from "../base/index.ts";
import type { LiveSubscriptions, LiveTarget, Subscription } from "../session/index.ts";
import {
  CachedTrie,
  type CachedTrieCounters,
  FilterTrie,
  parseTopicFilter,
  type TopicFilter,
  topicLimitsWidest,
} from "../topic/index.ts";

export type LiveMatch = {
  readonly target: LiveTarget;
  readonly subscriptions: readonly Subscription[];
};

type Entry = { readonly target: LiveTarget; readonly subscription: Subscription };

/** So many with the same filter are a crowd. */
export const crowdMin = 16;

export class LiveTrie implements LiveSubscriptions {
  readonly #filters = new FilterTrie<Entry>();
  /** Their sizes, apart from the others: what is stored mostly needs no match with those. */
  readonly #crowds: CachedTrie<number, { readonly size: number }>;
  readonly #trie: CachedTrie<Entry, readonly LiveMatch[]>;
  readonly #targets = new Map<LiveTarget, SlimMap<string, Entry>>();
  #storedTakers = 0;

  constructor(topicCacheMax: number, counters?: CachedTrieCounters) {
    this.#trie = new CachedTrie(topicCacheMax, byTarget, this.#filters, counters);
    this.#crowds = new CachedTrie(topicCacheMax, (sizes) => ({ size: sizes.reduce(add, 0) }));
  }

  get filterCount(): number {
    return this.#trie.filterCount;
  }

  /** Topics whose matches are remembered. */
  get cachedCount(): number {
    return this.#trie.cachedCount;
  }

  get targetCount(): number {
    return this.#targets.size;
  }

  /** Somebody is served here with what is stored, too. */
  get takesStored(): boolean {
    return this.#storedTakers > 0;
  }

  get hasCrowds(): boolean {
    return this.#crowds.filterCount > 0;
  }

  /** How many are in the crowds whose filters match. */
  crowdOf(topic: string): number {
    return this.#crowds.match(topic).size;
  }

  /** Whether the target had no subscription to this filter. */
  set(target: LiveTarget, subscription: Subscription): boolean {
    let held = this.#targets.get(target);
    if (held === undefined) {
      held = new SlimMap();
      this.#targets.set(target, held);
      if (target.takes !== "unstored") this.#storedTakers++;
    }
    const before = held.get(subscription.filter);
    if (before !== undefined) this.#takeOut(before);
    const filter = filterOf(subscription);
    const entry = { target, subscription };
    this.#trie.add(filter, entry);
    this.#resize(filter, 1);
    held.set(subscription.filter, entry);
    return before === undefined;
  }

  subscriptionOf(target: LiveTarget, filter: string): Subscription | undefined {
    return this.#targets.get(target)?.get(filter)?.subscription;
  }

  /** Whether there was one. */
  remove(target: LiveTarget, filter: string): boolean {
    const held = this.#targets.get(target);
    const found = held?.get(filter);
    if (held === undefined || found === undefined) return false;
    this.#takeOut(found);
    held.delete(filter);
    if (held.size === 0) this.#forget(target);
    return true;
  }

  /** Returns the filters that it had. */
  removeAll(target: LiveTarget): readonly string[] {
    const held = this.#targets.get(target);
    if (held === undefined) return [];
    for (const one of held.values()) this.#takeOut(one);
    this.#forget(target);
    return [...held.keys()];
  }

  /** The result may be kept: later changes of subscriptions do not show in it. */
  match(topic: string): readonly LiveMatch[] {
    return this.#trie.match(topic);
  }

  #takeOut(entry: Entry): void {
    const filter = filterOf(entry.subscription);
    this.#trie.remove(filter, entry);
    this.#resize(filter, -1);
  }

  #resize(filter: TopicFilter, change: 1 | -1): void {
    const size = this.#filters.countOf(filter);
    if (size - change >= crowdMin) this.#crowds.remove(filter, size - change);
    if (size >= crowdMin) this.#crowds.add(filter, size);
  }

  #forget(target: LiveTarget): void {
    this.#targets.delete(target);
    if (target.takes !== "unstored") this.#storedTakers--;
  }
}

/** Not kept: its words would weigh more than all else of an entry. */
function filterOf({ filter }: Subscription): TopicFilter {
  return parseTopicFilter(filter, topicLimitsWidest);
}

const add = (one: number, other: number): number => one + other;

function byTarget(entries: readonly Entry[]): readonly LiveMatch[] {
  const found = new Map<LiveTarget, Subscription[]>();
  for (const { target, subscription } of entries) {
    const subscriptions = found.get(target);
    if (subscriptions === undefined) found.set(target, [subscription]);
    else subscriptions.push(subscription);
  }
  return [...found].map(([target, subscriptions]) => ({ target, subscriptions }));
}
