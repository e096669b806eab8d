// Calls of a store's owner that meet each other, a drop of their database, or the close.

import { expect, test } from "vitest";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

async function start(seed = 1) {
  const m = new StoreMachine({ seed, store: { shards: 1 } });
  const { store } = await m.boot();
  const { operator } = store;
  await m.clock.complete(operator.createDatabase({ name: "own", shards: 1, topics: ["own"] }));
  const put = (topic: string) => m.clock.complete(append(store, appendRequest(topic, "v")));
  return { m, store, operator, put };
}

test("a rotation ends the generation of what came behind one that is still under way", async () => {
  const { m, store, operator, put } = await start();
  const generations = () => operator.generations(store.shardOf("t", "p"));
  m.disk.inject({ on: "write", path: "store.copy", delayMs: 500 });
  const first = store.rotate();
  await m.clock.runUntil(() => generations().length === 2);
  await put("t");
  await m.clock.complete(Promise.all([first, store.rotate(), store.rotate()]));
  expect(generations().map(({ ttvs }) => ttvs)).toEqual([0, 1, 0]);
});

test("a hold keeps its generations from a drop that is asked before the hold is durable", async () => {
  const { m, store, operator, put } = await start();
  await put("t");
  await m.clock.complete(store.rotate());
  const both = Promise.all([operator.hold("h"), operator.dropUntil(Number.MAX_SAFE_INTEGER)]);
  expect(await m.clock.complete(both)).toMatchObject([{ lostTtvs: 0 }, 0]);
  await m.clock.complete(operator.releaseHold("h"));
  expect(await m.clock.complete(operator.dropUntil(Number.MAX_SAFE_INTEGER))).toBe(1);
});

test("a checkpoint that is writing its copy has ended when the store is closed", async () => {
  const { m, store } = await start();
  m.disk.inject({ on: "write", path: "map.copy", delayMs: 500 });
  let hasEnded = false;
  const checkpoint = store.checkpoint().catch(() => undefined);
  void checkpoint.then(() => (hasEnded = true));
  await m.clock.advance(200);
  expect(hasEnded).toBe(false);
  await m.clock.complete(store.close());
  expect(hasEnded).toBe(true);
});

test("a checkpoint whose volume hangs does not keep the store from closing", async () => {
  const { m, store } = await start();
  m.disk.inject({ on: "write", path: "map.copy", hangs: true });
  void store.checkpoint();
  await m.clock.advance(200);
  await expect(m.clock.complete(store.close(), 11_000)).resolves.toBeUndefined();
});

test("checkpoints that hang in many databases share one wait of the close", async () => {
  const { m, store, put } = await start();
  await put("t");
  await put("own");
  m.disk.inject({ on: "write", path: ".copy", hangs: true, times: Number.POSITIVE_INFINITY });
  await m.clock.advance(120_000);
  await expect(m.clock.complete(store.close(), 11_000)).resolves.toBeUndefined();
});

test("a closed store takes no checkpoint: its folder may be another one's", async () => {
  const { m, store, put } = await start();
  await put("t");
  await m.clock.complete(store.close());
  m.phases.clear();
  await expect(m.clock.complete(store.checkpoint())).rejects.toMatchObject({ kind: "closed" });
  expect([...m.phases]).toEqual([]);
});

test("nothing is removed behind the close, of a database whose drop was under way", async () => {
  const { m, store, operator } = await start();
  m.kv.inject({ on: "destroy", path: "/own/", delayMs: 500 });
  const dropped = operator.dropDatabase("own");
  await m.clock.runUntil(() => operator.databases().every(({ name }) => name !== "own"));
  await m.clock.complete(Promise.all([dropped, store.close()]));
  expect(m.kv.paths.filter((path) => path.includes("/own/"))).toEqual([]);
});

test("a drop of a database fails no checkpoint of the store, and its rotation hears why", async () => {
  const { m, store, operator, put } = await start();
  await put("own");
  m.kv.inject({ on: "sync", path: "/own/", delayMs: 500, times: Number.POSITIVE_INFINITY });
  const checkpoint = store.checkpoint();
  await m.clock.advance(200);
  const all = Promise.allSettled([checkpoint, store.rotate("own"), operator.dropDatabase("own")]);
  expect(await m.clock.complete(all)).toMatchObject([
    { status: "fulfilled" },
    { reason: { code: "STORE_DATABASE_DROPPED" } },
    { status: "fulfilled" },
  ]);
  expect(m.events.filter(({ event }) => event === "store.checkpoint_failed")).toEqual([]);
});

