// While the disk answers, blocks leave memory, cursors are shed and flushes begin: nothing is missed.

import { expect, onTestFinished, test, vi } from "vitest";
import { lookMs, stalledLooks } from "../../../src/store/pools/rests.ts";
import { LogSlab } from "../../../src/store/slab/log-slab.ts";
import { SlabStores } from "../../../src/store/slab/slab-stores.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const stalledMs = (stalledLooks + 2) * lookMs;

/** The next call of `name` is carried out, and answered when it is let go. */
function holdBack(name: "rowsAfter" | "windowAfter" | "writeWindow" | "write") {
  const real = SlabStores.prototype[name] as (...parts: unknown[]) => Promise<never>;
  const { promise, resolve } = Promise.withResolvers<void>();
  const held = { isReached: false, letGo: resolve };
  const spy = vi.spyOn(SlabStores.prototype, name);
  spy.mockImplementationOnce(async function (this: SlabStores, ...parts: unknown[]) {
    const answer = await real.apply(this, parts);
    held.isReached = true;
    await promise;
    return answer;
  });
  onTestFinished(() => spy.mockRestore());
  return held;
}

test("a window that ends while the disk finds none is read", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1, wideStreamsMin: 1 } });
  const { store } = await m.boot();
  await m.clock.complete(append(store, appendRequest("t", "old")));
  const positions = new Map(store.tail());
  // The checkpoint lies behind the last block.
  await m.clock.complete(append(store, appendRequest("t", "", { keep: false })));
  await m.clock.complete(store.checkpoint());
  await m.clock.complete(append(store, appendRequest("t", "new")));
  const held = holdBack("windowAfter");
  const reader = new Reader(store, ["t"], positions);
  await m.clock.runUntil(() => held.isReached);
  await m.clock.complete(store.checkpoint());
  held.letGo();
  await m.clock.runUntil(() => reader.subscriber.atTail);
  expect(reader.values).toEqual(["new"]);
});

test("a block that is written while a window ends is in the next", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1, wideStreamsMin: 1 } });
  const { store } = await m.boot();
  await m.clock.complete(append(store, appendRequest("t", "old")));
  const held = holdBack("writeWindow");
  const checkpoint = store.checkpoint();
  await m.clock.runUntil(() => held.isReached);
  await m.clock.complete(append(store, appendRequest("t", "new".padEnd(64 * 1024))));
  await m.clock.advance(200);
  held.letGo();
  await m.clock.complete(checkpoint);
  const reader = new Reader(store, ["t"], new Map(), { headBytes: 3 });
  await m.clock.runUntil(() => reader.subscriber.atTail);
  expect(reader.values).toEqual(["old", "new"]);
});

test("a reader that has rested keeps its place while it waits for the disk", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  for (const value of ["old", "new"]) {
    await m.clock.complete(append(store, appendRequest("t", value)));
    await m.clock.complete(store.rotate());
  }
  const reader = new Reader(store, ["t"], new Map(), { room: 0 });
  await m.clock.advance(100);
  const held = holdBack("rowsAfter");
  reader.room = 2;
  reader.subscriber.wake();
  await m.clock.advance(stalledMs);
  held.letGo();
  await m.clock.runUntil(() => reader.subscriber.atTail);
  expect([held.isReached, reader.values]).toEqual([true, ["old", "new"]]);
});

test("a cursor that is shed in a window without a match goes on with the next", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 2, wideStreamsMin: 1 } });
  const { store } = await m.boot();
  const [first, second] = store.logShards.map((shard) =>
    [..."abcdefgh"].find((publisher) => store.shardOf("t", publisher) === shard),
  );
  for (const topic of ["other", "t"]) {
    await m.clock.complete(append(store, appendRequest(topic, "first", { publisher: first! })));
    await m.clock.complete(store.checkpoint());
  }
  // This one finds no room just when the disk has answered for the other.
  await m.clock.complete(append(store, appendRequest("t", "second", { publisher: second! })));
  const reader = new Reader(store, ["t"], new Map(), { room: 0 });
  await m.clock.advance(stalledMs);
  reader.room = 2;
  reader.subscriber.wake();
  await m.clock.runUntil(() => reader.subscriber.atTail);
  expect(reader.values.sort()).toEqual(["first", "second"]);
});

/** A slab that has a record of its topics to write, and no block. */
async function slabWithTopics() {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const learn = vi.spyOn(LogSlab.prototype, "learn");
  await m.clock.complete(append(store, appendRequest("t", "")));
  const [slab, learned] = [learn.mock.contexts[0] as LogSlab, learn.mock.calls[0]!];
  learn.mockRestore();
  await m.clock.complete(store.checkpoint());
  await m.clock.advance(200);
  slab.remember(...learned);
  return { clock: m.clock, slab };
}

test.each([false, true])("a flush waits for topics; their write is under way: %s", async (is) => {
  const { clock, slab } = await slabWithTopics();
  const held = holdBack("write");
  if (is) slab.sealLargest();
  await clock.advance(10);
  const flushed = vi.fn();
  const flush = slab.flush().then(flushed);
  await clock.advance(10);
  expect([held.isReached, flushed.mock.calls.length]).toEqual([true, 0]);
  held.letGo();
  await clock.complete(flush);
});

test("a slab that is closed does not call its flush done", async () => {
  const { clock, slab } = await slabWithTopics();
  await clock.complete(slab.close());
  await expect(slab.flush()).rejects.toMatchObject({ code: "STORE_CLOSED" });
});
