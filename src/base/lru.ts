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

/** A cache bounded by the bytes of its values and keys, as `sizeOf` counts them. */
export function createLru<V extends object>(
  bytesMax: number,
  sizeOf: (value: V, key: string) => number,
): Lru<V> {
  const options = {
    maxSize: Math.max(1, bytesMax),
    sizeCalculation: (value: V, key: string) => Math.max(1, sizeOf(value, key)),
  };
  // Made by the first entry: a start makes many caches, and most stay empty for long.
  let cache: LRUCache<string, V> | undefined;
  let countHighest = 0;
  // The package keeps its tables as long as they ever were.
  const shrink = (full: LRUCache<string, V>): void => {
    cache = new LRUCache<string, V>(options);
    cache.load(full.dump());
    countHighest = cache.size;
  };
  return {
    get: (key) => cache?.get(key),
    set: (key, value) => {
      cache ??= new LRUCache<string, V>(options);
      cache.set(key, value);
      countHighest = Math.max(countHighest, cache.size);
    },
    delete: (key) => {
      if (cache === undefined) return;
      cache.delete(key);
      if (countHighest >= shrinkCountMin && cache.size < countHighest / 8) shrink(cache);
    },
    clear: () => cache?.clear(),
    get sizeBytes() {
      return cache?.calculatedSize ?? 0;
    },
    get count() {
      return cache?.size ?? 0;
    },
  };
}
