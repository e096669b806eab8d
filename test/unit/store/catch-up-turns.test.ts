import { expect, test, vi } from "vitest";
import { LogShard } from "../../../src/store/log-shard.ts";
import {
  CatchUpTurns,
  liveReadersMax,
  sliceTtvs,
  turnMsMax,
} from "../../../src/store/pools/turns.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

test.each([
  ["nothing", 0, 1024],
  ["a light write", 200, 128],
  ["a heavy write", 100_000, 1024],
])("beside %s of %i bytes a reader catches up by %i TTVs a turn", async (_, bytes, count) => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store, log } = await m.clock.complete(m.open());
  await m.clock.complete(store.start());
  const appends = Array.from({ length: 2000 }, () => append(store, appendRequest("t", "x")));
  await m.clock.complete(Promise.all(appends));
  await m.clock.advance(1000);
  // Into the cache: no turn is cut short by the disk.
  new Reader(store, ["t"], new Map());
  await m.clock.advance(1000);
  vi.spyOn(log, "pendingBytes", "get").mockReturnValue(bytes);
  const reader = new Reader(store, ["t"], new Map(), { room: 0 });
  await m.clock.advance(1000);
  reader.room = 2000;
  reader.subscriber.wake();
  expect(reader.received.length).toBe(count);
  await m.clock.advance(1000);
  expect(reader.received.length).toBe(2000);
});

/** So many at the tail of `all`; the last one reads everything. */
async function openCrowd(count: number, { sharesTurns = true } = {}) {
  const m = new StoreMachine({ seed: 1, store: { shards: 4 } });
  const { store } = await m.boot();
  const readers = Array.from({ length: count }, (_, n) => {
    const filters = n === count - 1 ? ["all", "own"] : ["all"];
    return new Reader(store, filters, new Map(), { sharesTurns, headBytes: 1 });
  });
  await m.clock.advance(100);
  const served = (): number => readers.filter(({ received }) => received.length > 0).length;
  return { clock: m.clock, store, last: readers.at(-1)!, served };
}

test.each([1, 500_000])("a crowd at the tail gets a TTV of %i bytes in turns", async (bytes) => {
  const atOnce = liveReadersMax(bytes);
  const { clock, store, served } = await openCrowd(3 * atOnce);
  const appended = append(store, appendRequest("all", "x".repeat(bytes)));
  for (let before = 0; before < 3 * atOnce; before = served()) {
    await clock.runUntil(() => served() > before);
    expect(served() - before).toBeLessThanOrEqual(atOnce);
  }
  await appended;
  expect(store.counters).toMatchObject({ realtimeTtvs: atOnce, catchUpTtvs: 2 * atOnce });
});

test("readers that do not share turns get it at once, however many they are", async () => {
  const { clock, store } = await openCrowd(liveReadersMax(1) + 1, { sharesTurns: false });
  await clock.complete(append(store, appendRequest("all", "x")));
  expect(store.counters.fallBehinds).toBe(0);
});

test("who is put off in a crowd does not get again what it has just read", async () => {
  const { clock, store, last } = await openCrowd(liveReadersMax(1) + 1);
  last.room = 0;
  await clock.complete(append(store, appendRequest("own", "1")));
  // Between the ack and the offer.
  store.append(appendRequest("all", "2"), () => {
    last.room = 9;
    last.subscriber.wake();
  });
  await clock.advance(100);
  expect(last.values).toEqual(["1", "2"]);
});

test("who waits in a crowd gets what several publish in the order of its times", async () => {
  const { clock, store, last } = await openCrowd(liveReadersMax(1) + 1);
  const spent = vi.spyOn(store.catchUp, "isSpent", "get").mockReturnValue(true);
  const waiting = vi.spyOn(store.catchUp, "wait").mockReturnValue();
  const values = [..."0123456789"];
  for (const [at, value] of values.entries()) {
    const request = appendRequest(at % 3 === 0 ? "all" : "own", value, { publisher: value });
    await clock.complete(append(store, request));
    // As an ack of its client does.
    last.subscriber.wake();
  }
  spent.mockRestore();
  waiting.mockRestore();
  last.subscriber.wake();
  await clock.advance(100);
  expect([last.values, last.subscriber.atTail]).toEqual([values, true]);
  expect(new Set(last.refs.map(({ shard }) => shard)).size).toBeGreaterThan(2);
});

