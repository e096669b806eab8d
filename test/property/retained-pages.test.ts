// A page of retained messages is read anew when a row that its filter matches was applied, and
// only then: beside reads that take their time, clears, and exchanges for another replica's rows.

import { setImmediate as turn } from "node:timers/promises";
import * as fc from "fast-check";
import { expect, test } from "vitest";
import { SimClock } from "../../src/base/index.ts";
import { encodeMessage } from "../../src/session/core/records.ts";
import { RetainedStore } from "../../src/session/retained.ts";
import { RetainedRevisions } from "../../src/session/retained-revisions.ts";
import { createSessionCounters } from "../../src/session/settings.ts";
import type { Store } from "../../src/store/index.ts";
import { matches, parseTopicFilter } from "../../src/topic/index.ts";
import { amount } from "../support/amount.ts";
import { PagedRows } from "../support/paged-rows.ts";
import { World } from "../support/session-world.ts";

const isMatch = (filter: string, topic: string): boolean =>
  matches(parseTopicFilter(filter), topic.split("/"));

/** Reads at once and answers when the test says so. It is never listed: all may be there. */
class MatchedRows extends PagedRows {
  readonly answers: Array<() => void> = [];

  matching(filter: string): Array<[string, string]> {
    return [...this.rows].filter(([key]) => isMatch(filter, key.slice("retained/".length)));
  }

  async match(_prefix: string, filter: string) {
    const entries = this.matching(filter).map(([key, value]) => ({
      ...{ key, timeUs: 1 },
      value: Buffer.from(value, "latin1"),
    }));
    await new Promise<void>((resolve) => this.answers.push(resolve));
    return { entries, nextAfterKey: undefined };
  }
}

function retainedOver(shard: MatchedRows): RetainedStore {
  return new RetainedStore({ stateShards: [shard] } as unknown as Store, {
    clock: new SimClock(),
    onCorrupt: () => expect.unreachable(),
    settings: { retainedCacheBytesMax: 1024 * 1024, retainedHeldBytesMax: 1, putWaitMs: 15_000 },
    counters: createSessionCounters(),
    owns: async () => true,
  });
}

/** Makes rows of which no two are the same. */
async function rowMaker(): Promise<(topic: string) => string> {
  const world = await World.start();
  await world.publish("p", "t", "m", { retain: true });
  const message = (await world.clock.complete(world.sessions.retained.get("t")))!;
  let count = 0;
  return (topic) =>
    Buffer.from(encodeMessage({ ...message, timeUs: 1, topic, publisher: `${count++}` })).toString(
      "latin1",
    );
}

const word = fc.constantFrom("a", "b", "", "$s");
const path = (one: fc.Arbitrary<string>, maxLength: number) =>
  fc.array(one, { minLength: 1, maxLength, size: "max" }).filter((all) => all.join("/") !== "");

test("kept and shared pages are what a reading of the rows would give when asked", async () => {
  const rowOf = await rowMaker();
  const topic = path(word, 3).map((words) => words.join("/"));
  const filter = path(fc.constantFrom("a", "$s", "+", "+"), 3).chain((words) =>
    fc.constantFrom([...words, "#"].join("/"), [...words.slice(1), "+"].join("/"), "#"),
  );
  const step = fc.oneof(
    { weight: 4, arbitrary: fc.record({ put: topic }) },
    { weight: 2, arbitrary: fc.record({ clear: fc.nat() }) },
    { weight: 1, arbitrary: fc.record({ exchange: fc.array(topic, { maxLength: 4 }) }) },
    { weight: 6, arbitrary: fc.record({ ask: fc.nat() }) },
    { weight: 4, arbitrary: fc.record({ answer: fc.nat() }) },
  );
  const property = fc.asyncProperty(
    fc.array(filter, { minLength: 1, maxLength: 3 }),
    fc.array(step, { maxLength: 40, size: "max" }),
    async (filters, steps) => {
      const shard = new MatchedRows();
      const retained = retainedOver(shard);
      const pages: Array<Promise<string[]>> = [];
      const expected: string[][] = [];
      for (const one of steps) {
        const keys = [...shard.rows.keys()];
        if ("put" in one) shard.write(`retained/${one.put}`, rowOf(one.put));
        else if ("clear" in one) shard.write(keys[one.clear % keys.length] ?? "", undefined);
        else if ("exchange" in one) {
          await shard.exchange(new Map(one.exchange.map((to) => [`retained/${to}`, rowOf(to)])));
        } else if ("answer" in one) {
          shard.answers.splice(one.answer % shard.answers.length, 1)[0]?.();
          await turn();
        } else {
          const asked = filters[one.ask % filters.length]!;
          expected.push(shard.matching(asked).map(([, value]) => value));
          const page = retained.page(asked, undefined, 100);
          pages.push(
            page.then(({ messages }) =>
              messages.map((each) => Buffer.from(encodeMessage(each)).toString("latin1")),
            ),
          );
        }
      }
      for (const answer of shard.answers) answer();
      expect(await Promise.all(pages)).toEqual(expected);
    },
  );
  await fc.assert(property, { numRuns: amount(300, 10_000) });
});

