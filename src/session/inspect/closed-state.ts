// What a closed session leaves behind, and the form in which the table keeps it of each of very many:
// one list of numbers, a third of an object with a Map of times.

import type { Positions } from "../../store/index.ts";

export type ClosedState = {
  readonly cursor: Positions;
  readonly inFlight: number;
  readonly dropped: number;
};

/** The same for who only asks for the times of shards. */
export type StateView = Omit<ClosedState, "cursor"> & { readonly cursor: Pick<Positions, "get"> };

declare const packed: unique symbol;

/** In flight, dropped, then shard and time of each position, in order of the shards. */
export type PackedState = readonly number[] & { readonly [packed]: true };

const headCount = 2;

export function packState({ cursor, inFlight, dropped }: ClosedState): PackedState {
  // Of its final length: one that has grown has room to spare.
  const numbers = new Array<number>(headCount + 2 * cursor.size);
  let at = 0;
  numbers[at++] = inFlight;
  numbers[at++] = dropped;
  for (const [shard, timeUs] of [...cursor].sort(([a], [b]) => a - b)) {
    numbers[at++] = shard;
    numbers[at++] = timeUs;
  }
  return numbers as readonly number[] as PackedState;
}

export function viewState(state: PackedState): StateView {
  const cursor = { get: (shard: number) => timeOf(state, shard) };
  return { cursor, inFlight: state[0] as number, dropped: state[1] as number };
}

function timeOf(state: PackedState, shard: number): number | undefined {
  let from = 0;
  let to = (state.length - headCount) / 2;
  while (from < to) {
    const middle = (from + to) >>> 1;
    const found = state[headCount + 2 * middle] as number;
    if (found === shard) return state[headCount + 2 * middle + 1];
    if (found < shard) from = middle + 1;
    else to = middle;
  }
  return undefined;
}
