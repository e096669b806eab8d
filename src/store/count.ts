// Counts stored TTVs by filters: a reader that keeps nothing, shard after shard. It reads a step's
// worth each time it is asked and stands still between, so whoever asks sets the pace. What is
// committed after the count began is not of it: it ends however fast others publish.

import {
  type DeliverableTtv,
  identityKey,
  type Positions,
  type ShardNumber,
  type Store,
  type SubscriberFilter,
} from "./api.ts";

/** Some 100 us of work. */
export const countStepTtvsMax = 250;

export type CountWanted<T> = {
  readonly filters: readonly SubscriberFilter<T>[];
  /** What is at or below them is not counted. */
  readonly positions: Positions;
  /** Inclusive. Default: up to the tail. */
  readonly toUs?: number;
  readonly isCounted: (ttv: DeliverableTtv, matches: readonly T[]) => boolean;
};

type Counted = Pick<Store, "subscribe" | "tail" | "checkPositions">;

/**
 * How many each step has met; none while the disk is read. REQUIRES: turns of the event loop between
 * two steps.
 */
export function* countTtvs<T>(store: Counted, wanted: CountWanted<T>): Generator<number> {
  store.checkPositions?.(wanted.positions);
  for (const { start } of wanted.filters) store.checkPositions?.(start);
  for (const [shard, tailUs] of store.tail()) {
    if (shard === identityKey) continue;
    const untilUs = Math.min(tailUs, wanted.toUs ?? tailUs);
    const afterUs = wanted.positions.get(shard) ?? 0;
    if (afterUs < untilUs) yield* countShard(store, wanted, { shard, afterUs, untilUs });
  }
}

type Span = { readonly shard: ShardNumber; readonly afterUs: number; readonly untilUs: number };

function* countShard<T>(
  store: Counted,
  { filters, isCounted }: CountWanted<T>,
  { shard, afterUs, untilUs }: Span,
): Generator<number> {
  const step = { looked: 0, found: 0 };
  const offer = (ttv: DeliverableTtv, matches: readonly T[]): boolean => {
    if (ttv.ref.shard !== shard) return true;
    if (step.looked === countStepTtvsMax) return false;
    step.looked++;
    if (ttv.timeUs <= untilUs && isCounted(ttv, matches)) step.found++;
    return true;
  };
  const positions = new Map(store.tail()).set(shard, afterUs);
  const port = { offer, moved: () => undefined, missed: () => undefined };
  const reader = store.subscribe({ filters, positions, port });
  try {
    for (;;) {
      // Before the step is told: nothing is met between that and the end.
      const isOver = reader.atTail || reader.position(shard) >= untilUs;
      const { found } = step;
      step.found = 0;
      step.looked = 0;
      yield found;
      if (isOver) return;
      reader.wake();
    }
  } finally {
    reader.close();
  }
}
