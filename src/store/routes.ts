// Which database a topic belongs to. Databases name topic filters; of all that match a topic the
// most specific one wins: compared level by level, a word is before "+", "+" before "#". Of two
// equal ones the older database keeps the topic. What nobody names belongs to `messages`.
//
// No topic is remembered: the walk ends where the filters do, and costs the same however many
// topics there are.

import { FilterTrie, parseTopicFilter, type TopicFilter } from "../topic/index.ts";

type Route = { readonly filter: TopicFilter; readonly database: string; readonly age: number };

export const defaultDatabase = "messages";

export class Routes {
  readonly #routes = new Map<string, Route[]>();
  /** Made when it is first asked behind a change. */
  #trie: FilterTrie<Route> | undefined;
  #ages = 0;

  /** In place of the filters that it had; a lower `age` is older. REQUIRES: they parse. */
  set(database: string, filters: readonly string[], age = this.#ages++): void {
    this.remove(database);
    const routes = filters.map((text): Route => {
      return { filter: parseTopicFilter(text), database, age };
    });
    if (routes.length > 0) this.#routes.set(database, routes);
  }

  remove(database: string): void {
    this.#routes.delete(database);
    this.#trie = undefined;
  }

  /** All of these topics belong to one database. */
  areAlike(topics: readonly string[]): boolean {
    if (this.#routes.size === 0) return true;
    const first = this.databaseOf(topics[0] ?? "");
    return topics.every(
      (topic, at) => topic === topics[at - 1] || this.databaseOf(topic) === first,
    );
  }

  databaseOf(topic: string): string {
    if (this.#routes.size === 0) return defaultDatabase;
    this.#trie ??= trieOf([...this.#routes.values()].flat());
    return this.#trie.foldMarks(topic, undefined, better)?.database ?? defaultDatabase;
  }
}

/** A filter has one value, which so is its mark: the oldest of its routes. */
function trieOf(routes: readonly Route[]): FilterTrie<Route> {
  const trie = new FilterTrie<Route>();
  for (const route of routes.toSorted((one, other) => one.age - other.age)) {
    if (trie.countOf(route.filter) === 0) trie.add(route.filter, route);
  }
  return trie;
}

function better(best: Route | undefined, mark: unknown): Route {
  const route = mark as Route;
  return best === undefined || isBefore(route, best) ? route : best;
}

/** Of two that match one topic. */
function isBefore(one: Route, other: Route): boolean {
  const [a, b] = [one.filter.words, other.filter.words];
  for (let level = 0; level < Math.max(a.length, b.length); level++) {
    const difference = rank(a[level]) - rank(b[level]);
    if (difference !== 0) return difference < 0;
  }
  return false;
}

/** The end of a filter is before "#", which may match the parent too. */
function rank(word: string | undefined): number {
  if (word === "#") return 3;
  if (word === "+") return 2;
  return word === undefined ? 1 : 0;
}
