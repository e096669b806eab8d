// A trie of filters without an object for any of them: for the filters of clients that are away, of
// which there may be millions. A filter has one value, a small positive number that no other has.
//
// A node is the name of a word within its parent, "+" and "#" included. It exists only while a filter
// ends in it or below it. Matches come in the order of trie.ts.

import { NameTable, NumberColumn, noRow } from "../base/index.ts";
import type { TopicFilter } from "./filter.ts";
import type { Step, Trie, Visit } from "./trie.ts";
import { isDollarTopic, levelEnd } from "./words.ts";

/** What a child adds to its parent's sum, which so tells what is worth looking for. */
const weight = { plus: 1, hash: 2, word: 4 } as const;
const root = noRow;

export class PackedTrie implements Trie<number> {
  readonly #names = new NameTable();
  readonly #children = new NumberColumn();
  readonly #values = new NumberColumn();
  /** By value. */
  readonly #nodes = new NumberColumn();
  #filterCount = 0;
  #forkCount = 0;

  /** Nodes held, the root included. */
  get nodeCount(): number {
    return 1 + this.#names.size;
  }

  get filterCount(): number {
    return this.#filterCount;
  }

  get valueCount(): number {
    return this.#filterCount;
  }

  get forkCount(): number {
    return this.#forkCount;
  }

  /** False when the filter has a value already. */
  add({ words }: TopicFilter, value: number): boolean {
    let node = root;
    for (const word of words) {
      const child = this.#names.intern(word, node);
      if (this.#isEmpty(child)) this.#children.add(node, weightOf(word));
      node = child;
    }
    if (this.#values.get(node) !== 0) return false;
    this.#values.set(node, value);
    this.#nodes.set(value, node);
    this.#filterCount++;
    return true;
  }

  /** False when it is not the filter's. */
  remove({ text, words }: TopicFilter, value: number): boolean {
    if (this.find(text) !== value) return false;
    let node = this.#nodes.get(value);
    this.#values.set(node, 0);
    this.#nodes.set(value, root);
    this.#filterCount--;
    for (let level = words.length - 1; level >= 0 && this.#isEmpty(node); level--) {
      const parent = this.#names.scopeOf(node);
      this.#names.delete(node);
      this.#children.add(parent, -weightOf(words[level] as string));
      node = parent;
    }
    return true;
  }

  /** The value of exactly this filter. */
  find(filter: string): number | undefined {
    let node = root;
    for (let from = 0, to = 0; from <= filter.length; from = to + 1) {
      to = levelEnd(filter, from);
      node = this.#names.find(filter, node, from, to);
      if (node === noRow) return undefined;
    }
    return this.#values.get(node) || undefined;
  }

  markOf({ text }: TopicFilter): number | undefined {
    return this.find(text);
  }

  has(value: number): boolean {
    return this.#nodes.get(value) !== root;
  }

  /** Of the filter that has this value; made anew each time. */
  wordsOf(value: number): string[] {
    const words: string[] = [];
    for (let node = this.#nodes.get(value); node !== root; node = this.#names.scopeOf(node)) {
      words.push(this.#names.textOf(node));
    }
    return words.reverse();
  }

  match(topic: string, visit: Visit<number>): void {
    this.#fold(root, topic, 0, undefined, (_, value) => void visit(value));
  }

  foldMarks<A>(topic: string, start: A, step: Step<A>): A {
    this.#forkCount = 0;
    return this.#fold(root, topic, 0, start, step);
  }

  /** `from`: where the next level begins; behind the end without one. */
  #fold<A>(node: number, topic: string, from: number, start: A, step: Step<A, number>): A {
    const names = this.#names;
    const children = this.#children.get(node);
    const wildcards = node === root && isDollarTopic(topic) ? 0 : children;
    let folded = start;
    if (wildcards & weight.hash) folded = step(folded, this.#values.get(names.find("#", node)));
    if (from > topic.length) {
      const value = this.#values.get(node);
      return value === 0 ? folded : step(folded, value);
    }
    const to = levelEnd(topic, from);
    // A topic of the store may have "+" for a word: that is not the wildcard's node.
    const isWord = to !== from + 1 || weightOf(topic[from] as string) === weight.word;
    const exact = isWord && children >= weight.word ? names.find(topic, node, from, to) : noRow;
    if (exact !== noRow) folded = this.#fold(exact, topic, to + 1, folded, step);
    if (!(wildcards & weight.plus)) return folded;
    if (exact !== noRow) this.#forkCount++;
    return this.#fold(names.find("+", node), topic, to + 1, folded, step);
  }

  #isEmpty(node: number): boolean {
    return this.#children.get(node) === 0 && this.#values.get(node) === 0;
  }
}

function weightOf(word: string): number {
  if (word === "+") return weight.plus;
  return word === "#" ? weight.hash : weight.word;
}
