import * as fc from "fast-check";
import { expect, test } from "vitest";
import { packState, viewState } from "../../src/session/inspect/closed-state.ts";
import { amount } from "../support/amount.ts";

test("the packed state of a closed session says what the state said, of every shard", async () => {
  const positions = fc.array(fc.tuple(fc.nat(20), fc.maxSafeNat()), { maxLength: 20 });
  await fc.assert(
    fc.property(positions, fc.nat(), fc.maxSafeNat(), (pairs, inFlight, dropped) => {
      const cursor = new Map(pairs);
      const view = viewState(packState({ cursor, inFlight, dropped }));
      expect([view?.inFlight, view?.dropped]).toEqual([inFlight, dropped]);
      for (let shard = 0; shard <= 21; shard++)
        expect(view?.cursor.get(shard)).toBe(cursor.get(shard));
    }),
    { numRuns: amount(100, 1000) },
  );
});

test("times that lie within two seconds take three bytes each, beside the earliest", () => {
  const cursor = new Map([1, 2, 3, 4].map((shard) => [shard, 1.8e15 + shard * 500_000]));
  expect(packState({ cursor, inFlight: 0, dropped: 0 })).toHaveLength(24);
});
