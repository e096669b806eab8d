// The slim tables answer as the built-in ones do, order included.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import { SlimMap, SlimSet } from "../../src/base/index.ts";

const keys = [0, 1, "", "a"];
const steps = fc.array(
  fc.record({
    does: fc.constantFrom("set", "delete", "take"),
    key: fc.constantFrom(...keys),
    value: fc.nat(2),
  }),
);

test("a SlimMap is a Map", async () => {
  const view = (map: Omit<SlimMap<unknown, number>, "set">) => ({
    size: map.size,
    order: [[...map.keys()], [...map.values()], [...map.entries()]],
    found: keys.map((key) => [map.has(key), map.get(key)]),
  });
  const property = fc.property(steps, (all) => {
    const [slim, model] = [new SlimMap<unknown, number>(), new Map<unknown, number>()];
    for (const { does, key, value } of all) {
      if (does === "set") for (const map of [slim, model]) map.set(key, value);
      else expect(slim.delete(key)).toBe(model.delete(key));
      expect(view(slim)).toEqual(view(model));
    }
  });
  await fc.assert(property);
});

test("a SlimSet is a Set", async () => {
  const view = (set: Pick<SlimSet<unknown>, "size" | "has" | "values">) => ({
    size: set.size,
    order: [...set.values()],
    found: keys.map((key) => set.has(key)),
  });
  const property = fc.property(steps, (all) => {
    const [slim, model] = [new SlimSet<unknown>(), new Set<unknown>()];
    for (const { does, key } of all) {
      if (does === "set") for (const set of [slim, model]) set.add(key);
      else if (does === "delete") expect(slim.delete(key)).toBe(model.delete(key));
      else expect(slim.takeAll()).toEqual([...model]);
      if (does === "take") model.clear();
      expect(view(slim)).toEqual(view(model));
    }
  });
  await fc.assert(property);
});

test("tables that thousands pass through keep their entries and their order", () => {
  const [map, set, model] = [
    new SlimMap<number, number>(),
    new SlimSet<number>(),
    new Set<number>(),
  ];
  for (let key = 0; key < 3000; key++) {
    map.set(key, key);
    for (const table of [set, model]) table.add(key);
    for (const table of [map, set, model]) table.delete(key - 3);
    expect([[...map.entries()], [...set.values()]]).toEqual([[...model.entries()], [...model]]);
  }
});