test("a row ends the revision of each filter that matches, however deep and many", async () => {
  const cut = fc.record({ pluses: fc.nat(2 ** 16), levels: fc.nat(16), isOpen: fc.boolean() });
  const cuts = fc.array(cut, { maxLength: 80, size: "max" });
  const property = fc.property(path(word, 16), cuts, (words, all) => {
    const shard = new PagedRows();
    const revisions = new RetainedRevisions(shard);
    const filters = all
      .map(({ pluses, levels, isOpen }) => {
        const wide = words.map((one, level) => (pluses & (1 << level) ? "+" : one));
        return (isOpen ? [...wide.slice(0, levels), "#"] : wide).join("/");
      })
      .filter((filter) => isMatch(filter, words.join("/")));
    const before = new Set(filters.map((filter) => revisions.of(filter)));
    shard.write(`retained/${words.join("/")}`, "m");
    expect(filters.filter((filter) => before.has(revisions.of(filter)))).toEqual([]);
  });
  await fc.assert(property, { numRuns: amount(500, 20_000) });
});

test("a row that its filter does not match costs a page no second reading", async () => {
  const rowOf = await rowMaker();
  const shard = new MatchedRows();
  const retained = retainedOver(shard);
  const readsBehind = async (topic: string, filter: string): Promise<number> => {
    shard.write(`retained/${topic}`, rowOf(topic));
    const first = retained.readPage(filter, undefined, 10);
    shard.write(`retained/${topic}`, undefined);
    const second = retained.readPage(filter, undefined, 10);
    const answers = shard.answers.splice(0);
    for (const answer of answers) answer();
    await Promise.all([first, second]);
    return answers.length;
  };
  expect(await readsBehind("other/1", "site/+/alarm")).toBe(1);
  for (const topic of ["other/2", "site/d7/cfg", "other/d7/alarm", "site/d7/alarm/x", "site"]) {
    expect(await readsBehind(topic, "site/+/alarm"), topic).toBe(0);
  }
  expect(await readsBehind("site/d7/alarm", "site/+/alarm")).toBe(2);
  expect(await readsBehind("$SYS/uptime", "#")).toBe(1);
});

test("filters that have a revision are bounded, and one that was forgotten misses no row", () => {
  const shard = new PagedRows();
  const revisions = new RetainedRevisions(shard);
  const before = revisions.of("+/first");
  for (let n = 0; n < 40_000; n++) revisions.of(`a/${n}/#`);
  expect(revisions.filterCount).toBeLessThanOrEqual(16_384);
  shard.write("retained/b/first", "m");
  expect(revisions.of("+/first")).not.toBe(before);
});

test("filters and shapes beyond their bounds are counted", () => {
  const counters = { retainedFiltersFull: 0, retainedShapesFull: 0 };
  const revisions = new RetainedRevisions(new PagedRows(), counters);
  for (let n = 0; n <= 16_384; n++) revisions.of(`a/${n}/#`);
  expect(counters).toEqual({ retainedFiltersFull: 1, retainedShapesFull: 0 });
  for (let n = 1; n <= 32; n++) {
    revisions.of([...n.toString(2).padStart(6, "0")].join("/").replaceAll("1", "+"));
  }
  expect(counters).toEqual({ retainedFiltersFull: 1, retainedShapesFull: 1 });
});
