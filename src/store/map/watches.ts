// Who is told of the rows of a map shard as they are applied, by prefixes of their keys.
//
// Keeps: a watcher hears of each applied write once, in the order of the log, whoever proposed it;
// where the rows are exchanged for those of another replica it is told so, and reads behind a barrier
// wait until it has gone through them. What was applied before it came it has to list.

import type { Cancel } from "../../base/index.ts";
import type { MapWatcher } from "../api.ts";

type Watch = { readonly prefix: string; readonly watcher: MapWatcher; readonly order: number };

/** So many are compared with every key: a node has about ten, and a look-up allocates. */
const fewWatchesMax = 32;

export class MapWatches {
  readonly #callSafely: (call: () => void) => void;
  /** The exchange was not gone through, and never will be. */
  readonly #onLost: (error: unknown) => void;
  readonly #all = new Set<Watch>();
  /** By the length of their prefix, and by that. */
  readonly #index = new Map<number, Map<string, Set<Watch>>>();
  /** All, while they are few. Replaced, not changed: a watcher may come or go while others are told. */
  #few: readonly Watch[] | undefined = [];
  #addedCount = 0;
  #settling: Promise<void> | undefined;

  constructor(callSafely: (call: () => void) => void, onLost: (error: unknown) => void) {
    this.#callSafely = callSafely;
    this.#onLost = onLost;
  }

  add(prefix: string, watcher: MapWatcher): Cancel {
    const watch = { prefix, watcher, order: this.#addedCount++ };
    const prefixes = this.#index.get(prefix.length) ?? new Map<string, Set<Watch>>();
    const alike = prefixes.get(prefix) ?? new Set();
    this.#index.set(prefix.length, prefixes.set(prefix, alike.add(watch)));
    this.#all.add(watch);
    this.#changed();
    return () => {
      if (!this.#all.delete(watch)) return;
      alike.delete(watch);
      if (alike.size === 0) prefixes.delete(prefix);
      if (prefixes.size === 0) this.#index.delete(prefix.length);
      this.#changed();
    };
  }

  #changed(): void {
    this.#few = this.#all.size <= fewWatchesMax ? [...this.#all] : undefined;
  }

  applied(key: string, value: Buffer | undefined): void {
    for (const { prefix, watcher } of this.#few ?? this.#lookUp(key)) {
      if (key.startsWith(prefix)) this.#tell(watcher, key, value);
    }
  }

  /** In the order in which they came. */
  #lookUp(key: string): Watch[] {
    const found: Watch[] = [];
    for (const [length, prefixes] of this.#index) {
      for (const watch of prefixes.get(key.slice(0, length)) ?? []) found.push(watch);
    }
    return found.sort((a, b) => a.order - b.order);
  }

  /** Apart from `applied`: what a closure holds is allocated for every row, told or not. */
  #tell(watcher: MapWatcher, key: string, value: Buffer | undefined): void {
    this.#callSafely(() => watcher.applied(key, value));
  }

  /** All rows are others now. */
  replaced(): void {
    const before = this.#settling;
    const waits = [...this.#all].flatMap(({ watcher }) => watcher.replaced() ?? []);
    if (waits.length === 0) return;
    const settling = Promise.all([before, ...waits])
      .then(() => undefined)
      .catch((error: unknown) => this.#onLost(error))
      .finally(() => {
        if (this.#settling === settling) this.#settling = undefined;
      });
    this.#settling = settling;
  }

  /** Resolves when watchers know the rows that are there; undefined when they do. */
  get settled(): Promise<void> | undefined {
    return this.#settling;
  }
}