/** A crowd whose last reader has had no room for a TTV, and the shard of that. */
async function openLaggingCrowd() {
  const crowd = await openCrowd(liveReadersMax(1) + 1);
  const dispatch = vi.spyOn(LogShard.prototype, "dispatch");
  crowd.last.room = 0;
  await crowd.clock.complete(append(crowd.store, appendRequest("own", "x", { publisher: "0" })));
  crowd.last.room = 10;
  const shard = dispatch.mock.contexts[0] as LogShard;
  dispatch.mockRestore();
  return { ...crowd, shard };
}

test("nobody of a crowd is put off while a shard is at other nodes", async () => {
  const { clock, store, last, shard } = await openLaggingCrowd();
  Object.assign(shard, { isElsewhere: true });
  await clock.complete(append(store, appendRequest("all", "y", { publisher: "1" })));
  expect([last.values, store.counters.fallBehinds]).toEqual([["y"], 1]);
});

test("who is put off does not wait for a shard whose nodes are silent", async () => {
  const { clock, store, last, shard } = await openLaggingCrowd();
  const cursor = { peek: () => "later", takeMissed: vi.fn(), relax: vi.fn() };
  Object.assign(shard, { pageCursor: () => cursor });
  await clock.complete(append(store, appendRequest("all", "y", { publisher: "1" })));
  await clock.advance(100);
  expect(last.values).toEqual(["y"]);
});

test("readers whose TTVs are dear share a turn by the clock", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const appends = Array.from({ length: 500 }, () => append(store, appendRequest("t", "x")));
  await m.clock.complete(Promise.all(appends));
  let offered = 0;
  // Two slices are a turn.
  const elapsedMs = m.clock.elapsedMs.bind(m.clock);
  vi.spyOn(m.clock, "elapsedMs").mockImplementation(
    () => elapsedMs() + (offered * turnMsMax) / (2 * sliceTtvs - 1),
  );
  const readers = Array.from({ length: 4 }, () => {
    const reader = new Reader(store, ["t"], new Map(), { sharesTurns: true, room: 0 });
    reader.onOffer = () => offered++;
    return reader;
  });
  await m.clock.advance(1000);
  for (const reader of readers) {
    reader.room = 500;
    reader.subscriber.wake();
  }
  for (let before = 0; before < 2000; before = offered) {
    await m.clock.runUntil(() => offered > before);
    expect(offered - before).toBeLessThanOrEqual(3 * sliceTtvs);
  }
  expect(readers.map(({ received }) => received.length)).toEqual([500, 500, 500, 500]);
});

test("each turn of the line has its time anew", () => {
  const tasks: Array<() => void> = [];
  let nowMs = 0;
  const clock = { soon: (task: () => void) => void tasks.push(task), elapsedMs: () => nowMs };
  const turns = new CatchUpTurns(clock, { pendingBytes: 0 }, { catchUpWaits: 0 });
  const step = (): void => {
    nowMs += turnMsMax / 2;
  };
  for (let left = 6; left > 0; left--) turns.wait({ wake: () => turns.timed(step) });
  for (const turn of [1, 2, 3]) {
    for (const task of tasks.splice(0)) task();
    expect(nowMs).toBe(turn * turnMsMax);
  }
});

test.each([
  [100, 100],
  [1_000_000, 16],
])("of 100 who wait for one TTV of %i bytes %i have it in the same turn", async (bytes, count) => {
  const later: Array<() => void> = [];
  const clock = { soon: (task: () => void) => void later.push(task), elapsedMs: () => 0 };
  const turns = new CatchUpTurns(clock, { pendingBytes: 0 }, { catchUpWaits: 0 });
  const read = Promise.resolve([{ frame: Buffer.alloc(bytes) }]);
  let answered = 0;
  for (let n = 0; n < 100; n++) void turns.fetching(1, () => read).then(() => answered++);
  await new Promise(setImmediate);
  expect(answered).toBe(count);
  while (later.length > 0) later.shift()?.();
  await new Promise(setImmediate);
  expect(answered).toBe(100);
});
