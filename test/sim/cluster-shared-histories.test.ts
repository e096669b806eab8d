// Shared groups of a cluster under faults of every kind (docs/decisions/096).

import { expect, test } from "vitest";
import { amount } from "../support/amount.ts";
import { DealingRun } from "../support/dealing-run.ts";

const first = Number(process.env.DEALING_SEED ?? 2);
const count = Number(process.env.DEALING_SEEDS ?? amount(1, 3, 200));

test.each(Array.from({ length: count }, (_, at) => first + at))(
  "groups over several nodes lose nothing and deliver QoS 2 once: DEALING_SEED=%i",
  async (seed) => {
    const run = new DealingRun(seed);
    await run.run();
    expect(run.acked.size).toBeGreaterThan(50);
  },
);
