import { expect, test, vi } from "vitest";
import { storeErrors } from "../../../src/store/errors.ts";
import { LogShard } from "../../../src/store/log-shard.ts";
import { put } from "../../support/lost-block.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const always = { fails: "EMFILE", times: Number.POSITIVE_INFINITY } as const;

async function boot() {
  const m = new StoreMachine({ seed: 4, store: { shards: 1, generationBytesMax: 100_000 } });
  const { store } = await m.boot();
  const alarmsAfter = async (ms: number) => {
    await m.clock.advance(ms);
    return store.operator.alarms();
  };
  return { m, store, alarmsAfter };
}

test("a generation that cannot be ended for minutes is an alarm, until it can", async () => {
  const { m, store, alarmsAfter } = await boot();
  m.kv.inject({ on: "open", path: "g00000002", ...always });
  await put(m, store, "a", "x".repeat(110_000));
  expect(await alarmsAfter(90_000)).toEqual([]);
  const alarms = await alarmsAfter(60_000);
  const message = expect.stringContaining(`shard ${store.logShards[0]}`);
  expect(alarms).toMatchObject([{ name: "retention_fails", message }]);
  expect(await alarmsAfter(60_000)).toEqual(alarms);
  m.kv.heal();
  expect(await alarmsAfter(61_000)).toEqual([]);
});

test("a dropped generation whose folder stays is an alarm, until a start removes it", async () => {
  const { m, store, alarmsAfter } = await boot();
  await put(m, store, "a", "x".repeat(110_000));
  await m.clock.advance(5_000);
  const isThere = () => m.kv.paths.some((path) => /messages.*g00000001/.test(path));
  m.kv.inject({ on: "destroy", path: "g00000001", ...always });
  const retention = { ageMs: 0, bytes: 1 };
  await m.clock.complete(store.operator.alterDatabase("messages", { retention }));
  expect(await alarmsAfter(90_000)).toMatchObject([{ name: "slabs_left" }]);
  expect(isThere()).toBe(true);
  m.kv.heal();
  m.kill();
  const next = await m.boot();
  await m.clock.advance(5_000);
  expect([isThere(), next.store.operator.alarms()]).toEqual([false, []]);
});

test("looks at quotas that fail for minutes are an alarm; failures far apart are none", async () => {
  const { m, alarmsAfter } = await boot();
  const space = vi.spyOn(m.disk, "freeBytes", "get");
  const fail = () => {
    throw new Error("no answer");
  };
  for (let n = 0; n < 3; n++) {
    space.mockImplementationOnce(fail);
    expect(await alarmsAfter(30_000)).toEqual([]);
    await m.clock.advance(40_000);
  }
  expect(m.events.filter(({ event }) => event === "store.quota_look_failed")).toHaveLength(3);
  space.mockImplementation(fail);
  expect(await alarmsAfter(125_000)).toMatchObject([
    { name: "quota_looks_fail", message: expect.stringContaining("no answer") },
  ]);
  space.mockRestore();
  expect(await alarmsAfter(61_000)).toEqual([]);
});

test("a look at the volume that hangs is an alarm, until it ends", async () => {
  const { m, alarmsAfter } = await boot();
  m.disk.inject({ on: "read", path: /^data\/db$/, hangs: true });
  expect(await alarmsAfter(90_000)).toEqual([]);
  expect(await alarmsAfter(60_000)).toMatchObject([
    { name: "quota_looks_fail", message: expect.stringContaining("the volume does not answer") },
  ]);
  expect(m.events.filter(({ event }) => event === "store.quota_look_failed")).toHaveLength(1);
  m.disk.heal();
  expect(await alarmsAfter(61_000)).toEqual([]);
});

test("a drop by age that fails is tried at each look and is an alarm; the next one waits", async () => {
  const { m, store, alarmsAfter } = await boot();
  const retention = { ageMs: 3_600_000, bytes: 0 };
  await m.clock.complete(store.operator.alterDatabase("messages", { retention }));
  for (const topic of ["a", "b"]) {
    await put(m, store, topic, "x");
    await m.clock.advance(460_000);
  }
  const oldest = () => store.operator.generations(store.logShards[0]!)[0]?.number;
  using drop = vi.spyOn(LogShard.prototype, "drop");
  drop.mockRejectedValue(storeErrors.proposalRefused({ shard: 3, reason: "no room" }));
  expect(await alarmsAfter(3_800_000)).toMatchObject([{ name: "retention_fails" }]);
  expect(m.events.filter(({ event }) => event === "store.generation_expired")).toHaveLength(1);
  drop.mockRestore();
  expect(await alarmsAfter(61_000)).toEqual([]);
  expect(oldest()).toBe(2);
  await m.clock.advance(180_000);
  expect(oldest()).toBe(3);
});

test("a drop by bytes that fails is logged and counted once, however often it is tried", async () => {
  const { m, store, alarmsAfter } = await boot();
  const expired = () => m.events.filter(({ event }) => event === "store.generation_expired");
  for (const topic of ["a", "b"]) {
    await put(m, store, topic, "x".repeat(110_000));
    await m.clock.advance(2_000);
  }
  using drop = vi.spyOn(LogShard.prototype, "drop");
  drop.mockRejectedValue(storeErrors.proposalRefused({ shard: 3, reason: "no room" }));
  const retention = { ageMs: 0, bytes: 150_000 };
  await m.clock.complete(store.operator.alterDatabase("messages", { retention }));
  expect(await alarmsAfter(150_000)).toMatchObject([{ name: "retention_fails" }]);
  expect(expired()).toHaveLength(1);
  drop.mockRestore();
  await put(m, store, "c", "x".repeat(110_000));
  await m.clock.advance(5_000);
  expect(store.operator.generations(store.logShards[0]!)[0]?.number).toBe(3);
  expect(expired()).toMatchObject([{ fields: { number: 1 } }, { fields: { number: 2 } }]);
});
