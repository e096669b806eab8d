// The filters of a session beside a Map, for few and for very many.

import fc from "fast-check";
import { expect, test } from "vitest";
import { FilterRows } from "../../src/session/inspect/filter-rows.ts";
import { amount } from "../support/amount.ts";

const step = fc.record({
  filter: fc.integer({ min: 0, max: 60 }).map((number) => `f/${number}`),
  row: fc.option(fc.nat()),
});

test("whatever is set and deleted, the filters and rows of a session are those of a Map", () => {
  fc.assert(
    fc.property(fc.array(step, { maxLength: 150 }), fc.boolean(), (steps, isFull) => {
      const rows = new FilterRows();
      const model = new Map<string, number>();
      const all = isFull
        ? Array.from({ length: 60 }, (_, at) => ({ filter: `f/${at}`, row: at }))
        : [];
      for (const { filter, row } of [...all, ...steps]) {
        if (row === null) {
          rows.delete(filter);
          model.delete(filter);
        } else {
          rows.set(filter, row);
          model.set(filter, row);
        }
        expect(rows.has(filter)).toBe(model.has(filter));
      }
      expect(rows.size).toBe(model.size);
      const pairs = [...rows.keys()].map((filter, at) => [filter, rows.rows[at]]);
      expect(new Map(pairs as [string, number][])).toEqual(model);
      for (const [filter, row] of model) expect(rows.get(filter)).toBe(row);
      // What has none is shared by all that have none.
      expect(new FilterRows().size).toBe(0);
    }),
    { numRuns: amount(60, 300), endOnFailure: true },
  );
});
