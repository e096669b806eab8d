// What a reader that catches up passes, and by which filters it gets the rest (docs/decisions/125).

import { expect, test, vi } from "vitest";
import { SeededRandom } from "../../../src/base/index.ts";
import { residualMatches } from "../../../src/store/core/structure.ts";
import { decodeBlock, encodeBlock } from "../../../src/store/layout/block.ts";
import { ShardCursor } from "../../../src/store/pools/cursor.ts";
import { createHead, matchesOf, runLength } from "../../../src/store/pools/head.ts";
import type { Want } from "../../../src/store/pools/wants.ts";
import { LogSlab } from "../../../src/store/slab/log-slab.ts";
import { put, shardDir } from "../../support/lost-block.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";
import { blockOf, makeTtv } from "./blocks.ts";

const words = ["a", "b", "", "$c"];

function drawWant(random: SeededRandom, context: number): Want {
  const levels = Array.from({ length: 1 + random.below(2) }, () => random.pick([...words, "+"]));
  if (random.chance(0.3)) levels.push("#");
  const startUs = random.chance(0.3) ? random.below(40) : 0;
  return { context, residual: random.chance(0.1) ? "all" : levels, startUs, lastMatchUs: () => 99 };
}

test.each([1, 2, 3, 8, 9, 40])(
  "a TTV, and each of its run, has the matches of %i filters",
  (count) => {
    for (let seed = 0; seed < 100; seed++) {
      const random = new SeededRandom(seed);
      const topics = Array.from({ length: 50 }, () =>
        Array.from({ length: 1 + random.below(3) }, () => random.pick(words)),
      );
      const ttvs = topics.map((topic, at) => makeTtv({ topic: topic.join("/"), timeUs: at + 1 }));
      const open = blockOf(ttvs, ["#"]);
      const batch = seed % 2 === 0 ? open : decodeBlock(encodeBlock(open));
      const scans = vi.spyOn(batch, "matchVarying");
      const wants = Array.from({ length: count }, (_, context) => drawWant(random, context));
      const head = createHead({ stream: 1, structure: ["#"], residual: "all" }, 0, 0);
      for (const want of wants) head.wants.add(want);
      const expected = topics.map((topic, at) =>
        wants
          .filter(({ residual, startUs }) => at >= startUs && residualMatches(residual, topic))
          .map(({ context }) => context),
      );
      const isMatched = topics.map((topic) =>
        wants.some(({ residual }) => residualMatches(residual, topic)),
      );
      for (head.at = 0; head.at < batch.count; head.at++) {
        const matches = matchesOf(head, batch);
        const next = isMatched.indexOf(true, head.at);
        expect(matches.next(batch, head.at), `seed ${seed}`).toBe(next < 0 ? batch.count : next);
        const matched = matches.of(batch.topicId(head.at));
        const found = (matched.contextsAt(head.at + 1) ?? []) as number[];
        const run = expected.slice(head.at, head.at + Math.max(1, runLength(head, batch, 99)));
        expect(run, `seed ${seed}`).toEqual(run.map(() => found.toSorted((a, b) => a - b)));
      }
      expect(scans.mock.calls.length).toBeLessThanOrEqual(8);
    }
  },
);

test.each([1, 20])("%i devices are found in a block without a string of the others", (count) => {
  const names = Array.from({ length: 256 }, (_, n) => `${["d", "é", "装置"][n % 3]}${n}`);
  const ttvs = names.map((name, at) => makeTtv({ topic: `d/${name}/c`, timeUs: at + 1 }));
  const structure = ["d", "+", "c"];
  const batch = decodeBlock(encodeBlock(blockOf(ttvs, structure)));
  const [strings, looks] = [vi.spyOn(batch, "varying"), vi.spyOn(batch, "topicId")];
  for (let first = 0; first + count <= names.length; first += count) {
    const head = createHead({ stream: 1, structure, residual: "all" }, 0, 0);
    for (const name of [...names.slice(first, first + count), "nobody"]) {
      head.wants.add({ context: name, residual: [name], startUs: 0, lastMatchUs: () => 999 });
    }
    const matches = matchesOf(head, batch);
    const [from, behind] = [matches.next(batch, 0), matches.next(batch, first + count)];
    expect([from, behind]).toEqual([first, batch.count]);
    expect(matches.of(first).contextsAt(1)).toEqual([names[first]]);
  }
  expect(strings).not.toHaveBeenCalled();
  if (count === 1) expect(looks).not.toHaveBeenCalled();
});

test("a reader passes no block behind its last match", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const filters = ["d/150", "d/never"];
  for (const filter of filters) store.interest.add(filter, store.tail());
  // Two of them are a block.
  const send = (n: number) => append(store, appendRequest(`d/${n}`, `${n}`.padEnd(30_000)));
  const passed: number[] = [];
  for (const first of [0, 200]) {
    for (let n = first; n < first + 200; n++) await m.clock.complete(send(n));
    await m.clock.complete(store.checkpoint());
    const before = store.counters.blocksSkipped;
    const reader = new Reader(store, filters, new Map());
    await m.clock.advance(1000);
    expect([reader.values.map(Number), reader.subscriber.atTail]).toEqual([[150], true]);
    passed.push(store.counters.blocksSkipped - before);
  }
  expect(passed[0]).toBeGreaterThan(0);
  expect(passed[1]).toBe(passed[0]);
});