test("a subscriber of a closed store leaves no timer that keeps its process alive", async () => {
  const { m, store, put } = await start();
  await put("t");
  await m.clock.complete(store.rotate());
  await m.clock.complete(store.close());
  await m.clock.advance(60_000);
  const { pendingCount } = m.clock;
  new Reader(store, ["#"], new Map());
  await m.clock.advance(60_000);
  expect(m.clock.pendingCount).toBe(pendingCount);
});

test("a look at what waits passes over a database that is dropped meanwhile", async () => {
  const { m, store, operator, put } = await start();
  await put("own");
  await put("t");
  await m.clock.complete(store.checkpoint());
  m.kv.inject({ on: "read", path: "/messages/", delayMs: 500 });
  const wishes = [{ filter: "#", start: new Map() }];
  const waiting = operator.waiting(wishes, { positions: new Map(), nowUs: 0 });
  const [{ streams }] = await m.clock.complete(
    Promise.all([waiting, operator.dropDatabase("own")]),
  );
  expect(streams).toMatchObject([{ database: "messages" }]);
});

test.each(["log", "map"] as const)(
  "what a dropped database has left in the log keeps no segment behind a start: %s",
  async (layout) => {
    const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
    const first = await m.boot();
    const { operator } = first.store;
    const topics = layout === "log" ? ["own"] : [];
    await m.clock.complete(operator.createDatabase({ name: "own", layout, shards: 1, topics }));
    const before = new Set(first.log.shards());
    const written =
      layout === "log"
        ? append(first.store, appendRequest("own", "v"))
        : operator.mapShard("own", "k").transact(async (tx) => tx.put("k", Buffer.from("v")));
    await m.clock.complete<unknown>(written);
    expect(first.log.shards().filter((shard) => !before.has(shard))).toHaveLength(1);
    await m.clock.complete(operator.dropDatabase("own"));
    await m.clock.advance(1_000);
    await m.clock.complete(append(first.store, appendRequest("t", "kept")));
    m.kill();
    const { store, log } = await m.boot();
    await m.clock.complete(store.checkpoint());
    expect(log.shards()).toEqual([]);
    const [generation] = store.operator.generations(store.shardOf("t", "p"));
    expect(generation?.ttvs).toBe(1);
  },
);

test("a folder that cannot be listed keeps no start from coming about behind a drop", async () => {
  const { m, operator, put } = await start();
  await put("own");
  await m.clock.complete(operator.dropDatabase("own"));
  await m.clock.advance(1_000);
  m.kill();
  await m.clock.complete(m.disk.attach().makeDir("data/db/other"));
  m.disk.inject({ on: "read", path: "db/other", fails: "EIO" });
  await m.boot();
  expect(m.events.map(({ event }) => event)).toContain("store.database_removal_failed");
});

test("a folder whose name no database can have keeps no log of a dropped one", async () => {
  const { m, operator, put } = await start();
  await put("own");
  await m.clock.complete(operator.dropDatabase("own"));
  await m.clock.advance(1_000);
  m.kill();
  await m.clock.complete(m.disk.attach().makeDir("data/db/lost+found"));
  m.disk.inject({ on: "read", path: "lost+found", fails: "EIO" });
  const { store, log } = await m.boot();
  await m.clock.complete(store.checkpoint());
  expect(log.shards()).toEqual([]);
});

test.each([1, 2, 3, 4])(
  "the folder of a dropped shard does not come back by a kill and a power cut: seed %i",
  async (seed) => {
    const { m, operator, put } = await start(seed);
    await put("own");
    m.disk.inject({ on: "syncDir", path: /db\/own$/, hangs: true });
    await m.clock.complete(operator.dropDatabase("own"));
    await m.clock.advance(1_000);
    m.kill();
    await m.boot();
    await m.clock.advance(1_000);
    m.crash();
    await m.boot();
    await m.clock.advance(1_000);
    expect(await m.clock.complete(m.disk.attach().exists("data/db/own"))).toBe(false);
  },
);
