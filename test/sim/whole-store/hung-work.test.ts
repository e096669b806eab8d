import { expect, test } from "vitest";
import { groupSettingsDefault } from "../../../src/store/index.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

test("a dropped database gives its room back while a compaction waits for room", async () => {
  const groups = [{ ...groupSettingsDefault, workSlots: 1 }];
  const m = new StoreMachine({ seed: 1, store: { shards: 1, groups } });
  const { store } = await m.boot();
  const { operator } = store;
  await m.clock.complete(operator.createDatabase({ name: "old", shards: 1, topics: ["o"] }));
  m.kv.inject({ on: "write", path: "/state/", fails: "ENOSPC", times: Number.POSITIVE_INFINITY });
  store.state("x").write([{ key: "k", value: Buffer.alloc(1) }], [], () => undefined);
  const compacting = operator.compact();
  await m.clock.advance(1_000);
  expect(operator.groups()).toMatchObject([{ workSlotsUsed: 1 }]);
  await m.clock.complete(operator.dropDatabase("old"));
  await m.clock.advance(60_000);
  expect(m.kv.paths.filter((path) => path.includes("/old/"))).toEqual([]);
  m.kv.heal();
  await m.clock.complete(compacting);
  expect(operator.groups()).toMatchObject([{ workSlotsUsed: 0 }]);
});

test("a full group gets the room of deleted rows while a compaction hangs", async () => {
  const quotaBytes = 2 ** 21;
  const groups = [{ ...groupSettingsDefault, quotaBytes, workSlots: 1 }];
  const m = new StoreMachine({ seed: 1, store: { shards: 1, groups } });
  const { store } = await m.boot();
  const write = (value: Buffer | undefined) =>
    new Promise((done) => store.state("x").write([{ key: "k", value }], [], done));
  await m.clock.complete(append(store, appendRequest("t", "v")));
  m.kv.inject({ on: "write", path: "/messages/", hangs: true });
  void store.operator.compact({ database: "messages" });
  await m.clock.advance(1_000);
  await m.clock.complete(write(Buffer.alloc(quotaBytes)));
  await m.clock.advance(30_000);
  expect(store.refusal?.code).toBe("STORE_QUOTA_EXCEEDED");
  await m.clock.complete(write(undefined));
  // The shard that hangs keeps the log, which counts too, until it is copied out.
  await m.clock.advance(10 * 60_000);
  expect(store.operator.groups()).toMatchObject([{ workSlotsUsed: 1 }]);
  expect.soft(store.counters.mapsCompacted).toBeGreaterThan(0);
  expect(store.refusal).toBeUndefined();
});
