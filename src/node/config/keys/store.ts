// Keys: caches and checkpoints of the store. See `../keys.ts` for the rules.

import { count, duration, group, size } from "../schema.ts";
import { gib, kib, mib, minute, second } from "./units.ts";

export const store = group("Caches and checkpoints of the message store.", {
  blockCache: size({
    doc: "Memory of decoded blocks, shared by all readers.",
    reload: "restart",
    fallback: "64MiB",
    min: mib,
    max: 256 * gib,
  }),
  readAhead: size({
    doc: "Memory of blocks that readers have read before they come to them, over all readers.",
    reload: "restart",
    fallback: "64MiB",
    min: 64 * kib,
    max: 256 * gib,
  }),
  openSlabs: count({
    doc: "Slabs of ended generations kept open, of all shards; long backlogs want eight for each.",
    reload: "restart",
    fallback: "64",
    min: 1,
    max: 10_000,
  }),
  topicCacheMax: count({
    doc: "Topics of one shard whose place is remembered; deep or long ones count as several.",
    reload: "restart",
    fallback: "100000",
    min: 100,
    max: 10_000_000,
  }),
  compactionNice: count({
    doc: "Steps by which LevelDB's compactions run nicer than the node. Of `flagstone start` on Linux.",
    reload: "restart",
    fallback: "10",
    min: 0,
    max: 19,
    zero: "as_is",
    zeroDoc: "left as they are",
  }),
  checkpointBytes: size({
    doc: "Log of one shard after which it checkpoints, or three times that of all; bounds the replay at start.",
    reload: "restart",
    fallback: "64MiB",
    min: 64 * kib,
    max: 16 * gib,
  }),
  checkpointAge: duration({
    doc: "Age of unsaved changes of one shard after which it checkpoints.",
    reload: "restart",
    fallback: "1m",
    min: second,
    max: 60 * minute,
  }),
});
