import * as fc from "fast-check";
import { expect, test } from "vitest";
import {
  CachedTrie,
  covers,
  FilterTrie,
  filterTextMatches,
  intersects,
  matches,
  PackedTrie,
  parseTopicFilter,
  splitTopic,
  type TopicFilter,
  TopicIndex,
} from "../../src/topic/index.ts";
import { amount } from "../support/amount.ts";
import { filter, topic } from "../support/topic-arbitraries.ts";

/** Every topic of up to five levels over the words above; one level more than a filter has. */
const allTopics: string[][] = [];
const extend = (words: string[]): void => {
  if (words.length > 0) allTopics.push(words);
  if (words.length === 5) return;
  for (const next of ["", "a", "b", "c", "z", "$S"]) extend([...words, next]);
};
extend([]);

test("a trie that remembers answers as one that does not, whatever is added and removed", async () => {
  const steps = fc.array(fc.tuple(fc.nat(5), fc.nat(2), fc.boolean()), { minLength: 20 });
  const filters = fc.array(filter, { minLength: 6, maxLength: 6 });
  const topics = fc.array(topic, { minLength: 8, maxLength: 16 });
  await fc.assert(
    fc.property(filters, topics, steps, fc.constantFrom(1, 1000), (f, t, changes, topicsMax) => {
      const plain = new FilterTrie<number>();
      const cached = new CachedTrie(topicsMax, (values: number[]) => values);
      const names = [...t, ...f.map(({ text }) => text.replace(/[+#]/g, "a"))];
      for (const [index, value, isAdded] of changes) {
        for (const trie of [plain, cached]) {
          trie[isAdded ? "add" : "remove"](f[index] as TopicFilter, value);
        }
        const wanted = names.map((name) => {
          const values: number[] = [];
          plain.match(name, (each) => values.push(each));
          return values;
        });
        // Some are asked for only behind several changes.
        for (const [at, name] of names.entries()) {
          if ((at + index) % 3 !== 0) expect(cached.match(name)).toEqual(wanted[at]);
        }
      }
    }),
    { numRuns: amount(50, 200, 5000) },
  );
});

test("topics that come once are answered as without outlines, among filters that overlap", async () => {
  const path = (...words: string[]) =>
    fc.array(fc.constantFrom(...words), { minLength: 1, maxLength: 4 }).map((all) => all.join("/"));
  const overlapping = fc
    .tuple(path("a", "a", "+", "+", "+", "b", "$S"), fc.constantFrom("", "/#", "/#"))
    .map((parts) => parseTopicFilter(parts.join("")));
  const filters = fc.uniqueArray(overlapping, { minLength: 30, selector: ({ text }) => text });
  const names = fc.array(path("a", "a", "a", "b", "$S", "?"), { minLength: 10 });
  const steps = fc.array(fc.tuple(fc.nat(29), fc.boolean(), names), { minLength: 20 });
  await fc.assert(
    fc.property(filters, steps, fc.boolean(), (f, changes, isPacked) => {
      const plain = new FilterTrie<number>();
      const trie = isPacked ? new PackedTrie() : new FilterTrie<number>();
      const cached = new CachedTrie(1000, (values: number[]) => values, trie);
      for (const [index, one] of f.entries())
        for (const to of [plain, cached]) to.add(one, index + 1);
      for (const [step, [index, isAdded, topics]] of changes.entries()) {
        for (const to of [plain, cached]) to[isAdded ? "add" : "remove"](f[index]!, index + 1);
        for (const name of topics.map((one) => `${one.replaceAll("?", `${step}`)}/${step}`)) {
          const values: number[] = [];
          plain.match(name, (each) => values.push(each));
          expect(cached.match(name)).toEqual(values);
        }
      }
    }),
    { numRuns: amount(50, 200, 5000) },
  );
});

test("a packed trie answers as one of objects, and is one node again when it is emptied", async () => {
  const steps = fc.array(fc.tuple(fc.nat(7), fc.boolean()), { minLength: 20 });
  const filters = fc.uniqueArray(filter, { minLength: 8, selector: ({ text }) => text });
  await fc.assert(
    fc.property(filters, fc.array(topic, { minLength: 8 }), steps, (f, t, changes) => {
      const [plain, packed] = [new FilterTrie<number>(), new PackedTrie()];
      const names = [...t, ...f.flatMap(({ text }) => [text, text.replace(/[+#]/g, "a")])];
      const answersOf = (trie: typeof plain | PackedTrie) =>
        names.map((name) => trie.foldMarks(name, "", (all, mark) => `${all} ${mark}`));
      for (const [index, isAdded] of changes) {
        const [one, value] = [f[index] as TopicFilter, index + 1];
        const change = isAdded ? "add" : "remove";
        expect(packed[change](one, value)).toBe(plain[change](one, value));
        expect(packed.find(one.text)).toBe(isAdded ? value : undefined);
        expect(packed.wordsOf(value)).toEqual(isAdded ? one.words : []);
        expect(answersOf(packed)).toEqual(answersOf(plain));
      }
      for (const [index, one] of f.entries()) packed.remove(one, index + 1);
      expect([packed.nodeCount, packed.filterCount]).toEqual([1, 0]);
    }),
    { numRuns: amount(50, 200, 5000) },
  );
});

test("the trie visits exactly what matching filter by filter finds", async () => {
  await fc.assert(
    fc.property(fc.array(filter, { maxLength: 20 }), fc.array(topic, { maxLength: 10 }), (f, t) => {
      const trie = new FilterTrie<string>();
      const filters = new Map(f.map((each) => [each.text, each]));
      for (const each of filters.values()) trie.add(each, each.text);
      for (const name of t) {
        const visited: string[] = [];
        trie.match(name, (value) => visited.push(value));
        const wanted = [...filters.values()].filter((each) => matches(each, splitTopic(name)));
        expect(visited.sort()).toEqual(wanted.map((each) => each.text).sort());
        expect(trie.some(name)).toBe(wanted.length > 0);
      }
    }),
    { numRuns: amount(100, 500) },
  );
});

test("the text of a filter, shared or not, matches what the parsed filter matches", async () => {
  await fc.assert(
    fc.property(filter, fc.constantFrom("", "$share/g/", "$share/a/"), (each, share) => {
      const wanted = allTopics.filter((words) => matches(each, words));
      const found = allTopics.filter((words) => filterTextMatches(`${share}${each.text}`, words));
      expect(found).toEqual(wanted);
    }),
    { numRuns: amount(20, 100) },
  );
});

test("adding and removing in any order leaves a trie as if only the rest had been added", async () => {
  const step = fc.record({ filter, value: fc.nat(2), add: fc.boolean() });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
      const trie = new FilterTrie<number>();
      const held = new Map<string, { filter: TopicFilter; value: number }>();
      for (const { filter: each, value, add } of steps) {
        const key = `${each.text} ${value}`;
        if (add) {
          expect(trie.add(each, value)).toBe(!held.has(key));
          held.set(key, { filter: each, value });
        } else {
          expect(trie.remove(each, value)).toBe(held.delete(key));
        }
      }
      const fresh = new FilterTrie<number>();
      for (const { filter: each, value } of held.values()) fresh.add(each, value);
      expect(trie.nodeCount).toBe(fresh.nodeCount);
      expect(trie.filterCount).toBe(fresh.filterCount);
      expect(trie.valueCount).toBe(held.size);
      for (const { filter: each, value } of held.values()) trie.remove(each, value);
      expect([trie.nodeCount, trie.filterCount, trie.valueCount]).toEqual([1, 0, 0]);
    }),
    { numRuns: amount(60, 300) },
  );
});

test("a filter covers another exactly when no topic of the other escapes it", async () => {
  await fc.assert(
    fc.property(filter, filter, (outer, inner) => {
      const escapes = allTopics.some((words) => matches(inner, words) && !matches(outer, words));
      expect(covers(outer, inner)).toBe(!escapes);
    }),
    { numRuns: amount(100, 500) },
  );
});

test("two filters intersect exactly when some topic is matched by both", async () => {
  await fc.assert(
    fc.property(filter, filter, (one, other) => {
      const both = allTopics.some((words) => matches(one, words) && matches(other, words));
      expect(intersects(one, other)).toBe(both);
      expect(intersects(other, one)).toBe(both);
    }),
    { numRuns: amount(100, 500) },
  );
});

test("the topic index finds exactly what matching topic by topic finds", async () => {
  await fc.assert(
    fc.property(
      fc.uniqueArray(topic, { maxLength: 40 }),
      fc.array(topic, { maxLength: 10 }),
      filter,
      (kept, gone, each) => {
        const index = new TopicIndex<string>();
        for (const name of [...kept, ...gone]) index.set(name, name);
        for (const name of gone) index.delete(name);
        const rest = kept.filter((name) => !gone.includes(name));
        const found = [...index.find(each)].map(([name]) => name).sort();
        const wanted = rest.filter((name) => matches(each, splitTopic(name))).sort();
        expect(found).toEqual(wanted);
        expect(index.size).toBe(rest.length);
        for (const name of rest) index.delete(name);
        expect(index.nodeCount).toBe(1);
      },
    ),
    { numRuns: amount(100, 500) },
  );
});