test("a filter that begins behind a backlog comes and goes without a new cursor", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  for (const filter of ["d/#", "early"]) store.interest.add(filter, store.tail());
  const send = (topic: string) => m.clock.complete(append(store, appendRequest(topic, topic)));
  for (const topic of ["d/1", "d/2", "early", "d/3", "d/4"]) await send(topic);
  const reader = new Reader(store, ["d/#"], new Map(), { room: 0 });
  const { subscriber } = reader;
  const take = async (count: number) => {
    reader.room = count;
    subscriber.wake();
    await m.clock.advance(100);
  };
  const set = (filter: string, start = store.tail()) =>
    subscriber.setFilter({ filter, start, context: filter });
  await take(1);
  using closing = vi.spyOn(ShardCursor.prototype, "close");
  set("gone");
  set("late");
  for (const topic of ["gone", "late"]) await send(topic);
  subscriber.removeFilter("gone");
  await take(1);
  expect(closing).not.toHaveBeenCalled();
  const beginning = new Map();
  set("early", beginning);
  await take(1);
  closing.mockClear();
  set("early", beginning);
  expect(closing, "set again as it is").not.toHaveBeenCalled();
  await take(1);
  // The new one begins at the tail, but the old one has gone.
  set("d/#");
  await take(9);
  expect(reader.values).toEqual(["d/1", "d/2", "early", "d/3", "late"]);
});

test.each([
  { where: "a stream of its own", early: "cmd", wideStreamsMin: 32, skips: false },
  { where: "such a stream, read by windows", early: "cmd", wideStreamsMin: 1, skips: false },
  { where: "the stream of an earlier one", early: "d/own", wideStreamsMin: 32, skips: true },
])("no block is read for a filter that began behind it, in $where", async (form) => {
  const { early, wideStreamsMin } = form;
  const passed = async (count: number) => {
    const m = new StoreMachine({ seed: 1, store: { shards: 1, wideStreamsMin } });
    const { store } = await m.boot();
    for (const filter of [early, "d/#"]) store.interest.add(filter, store.tail());
    // Two of them are a block.
    const send = (topic: string, value = "other") =>
      m.clock.complete(append(store, appendRequest(topic, value.padEnd(30_000))));
    for (let n = 0; n < 100; n++) await send(`d/${n}`);
    const before = store.tail();
    await send(early, "first");
    for (let n = 0; n <= count; n++) await send(`d/${100 + (n % 10)}`);
    await send("d/100", "late");
    // The first time that it wants is the last of a block.
    const start = new Map(Array.from(store.tail(), ([shard, timeUs]) => [shard, timeUs - 1]));
    await m.clock.complete(store.checkpoint());
    await send(early, "last");
    await m.clock.complete(store.checkpoint());
    using reads = vi.spyOn(LogSlab.prototype, "read");
    const reader = new Reader(store, [early, "d/#"], before, { starts: new Map([["d/#", start]]) });
    await m.clock.advance(1000);
    expect(reader.values.map((value) => value.trim())).toEqual(["first", "late", "last"]);
    return { reads: reads.mock.calls.length, skipped: store.counters.blocksSkipped };
  };
  const [few, many] = [await passed(20), await passed(200)];
  expect(many.reads).toBe(few.reads);
  expect(many.skipped > few.skipped).toBe(form.skips);
});

test("a filter that is set again with its start tells its new context", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const start = store.tail();
  store.interest.add("t", start);
  const offer = vi.fn((_: unknown, _matches: readonly string[]) => true);
  const port = { offer, moved: vi.fn(), missed: vi.fn() };
  const filters = [{ filter: "t", start, context: "old" }];
  const subscriber = store.subscribe({ filters, positions: start, port });
  subscriber.setFilter({ filter: "t", start, context: "new" });
  await m.clock.complete(append(store, appendRequest("t", "x")));
  await m.clock.advance(100);
  expect(offer.mock.calls.map(([, matches]) => matches)).toEqual([["new"]]);
});

test("a loss that is found when a resting slab wakes is told, behind the last match too", async () => {
  const m = new StoreMachine({
    seed: 10,
    store: { shards: 1, openSlabsMax: 1 },
    segmentBytes: 4096,
  });
  const { store } = await m.boot();
  store.interest.add("t/0", new Map());
  const lost = Buffer.alloc(8);
  for (let n = 0; n < 12; n++) {
    const timeUs = await put(m, store, `t/${n % 2}`, `${n}`);
    if (n === 4) lost.writeBigUInt64BE(BigInt(timeUs));
    await m.clock.complete(store.checkpoint());
  }
  // Until the log cannot bring it back.
  for (let n = 0; n < 21; n++) {
    await m.clock.complete(store.rotate());
    await put(m, store, "u", "x".repeat(500));
    await m.clock.complete(store.checkpoint());
  }
  await m.clock.advance(2000);
  for (const name of ["blocks", "index"]) {
    m.kv.hollow(`${shardDir(m)}/g00000001/${name}`, (key) => !key.includes(lost));
  }
  const reader = new Reader(store, ["t/0"], new Map());
  await m.clock.advance(20_000);
  expect(reader.values).toEqual(["0", "2", "6", "8", "10"]);
  expect(reader.missedReports).toMatchObject([{ count: 1, reason: "damaged" }]);
});
