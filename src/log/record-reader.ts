// Reads the records of one shard back, flush by flush.
//
// Invariants: visits what the index of the shards says is durable and not replaced, in order, each
// record once; memory is one window of the file; damage that was reported at open is passed over,
// bytes that went bad since are an error, never a wrong record. What lies between the marks of the
// shard is not looked at.

import type { Disk } from "../base/index.ts";
import { logErrors } from "./errors.ts";
import type { Area } from "./flush-layout.ts";
import { decodeBlock } from "./format.ts";
import { type FoundFlush, readBlocks, readFlushHeader, SegmentReader } from "./reader.ts";
import { dataEnd, type Segment } from "./segments.ts";
import type { Mark, ShardState } from "./shard-index.ts";
import type { VisitSome } from "./types.ts";

/** Areas nearer than a page are loaded as one: the disk reads it anyway. */
const joinBytes = 4096;

/** What is asked of one segment. */
type Part = {
  readonly shard: number;
  readonly segment: Segment;
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly marks: readonly Mark[];
  readonly toOffset: number;
  readonly aheadBytes: number;
};

type Wanted = { readonly fromIndex: number; readonly aheadBytes: number };

export async function readRecords(
  disk: Disk,
  state: ShardState,
  wanted: Wanted,
  visit: VisitSome,
): Promise<void> {
  const parts = partsOf(state, wanted);
  // Keeps the files of the whole read, also those that are released meanwhile.
  for (const { segment } of parts) segment.readers++;
  try {
    for (const part of parts) if ((await readPart(disk, part, visit)) === "enough") return;
  } finally {
    for (const { segment } of parts) segment.readers--;
  }
}

function partsOf(state: ShardState, { fromIndex, aheadBytes }: Wanted): Part[] {
  const { shard } = state;
  const parts: Part[] = [];
  const lowest = Math.max(fromIndex, state.releasedIndex + 1);
  for (const extent of state.extents) {
    if (extent.lastIndex < lowest) continue;
    const { segment, lastIndex, marks, toOffset } = extent;
    const firstIndex = Math.max(extent.firstIndex, lowest);
    parts.push({ shard, segment, firstIndex, lastIndex, marks, toOffset, aheadBytes });
  }
  return parts;
}

/** Copies: the last one grows while it is read. */
function marksOf({ marks, firstIndex, lastIndex }: Part): Mark[] {
  const first = marks.findLastIndex((mark) => mark.firstIndex <= firstIndex);
  const last = marks.findLastIndex((mark) => mark.firstIndex <= lastIndex);
  return marks.slice(first, last + 1).map((mark) => ({ ...mark }));
}

function areasOf(marks: readonly Mark[]): Area[] {
  const areas: Area[] = [];
  const add = (from: number, to: number): void => {
    const last = areas.at(-1);
    if (last !== undefined && from - last.to < joinBytes) last.to = to;
    else areas.push({ from, to });
  };
  for (const { offset, bodyOffset, from, to } of marks) {
    add(offset, bodyOffset);
    add(from, to);
  }
  return areas;
}

async function readPart(disk: Disk, part: Part, visit: VisitSome): Promise<"enough" | "more"> {
  const { segment } = part;
  const marks = marksOf(part);
  const aheadBytes = Math.min(part.aheadBytes, part.toOffset - (marks[0]?.offset ?? 0));
  const file = await disk.open(segment.path, "read");
  const reader = new SegmentReader(file, segment.sizeBytes, aheadBytes, areasOf(marks));
  try {
    for (const mark of marks) {
      if ((await readMark(reader, mark, part, visit)) === "enough") return "enough";
    }
    return "more";
  } finally {
    await reader.close();
  }
}

async function readMark(
  reader: SegmentReader,
  mark: Mark,
  part: Part,
  visit: VisitSome,
): Promise<"enough" | "more"> {
  const { segment } = part;
  let position = mark.offset;
  while (position < mark.to && position <= part.toOffset) {
    const hole = segment.holes.find(({ from, to }) => from <= position && position < to);
    if (hole !== undefined) {
      position = hole.to;
      continue;
    }
    const header = await readFlushHeader(reader, position, dataEnd(segment), segment.seed);
    if (header === undefined) {
      throw unreadable(segment, position, "a flush header fails its checksum");
    }
    const span = header.spans.find(({ shard }) => shard === part.shard);
    const isWanted =
      span !== undefined && span.lastIndex >= part.firstIndex && span.firstIndex <= part.lastIndex;
    const flush = { position, header };
    if (isWanted && (await readFlush(reader, flush, mark, part, visit)) === "enough")
      return "enough";
    position += header.sizeBytes;
  }
  return "more";
}

async function readFlush(
  reader: SegmentReader,
  flush: FoundFlush,
  area: Area,
  part: Part,
  visit: VisitSome,
): Promise<"enough" | "more"> {
  const { segment } = part;
  for await (const { bytes, offset } of readBlocks(reader, flush, segment.seed, area)) {
    if (segment.badBlocks.has(offset)) continue;
    const records = bytes === undefined ? undefined : decodeBlock(bytes, part.shard);
    if (records === undefined) throw unreadable(segment, offset, "a block fails its checksum");
    for (const record of records) {
      if (record.index < part.firstIndex || record.index > part.lastIndex) continue;
      const visited = visit(record);
      if (visited === "enough") return visited;
      if (visited !== undefined) await visited;
    }
  }
  return "more";
}

function unreadable(segment: Segment, offset: number, reason: string): Error {
  return logErrors.unreadable({ path: segment.path, offset, reason });
}
