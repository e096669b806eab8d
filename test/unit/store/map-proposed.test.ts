import * as fc from "fast-check";
import { expect, test } from "vitest";
import { ProposedRows } from "../../../src/store/map/proposed-rows.ts";
import type { Row } from "../../../src/store/map/value.ts";

test("a key has its newest version that is not applied, whenever it is first asked for", async () => {
  const key = fc.constantFrom("a", "b", "c");
  const step = fc.oneof(
    fc.record({ propose: fc.array(key, { minLength: 1, maxLength: 3 }) }),
    fc.record({ apply: fc.nat(2) }),
    fc.record({ ask: key }),
    fc.record({ depose: fc.nat(4) }),
  );
  const property = fc.property(fc.array(step, { maxLength: 40, size: "max" }), (steps) => {
    const proposed = new ProposedRows();
    let model: Row[] = [];
    let [timeUs, appliedUs] = [0, 0];
    for (const each of steps) {
      if ("propose" in each) {
        timeUs++;
        const rows = each.propose.map((name) => rowOf(name, timeUs));
        proposed.add(timeUs, rows);
        model.push(...rows);
      } else if ("apply" in each) {
        appliedUs = Math.min(timeUs, appliedUs + each.apply);
        proposed.applied(appliedUs);
        model = model.filter((row) => row.timeUs > appliedUs);
      } else if ("ask" in each) {
        expect(proposed.get(each.ask)).toBe(model.findLast((row) => row.key === each.ask));
      } else if (each.depose === 0) {
        proposed.clear();
        model = [];
      }
      expect(proposed.isEmpty).toBe(model.length === 0);
    }
    expect(new Map(proposed.entries())).toEqual(new Map(model.map((row) => [row.key, row])));
  });
  await fc.assert(property);
});

function rowOf(key: string, timeUs: number): Row {
  return { key, timeUs, value: undefined, isNew: false };
}
