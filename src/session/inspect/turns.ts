// How a look at all sessions shares the event loop with everything else.
//
// A million filters are a thousand small slices, and each waits for what others do in a turn:
// behind a checkpoint that copies all rows of the state, some milliseconds a turn, they took
// seconds. So a search, for which somebody waits, takes as long a turn as the others have just had.
// Its waits then add up to about its own work, and others keep half of the loop.

import { type Clock, Slices } from "../../base/index.ts";

/** Sessions and filters looked at in one turn, some 100 to 300 us of work: messages go on meanwhile. */
const rowsPerTurn = 1000;
/** As measured: a million in 130 ms. */
const rowsPerMs = 8000;
/** Some 6 ms, however long the others took. */
const searchRowsPerTurnMax = 50_000;

/** For what nobody waits for, or what must not be felt. */
export function gentleSlices(clock: Clock): Slices {
  return new Slices(rowsPerTurn, () => nextTurn(clock));
}

export function searchSlices(clock: Clock): Slices {
  const slices = new Slices(rowsPerTurn, async () => {
    const beforeMs = clock.elapsedMs();
    await nextTurn(clock);
    const rows = (clock.elapsedMs() - beforeMs) * rowsPerMs;
    slices.resize(Math.min(Math.max(rowsPerTurn, rows), searchRowsPerTurnMax));
  });
  return slices;
}

function nextTurn(clock: Clock): Promise<void> {
  return new Promise((resolve) => clock.soon(resolve));
}
