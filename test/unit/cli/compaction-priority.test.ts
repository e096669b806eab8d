import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/sim-clock.ts";
import { lowerCompaction } from "../../../src/cli/compaction-priority.ts";

/** What is reniced in a process that has these threads, second by second. */
async function reniced(steps: number, seconds: number[][]): Promise<string[]> {
  const clock = new SimClock();
  const calls: string[] = [];
  const renice = (id: number, by: number): void => {
    if (id === 13) throw new Error("EPERM");
    calls.push(`${id} by ${by}`);
  };
  const logger = { info: (event: string) => void calls.push(event) };
  lowerCompaction(steps, { clock, logger }, { list: () => seconds.shift() ?? [], renice });
  await clock.advance(10_000);
  return calls;
}

test("a thread that comes later is lowered once, also behind a look that failed", async () => {
  expect(await reniced(7, [[1, 2], [1, 2], [], [1, 2, 9], [], [1, 2, 9]])).toEqual(["9 by 7"]);
});

test("a refusal is logged once, and ends nothing", async () => {
  expect(await reniced(7, [[1], [1, 13], [1, 13, 9]])).toEqual(["node.renice_refused", "9 by 7"]);
});

test("none is lowered where the first ones were not seen, or no steps are asked", async () => {
  expect(await reniced(7, [[], [1, 2, 9]])).toEqual([]);
  expect(await reniced(0, [[1], [1, 9]])).toEqual([]);
});
