// Readers without room let go of their blocks (docs/decisions/152-stalled-readers.md).

import { expect, test, vi } from "vitest";
import { SeededRandom, SimClock } from "../../../src/base/index.ts";
import type { TtvRun } from "../../../src/store/index.ts";
import { lookMs, Rests, stalledLooks } from "../../../src/store/pools/rests.ts";
import { amount } from "../../support/amount.ts";
import { collectGarbage } from "../../support/heap-size.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const stalledMs = (stalledLooks + 2) * lookMs;

async function start(seed: number, wideStreamsMin = 100) {
  const m = new StoreMachine({ seed, store: { shards: 1, wideStreamsMin } });
  const { store } = await m.boot();
  const sent: Array<{ topic: string; value: string }> = [];
  const send = (topic: string) => {
    const value = String(sent.length).padEnd(9000);
    sent.push({ topic, value });
    return m.clock.complete(append(store, appendRequest(topic, value)));
  };
  const take = (reader: Reader, room: number, ms: number) => {
    reader.room = room;
    reader.subscriber.wake();
    return m.clock.advance(ms);
  };
  return { m, store, sent, send, take };
}

test("a slow reader keeps its place on disk, until it stalls", async () => {
  const { m, store, send, take } = await start(1);
  for (let n = 0; n < 20; n++) await send("t");
  await m.clock.complete(store.checkpoint());
  const reader = new Reader(store, ["t"], new Map(), { room: 0 });
  for (let n = 0; n < 10; n++) await take(reader, 1, 2 * lookMs);
  expect(store.counters.cursorsShed).toBe(0);
  await m.clock.advance(stalledMs);
  expect(store.counters.cursorsShed).toBe(1);
});

test("a reader without room keeps no block alive beyond the next look", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1, blockCacheBytesMax: 1 } });
  const { store } = await m.boot();
  await m.clock.complete(append(store, appendRequest("t", "x")));
  await m.clock.complete(store.checkpoint());
  let frames: WeakRef<Buffer> | undefined;
  const offerRun = (run: TtvRun): "full" => {
    frames = new WeakRef(run.frames);
    return "full";
  };
  const reader = Object.assign(new Reader(store, ["t"], new Map()), { offerRun });
  await m.clock.advance(2 * lookMs);
  await collectGarbage();
  expect([frames!.deref(), reader.subscriber.atTail]).toEqual([undefined, false]);
});

test("a block that was met in memory is let go once it is written, also by who keeps reading", async () => {
  const { m, store, send, take } = await start(1);
  for (let n = 0; n < 6; n++) await send("t");
  const reader = new Reader(store, ["t"], new Map(), { room: 0 });
  for (let n = 0; n < 3; n++) await take(reader, 1, lookMs / 2);
  expect(store.counters.cursorsShed).toBe(0);
  await m.clock.complete(store.checkpoint());
  await take(reader, 1, lookMs);
  expect(store.counters.cursorsShed).toBe(1);
});

test("readers that let go at any place get each TTV once, in order", async () => {
  for (let seed = 1; seed <= amount(4, 10, 200); seed++) {
    const random = new SeededRandom(seed);
    const { m, store, sent, send, take } = await start(seed, seed % 2 === 0 ? 2 : 100);
    const all = new Reader(store, ["#"], new Map(), { room: 0 });
    const some = new Reader(store, ["s0", "s3"], new Map(), { room: 0 });
    for (let step = 0; step < 40; step++) {
      for (let n = random.below(12); n > 0; n--) await send(`s${random.below(5)}`);
      if (random.below(10) === 0) await m.clock.complete(store.rotate());
      await take(some, random.below(5), 0);
      await take(all, random.below(12), random.below(2 * stalledMs));
    }
    for (const reader of [all, some]) await take(reader, sent.length, 1000);
    const numbers = sent.map(({ value }) => Number(value));
    const wanted = numbers.filter((n) => ["s0", "s3"].includes(sent[n]!.topic));
    expect(all.values.map(Number), `seed ${seed}`).toEqual(numbers);
    expect(some.values.map(Number), `seed ${seed}`).toEqual(wanted);
    expect(store.counters.cursorsShed).toBeGreaterThan(5);
  }
});

test("who halts beyond a total of streams finds no room, until others have gone on", () => {
  const rests = new Rests(new SimClock(), 100);
  const [a, b, c] = [{ shed: vi.fn() }, { shed: vi.fn() }, { shed: vi.fn() }];
  for (let round = 0; round < 3; round++) {
    expect([a, b, c].map((one) => rests.begin(one, 40))).toEqual([true, true, false]);
  }
  rests.begin(a, undefined);
  expect([rests.begin(c, 60), rests.begin(a, 1)]).toEqual([true, false]);
});

test("a reader whose streams find no room keeps only its position, and misses nothing", async () => {
  const { m, store, sent, send, take } = await start(1);
  for (let n = 0; n < 7; n++) await send(`s${n}`);
  const begin = vi.spyOn(Rests.prototype, "begin").mockReturnValue(false);
  const reader = new Reader(store, ["#"], new Map(), { room: 0 });
  await m.clock.advance(10);
  expect(begin).toHaveBeenLastCalledWith(reader.subscriber, 7);
  for (let n = 0; n < 7; n++) await take(reader, 1, 10);
  begin.mockRestore();
  expect(reader.values).toEqual(sent.map(({ value }) => value));
  expect(store.counters.cursorsShed).toBeGreaterThanOrEqual(7);
});
