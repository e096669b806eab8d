import { expect, test } from "vitest";
import { parseTopicFilter } from "../../../src/topic/index.ts";
import { levelWordsMax, Outlines, outlinedLevelsMax } from "../../../src/topic/outlines.ts";

function outlinesOf(...filters: string[]): Outlines {
  const outlines = new Outlines();
  for (const filter of filters) outlines.add(parseTopicFilter(filter));
  return outlines;
}

test.each([
  ["a/b/c", "a/b/c"],
  ["a/x/c/y", "a/+/c/+"],
  ["c/a/b", "+/+/+"],
  ["a//", "a/+/"],
  ["a/#/+", "a/+/+"],
  ["$SYS/b/$x", "$SYS/b/+"],
])("only words that a filter names at their level stay: %s is %s", (topic, outline) => {
  expect(outlinesOf("a/+/c", "+/b/", "a/#").of(topic)).toBe(outline);
});

test("a word stays until the last filter that names it has gone", () => {
  const outlines = outlinesOf("a/b", "a/c");
  outlines.remove(parseTopicFilter("a/b"));
  expect(outlines.of("a/b")).toBe("a/+");
  outlines.remove(parseTopicFilter("a/c"));
  expect(outlines.of("a/c")).toBe("+/+");
});

test("a level is left as it is while a word of it has found no room", () => {
  const outlines = outlinesOf(...Array.from({ length: levelWordsMax }, (_, n) => `d/${n}`));
  const [late, later] = [parseTopicFilter("d/late"), parseTopicFilter("d/late/#")];
  outlines.add(late);
  outlines.remove(parseTopicFilter("d/0"));
  outlines.add(later);
  outlines.remove(late);
  expect([outlines.of("d/late/x"), outlines.of("d/x/x")]).toEqual(["d/late/+", "d/x/+"]);
  outlines.remove(later);
  expect([outlines.of("d/late/x"), outlines.of("d/1/x")]).toEqual(["d/+/+", "d/1/+"]);
});

test("a word that is named again at a full level stays until its last filter has gone", () => {
  const outlines = outlinesOf(...Array.from({ length: levelWordsMax + 1 }, (_, n) => `d/${n}`));
  outlines.add(parseTopicFilter("d/0/#"));
  for (const filter of ["d/0", `d/${levelWordsMax}`]) outlines.remove(parseTopicFilter(filter));
  expect(outlines.of("d/0")).toBe("d/0");
  outlines.remove(parseTopicFilter("d/0/#"));
  expect([outlines.of("d/0"), outlines.of("d/1")]).toEqual(["d/+", "d/1"]);
});

test("very deep levels are left as they are", () => {
  const deep = "+/".repeat(outlinedLevelsMax);
  const topic = `${"x/".repeat(outlinedLevelsMax)}a/b`;
  expect(outlinesOf(`${deep}a/+`).of(topic)).toBe(`${deep}a/b`);
});
