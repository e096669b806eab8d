// The store on three and five simulated nodes (docs/testing.md, "Replicas of the store"). The 2,000
// seeds of CI are played by `scripts/cluster-sim.mjs`.

import { expect, test } from "vitest";
import { amount } from "../support/amount.ts";
import { playWell } from "../support/cluster-histories.ts";

test("replicas lose no ack, store nothing twice, and hold the same at the same position", async () => {
  for (let seed = 1; seed <= amount(1, 1, 10_000); seed++) await playWell("replicas", seed, "rich");
});

test("one seed gives one history", async () => {
  for (const seed of [1, 5]) {
    expect(await playWell("replicas", seed, "light")).toBe(
      await playWell("replicas", seed, "light"),
    );
  }
});
