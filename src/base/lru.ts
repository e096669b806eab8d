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
  let cache = new LRUCache<string, V>(options);
  let countHighest = 0;
  // The package keeps its tables as long as they ever were.
  const shrink = (): void => {
    const entries = cache.dump();
    cache = new LRUCache<string, V>(options);
    cache.load(entries);
    countHighest = cache.size;
  };
  return {
    get: (key) => cache.get(key),
    set: (key, value) => {
      cache.set(key, value);
      countHighest = Math.max(countHighest, cache.size);
    },
    delete: (key) => {
      cache.delete(key);
      if (countHighest >= shrinkCountMin && cache.size < countHighest / 8) shrink();
    },
    clear: () => cache.clear(),
    get sizeBytes() {
      return cache.calculatedSize;
    },
    get count() {
      return cache.size;
    },
  };
}
