// A database goes to another group while it is written to.

import { expect, test } from "vitest";
import {
  type GroupSettings,
  groupSettingsDefault,
  type LocalStore,
} from "../../../src/store/index.ts";
import { amount } from "../../support/amount.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

/** The database `d` is in the group `a`; there is also `b`. */
async function started(a: Partial<GroupSettings>, b: Partial<GroupSettings>, seed = 1, log = {}) {
  const groups = [
    { ...groupSettingsDefault, ...a, name: "a" },
    { ...groupSettingsDefault, ...b, name: "b" },
  ];
  const m = new StoreMachine({ seed, log, store: { shards: 1, groups } });
  const { store } = await m.boot();
  const { operator } = store;
  const make = (name: string, layout: "log" | "map" = "log") => {
    const topics = layout === "log" ? [name] : [];
    return m.clock.complete(
      operator.createDatabase({ name, layout, topics, shards: 1, group: "a" }),
    );
  };
  await make("d");
  return {
    ...{ m, store, make },
    move: (group: string, name = "d") => m.clock.complete(operator.alterDatabase(name, { group })),
    put: (value: string, topic = "d") =>
      m.clock.complete(append(store, appendRequest(topic, value))),
    group: (name: string) => operator.groups().find((each) => each.name === name)!,
  };
}

async function valuesOf(m: StoreMachine, store: LocalStore): Promise<string[]> {
  const reader = new Reader(store, ["#"], new Map());
  await m.clock.runUntil(() => reader.subscriber.atTail);
  return reader.values;
}

test("memory and bytes on disk go with a database, and leave nothing behind", async () => {
  const { m, store, move, put, group } = await started({}, {});
  await put("on disk");
  await m.clock.complete(store.checkpoint());
  await m.clock.advance(31_000);
  await put("in memory");
  const onDisk = (name: string) => group(name).physicalBytes - group(name).logBytes;
  const use = (name: string) => [group(name).writeBufferBytes, onDisk(name)];
  const before = use("a");
  expect(Math.min(...before)).toBeGreaterThan(0);
  await move("b");
  expect([use("a"), use("b")]).toEqual([[0, 0], before]);
  await m.clock.complete(store.checkpoint());
  expect([group("a").writeBufferBytes, group("b").writeBufferBytes]).toEqual([0, 0]);
});

test("rows that a map is yet to write go with it", async () => {
  const { m, store, make, move, group } = await started({ quotaBytes: 300_000 }, {});
  await make("keys", "map");
  const writes = [{ key: "k", value: Buffer.alloc(400_000) }];
  const map = store.operator.mapShard("keys", "k");
  m.kv.inject({ on: "write", path: "data/db/keys", delayMs: 5_000 });
  await m.clock.complete(new Promise((done) => map.write(writes, [], done)));
  await m.clock.advance(10);
  expect(group("a").state).toBe("full");
  await move("b", "keys");
  await m.clock.advance(10);
  expect([group("a").state, group("a").writeBufferBytes]).toEqual(["open", 0]);
  expect(group("b").writeBufferBytes).toBeGreaterThan(400_000);
  await m.clock.advance(6_000);
  expect(group("b").writeBufferBytes).toBe(0);
});

test("the quota of the new group decides, also for who waits; others wait on", async () => {
  const { m, store, make, move, put } = await started({ quotaBytes: 1 }, {});
  await make("stays");
  await Promise.all([put("v"), put("v", "stays")]);
  await m.clock.complete(store.checkpoint());
  await m.clock.advance(2_000);
  await expect(put("refused")).rejects.toMatchObject({ code: "STORE_QUOTA_EXCEEDED" });
  const woken: string[] = [];
  for (const topic of ["d", "stays"]) store.onceWritable(() => woken.push(topic), topic);
  const cancel = store.onceWritable(() => woken.push("cancelled"), "d");
  await move("b");
  cancel();
  await put("taken");
  await m.clock.advance(10);
  expect(woken).toEqual(["d"]);
  await move("a");
  await expect(put("refused")).rejects.toMatchObject({ code: "STORE_QUOTA_EXCEEDED" });
});

