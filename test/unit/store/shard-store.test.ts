// What the opening of a shard store says of its copy.

import { describe, expect, test } from "vitest";
import { firstCheckpoint, type ShardStore } from "../../../src/store/shard-store.ts";
import { openShardStore } from "../../../src/store/shard-store-open.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const at = (index: number) => ({ ...firstCheckpoint, index });
const noRows = { addRows: () => undefined };
const commit = (store: ShardStore, index = 1) => store.commit(at(index), noRows);
const replace = (store: ShardStore) => store.replace(at(1), []);
const eventsOf = (m: StoreMachine) => m.events.map(({ event }) => event);

function open({ clock, logger, disk, kv }: StoreMachine): Promise<ShardStore> {
  const parts = { clock, logger, disk: disk.attach(), driver: kv.attach(), quarantineDir: "q" };
  return clock.complete(openShardStore("shard", 1, parts));
}

async function begin(index: number) {
  const m = new StoreMachine({ seed: 1 });
  await m.clock.complete(m.disk.makeDir("shard"));
  await m.clock.complete(m.disk.syncDir("."));
  const store = await open(m);
  if (index > 0) await m.clock.complete(commit(store, index));
  return { m, store };
}

describe.each(["kill", "crash"] as const)("a %s is not told as damage at any step", (end) => {
  test.each([
    ["of the first checkpoint", 0, commit],
    ["of the first state from another replica", 0, replace],
    ["of the way back to an older state", 5, replace],
  ])("%s", async (_, index, change) => {
    let isDone = false;
    for (let step = 0; !isDone; step++) {
      const { m, store } = await begin(index);
      void change(store).then(() => {
        isDone = true;
      });
      let steps = 0;
      await m.clock.runUntil(() => isDone || steps++ >= step);
      m[end]();
      expect([(await open(m)).isCopied, eventsOf(m)]).toEqual([true, []]);
    }
  });
});

test("a copy that was removed is told", async () => {
  const { m } = await begin(1);
  m.kill();
  await m.clock.complete(m.disk.attach().remove("shard/store.copy"));
  await open(m);
  expect(eventsOf(m)).toEqual(["store.copy_missing"]);
});
