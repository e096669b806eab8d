// Puts log shards of a cluster behind `PlacedLog`, and lets the pools know when one jumps ahead.

import type { Store } from "../api.ts";
import type { StoreComponents } from "../components.ts";
import type { LogShard } from "../log-shard.ts";
import type { UseTable } from "../pools/filter-use.ts";
import type { ShardSource } from "../pools/source.ts";
import { PlacedLog } from "./placed-log.ts";

export type Pools = {
  readonly interest: UseTable;
  /** It is at a later state that nobody has read; its tail was at `tailUs`. */
  readonly onMoved: (source: ShardSource, tailUs: number) => void;
  readonly subscribeTo: (sources: readonly ShardSource[]) => Store["subscribe"];
};

/** Undefined where every shard is always here. */
export function createPlacing(
  { whereabouts, clock, logger }: StoreComponents,
  { interest, onMoved, subscribeTo }: Pools,
): ((log: LogShard) => PlacedLog) | undefined {
  if (whereabouts === undefined) return undefined;
  return (log) =>
    new PlacedLog(log, {
      whereabouts,
      clock,
      logger,
      wantsTtvs: () => interest.filterCount > 0,
      onJump: onMoved,
      subscribe: (placed) => subscribeTo([placed]),
    });
}
