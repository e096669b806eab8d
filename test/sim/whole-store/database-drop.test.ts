// What comes in the way of a drop of a database (docs/decisions/028-dropping-a-database.md).

import { describe, expect, test, vi } from "vitest";
import type { DatabaseSpec, LocalStore, OwedReaders } from "../../../src/store/index.ts";
import { LogShard } from "../../../src/store/log-shard.ts";
import { collectGarbage } from "../../support/heap-size.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const metrics: DatabaseSpec = { name: "metrics", shards: 1, topics: ["metrics/#"] };
const nobody: OwedReaders = { sessions: 0, groups: 0, names: [] };
const claim = { incarnation: 7, ownerEpoch: 9 };

async function start(...more: DatabaseSpec[]) {
  const m = new StoreMachine({ seed: 5, store: { shards: 1 } });
  const { store } = await m.boot();
  for (const spec of [metrics, ...more])
    await m.clock.complete(store.operator.createDatabase(spec));
  await m.clock.complete(store.evidence.open("p", claim));
  return { m, store, operator: store.operator };
}

const publish = (store: LocalStore, value: string, packetId = 1) =>
  append(store, appendRequest("metrics/1", value, { qos: 2, evidence: { ...claim, packetId } }));
const put = (store: LocalStore, topic: string) => append(store, appendRequest(topic, topic));
const isThere = (store: LocalStore) => store.operator.databases().some((d) => d.name === "metrics");
const codeOf = (work: Promise<unknown>) =>
  work.then(
    () => "done",
    (error: { code: string }) => error.code,
  );

async function stored(m: StoreMachine, store: LocalStore): Promise<string[]> {
  const reader = new Reader(store, ["#"], new Map());
  await m.clock.advance(100);
  return reader.values.sort();
}

test.each([
  ["goes with it", undefined],
  ["stays where something else lies in it", "lost+found"],
])("the folder of a database %s", async (_, other) => {
  const { m, operator } = await start();
  const disk = m.disk.attach();
  if (other !== undefined) await m.clock.complete(disk.makeDir(`data/db/metrics/${other}`));
  await m.clock.complete(operator.dropDatabase("metrics"));
  await m.clock.advance(1_000);
  expect(await m.clock.complete(disk.exists("data/db/metrics"))).toBe(other !== undefined);
});

describe("what comes between the look and the drop", () => {
  const comers = {
    "a message": (store: LocalStore) => put(store, "metrics/1"),
    "a message at QoS 2": (store: LocalStore) => publish(store, "metrics/1"),
  };

  test.each(Object.entries(comers))("%s that is acked is kept", async (_, send) => {
    const outcomes = new Set<string>();
    for (let round = 0; round < 16; round++) {
      const { m, store, operator } = await start();
      const owedIn = () =>
        new Promise<OwedReaders>((done) => m.clock.schedule(1, () => done(nobody)));
      const dropped = codeOf(operator.dropDatabase("metrics", { owedIn }));
      await m.clock.advance(round / 6);
      await m.clock.complete(send(store));
      outcomes.add(await m.clock.complete(dropped));
      expect(await stored(m, store), `round ${round}`).toEqual(["metrics/1"]);
      // One that stays has its topics again.
      expect(store.shardOf("metrics/1", "p") !== store.shardOf("x", "p")).toBe(isThere(store));
    }
    expect([...outcomes].sort()).toEqual(["STORE_DATABASE_NEEDED", "done"]);
  });

  test("a hold is refused, or the drop is", async () => {
    for (let round = 0; round < 12; round++) {
      const { m, operator } = await start();
      const owedIn = () =>
        new Promise<OwedReaders>((done) => m.clock.schedule(1, () => done(nobody)));
      const dropped = codeOf(operator.dropDatabase("metrics", { owedIn }));
      await m.clock.advance(round / 6);
      const held = codeOf(operator.hold("audit", { database: "metrics" }));
      const both = await m.clock.complete(Promise.all([dropped, held]));
      expect(both.filter((code) => code === "done")).toHaveLength(1);
    }
  });

  test("a later database of that name is not dropped in its place", async () => {
    const { m, store, operator } = await start();
    const owedIn = async () => {
      await operator.dropDatabase("metrics");
      await operator.createDatabase(metrics);
      await put(store, "metrics/1");
      return nobody;
    };
    const dropped = codeOf(operator.dropDatabase("metrics", { owedIn }));
    expect(await m.clock.complete(dropped)).toBe("STORE_DATABASE_NOT_FOUND");
    expect(await stored(m, store)).toEqual(["metrics/1"]);
  });
});

describe.each([[[]], [[{ name: "other", shards: 1 }]]])("QoS 2 beside %j", (others) => {
  test.each(["connected", "away"])(
    "a repeat behind a drop is not stored again, its publisher %s",
    async (state) => {
      const { m, store, operator } = await start(...others);
      await m.clock.complete(publish(store, "in a checkpoint", 1));
      await m.clock.complete(store.checkpoint());
      await m.clock.complete(publish(store, "in the log", 2));
      if (state === "away") store.evidence.close("p", claim);
      await m.clock.complete(operator.dropDatabase("metrics"));
      m.crash();
      const next = (await m.boot()).store;
      await m.clock.complete(next.evidence.open("p", claim));
      for (const packetId of [1, 2]) {
        expect(await m.clock.complete(publish(next, "again", packetId))).toEqual({
          kind: "repeat",
        });
      }
      expect(await stored(m, next)).toEqual([]);
    },
  );

  test("what kill -9 has kept from the database is stored by its repeat behind a drop", async () => {
    for (let round = 0; round < 12; round++) {
      const { m, store } = await start(...others);
      publish(store, "once").catch(() => undefined);
      await m.clock.advance(round / 12);
      m.crash();
      const next = (await m.boot()).store;
      const before = await stored(m, next);
      await m.clock.complete(next.operator.dropDatabase("metrics"));
      await m.clock.complete(next.evidence.open("p", claim));
      await m.clock.complete(Promise.all([publish(next, "once"), publish(next, "once")]));
      expect([...before, ...(await stored(m, next))], `round ${round}`).toEqual(["once"]);
    }
  });
});