test("a group that drops its oldest takes nothing of a database that has left it meanwhile", async () => {
  const { m, store, make, move, put } = await started({}, { quotaBytes: 1, onFull: "drop_oldest" });
  await make("fills");
  await put("keeps b full", "fills");
  await m.clock.complete(store.checkpoint());
  await m.clock.advance(31_000);
  await put("old");
  await m.clock.complete(store.rotate("d"));
  await m.clock.complete(store.checkpoint());
  let answer: ((floors: Map<number, number>) => void) | undefined;
  store.useConsumed(() => new Promise((resolve) => (answer = resolve)));
  await move("b");
  await m.clock.runUntil(() => answer !== undefined);
  await move("b", "fills");
  await move("a");
  answer?.(new Map());
  await m.clock.advance(500);
  expect(await valuesOf(m, store)).toContain("old");
});

test("long work takes the slots of the new group", async () => {
  const { m, store, move, put, group } = await started({}, {});
  await put("v");
  await move("b");
  const compacted = store.operator.compact({ database: "d" });
  await m.clock.runUntil(() => group("a").workSlotsUsed + group("b").workSlotsUsed > 0);
  expect([group("a").workSlotsUsed, group("b").workSlotsUsed]).toEqual([0, 1]);
  await m.clock.complete(compacted);
});

test("appends collect as the new group says; what the old one holds back goes at once", async () => {
  const slow = { flushIntervalMs: 5_000, idleFlushIntervalMs: 5_000, maxItems: 3 };
  const { m, store, move } = await started({}, slow);
  let acks = 0;
  const acksAfter = async (count: number): Promise<number> => {
    for (let n = 0; n < count; n++) store.append(appendRequest("d", "v"), () => acks++);
    await m.clock.advance(100);
    return acks;
  };
  await move("b");
  expect([await acksAfter(2), await acksAfter(2)]).toEqual([0, 3]);
  await move("a");
  expect([await acksAfter(0), await acksAfter(1)]).toEqual([4, 5]);
});

test("acks wait for the sync as the new group says", async () => {
  const { m, store, move } = await started({}, { fsync: "interval" });
  for (const group of ["b", "a"]) {
    await move(group);
    m.disk.inject({ on: "fdatasync", path: "data/log", delayMs: 1_000 });
    let isAcked = false;
    store.append(appendRequest("d", "v"), () => (isAcked = true));
    await m.clock.advance(100);
    expect(isAcked, group).toBe(group === "b");
    await m.clock.advance(1_000);
  }
});

test("an early ack overtakes none of its flush that was proposed in the old group", async () => {
  const { m, store } = await started({}, { fsync: "interval" }, 1, { flushIntervalMs: 5 });
  m.disk.inject({ on: "fdatasync", path: "data/log", delayMs: 10, times: 100 });
  const moved = store.operator.alterDatabase("d", { group: "b" });
  const acked: number[] = [];
  for (let n = 0; n < 100; n++) {
    store.append(appendRequest("d", "v"), () => acked.push(n));
    await m.clock.advance(1);
  }
  await m.clock.complete(moved);
  await m.clock.runUntil(() => acked.length === 100);
  expect(acked).toEqual(acked.toSorted((a, b) => a - b));
});

test("under moves and an end at any time acks come once and in order, and are kept", async () => {
  for (let seed = 1; seed <= amount(10, 60, 200); seed++) {
    // An end of the machine may lose what was acked early.
    const [end, fsync] =
      seed % 2 ? (["kill", "interval"] as const) : (["crash", "always"] as const);
    const { m, store } = await started({}, { fsync, flushIntervalMs: 1, maxItems: 2 }, seed);
    const acked: string[] = [];
    let sent = 0;
    const send = (): void => {
      const value = `${sent++}`;
      store.append(appendRequest("d", value), (error) => {
        acked.push(error?.code ?? value);
        send();
      });
    };
    let moves = 0;
    const moveOn = (): void => {
      void store.operator.alterDatabase("d", { group: moves++ % 2 ? "a" : "b" }).then(moveOn);
    };
    for (let n = 0; n < 5; n++) send();
    moveOn();
    await m.clock.runUntil(() => moves > 4 && acked.length > 20 + (seed % 17));
    m[end]();
    const inOrder = (count: number) => Array.from({ length: count }, (_, n) => `${n}`);
    expect(acked, `seed ${seed}`).toEqual(inOrder(acked.length));
    const again = (await m.boot()).store;
    const values = await valuesOf(m, again);
    expect(values, `seed ${seed}`).toEqual(inOrder(Math.max(values.length, acked.length)));
    expect(again.operator.databases().at(-1)?.group).toMatch(/^[ab]$/);
  }
});
