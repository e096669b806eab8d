// Forced drops of a routed database under faults (docs/decisions/028-dropping-a-database.md).

import { expect, test } from "vitest";
import { amount } from "../support/amount.ts";
import { runDrops } from "../support/drop-run.ts";

const first = Number(process.env.DROP_SEED ?? 1);
const count = Number(process.env.DROP_SEEDS ?? amount(1, 3, 100));

test.each(Array.from({ length: count }, (_, at) => first + at))(
  "forced drops deliver no stored QoS 2 message twice, and take no other database's: DROP_SEED=%i",
  async (seed) => {
    const { faults, story, drops, sent } = await runDrops(`drops ${seed}`);
    const at = story.findIndex((line) => line.includes("FAULT"));
    expect(faults, story.slice(Math.max(0, at - 60), at + 1).join("\n")).toEqual([]);
    expect(drops).toBeGreaterThan(0);
    expect(sent).toBeGreaterThan(50);
  },
);
