// Gives back what a large start has left (docs/decisions/134-memory-behind-a-start.md).
//
// Reading very many rows makes V8 grow its young generation to 32 MiB, and a node that has little to do
// keeps that and all garbage. Only the collection that V8 makes when memory is short shrinks that
// generation, and only the inspector can ask for one. No port is opened for it.
// Of the launcher only: a program that embeds Flagstone owns its process.

import { setFlagsFromString } from "node:v8";
import type { Logger } from "../base/index.ts";

/** A start that reads nothing adds some 15 MiB, most of it code: not worth a collection of 60 ms. */
const addedBytesMax = 32 * 1024 * 1024;
/** Back in one step when there is work. Doubling, it was at a quarter behind a million messages. */
const youngGrowthFactor = 16;

export type Memory = {
  readonly residentBytes: () => number;
  /** Collects everything, and gives the free part of the heap to the system. */
  readonly shrink: () => Promise<void>;
};

export const processMemory: Memory = {
  residentBytes: () => process.memoryUsage.rss(),
  shrink: async () => {
    const session = new (await import("node:inspector/promises")).Session();
    session.connect();
    await session.post("HeapProfiler.collectGarbage");
    session.disconnect();
    setFlagsFromString(`--semi-space-growth-factor=${youngGrowthFactor}`);
  },
};

/** Before a start. The event loop stands for what it gives: to be called before anybody is served. */
export function watchStartGarbage(logger: Logger, memory = processMemory): () => Promise<void> {
  const bytesBefore = memory.residentBytes();
  return async () => {
    if (memory.residentBytes() - bytesBefore <= addedBytesMax) return;
    // A Node that was built without the inspector, or is not permitted it, starts all the same.
    await memory.shrink().catch((error: unknown) => logger.debug("node.garbage_kept", { error }));
  };
}
