import { describe, expect, test, vi } from "vitest";
import { MemoryCursor } from "../../../src/kv/memory-cursor.ts";
import {
  encodeMapKey,
  escapeLevel,
  mapKeyBytesMax,
  mapKeyError,
  unescapeLevel,
} from "../../../src/store/map/keys.ts";
import { MapSlab } from "../../../src/store/map/map-slab.ts";
import { matches, parseTopicFilter, splitTopic } from "../../../src/topic/index.ts";
import { amount } from "../../support/amount.ts";
import { KvBench } from "../../support/store-parts.ts";

const value = Buffer.from("v");

async function slabWith(keys: Iterable<string>): Promise<{ bench: KvBench; slab: MapSlab }> {
  const bench = new KvBench();
  const slab = new MapSlab(await bench.openKv(), bench.clock, bench.counters);
  let timeUs = 0;
  for (const key of keys) slab.set({ key, timeUs: ++timeUs, value, isNew: false });
  await bench.run(slab.sync());
  return { bench, slab };
}

describe("keys", () => {
  test("foreign text becomes one level and comes back", () => {
    for (const text of ["", "a/b", "100%", "+", "#", "a\0b", "%2f", "ü/ß", "日本/語"]) {
      const level = escapeLevel(text);
      expect(level).not.toMatch(/[/+#\0]/);
      expect(unescapeLevel(level)).toBe(text);
    }
  });

  test.each(["x", "ü"])("a long key of %s is encoded as a short one is", (unit) => {
    const level = unit.repeat(1024);
    expect(encodeMapKey(`a/${level}/b`).toString()).toBe(`a\0${level}\0b`);
  });

  test("a key of 64 KiB and a prefix is taken, a longer one or one with U+0000 is not", () => {
    expect(mapKeyError("x".repeat(mapKeyBytesMax))).toBeUndefined();
    expect(mapKeyError("ü".repeat(mapKeyBytesMax / 2))).toBeUndefined();
    expect(mapKeyError("x".repeat(mapKeyBytesMax + 1))?.code).toBe("STORE_KEY_INVALID");
    expect(mapKeyError("ü".repeat(mapKeyBytesMax / 2 + 1))?.code).toBe("STORE_KEY_INVALID");
    expect(mapKeyError("a\0b")?.code).toBe("STORE_KEY_INVALID");
  });

  test("keys come level by level: a branch lies together whatever its siblings are called", async () => {
    const keys = ["a", "a/b", "a/b/c", "a b", "a-", "a!/x", "a0"];
    const { bench, slab } = await slabWith(keys);
    const listed = await bench.run(slab.list("", { countMax: 100 }));
    expect(listed.map(({ key }) => key)).toEqual([
      ...["a", "a/b", "a/b/c", "a b", "a!/x", "a-", "a0"],
    ]);
  });
});

test("a key that was deleted is in memory only once it is looked for", async () => {
  const { bench, slab } = await slabWith(["ended", "lasts"]);
  slab.set({ key: "ended", timeUs: 3, value: undefined, isNew: false });
  expect(slab.peek("ended")?.timeUs).toBe(3);
  await bench.run(slab.sync());
  expect([slab.peek("ended"), slab.peek("lasts")?.timeUs]).toEqual([undefined, 2]);
  expect((await bench.run(slab.load("ended"))).value).toBeUndefined();
  expect(slab.peek("ended")).toBeDefined();
});

describe("match", () => {
  const words = ["", "a", "b", "c d", "$s", "+x", "a%", "é"];
  const topics = words.flatMap((first) => [
    first,
    ...words.flatMap((second) => [`${first}/${second}`, `${first}/${second}/x`]),
  ]);
  const filters = [
    ...["#", "+", "+/+", "a/#", "a/+", "+/x", "+/+/x", "a/b/x", "a", "b/+/x", "c d/#", "$s/#"],
    ...["$s/+", "+/$s", "/+", "//x", "+/#", "a/b/#", "a/b/x/#", "é/é", "nobody/#"],
  ];

  test.each([1, 30, 1e9])("all matches come page by page, cut at %d rows", async (vainRowsMax) => {
    const { bench, slab } = await slabWith(topics.map((topic) => `retained/${topic}`));
    for (const filter of filters) {
      const parsed = parseTopicFilter(filter);
      const expected = topics.filter((topic) => matches(parsed, splitTopic(topic))).sort();
      const found: string[] = [];
      let afterKey: string | undefined;
      do {
        const options = { countMax: 3, vainRowsMax, ...(afterKey && { afterKey }) };
        const page = await bench.run(slab.match("retained", filter, options));
        for (const { key } of page.entries) found.push(key.slice("retained/".length));
        afterKey = page.nextAfterKey;
      } while (afterKey !== undefined);
      expect([...found].sort(), filter).toEqual(expected);
      expect(new Set(found).size, filter).toBe(found.length);
    }
  });

  test.each([1, 1e9])(
    "a plus stands for the given words only, cut at %d rows",
    async (vainRowsMax) => {
      // The last two sort the other way round as UTF-16.
      const levels = ["", "$s", "a", "a b", "b", "c", "\ue000", "😀"];
      const all = levels.flatMap((one) =>
        levels.flatMap((two) => [`${one}/${two}`, `${one}/${two}/x`]),
      );
      const { bench, slab } = await slabWith(all.map((topic) => `r/${topic}`));
      for (const filter of ["+/a", "+/b/#", "+/+/x", "a/+/x", "a/+"]) {
        for (const plusWords of [
          [],
          ["😀", "b", "\ue000", "", "$s"],
          ["a b", "a/a", "a\0a", "bb"],
        ]) {
          const at = filter.split("/").indexOf("+");
          const expected = all
            .filter((topic) => matches(parseTopicFilter(filter), splitTopic(topic)))
            .filter((topic) => plusWords.includes(splitTopic(topic)[at]!));
          const found: string[] = [];
          let afterKey: string | undefined;
          do {
            const options = { countMax: 3, vainRowsMax, plusWords, ...(afterKey && { afterKey }) };
            const page = await bench.run(slab.match("r", filter, options));
            found.push(...page.entries.map(({ key }) => key.slice("r/".length)));
            afterKey = page.nextAfterKey;
          } while (afterKey !== undefined);
          expect(found, `${filter} ${plusWords}`).toEqual(expected);
        }
      }
    },
  );

  test("a page is cut by what is read in vain, not by the jumps between its matches", async () => {
    const leaves = ["a", "b", "c"];
    const keys = Array.from({ length: 3000 }, (_, n) => `r/${Math.floor(n / 3)}/${leaves[n % 3]}`);
    const { bench, slab } = await slabWith(keys);
    const page = { countMax: 500, vainRowsMax: 256 };
    const vain = await bench.run(slab.match("r", "+/+/+", page));
    expect([vain.entries, vain.nextAfterKey]).toEqual([[], expect.any(String)]);
    expect(vain.keysRead).toBeLessThan(512);
    expect((await bench.run(slab.match("r", "+/b", page))).entries).toHaveLength(500);
  });

  test("what lies beside the prefix is not looked at", async () => {
    const { bench, slab } = await slabWith(["a/x", "ab/x", "a", "b/x"]);
    const found = await bench.run(slab.match("a", "#", { countMax: 10 }));
    expect(found.entries.map(({ key }) => key)).toEqual(["a/x"]);
  });

  test("nor what lies beside the levels before the first wildcard", async () => {
    const { bench, slab } = await slabWith(["r/a/0/x", "r/a/1", "r/a/1/x", "r/a/10/x", "r/b"]);
    const { entries, keysRead } = await bench.run(slab.match("r", "a/1/#", { countMax: 10 }));
    expect([entries.map(({ key }) => key), keysRead]).toEqual([["r/a/1", "r/a/1/x"], 2]);
  });

  const elsewhere = amount(20_000, 20_000, 1_000_000);

  test(`a/+/b reads three times what it returns at most, with ${elsewhere} keys elsewhere`, async () => {
    function* keys(): Generator<string> {
      for (let n = 0; n < 1_000; n++) yield `r/a/${n}/b`;
      for (let n = 0; n < elsewhere; n++) {
        const root = ["a0", "b", "aa", "Z"][n % 4];
        yield `r/${root}/${n}/b`;
      }
      for (let n = 0; n < 1_000; n++) yield `r/a/${n}/b/deeper`;
    }
    const { bench, slab } = await slabWith(keys());
    const { entries, keysRead } = await bench.run(slab.match("r", "a/+/b", { countMax: 5_000 }));
    expect(entries).toHaveLength(1_000);
    expect(keysRead).toBeLessThanOrEqual(3_000);
  }, 60_000);

  /** Five pages that show that jumping pays. */
  const trialKeys = 80;

  test("keys read stay near three times the keys returned, over 100,000 topics", async () => {
    function* keys(): Generator<string> {
      for (let host = 0; host < 1_000; host++) {
        for (let metric = 0; metric < 100; metric++) yield `r/h${host}/m${metric}/value`;
      }
    }
    const { bench, slab } = await slabWith(keys());
    for (const filter of ["+/m5/value", "+/m5/#", "h77/+/value", "h77/#", "#", "+/m99/+"]) {
      const all = { countMax: 200_000 };
      const { entries, keysRead } = await bench.run(slab.match("r", filter, all));
      expect(entries.length, filter).toBeGreaterThan(0);
      const share = filter === "+/m5/value" ? 2 : 3;
      expect(keysRead, filter).toBeLessThanOrEqual(share * entries.length + trialKeys);
    }
  });

  test("branches of a few keys are read in pages, not with a trip each", async () => {
    const leaves = (n: number) => ["a", "state", "z"].map((leaf) => `r/${n}/${leaf}`);
    const { bench, slab } = await slabWith(
      Array.from({ length: 2000 }, (_, n) => leaves(n)).flat(),
    );
    for (const [filter, count] of Object.entries({ "+/state": 2000, "+/none": 0 })) {
      const trips = vi.spyOn(MemoryCursor.prototype, "next");
      const { entries } = await bench.run(slab.match("r", filter, { countMax: 5000 }));
      expect(entries).toHaveLength(count);
      expect(trips.mock.calls.length).toBeLessThan(40);
      trips.mockRestore();
    }
  });
});

test("few absent keys are remembered, and none that has come since", async () => {
  const { bench, slab } = await slabWith(["there"]);
  const absent = (n: number): string => `${n} ${"x".repeat(1_000)}`;
  for (let n = 0; n < 300; n++) await bench.run(slab.load(absent(n)));
  expect(slab.peek(absent(0))).toBeUndefined();
  expect(slab.peek(absent(299))).toEqual({ timeUs: 0, value: undefined });
  expect(slab.peek("there")?.value).toEqual(value);
  // Too large for the cache of rows, which would hide an absence that was kept.
  slab.set({
    key: absent(299),
    timeUs: 2,
    value: Buffer.alloc(16 * 2 ** 20),
    isNew: false,
  });
  await bench.run(slab.sync());
  expect(slab.peek(absent(299))).toBeUndefined();
});
