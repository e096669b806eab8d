// What a closed session leaves behind, and the form in which the table keeps it of each of very many:
// varints as latin1, of in flight, dropped, the earliest time, then of each position, by shard, the
// shard and how much later its time is. Mostly that is little.

import { ByteWriter } from "../../base/index.ts";
import type { Positions } from "../../store/index.ts";

export type ClosedState = {
  readonly cursor: Positions;
  readonly inFlight: number;
  readonly dropped: number;
};

/** The same for who only asks for the times of shards. */
export type StateView = Omit<ClosedState, "cursor"> & { readonly cursor: Pick<Positions, "get"> };

const headCount = 3;
/** Scratch of one call. */
const writer = new ByteWriter();

/** "" of one that is not known. */
export function packState(state: ClosedState | undefined): string {
  if (state === undefined) return "";
  const { cursor, inFlight, dropped } = state;
  writer.reset();
  let earliestUs = cursor.size === 0 ? 0 : Number.MAX_SAFE_INTEGER;
  for (const timeUs of cursor.values()) earliestUs = Math.min(earliestUs, timeUs);
  writer.varint(inFlight).varint(dropped).varint(earliestUs);
  for (const [shard, timeUs] of byShard(cursor)) writer.varint(shard).varint(timeUs - earliestUs);
  return writer.finish().toString("latin1");
}

/** Mostly they are so already. */
function byShard(positions: Positions): Positions {
  let before = -1;
  for (const shard of positions.keys()) {
    if (shard < before) return new Map([...positions].sort(([a], [b]) => a - b));
    before = shard;
  }
  return positions;
}

export function viewState(state: string): StateView | undefined {
  if (state === "") return undefined;
  const numbers = numbersOf(state);
  const cursor = { get: (shard: number) => timeOf(numbers, shard) };
  return { cursor, inFlight: numbers[0] as number, dropped: numbers[1] as number };
}

/** Without a buffer in between: an operator's search asks for those of all sessions. */
function numbersOf(state: string): number[] {
  const numbers: number[] = [];
  for (let at = 0; at < state.length;) {
    let value = 0;
    for (let scale = 1, byte = 0x80; byte >= 0x80; scale *= 0x80) {
      byte = state.charCodeAt(at++);
      value += (byte & 0x7f) * scale;
    }
    numbers.push(value);
  }
  return numbers;
}

function timeOf(state: readonly number[], shard: number): number | undefined {
  const earliestUs = state[2] as number;
  let from = 0;
  let to = (state.length - headCount) / 2;
  while (from < to) {
    const middle = (from + to) >>> 1;
    const found = state[headCount + 2 * middle] as number;
    if (found === shard) return earliestUs + (state[headCount + 2 * middle + 1] as number);
    if (found < shard) from = middle + 1;
    else to = middle;
  }
  return undefined;
}
