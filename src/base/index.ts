// The face of the bottom floor.

import "./node-version.ts";

export * from "./assert.ts";
export * from "./bytes.ts";
export * from "./clock.ts";
export * from "./counters.ts";
export * from "./disk.ts";
export * from "./errors.ts";
export * from "./hash.ts";
export * from "./ip-address.ts";
export * from "./json.ts";
export * from "./lifecycle.ts";
export * from "./log-port.ts";
export * from "./lru.ts";
export * from "./network.ts";
export { endsOf, takenBy } from "./node-connection.ts";
export * from "./node-disk.ts";
export * from "./node-network.ts";
export { turnCounters } from "./node-turn.ts";
export { ListColumn } from "./packed/list-column.ts";
export { NameTable, noRow } from "./packed/name-table.ts";
export { NumberColumn } from "./packed/number-column.ts";
export { TextColumn } from "./packed/text-column.ts";
export * from "./proxy-header.ts";
export { Queue } from "./queue.ts";
export * from "./random.ts";
export * from "./resolver.ts";
export * from "./serial-map.ts";
export * from "./sim-calls.ts";
export * from "./sim-clock.ts";
export { SimDisk, type SimDiskOptions } from "./sim-disk.ts";
export type { FaultRule } from "./sim-faults.ts";
export * from "./sim-network.ts";
export type { SimDiskOperation } from "./sim-process-disk.ts";
export { describeSize } from "./sizes.ts";
export { Slices } from "./slices.ts";
export { SlimMap, SlimSet } from "./slim.ts";
