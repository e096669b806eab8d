// Bounded caches, least recently used first out. The only home of `lru-cache`.

import { LRUCache } from "lru-cache";

export interface Lru<V extends object> {
  get(key: string): V | undefined;
  set(key: string, value: V): void;
  delete(key: string): void;
  clear(): void;
  readonly sizeBytes: number;
  readonly count: number;
}

/** Tables of fewer entries are not worth making anew. */
const shrinkCountMin = 1_024;

/**
 * A cache bounded by the bytes of its values and keys, as `sizeOf` counts them.
 * `onGone` is told of each value that is evicted, replaced or deleted.
 */
export function createLru<V extends object>(
  bytesMax: number,
  sizeOf: (value: V, key: string) => number,
  onGone?: (value: V) => void,
): Lru<V> {
  return new ShrinkingLru({
    maxSize: Math.max(1, bytesMax),
    sizeCalculation: (value: V, key: string) => Math.max(1, sizeOf(value, key)),
    ...(onGone && { dispose: onGone }),
  });
}

class ShrinkingLru<V extends object> implements Lru<V> {
  readonly #options: LRUCache.Options<string, V, unknown>;
  /** Made by the first entry: a start makes many caches, and most stay empty for long. */
  #cache: LRUCache<string, V> | undefined;
  #countHighest = 0;

  constructor(options: LRUCache.Options<string, V, unknown>) {
    this.#options = options;
  }

  get sizeBytes(): number {
    return this.#cache?.calculatedSize ?? 0;
  }

  get count(): number {
    return this.#cache?.size ?? 0;
  }

  get(key: string): V | undefined {
    return this.#cache?.get(key);
  }

  set(key: string, value: V): void {
    this.#cache ??= new LRUCache(this.#options);
    this.#cache.set(key, value);
    this.#countHighest = Math.max(this.#countHighest, this.#cache.size);
  }

  delete(key: string): void {
    const cache = this.#cache;
    if (cache === undefined || !cache.delete(key)) return;
    if (this.#countHighest < shrinkCountMin || cache.size >= this.#countHighest / 8) return;
    // The package keeps its tables as long as they ever were.
    this.#cache = new LRUCache(this.#options);
    this.#cache.load(cache.dump());
    this.#countHighest = cache.size;
  }

  clear(): void {
    this.#cache?.clear();
  }
}
