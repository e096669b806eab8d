// All rows under a prefix of a state shard, page by page. A listing is no snapshot: it has each row
// that is there from its begin to its end, and may have those that come or go meanwhile.

import { isFullPage, type MapEntry, type MapShard, mapPageBytesMax } from "../store/index.ts";
import { ReadLine } from "./retained-reads.ts";

/** So few that the rows of a page are collected young, also while all shards are listed at once. */
const pageBounds = { countMax: 250, bytesMax: mapPageBytesMax };
/** Of rows whose sizes are not known before. */
const pageCountFirst = 4;
const pageCountMax = 256;

/** Holds the rows of a session with a full window of stored messages, but few copies. */
const firstPageBounds = { ...pageBounds, bytesMax: 32 * 1024 };
/** A window of copies, as read, decoded and sent again: four at a time in a shard. */
const restBytes = 4 * mapPageBytesMax;

/**
 * Lists the rows of sessions for a node. Those with more than a small page, as of copies of retained
 * messages, are read a few at a time in each shard (docs/decisions/196-retained-pace.md).
 */
export class SessionListings {
  readonly #counters: { retainedReadsHeld: number };
  readonly #restLines = new Map<MapShard, ReadLine<MapEntry[]>>();

  constructor(counters: { retainedReadsHeld: number }) {
    this.#counters = counters;
  }

  /** As `listAll`, of the rows of one session. */
  async list(shard: MapShard, prefix: string): Promise<MapEntry[]> {
    const first = await shard.list(prefix, firstPageBounds);
    if (!isFullPage(first, firstPageBounds)) return first;
    const line = this.#restLines.getOrInsertComputed(shard, () => new ReadLine(this.#counters));
    const run = () => listAll(shard, prefix, first.at(-1)?.key);
    return [...first, ...(await line.add({ sizeBytes: restBytes, waiters: new Set(), run }))];
  }
}

export async function listAll(
  shard: MapShard,
  prefix: string,
  after?: string,
): Promise<MapEntry[]> {
  const all: MapEntry[] = [];
  let afterKey = after;
  for (;;) {
    const from = afterKey === undefined ? {} : { afterKey };
    const page = await shard.list(prefix, { ...pageBounds, ...from });
    for (const entry of page) all.push(entry);
    if (!isFullPage(page, pageBounds)) return all;
    afterKey = (page[page.length - 1] as MapEntry).key;
  }
}

/** Visits page by page and keeps nothing: what lies in the store may be much. */
export async function eachEntry(
  shard: MapShard,
  prefix: string,
  visit: (entry: MapEntry) => void | Promise<void>,
): Promise<void> {
  let from: { afterKey?: string } = {};
  for (;;) {
    const page = await shard.list(prefix, { ...pageBounds, ...from });
    for (const entry of page) {
      const waiting = visit(entry);
      if (waiting !== undefined) await waiting;
    }
    const last = page.at(-1);
    if (last === undefined || !isFullPage(page, pageBounds)) return;
    from = { afterKey: last.key };
  }
}

/** For rows that may hold messages: pages of about a MiB, by the sizes of those before. */
export async function* pagesOf(
  shard: Pick<MapShard, "list">,
  prefix: string,
): AsyncGenerator<{ entries: MapEntry[]; sizeBytes: number; isLast: boolean }> {
  for (let next: { afterKey?: string; countMax: number } = { countMax: pageCountFirst }; ;) {
    const page = { ...pageBounds, ...next };
    const entries = await shard.list(prefix, page);
    const last = isFullPage(entries, page) ? entries.at(-1) : undefined;
    const sizeBytes = entries.reduce((sum, { key, value }) => sum + key.length + value.length, 0);
    yield { entries, sizeBytes, isLast: last === undefined };
    if (last === undefined) return;
    const count = Math.ceil((mapPageBytesMax * entries.length) / sizeBytes);
    next = { afterKey: last.key, countMax: Math.min(count, 2 * entries.length, pageCountMax) };
  }
}
