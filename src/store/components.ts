// What a store is given to work with.

import type { Clock, CodedError, Disk, Logger } from "../base/index.ts";
import type { KvDriver } from "../kv/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import type { CatalogueRows } from "./catalog-rows.ts";
import type { Whereabouts } from "./far/placed-log.ts";
import type { ShardFronts } from "./fronts.ts";
import type { ShardLogs } from "./shard-log.ts";
import type { CatalogueReplicas } from "./shared-catalog.ts";

export type StoreComponents = {
  readonly disk: Disk;
  readonly kv: KvDriver;
  readonly log: WriteAheadLog;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Replicated logs of the shards, in the place of local ones. */
  readonly shardLogs?: ShardLogs;
  /** What sends writes to those who lead the shards. */
  readonly fronts?: ShardFronts;
  /** With it, and `fronts`, databases follow what any node writes to the catalogue. */
  readonly replicas?: CatalogueReplicas;
  /** With it, and `fronts`, log shards are read at other nodes where this one has no replica. */
  readonly whereabouts?: Whereabouts;
  /** Keeps the catalogue in the place of `meta`. Not with `replicas`. */
  readonly catalogue?: CatalogueRows | undefined;
  /** Told each time a named phase is reached: tests stop the process there. */
  readonly phase?: (name: string) => void;
  /** Told once when the store can never write again. */
  readonly onFailure?: (error: CodedError) => void;
};
