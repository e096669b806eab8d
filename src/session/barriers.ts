// Waits until what was acked before, at any node of a cluster, is applied here. On a single node there
// is nothing to wait for, and none of it runs.
//
// Keeps: a wait that is given up rejects, so that nobody takes it for one that came to its end.

import { type Clock, isCodedError, sleep } from "../base/index.ts";
import type { Positions, Store } from "../store/index.ts";

export type BarrierParts = {
  readonly store: Pick<Store, "logShards" | "stateShards" | "barrier" | "catalogueBarrier">;
  readonly clock: Clock;
  /** Throws when nobody waits any more. */
  readonly throwIfStopped: () => void;
};

/** Pause before a shard is asked again of which no quorum has answered. */
const retryMs = 100;

/** Of what clients publish: where a filter may begin. */
export async function reachLogs(parts: BarrierParts): Promise<void> {
  const { store } = parts;
  const known = store.logShards;
  await Promise.all([reach(parts, known), reachOne(parts, () => store.catalogueBarrier?.())]);
  const made = store.logShards.filter((shard) => !known.includes(shard));
  await reach(parts, made);
}

/** The same, asked once. @throws what a barrier throws. */
export async function tryReachLogs(store: BarrierParts["store"]): Promise<void> {
  await store.catalogueBarrier?.();
  await Promise.all(store.logShards.map((shard) => store.barrier(shard)));
}

/** Of what sessions and retained messages say. */
export function reachStates(parts: BarrierParts): Promise<void> {
  return reach(
    parts,
    parts.store.stateShards.map(({ number }) => number),
  );
}

/** How far the state shards are applied here. */
export function stateTail({ stateShards }: Pick<Store, "stateShards">): Positions {
  return new Map(stateShards.map((shard) => [shard.number, shard.appliedUs]));
}

async function reach(parts: BarrierParts, shards: readonly number[]): Promise<void> {
  await Promise.all(shards.map((shard) => reachOne(parts, () => parts.store.barrier(shard))));
}

async function reachOne(
  parts: BarrierParts,
  barrier: () => Promise<void> | undefined,
): Promise<void> {
  const { clock, throwIfStopped } = parts;
  for (;;) {
    throwIfStopped();
    try {
      return await barrier();
    } catch (error) {
      if (!isCodedError(error) || error.kind !== "retry") throw error;
      await sleep(clock, retryMs);
    }
  }
}
