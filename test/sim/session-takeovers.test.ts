// Clients that wander between nodes of a cluster while nodes die and are cut off (docs/testing.md). The
// 2,000 seeds of CI are played by `scripts/cluster-sim.mjs`.

import { expect, test } from "vitest";
import { amount } from "../support/amount.ts";
import { playWell } from "../support/cluster-histories.ts";

test("clients that wander lose nothing, get nothing twice, and their wills go out once", async () => {
  for (let seed = 1; seed <= amount(1, 1, 500); seed++) await playWell("takeovers", seed, "rich");
});

test("nor where nodes crawl, and go on with CONNECTs that were given up", async () => {
  for (let seed = 1; seed <= amount(1, 1, 500); seed++) await playWell("takeovers", seed, "slow");
});

test("one seed gives one history", async () => {
  expect(await playWell("takeovers", 1, "light")).toBe(await playWell("takeovers", 1, "light"));
});
