import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { systemClock } from "../../../src/base/index.ts";
import { depart, departuresMsMax } from "../../../src/base/node-departures.ts";

test("a turn serves fewer ends where each takes long", async () => {
  let endCount = 0;
  const clock = vi.spyOn(systemClock, "elapsedMs");
  clock.mockImplementation(() => (endCount * departuresMsMax) / 2);
  onTestFinished(() => clock.mockRestore());
  for (let n = 0; n < 6; n++) depart(() => endCount++);
  for (const expected of [2, 4, 6]) {
    expect(endCount).toBe(expected);
    await nextTurn();
  }
});
