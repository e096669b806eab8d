// A shard is passed over only where nothing in it matches: through listings that take their time, writes
// beside them, and exchanges for the rows of another replica.

import { setImmediate as turn } from "node:timers/promises";
import * as fc from "fast-check";
import { expect, test } from "vitest";
import { RetainedBranches } from "../../src/session/retained-branches.ts";
import { createSessionCounters } from "../../src/session/settings.ts";
import { matches, parseTopicFilter } from "../../src/topic/index.ts";
import { amount } from "../support/amount.ts";
import { PagedRows } from "../support/paged-rows.ts";

const word = fc.constantFrom("a", "ab", "", "$s", "é😀");
const topic = fc
  .array(word, { minLength: 1, maxLength: 10 })
  .map((words) => words.join("/"))
  .filter((name) => name !== "");
const topics = fc.array(topic, { maxLength: 6 });
const step = fc.oneof(
  fc.record({ put: topic }),
  fc.record({ remove: fc.nat() }),
  fc.record({ exchange: topics }),
  fc.constant({ page: true }),
);

const rowsOf = (all: readonly string[]) => new Map(all.map((one) => [`retained/${one}`, "m"]));

/** Itself, each level as "+", and "#" behind each level. */
function filtersFor(name: string): string[] {
  const words = name.split("/");
  const each = words.flatMap((_, at) => [
    words.map((one, level) => (level === at ? "+" : one)),
    [...words.slice(0, at + 1), "#"],
  ]);
  const all = [name, "#", ...each.map((one) => one.join("/"))];
  return all.filter(
    (filter) => filter !== "" && matches(parseTopicFilter(filter), name.split("/")),
  );
}

function expectPlusWords(branches: RetainedBranches, name: string): void {
  const words = name.split("/");
  const leftOut = words.filter((word, at) => {
    const filter = words.with(at, "+");
    const all = [filter, [...filter.slice(0, at + 2), "#"], filter.with(-1, "+")];
    return all.some((one) => branches.plusWords(one.join("/"))?.includes(word) === false);
  });
  expect(leftOut, name).toEqual([]);
}

async function listed(
  shard: PagedRows,
  reasons: string[] = [],
  counters = createSessionCounters(),
): Promise<RetainedBranches> {
  const branches = new RetainedBranches(shard, counters, (reason) => reasons.push(reason));
  branches.mayHave("#");
  while (shard.handOut()) await turn();
  return branches;
}

test('no filter is turned away that matches a row, and no word of its "+" is left out', async () => {
  const property = fc.asyncProperty(
    topics,
    fc.array(step, { maxLength: 12 }),
    async (before, steps) => {
      const shard = new PagedRows();
      shard.rows = rowsOf(before);
      const branches = new RetainedBranches(shard, createSessionCounters(), expect.unreachable);
      for (const one of steps) {
        const keys = [...shard.rows.keys()];
        if ("put" in one) shard.write(`retained/${one.put}`, "m");
        else if ("remove" in one) shard.write(keys[one.remove % keys.length] ?? "", undefined);
        else if ("exchange" in one) await shard.exchange(rowsOf(one.exchange));
        else if (shard.handOut()) await turn();
        const filters = [...shard.rows.keys()].flatMap((key) =>
          filtersFor(key.slice("retained/".length)),
        );
        expect(filters.filter((filter) => !branches.mayHave(filter))).toEqual([]);
        for (const key of shard.rows.keys())
          expectPlusWords(branches, key.slice("retained/".length));
      }
    },
  );
  await fc.assert(property, { numRuns: amount(500, 20_000) });
});

test("of 2,000 devices all that have a state are found, and hardly one for orders", async () => {
  const shard = new PagedRows();
  const devices = Array.from({ length: 2_000 }, (_, n) => `fleet/${n}`);
  shard.rows = rowsOf(devices.map((device) => `${device}/state`));
  const branches = await listed(shard);
  expect(devices.filter((device) => !branches.mayHave(`${device}/#`))).toEqual([]);
  expect(devices.filter((device) => branches.mayHave(`${device}/orders/#`)).length).toBeLessThan(3);
});

test("a shard that cannot be listed may have everything", async () => {
  const shard = new PagedRows();
  shard.list = () => Promise.reject(new Error("rotten"));
  const reasons: string[] = [];
  const branches = await listed(shard, reasons);
  await turn();
  expect([branches.mayHave("a"), reasons]).toEqual([true, ["rotten"]]);
});

test("a listing that would read too much gives up, and everything may be there", async () => {
  const shard = new PagedRows();
  const value = Buffer.alloc(1024 * 1024);
  const counts: number[] = [];
  shard.list = async (_, { countMax }) => {
    counts.push(countMax);
    return Array.from({ length: countMax }, () => ({ key: "retained/a", timeUs: 1, value }));
  };
  const reasons: string[] = [];
  const branches = await listed(shard, reasons);
  await turn();
  expect(counts).toEqual([4, ...new Array(124).fill(1)]);
  expect([branches.mayHave("b"), reasons.length]).toEqual([true, 1]);
});

test("a word that no topic has at its level turns a filter away, behind wildcards too", async () => {
  const shard = new PagedRows();
  shard.rows = rowsOf(["site/d1/cfg", "site/reply/cfg"]);
  const branches = await listed(shard);
  const filters = ["site/+/reply/7", "+/d2/#", "+/+/d1", "site/+/cfg", "+/reply/#"];
  expect(filters.filter((filter) => branches.mayHave(filter))).toEqual(filters.slice(3));
});

test("a filter of more than eight levels is turned away until a topic has as many", async () => {
  const shard = new PagedRows();
  shard.rows = rowsOf(["a/b/c/d/e/f/g/h"]);
  const branches = await listed(shard);
  const asked = () => ["x", "+", "#"].map((last) => branches.mayHave("+/".repeat(8) + last));
  expect(asked()).toEqual([false, false, true]);
  shard.write("retained/a/b/c/d/e/f/g/h/", "m");
  expect(asked()).toEqual([true, true, true]);
});

test("a plus stands for the words below which the rest of its filter begins, if few", async () => {
  const shard = new PagedRows();
  const devices = Array.from({ length: 300 }, (_, n) => `f/s${n % 100}/d${n}/cfg`);
  shard.rows = rowsOf([...devices, "f/s9/d7/log", ...devices.map((_, n) => `f/s${n % 100}/all`)]);
  const branches = await listed(shard);
  const asked = (...filters: string[]) => filters.map((one) => branches.plusWords(one)?.sort());
  expect(asked("f/+/d7/cfg", "f/+/d7/#", "f/+/d8/log")).toEqual([["s7"], ["s7", "s9"], []]);
  expect(asked("f/+/all", "f/+/+/cfg", "f/+", "f/#")).toEqual(new Array(4).fill(undefined));
});

test("a level with too many words is forgotten and counted; last words take no room", async () => {
  const [shard, counters] = [new PagedRows(), createSessionCounters()];
  shard.rows = rowsOf(["a/b/c"]);
  const branches = await listed(shard, [], counters);
  const known = () => [branches.plusWords("+/b/c"), branches.plusWords("a/+/c")];
  for (let n = 0; n < 5000; n++) shard.write(`retained/a/${n}`, "m");
  expect([...known(), counters.retainedLevelsFull]).toEqual([["a"], ["b"], 0]);
  for (let n = 0; n < 5000; n++) shard.write(`retained/a/${n}/x`, "m");
  expect([...known(), counters.retainedLevelsFull]).toEqual([["a"], undefined, 1]);
});
