// The face of the store room, published as `flagstone/store`.
export * from "./api.ts";
export type { Origin } from "./catalog.ts";
export { type CatalogueRows, MemoryCatalogue } from "./catalog-rows.ts";
export { type StoreEvent, storeChannelName } from "./channel.ts";
export type { StoreComponents } from "./components.ts";
export { appendEach, cutRun, runAppendsMax } from "./cooked-run.ts";
export type {
  CopyPage,
  CopySource,
  FetchBlock,
  SlabStoreName,
  WantedBlock,
} from "./copies/copy-source.ts";
export { noCopy } from "./copies/staged.ts";
export { ltsSettingsDefault } from "./core/lts.ts";
export type { Shortage } from "./core/shortage.ts";
export { countTtvs } from "./count.ts";
export { storeErrors } from "./errors.ts";
export type { EvidenceItem } from "./evidence.ts";
export type { Whereabouts } from "./far/placed-log.ts";
export type {
  LogFront,
  LogReplica,
  MapReplica,
  ShardCall,
  ShardFronts,
  ShardReplica,
} from "./fronts.ts";
export { type GroupSettings, groupSettingsDefault } from "./group.ts";
export { type LocalStoreOptions, type OpenedStore, openLocalStore } from "./local.ts";
export { appendBytesMax } from "./log-items.ts";
export { withOwnValues } from "./map/decision.ts";
export { escapeLevel, mapKeyError, unescapeLevel } from "./map/keys.ts";
export { countedBytes } from "./map/map-writes.ts";
export { followRows, type RowFollower } from "./map/row-follow.ts";
export { type Commit, TransactionRunner } from "./map/transaction.ts";
export { isFullPage, mapPageBytesMax } from "./map/value.ts";
export { MemoryMachine, memorySegmentBytes } from "./memory-machine.ts";
export * from "./operator-api.ts";
export { type StoreSettings, storeSettingsDefault } from "./settings.ts";
export type { ShardEntry, ShardLog, ShardLogHandlers, ShardLogs } from "./shard-log.ts";
export type { CatalogueReplicas } from "./shared-catalog.ts";
export {
  decodeSparseBatch,
  encodeSparseBatch,
  type SparseBatch,
  type SparseShare,
} from "./sparse/batch.ts";
export {
  SparseDispatch,
  type SparseFilter,
  type SparseOptions,
  type SparseSubscription,
} from "./sparse/dispatch.ts";
export { checkCopies, listCheckpoints, listLogShards } from "./spot-check.ts";
export {
  type LocalStore,
  openStore,
} from "./store.ts";
export { type Decided, errorOf, refusals, type ShardRequest } from "./verdict.ts";
export { writerIdleUsMax } from "./writers.ts";
