// Histories of five nodes with three replicas a shard (docs/decisions/105-placement.md).

import { expect, test } from "vitest";
import { isLong } from "../support/amount.ts";
import { createSpreadCoverage, SpreadRun } from "../support/spread-run.ts";
import { createTakeoverCoverage, TakeoverRun } from "../support/takeover-run.ts";

const one = process.env.FLAGSTONE_SIM_SEED;
const many = Number(process.env.FLAGSTONE_SIM_SEEDS ?? 0);

async function eachSeed(usual: number, run: (seed: number) => Promise<unknown>): Promise<void> {
  const count = many > 0 ? many : isLong ? 200 : usual;
  const seeds =
    one === undefined ? Array.from({ length: count }, (_, at) => at + 1) : [Number(one)];
  for (const seed of seeds) {
    await run(seed).catch((error: Error) => {
      const command = `FLAGSTONE_SIM_SEED=${seed} npx vitest run --project sim spread-histories`;
      throw new Error(`seed ${seed}: ${error.message}\nrepeat: ${command}`, { cause: error });
    });
  }
}

test("shards leave nodes and return under load and faults, and every reader gets all, once", async () => {
  const coverage = createSpreadCoverage();
  await eachSeed(3, (seed) => new SpreadRun(seed, coverage).run());
  if (many > 0) console.table(coverage);
  if (one !== undefined) return;
  for (const [name, times] of Object.entries(coverage)) expect(times, name).toBeGreaterThan(0);
});

test("clients that wander over nodes without replicas lose nothing, and get QoS 2 once", async () => {
  const coverage = createTakeoverCoverage();
  await eachSeed(2, (seed) => new TakeoverRun(seed, coverage, "spread").run());
  expect(coverage.delivered).toBeGreaterThan(0);
});
