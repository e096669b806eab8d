// Gives a full group the room of rows that were deleted or replaced, by compacting its maps
// (docs/decisions/027-rows-under-a-quota.md).
//
// One shard at a time, for a tenth of the time at most. It takes no work slot: work that hangs may
// have them all. A shard that has not changed since it was compacted is left alone.

import type { Clock } from "../../base/index.ts";
import type { WriteAheadLog } from "../../log/index.ts";
import type { Group } from "../group.ts";
import type { MapShard } from "./map-shard.ts";

export type MeasuredMap = { readonly map: MapShard; readonly sizeBytes: number };

/** Maps that take less of the quota are not what keeps the group full. */
const worthQuotaShare = 1 / 16;
/** The pause behind a pass is so many times what it took. */
const pauseFactor = 9;
const pauseMsMin = 2_000;
/** Where nothing was deleted and less than this part was written, it is much longer. */
const churnShare = 1 / 8;
const quietPauseFactor = 30;

export class MapReclaimer {
  readonly #group: Group;
  readonly #clock: Clock;
  readonly #log: WriteAheadLog;
  #endedMs = Number.NEGATIVE_INFINITY;
  #pauseMs = pauseMsMin;
  #running = false;

  constructor(group: Group, parts: { readonly clock: Clock; readonly log: WriteAheadLog }) {
    this.#group = group;
    this.#clock = parts.clock;
    this.#log = parts.log;
  }

  /** Undefined: nothing is to be done now. `freeBytes`: of the volume. */
  begin(maps: readonly MeasuredMap[], freeBytes: number): Promise<void> | undefined {
    const restedMs = this.#clock.elapsedMs() - this.#endedMs;
    if (this.#running || restedMs < this.#pauseMs) return undefined;
    let allBytes = 0;
    for (const { map, sizeBytes } of maps) allBytes += sizeBytes + map.room.uncopiedBytes;
    if (allBytes < this.#group.quotaBytes * worthQuotaShare) return undefined;
    const share = restedMs < this.#pauseMs * quietPauseFactor ? churnShare : 0;
    const due = maps.filter(({ map, sizeBytes }) => {
      const { hasDeleted, writtenBytes } = map.room.churn;
      // New files are written before the old ones go.
      return sizeBytes < freeBytes && (hasDeleted || writtenBytes > sizeBytes * share);
    });
    if (due.length === 0) return undefined;
    this.#running = true;
    return this.#pass(due);
  }

  async #pass(maps: readonly MeasuredMap[]): Promise<void> {
    const startMs = this.#clock.elapsedMs();
    const failures: unknown[] = [];
    try {
      for (const { map } of maps) {
        if (map.failure !== undefined) continue;
        await map.compact().then(
          () => this.#group.counters.mapsCompacted++,
          (error: unknown) => failures.push(error),
        );
      }
      await this.#log.trim();
      if (failures.length > 0) throw failures[0];
    } finally {
      this.#running = false;
      this.#endedMs = this.#clock.elapsedMs();
      this.#pauseMs = Math.max(pauseMsMin, (this.#endedMs - startMs) * pauseFactor);
    }
  }
}
