// Retained messages, subscriptions, shared groups and databases begin and end while single shards
// lag (docs/testing.md). More seeds are played by `scripts/cluster-sim.mjs`.

import { test } from "vitest";
import { amount } from "../support/amount.ts";
import { playWell } from "../support/cluster-histories.ts";

test.each(Array.from({ length: amount(1, 3, 300) }, (_, at) => at + 1))(
  "what begins beside a shard that lags gets all that it is owed, and nothing older: seed %i",
  async (seed) => {
    await playWell("changes", seed, "rich");
  },
);
