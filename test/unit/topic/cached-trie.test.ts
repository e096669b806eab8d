import { expect, test } from "vitest";
import { CachedTrie, parseTopicFilter, rememberedTopicMax } from "../../../src/topic/index.ts";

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

test("where each of many filters has a topic of its own, not all results are kept", () => {
  const trie = new CachedTrie(100, (values: number[]) => values);
  // Too long to be remembered: the bound of topics is never met.
  const topics = Array.from({ length: 1000 }, (_, n) => `t/${n}`.padEnd(rememberedTopicMax + 1));
  for (const [n, topic] of topics.entries()) trie.add(parseTopicFilter(topic), n);
  const lists = topics.map((topic) => trie.match(topic));
  expect(trie.match(topics[900]!)).toBe(lists[900]);
  expect(trie.match(topics[0]!)).not.toBe(lists[0]);
});

test.each([
  ["elsewhere/#", 3],
  ["a/1", 2],
  ["a/+", 1],
  ["+/1", 0],
])("a change of %s leaves %i of three topics remembered", (filter, count) => {
  const trie = trieWithCrowd();
  for (const topic of ["a/1", "a/2", "b/1"]) trie.match(topic);
  trie.add(parseTopicFilter(filter), -1);
  expect(trie.cachedCount).toBe(count);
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
