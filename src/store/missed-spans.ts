// What of a log shard is missing, as one sorted list: generations that were dropped or set aside, and
// entries that were lost. Made anew when one of the two has changed.

import { type Generation, totalOf } from "./core/generations.ts";
import { type MissingSpan, type MissingStretch, nextMissing, sortSpans } from "./core/missing.ts";
import type { RecoveryPoint } from "./shard-store.ts";

export class MissedSpans {
  #of: readonly [readonly MissingSpan[], readonly RecoveryPoint[]] | undefined;
  #spans: readonly MissingSpan[] = [];

  /** The first stretch above a position. */
  after(
    positionUs: number,
    missing: readonly MissingSpan[],
    recoveries: readonly RecoveryPoint[],
  ): MissingStretch | undefined {
    if (this.#of?.[0] !== missing || this.#of[1] !== recoveries) {
      this.#of = [missing, recoveries];
      this.#spans = sortSpans([...missing, ...recoveries.map(lostSpan)]);
    }
    return nextMissing(this.#spans, positionUs);
  }
}

/** All of a shard above a position, were it to go now. Open blocks are not counted. */
export function allAfter(
  afterUs: number,
  { readable, missing }: { readable: readonly Generation[]; missing: readonly MissingSpan[] },
  { appliedUs, recoveries }: { appliedUs: number; recoveries: readonly RecoveryPoint[] },
): MissingStretch {
  const kept = readable.map((generation): MissingSpan => {
    const { fromUs, firstUs, toUs = appliedUs + 1, streams } = generation;
    return {
      afterUs: Math.max(fromUs, firstUs) - 1,
      untilUs: toUs - 1,
      countMax: totalOf(generation).ttvs,
      reason: "expired",
      streams: [...streams.values()],
    };
  });
  const spans = [...missing, ...recoveries.map(lostSpan), ...kept];
  return { afterUs, untilUs: appliedUs, reason: "expired", spans };
}

function lostSpan({ fromUs, toUs, countMax }: RecoveryPoint): MissingSpan {
  return { afterUs: fromUs, untilUs: toUs, countMax, reason: "damaged" };
}
