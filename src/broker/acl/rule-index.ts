// What a list of rules says of a topic, at a cost that depends on the rules that match its first
// levels, and not on how many there are (docs/decisions/130-changes-of-filters.md).
//
// Each question moves some more rules into a trie, and asks the rest one by one: no message waits for
// all of a long list to be moved.

import { FilterTrie, matches, splitTopic, type TopicFilter } from "../../topic/index.ts";

/** A bit for each effect and way of access. Several rules say all of their bits. */
export const sayings = {
  allow: { read: 1, write: 2, both: 3 },
  deny: { read: 4, write: 8, both: 12 },
} as const;

type Indexed = {
  readonly effect: keyof typeof sayings;
  readonly access: keyof typeof sayings.allow;
  readonly filter: TopicFilter;
};

/** A millisecond or two. */
const movedMax = 500;
/** A level takes a hundred bytes in a trie, and a login may bring 10,000 rules. */
const levelsMax = 12;

export class RuleIndex {
  readonly #rules: readonly Indexed[];
  /** A filter has one value, which so is its mark: what all rules with that filter say. */
  readonly #trie = new FilterTrie<number>();
  /** So many of the rules are in the trie, or among the deep ones. */
  #movedCount = 0;
  #deep: Indexed[] | undefined;

  /** REQUIRES: nobody changes them. */
  constructor(rules: readonly Indexed[]) {
    this.#rules = rules;
  }

  saidOf(topic: string): number {
    const isWhole = this.#movedCount === this.#rules.length || this.#moveSome();
    const said = this.#trie.foldMarks(topic, 0, withSaid);
    if (isWhole && this.#deep === undefined) return said;
    const words = splitTopic(topic);
    return (
      said | askEach(this.#rules, this.#movedCount, words) | askEach(this.#deep ?? [], 0, words)
    );
  }

  /** Whether those were the last. */
  #moveSome(): boolean {
    for (const rule of this.#rules.slice(this.#movedCount, this.#movedCount + movedMax)) {
      this.#move(rule);
      this.#movedCount++;
    }
    return this.#movedCount === this.#rules.length;
  }

  #move(rule: Indexed): void {
    const { effect, access, filter } = rule;
    if (filter.words.length > levelsMax) {
      this.#deep ??= [];
      this.#deep.push(rule);
      return;
    }
    const [before = 0] = this.#trie.valuesOf(filter);
    this.#trie.remove(filter, before);
    this.#trie.add(filter, before | sayings[effect][access]);
  }
}

function askEach(rules: readonly Indexed[], fromIndex: number, words: readonly string[]): number {
  let said = 0;
  for (let index = fromIndex; index < rules.length; index++) {
    const { effect, access, filter } = rules[index] as Indexed;
    if (matches(filter, words)) said |= sayings[effect][access];
  }
  return said;
}

function withSaid(said: number, mark: unknown): number {
  return said | (mark as number);
}
