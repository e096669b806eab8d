// Where one subscriber stands in one shard, and when its cursor is given up. Moving it on is the
// subscriber's.

import type { FilterUse } from "./filter-use.ts";
import type { ReaderCursor, ShardSource } from "./source.ts";

export type Reader = {
  readonly source: ShardSource;
  positionUs: number;
  mode: "tail" | "behind";
  cursor: ReaderCursor | undefined;
  /** Since when its subscriber has no room for its next TTV. */
  blockedMs: number | undefined;
  /** So many are offered one by one before a run is looked for again: the last one was declined. */
  singles: number;
};

export function createReader(source: ShardSource, positionUs: number): Reader {
  return {
    source,
    positionUs,
    mode: "behind",
    cursor: undefined,
    blockedMs: undefined,
    singles: 0,
  };
}

/** What its cursor has read ahead is for others. */
export function letGo(reader: Reader): void {
  reader.cursor?.close();
  reader.cursor = undefined;
}

/** Gives how many streams their cursors keep; undefined where none has a cursor. */
export function relaxAll(readers: readonly Reader[]): number | undefined {
  let streamCount: number | undefined;
  for (const { cursor } of readers) {
    if (cursor === undefined) continue;
    cursor.relax();
    streamCount = (streamCount ?? 0) + (cursor.streamCount ?? 0);
  }
  return streamCount;
}

/** A use has come or gone. A new cursor costs a plan for every filter and a read for every stream. */
export function useChanged(reader: Reader, use: FilterUse): void {
  if (reader.cursor?.ignores?.(use) !== true) letGo(reader);
}
