// A level of a trie may outlive the text that it was first cut from.

import { expect, test } from "vitest";
import { FilterTrie, parseTopicFilter, TopicIndex } from "../../../src/topic/index.ts";
import { collectGarbage } from "../../support/garbage.ts";

function heapBytes(): number {
  collectGarbage();
  return process.memoryUsage().heapUsed;
}

test("a short filter or topic does not keep a long one that is gone", () => {
  const [trie, index] = [new FilterTrie<number>(), new TopicIndex<number>()];
  const beforeBytes = heapBytes();
  for (let n = 0; n < 1000; n++) {
    const short = `a-level-of-some-length-${n}`;
    const long = `${short}/${"x".repeat(30_000)}`;
    for (const text of [long, short]) {
      trie.add(parseTopicFilter(text), n);
      index.set(text, n);
    }
    trie.remove(parseTopicFilter(long), n);
    index.delete(long);
  }
  expect(heapBytes() - beforeBytes).toBeLessThan(10_000_000);
  expect([trie.some("x"), index.size]).toEqual([false, 1000]);
});
