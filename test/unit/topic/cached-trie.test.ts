import { describe, expect, test, vi } from "vitest";
import { outlinesMax } from "../../../src/topic/cached-trie.ts";
import {
  CachedTrie,
  FilterTrie,
  PackedTrie,
  parseTopicFilter,
  rememberedTopicMax,
} from "../../../src/topic/index.ts";
import { collectGarbage } from "../../support/heap-size.ts";

function trieWithCrowd(): CachedTrie<number, number[]> {
  const trie = new CachedTrie(100, (values: number[]) => values);
  for (let value = 0; value < 1000; value++) trie.add(parseTopicFilter("#"), value);
  return trie;
}

test("topics that match the same filters share one list, however long it is", () => {
  const trie = trieWithCrowd();
  const lists = new Set(Array.from({ length: 100 }, (_, n) => trie.match(`t/${n}`)));
  expect([lists.size, trie.cachedCount]).toEqual([1, 100]);
});

test("long lists that differ are not kept for each topic", () => {
  const trie = trieWithCrowd();
  for (let n = 0; n < 50; n++) trie.add(parseTopicFilter(`t/${n}`), -1 - n);
  for (let n = 0; n < 50; n++) expect(trie.match(`t/${n}`)).toHaveLength(1001);
  expect(trie.cachedCount).toBe(1);
});

test("a topic keeps its match when its only value leaves a filter of another branch", () => {
  const trie = new CachedTrie(100, (values: number[]) => values);
  for (const filter of ["a", "b"]) trie.add(parseTopicFilter(filter), 1);
  expect(trie.match("a")).toEqual([1]);
  trie.remove(parseTopicFilter("b"), 1);
  expect(trie.match("a")).toEqual([1]);
});

test("where each of many filters has a topic of its own, not all results are kept", () => {
  const trie = new CachedTrie(100, (values: number[]) => values);
  // Too long to be remembered: the bound of topics is never met.
  const topics = Array.from({ length: 1000 }, (_, n) => `t/${n}`.padEnd(rememberedTopicMax + 1));
  for (const [n, topic] of topics.entries()) trie.add(parseTopicFilter(topic), n);
  const { version } = trie;
  const lists = topics.map((topic) => trie.match(topic));
  expect(trie.match(topics[900]!)).toBe(lists[900]);
  expect(trie.isUnchanged(topics[0]!, version)).toBe(false);
  expect(trie.match(topics[0]!)).not.toBe(lists[0]);
});

test.each([
  ["elsewhere/#", []],
  ["a/3/#", []],
  ["a/1", ["a/1", "a/1/x"]],
  ["a/1/#", ["a/1", "a/1/x"]],
  ["a/+", ["a/1", "a/1/x", "a/2"]],
  ["+/1", ["a/1", "a/1/x", "a/2", "b/1"]],
])("behind a change of %s the trie is walked again for %j, once", (filter, walked) => {
  const filters = new FilterTrie<number>();
  const trie = new CachedTrie(100, (values: number[]) => values, filters);
  const topics = ["a/1", "a/1/x", "a/2", "b/1"];
  for (const topic of topics) trie.match(topic);
  const walks = vi.spyOn(filters, "foldMarks");
  trie.add(parseTopicFilter(filter), 1);
  for (const topic of [...topics, ...topics]) trie.match(topic);
  expect(walks.mock.calls.map(([topic]) => topic)).toEqual(walked);
});

test("topics that came before and behind changes of other filters share one list", () => {
  const trie = trieWithCrowd();
  const first = trie.match("t/first");
  for (let n = 0; n < 2000; n++) {
    const own = parseTopicFilter(`+/own/${n}`);
    trie.add(own, -1);
    expect(trie.match("t/first")).toBe(first);
    expect(trie.match(`t/${n}`)).toBe(first);
    trie.remove(own, -1);
  }
});

test("the room of lists whose filters have gone is free again", () => {
  const trie = new CachedTrie(10, (values: number[]) => values);
  trie.add(parseTopicFilter("#"), 0);
  const lasting = trie.match("lasting");
  for (let n = 1; n <= 1000; n++) {
    const [wide, narrow] = [parseTopicFilter(`t/${n}/#`), parseTopicFilter("t/+/x")];
    trie.add(wide, n);
    trie.add(narrow, -n);
    expect(trie.match(`t/${n}/x`)).toEqual([0, n, -n]);
    trie.remove(wide, n);
    trie.remove(narrow, -n);
  }
  expect(trie.match("lasting")).toBe(lasting);
});

test.each(["#", "d/+/c"])(
  "a change of %s, which very many lists have, forgets all at once",
  (text) => {
    const trie = new CachedTrie(10_000, (values: number[]) => values);
    trie.add(parseTopicFilter(text), 0);
    for (let n = 1; n <= 2000; n++) {
      trie.add(parseTopicFilter(`d/${n}/c`), n);
      trie.match(`d/${n}/c`);
    }
    trie.remove(parseTopicFilter(text), 0);
    expect([trie.cachedCount, trie.match("d/1/c")]).toEqual([0, [1]]);
  },
);

test("a filter for all devices beside one for each does not halve the lists that are kept", () => {
  const trie = new CachedTrie(100, (values: number[]) => values);
  trie.add(parseTopicFilter("d/+"), 0);
  const topics = Array.from({ length: 700 }, (_, n) => `d/${n}`);
  for (const [n, topic] of topics.entries()) trie.add(parseTopicFilter(topic), n + 1);
  const lists = topics.map((topic) => trie.match(topic));
  expect(trie.match("d/0")).toBe(lists[0]);
});

