// Packed columns and names beside Maps.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import { ListColumn, NameTable, noRow, SeededRandom, TextColumn } from "../../src/base/index.ts";
import { amount } from "../support/amount.ts";

/** U+0161 is "a" in its low byte. */
const unit = fc.constantFrom("a", "\u0161", "\0", "\xff", "\u0100", "\ud800", "😀");
const text = fc.tuple(fc.string({ unit, maxLength: 3 }), fc.constantFrom(1, 1, 50, 900));

test("each row has the text that it got last, whatever its units and its neighbours", async () => {
  const steps = fc.array(fc.tuple(fc.constantFrom(0, 1, 511, 512, 9000), text), { minLength: 30 });
  await fc.assert(
    fc.property(steps, (all) => {
      const column = new TextColumn();
      const model = new Map<number, string>();
      for (const [row, [part, times]] of all) {
        const next = part.repeat(times);
        const isSame = column.equals(row, `<${next}>`, 1, next.length + 1);
        expect(isSame).toBe(next === (model.get(row) ?? ""));
        column.set(row, next);
        model.set(row, next);
        expect([...model.keys()].map((each) => column.get(each))).toEqual([...model.values()]);
      }
    }),
    { numRuns: amount(40, 300) },
  );
});

test.each(["x", "\u0161"])(
  "a page that outgrows places of 16 bits keeps its texts (%s)",
  (unit) => {
    const column = new TextColumn();
    const texts = Array.from({ length: 1024 }, (_, row) => `${row}`.padEnd(row % 160, unit));
    texts[700] = unit.repeat(65_535);
    for (const [row, each] of texts.entries()) column.set(row, each);
    expect(texts.map((_, row) => column.get(row))).toEqual(texts);
  },
);

test("the places of short texts take four bytes a row", () => {
  const column = new TextColumn();
  const before = process.memoryUsage().arrayBuffers;
  for (let page = 0; page < 1000; page++) column.set(512 * page, "x");
  const placesBytes = process.memoryUsage().arrayBuffers - before - column.sizeBytes;
  expect(placesBytes / 512_000).toBeLessThan(4.5);
});

test("texts that are replaced or cleared give their memory back", () => {
  const column = new TextColumn();
  for (let n = 0; n < 2000; n++) column.set(n % 100, "x".repeat(1000));
  expect(column.sizeBytes).toBeLessThanOrEqual(125_000);
  for (let row = 0; row < 100; row++) column.set(row, "");
  expect(column.sizeBytes).toBeLessThanOrEqual(2048);
});

test("a new page has room for texts like those before it, but not for huge ones", () => {
  const roomAfter = (length: number): number => {
    const column = new TextColumn();
    for (let row = 0; row < 512; row++) column.set(row, "x".repeat(length));
    const before = column.sizeBytes;
    column.set(512, "x");
    return column.sizeBytes - before;
  };
  expect(roomAfter(40)).toBeGreaterThanOrEqual(512 * 40);
  expect(roomAfter(10_000)).toBeLessThan(33_000);
});

test("a list has what was added and not deleted, from none to many and back", () => {
  const random = new SeededRandom(1);
  const column = new ListColumn();
  for (const [row, range] of [2, 4, 70].entries()) {
    const model = new Set<number>();
    for (let step = 0; step < 1000; step++) {
      const value = random.between(1, range);
      if (model.delete(value) || random.chance(0.1)) {
        column.delete(row, value);
      } else {
        column.add(row, value);
        model.add(value);
      }
      expect([...column.get(row)].sort()).toEqual([...model].sort());
    }
  }
});

test.each([
  ["differ", undefined, 1500],
  ["are all the same", () => 7, 40],
])("names keep their rows while others come and go, where hashes %s", (_, hash, range) => {
  const random = new SeededRandom(1);
  const names = new NameTable(hash);
  const model = new Map<string, number>();
  let sizeMax = 0;
  for (let step = 0; step < 8 * range; step++) {
    const name = `${random.pick(["a", "\u0161"])}${random.below(range)}`;
    const scope = random.below(2);
    const known = model.get(`${scope} ${name}`);
    expect(names.find(name, scope)).toBe(known ?? noRow);
    if (known !== undefined && random.chance(0.7)) {
      names.delete(known);
      model.delete(`${scope} ${name}`);
    } else {
      model.set(`${scope} ${name}`, names.intern(name, scope));
    }
    sizeMax = Math.max(sizeMax, model.size);
  }
  const said = [...model.values()].map((row) => `${names.scopeOf(row)} ${names.textOf(row)}`);
  expect(said).toEqual([...model.keys()]);
  expect([names.size, names.rowsEnd]).toEqual([model.size, sizeMax + 1]);
});
