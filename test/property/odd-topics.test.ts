// The store takes any text for a topic. Whatever its words, a reader gets what its filters match:
// at the tail, from blocks, and past their summaries, whichever structures were learned.

import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { ltsSettingsDefault } from "../../src/store/core/lts.ts";
import { matches, parseTopicFilter, splitTopic } from "../../src/topic/index.ts";
import { amount } from "../support/amount.ts";
import { append, appendRequest, Reader } from "../support/store-calls.ts";
import { StoreMachine } from "../support/store-machine.ts";

const names = ["", "a", "1", "2", "12", "$", "$s", "é", "\ufeffa", "😀", "l".repeat(70)];
/** No filter can name them. */
const unnamed = ["+", "#", "a#", "\0", "x".repeat(1100)];

function drawWords(random: SeededRandom, words: readonly string[]): string[] {
  return Array.from({ length: 1 + random.below(3) }, () => random.pick(words));
}

function drawFilters(random: SeededRandom, named: readonly string[]): string[] {
  const filters = Array.from({ length: random.pick([1, 3, 40]) }, () => {
    const words = drawWords(random, [...named, "+", "+"]);
    if (random.chance(0.2)) words[words.length - 1] = "#";
    return words.join("/") || "#";
  });
  return [...new Set(filters)];
}

function drawMachine(random: SeededRandom, seed: number): StoreMachine {
  const thresholds = [random.pick([0, 2, 100]), random.pick([0, 1, 10])] as const;
  const lts = {
    ...ltsSettingsDefault,
    thresholds,
    dollarThresholds: thresholds,
    streamsMax: random.pick([4, 12, 256]),
    cacheTopicsMax: random.pick([4, 1000]),
  };
  return new StoreMachine({
    seed,
    store: { shards: 1, lts, wideStreamsMin: random.pick([2, 32]) },
  });
}

const lineOf = (topic: string, filters: readonly string[]): string =>
  JSON.stringify([topic, filters.toSorted()]);

function linesFor(topics: readonly string[], filters: readonly string[]): string[] {
  return topics.flatMap((topic) => {
    const matched = filters.filter((text) => matches(parseTopicFilter(text), splitTopic(topic)));
    return matched.length === 0 ? [] : [lineOf(topic, matched)];
  });
}

test("a reader gets what its filters match of odd topics", { timeout: 600_000 }, async () => {
  for (let seed = 0; seed < amount(30, 60, 1000); seed++) {
    const random = new SeededRandom(seed);
    const m = drawMachine(random, seed);
    const { store } = await m.boot();
    const named = ["a", ...names.filter(() => random.chance(0.4))];
    const words = [...named, ...unnamed.filter(() => random.chance(0.5))];
    const subscribe = () => {
      const filters = drawFilters(random, named);
      return { filters, reader: new Reader(store, filters, new Map()) };
    };
    const readings = [subscribe()];
    const topics: string[] = [];
    for (let part = 0; part < 4; part++) {
      await m.clock.complete(random.chance(0.3) ? store.rotate() : store.checkpoint());
      const some = Array.from({ length: random.below(80) }, () =>
        drawWords(random, words).join("/"),
      );
      topics.push(...some);
      await m.clock.complete(Promise.all(some.map((one) => append(store, appendRequest(one, "")))));
      readings.push(subscribe(), subscribe());
    }
    for (const { filters, reader } of readings) {
      await m.clock.runUntil(() => reader.subscriber.atTail);
      const lines = reader.received.map((one) => lineOf(one.topic, one.filters));
      expect(lines, `seed ${seed}`).toEqual(linesFor(topics, filters));
    }
  }
});
