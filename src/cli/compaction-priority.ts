// LevelDB compacts on one thread for the whole process. Where that shares the core of the event
// loop it holds up acks for whole time slices, and so it is made to give way
// (docs/decisions/180-compaction-priority.md).
//
// The thread has no name, and begins with the first compaction: it is the one that was not there
// before. Of the launcher only, and of Linux, where each thread has a priority of its own.

import { readdirSync } from "node:fs";
import { getPriority, setPriority } from "node:os";
import type { Clock, Logger } from "../base/index.ts";

const lookIntervalMs = 1000;
const niceMax = 19;

export type Threads = {
  /** Their ids; none where they cannot be told. */
  readonly list: () => readonly number[];
  readonly renice: (id: number, steps: number) => void;
};

const processThreads: Threads = {
  list: () => {
    try {
      const ids = readdirSync("/proc/self/task").map(Number);
      // In the /proc of another namespace they would be those of other processes.
      return ids.includes(process.pid) ? ids : [];
    } catch {
      return []; // no Linux, or no descriptor for now
    }
  },
  renice: (id, steps) => setPriority(id, Math.min(getPriority(id) + steps, niceMax)),
};

/** For as long as the process runs. REQUIRES: libuv's pool has begun, and no store is open. */
export function lowerCompaction(
  steps: number,
  { clock, logger }: { readonly clock: Clock; readonly logger: Pick<Logger, "info"> },
  threads = processThreads,
): void {
  const known = new Set(threads.list());
  if (steps === 0 || known.size === 0) return;
  const lower = (id: number): void => {
    try {
      threads.renice(id, steps);
    } catch (error) {
      logger.info("node.renice_refused", { thread: id, reason: String(error) });
    }
  };
  const look = (): void => {
    for (const id of threads.list()) {
      if (!known.has(id)) lower(id);
      known.add(id);
    }
    clock.schedule(lookIntervalMs, look);
  };
  clock.schedule(lookIntervalMs, look);
}