test("an id that is released during a drop is free", async () => {
  for (let round = 0; round < 12; round++) {
    const { m, store, operator } = await start();
    await m.clock.complete(publish(store, "first"));
    const dropped = operator.dropDatabase("metrics");
    await m.clock.advance(round / 8);
    const release = () => new Promise((done) => store.evidence.release("p", claim, 1, done));
    expect(await m.clock.complete(release())).toBeUndefined();
    await m.clock.complete(dropped);
    await m.clock.complete(publish(store, "second"));
    expect(await stored(m, store), `round ${round}`).toEqual(["second"]);
  }
});

test("readers are told what a drop took of their backlog, and only they", async () => {
  const { m, store, operator } = await start();
  const [behind, other] = ["metrics/#", "other"].map(
    (filter) => new Reader(store, [filter], new Map(), { room: 0 }),
  );
  const current = new Reader(store, ["#"], new Map());
  for (const topic of ["metrics/1", "metrics/2", "other"]) {
    await m.clock.complete(put(store, topic));
    await m.clock.complete(store.rotate("metrics"));
  }
  await m.clock.complete(put(store, "metrics/3"));
  await m.clock.complete(operator.dropDatabase("metrics"));
  expect(behind!.missedReports).toMatchObject([{ count: 3, estimated: false }]);
  expect([...other!.missedReports, ...current.missedReports]).toEqual([]);
});

test("force drops a database whose readers cannot be asked", async () => {
  const { m, store, operator } = await start();
  const owedIn = () => Promise.reject(new Error("no leader"));
  await m.clock.complete(operator.dropDatabase("metrics", { owedIn, force: true }));
  expect(isThere(store)).toBe(false);
});

test("a database whose shards do not open is not made, and leaves its name free", async () => {
  const m = new StoreMachine({ seed: 5, store: { shards: 1 } });
  const { store } = await m.boot();
  const shards = store.logShards;
  const heal = m.kv.inject({ on: "open", path: "/metrics/", fails: "ENOSPC", times: 1_000 });
  await expect(m.clock.complete(store.operator.createDatabase(metrics))).rejects.toThrow();
  expect(store.logShards).toEqual(shards);
  heal();
  await m.clock.complete(store.operator.createDatabase(metrics));
  await m.clock.complete(put(store, "metrics/1"));
  expect(await stored(m, store)).toEqual(["metrics/1"]);
});

test("a kill while shards are opened that never will leaves a store that starts", async () => {
  const m = new StoreMachine({ seed: 5, store: { shards: 1 } });
  const { store } = await m.boot();
  m.kv.inject({ on: "open", path: "/metrics/", fails: "EMFILE", delayMs: 500, times: 1_000 });
  store.operator.createDatabase(metrics).catch(() => undefined);
  await m.clock.advance(250);
  m.kill();
  expect(isThere((await m.boot()).store)).toBe(false);
  await m.clock.advance(1_000);
  expect(await m.clock.complete(m.disk.attach().exists("data/db/metrics"))).toBe(false);
});

test.each(["verify", "repack", "compact"] as const)(
  "%s of all databases goes on with the others when one is dropped",
  async (work) => {
    for (const stepsMs of [0, 0.2, 1]) {
      const { m, store, operator } = await start({ name: "other", shards: 1, topics: ["o"] });
      for (const database of ["metrics", "metrics", "other"]) {
        await m.clock.complete(Promise.all(["metrics/1", "o"].map((topic) => put(store, topic))));
        await m.clock.complete(store.rotate(database));
      }
      const seen: string[] = [];
      const drop = () => m.clock.schedule(stepsMs, () => void operator.dropDatabase("metrics"));
      const onProgress = ({ what }: { what: string }): void => {
        if (what.startsWith("metrics") && !seen.some((each) => each.startsWith("metrics"))) drop();
        seen.push(what);
      };
      const slow = m.kv.inject({ on: "open", path: "/metrics/", delayMs: 5, times: 99 });
      const report = await m.clock.complete<object>(operator[work]({ all: true, onProgress }));
      slow();
      expect(report).not.toHaveProperty("findings.0");
      expect(seen.at(-2)).toMatch(/^other/);
    }
  },
);

test("a database that is dropped while its group is measured is no fault", async () => {
  const { m, operator } = await start();
  m.kv.inject({ on: "read", path: "/metrics/", delayMs: 5_000 });
  await m.clock.advance(32_000);
  await m.clock.complete(operator.dropDatabase("metrics"));
  await m.clock.advance(10_000);
  expect(m.events.map(({ event }) => event)).not.toContain("store.quota_look_failed");
});

test("the shards of a dropped database do not stay in memory", async () => {
  const { m, store, operator } = await start();
  const spy = vi.spyOn(LogShard.prototype, "append");
  await m.clock.complete(put(store, "metrics/1"));
  const shard = new WeakRef(spy.mock.contexts[0] as LogShard);
  spy.mockRestore();
  await m.clock.complete(operator.dropDatabase("metrics"));
  await m.clock.complete(put(store, "other"));
  await m.clock.advance(2_000);
  await collectGarbage();
  expect([shard.deref() === undefined, isThere(store)]).toEqual([true, false]);
});
