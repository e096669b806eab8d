import { expect, test } from "vitest";
import { groupSettingsDefault } from "../../../src/store/index.ts";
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
