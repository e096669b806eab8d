import { expect, test } from "vitest";
import { decodeRosterNote } from "../../../src/cluster/core/roster-codec.ts";
import { decodeShortage, encodeShortage } from "../../../src/cluster/core/shortage-codec.ts";
import { majorityRefusals, type Shortage } from "../../../src/store/core/shortage.ts";

const group = { name: "g", quotaBytes: 1_000, isOver: false };
const low: Shortage = { space: "low", freeBytes: 300, full: [] };
const critical: Shortage = { ...low, space: "critical" };
const full: Shortage = { ...low, space: "roomy", full: [group] };
const other: Shortage = { ...full, full: [{ ...group, name: "other" }] };

test("a shortage has the bytes of its page, and is nothing to who knows only the other notes", () => {
  const bytes = encodeShortage({ ...low, full: [{ ...group, quotaBytes: 1_000.8 }] });
  expect(bytes.toString("hex")).toBe("0701ac02010167e80700");
  expect(decodeShortage(bytes)).toEqual({ ...low, full: [group] });
  expect(decodeShortage(bytes.subarray(0, -1))).toBeUndefined();
  expect(decodeRosterNote(bytes)).toBeUndefined();
});

test.each([
  [3, "", [critical]],
  [3, "", [full, other]],
  [3, "appends", [full, low]],
  [3, "appends puts", [full, critical]],
  [2, "appends puts growth", [critical]],
  [5, "", [full, full]],
])("%i voters refuse [%s] with shortages %#", (voterCount, refused, shortages) => {
  const refusals = majorityRefusals("g", { voterCount, byNode: new Map(shortages.entries()) });
  const found = Object.entries(refusals).flatMap(([what, error]) => (error ? [what] : []));
  expect(found.join(" ")).toBe(refused);
});
