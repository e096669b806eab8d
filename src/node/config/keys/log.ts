// Keys: the write-ahead log. See `../keys.ts` for the rules.

import { choice, count, duration, flag, group, size } from "../schema.ts";
import { day, gib, kib, mib, second } from "./units.ts";

export const log = group("The write-ahead log that makes acked messages durable.", {
  segmentBytes: size({
    doc: "Size of a segment file, filled ahead and recycled. A larger record gets its own.",
    reload: "restart",
    fallback: "64MiB",
    min: 64 * kib,
    max: gib,
  }),
  flushBytesMax: size({
    doc: "Bytes of one flush. A larger record makes a flush of its own.",
    reload: "restart",
    fallback: "1MiB",
    min: 4096,
    max: 64 * mib,
  }),
  maxItems: count({
    doc: "Records of one flush.",
    reload: "restart",
    fallback: "4096",
    min: 1,
    max: 65_536,
  }),
  flushIntervalMs: duration({
    doc: "Delay before a flush while the log is busy. Any delay takes the place of log.gather.",
    reload: "restart",
    fallback: "0",
    min: 0,
    max: second,
    zero: "as_is",
    zeroDoc: "no delay",
  }),
  idleFlushIntervalMs: duration({
    doc: "Delay before the first flush after the log was idle.",
    reload: "restart",
    fallback: "0",
    min: 0,
    max: second,
    zero: "as_is",
    zeroDoc: "no delay",
  }),
  gather: flag({
    doc: "Whether a busy log may wait up to 10 ms for the writers it has answered, where that is faster.",
    reload: "restart",
    fallback: "true",
  }),
  direct: flag({
    doc: "Whether flushes up to 1 MiB go past the page cache, on ext4 and XFS. All are synced.",
    reload: "restart",
    fallback: "true",
  }),
  pendingBytesMax: size({
    doc: "Bytes not yet synced at which publishes wait, 1/64 of the volume at most; progress goes on.",
    reload: "restart",
    fallback: "32MiB",
    min: mib,
    max: gib,
  }),
  keep: size({
    doc: "On a cluster: log kept for absent members; cut at an eighth of memory, volume or quota.",
    reload: "restart",
    fallback: "4GiB",
    min: mib,
    max: 64 * gib,
  }),
  keepTime: duration({
    doc: "On a cluster: how long it is kept. Who is away for longer copies what it lacks.",
    reload: "restart",
    fallback: "10m",
    min: second,
    max: day,
  }),
  onDamage: choice(["quarantine", "refuse"], {
    doc: "Damaged synced bytes at start: set them aside, record the gap and go on, or end with 4.",
    reload: "restart",
    fallback: "quarantine",
  }),
  spareSegmentsMax: count({
    doc: "Used segments kept for reuse.",
    reload: "restart",
    fallback: "4",
    min: 0,
    max: 1024,
    zero: "as_is",
    zeroDoc: "segments are removed",
  }),
});
