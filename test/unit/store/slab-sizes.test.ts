import { expect, test } from "vitest";
import { type Rest, SlabSizes } from "../../../src/store/slab/slab-sizes.ts";

test("a closed slab is measured once, and again when it has been open since", async () => {
  let asked = 0;
  const sizes = new SlabSizes(async () => ++asked);
  const measure = (rest: Rest): Promise<number> => sizes.measure([{ number: 1, rest }]);
  const [first, second] = [{}, {}];
  expect([await measure(first), await measure(first)]).toEqual([1, 1]);
  expect([await measure(second), await measure(second)]).toEqual([2, 2]);
  expect([await measure(undefined), await measure(undefined)]).toEqual([3, 4]);
});
