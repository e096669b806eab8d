// What closed iterators of classic-level 3.0.0 leave behind (docs/decisions/198-searches.md).
//
// Each keeps a native copy of its last page until a full collection takes its handle. V8 does not
// know of that memory, so a small heap sees no reason for one while gigabytes pile up. A ballast of
// the same size, which is never written and is let go with the iterator, gives it the reason.

import type { KvEntry, KvTextKey } from "./kv.ts";

/** Beside key and value: two native strings, and what the allocator adds to each. */
const rowBytes = 96;
/** One stands for all iterators that were closed since the last. */
const ballastBytesMin = 1024 * 1024;

const ballasts = new WeakMap<object, Buffer>();
let unweighedBytes = 0;

/** What an iterator keeps whose last page this is, about. */
export function keptBytesOf(page: readonly KvEntry<KvTextKey>[]): number {
  let bytes = 0;
  for (const [key, value] of page) bytes += rowBytes + key.length + value.length;
  return bytes;
}

export function closeIterator(
  iterator: { close(): Promise<void> },
  keptBytes: number,
): Promise<void> {
  unweighedBytes += keptBytes;
  if (unweighedBytes >= ballastBytesMin) {
    ballasts.set(iterator, Buffer.allocUnsafeSlow(unweighedBytes));
    unweighedBytes = 0;
  }
  return iterator.close();
}