test("a value that was removed is let go, though its topic never comes again", async () => {
  const trie = new CachedTrie(100, (values: object[]) => values);
  const [wide, narrow] = [parseTopicFilter("t/#"), parseTopicFilter("t/x")];
  trie.add(narrow, {});
  const refs = [{}, {}].map((value) => {
    trie.add(wide, value);
    trie.match("t/x");
    return new WeakRef(value);
  });
  for (const ref of refs) {
    trie.remove(wide, ref.deref()!);
    trie.match("t/y");
  }
  await collectGarbage();
  expect([trie.cachedCount, ...refs.map((ref) => ref.deref())]).toEqual([2, undefined, undefined]);
});

test("of a flood of topics that never come again few are remembered, and all are answered", () => {
  const trie = new CachedTrie(100_000, (values: number[]) => values);
  trie.add(parseTopicFilter("t/+/a"), 1);
  const lists = new Set(Array.from({ length: 50_000 }, (_, n) => trie.match(`t/${n}/a`)));
  expect([...lists]).toEqual([[1]]);
  expect(trie.cachedCount).toBeLessThan(11_000);
  trie.add(parseTopicFilter("t/#"), 2);
  expect(trie.match("t/1/a")).toEqual([2, 1]);
});

test("many topics that do come again are all remembered in the end", () => {
  const trie = new CachedTrie(100_000, (values: number[]) => values);
  for (let n = 0; n < 20 * 12_001; n++) trie.match(`t/${n % 12_001}`);
  expect(trie.cachedCount).toBe(12_001);
});

test("each time that topics or lists are forgotten at their brim is counted", () => {
  const counters = { topicCacheFull: 0, matchesForgotten: 0 };
  const trie = new CachedTrie(2, (values: number[]) => values, undefined, counters);
  for (const topic of ["a", "b", "a", "c"]) trie.match(topic);
  expect(counters).toEqual({ topicCacheFull: 1, matchesForgotten: 0 });
  for (let n = 0; n < 20; n++) trie.add(parseTopicFilter(`t/${n}`), n);
  for (let n = 0; n < 20; n++) trie.match(`t/${n}`);
  expect(counters.matchesForgotten).toBe(1);
});

describe.each([FilterTrie<number>, PackedTrie])(
  "many filters that match alike, in a %o",
  (Kind) => {
    /** All 64 of `a/+/a/+/a/a/END`. */
    function createAlike(end: string) {
      const filters = new Kind();
      const trie = new CachedTrie(100, (values: number[]) => values, filters);
      for (let n = 0; n < 64; n++) {
        const words = Array.from({ length: 6 }, (_, at) => ((n >> at) & 1 ? "+" : "a"));
        trie.add(parseTopicFilter(`${words.join("/")}/${end}`), n + 1);
      }
      return { trie, walks: vi.spyOn(filters, "foldMarks") };
    }
    const below = "a/a/a/a/a/a";

    test.each([
      ["#", 64],
      ["+", 64],
      ["other", 0],
    ])("topics that never come again are walked once, where filters end with %s", (end, count) => {
      const { trie, walks } = createAlike(end);
      for (let n = 0; n < 20_000; n++) expect(trie.match(`${below}/${n}`).length).toBe(count);
      expect(walks).toHaveBeenCalledTimes(1);
    });

    test("so they are among twenty times as many that are cheap", () => {
      const { trie, walks } = createAlike("#");
      for (let n = 0; n < 2000; n++) {
        trie.match(`${below}/${n}`);
        for (let cheap = 0; cheap < 20; cheap++) trie.match(`b/b/b/b/b/b/${n}/${cheap}`);
      }
      expect(walks.mock.calls.filter(([topic]) => topic.startsWith(below))).toHaveLength(1);
    });

    test("a filter that names one of them is met by that one alone, while it is there", () => {
      const { trie } = createAlike("#");
      const counts = (...ends: string[]) => ends.map((end) => trie.match(`${below}/${end}`).length);
      const [own, wide] = [parseTopicFilter(`${below}/x/#`), parseTopicFilter(`${below}/+/+`)];
      expect(counts("y/1")).toEqual([64]);
      trie.add(own, 100);
      expect(counts("x/2", "y/2")).toEqual([65, 64]);
      trie.add(wide, 101);
      expect(counts("x/3", "y/3")).toEqual([66, 65]);
      trie.remove(own, 100);
      expect(counts("x/4", "y/4")).toEqual([65, 65]);
    });

    test("outlines are bounded", () => {
      const { trie, walks } = createAlike("#");
      for (let n = 0; n < 100; n++) trie.add(parseTopicFilter(`${below}/${n}/${n}/x`), 100 + n);
      const ask = (n: number, end: string) =>
        trie.match(`${below}/${n % 100}/${Math.floor(n / 100)}/${end}`);
      for (let n = 0; n <= outlinesMax; n++) for (const end of ["first", "second"]) ask(n, end);
      walks.mockClear();
      for (const n of [outlinesMax, 0]) ask(n, "third");
      expect(walks.mock.calls.map(([topic]) => topic)).toEqual([`${below}/0/0/third`]);
    });
  },
);
