import { expect, test } from "vitest";
import { put, shardDir } from "../../support/lost-block.ts";
import { StoreMachine } from "../../support/store-machine.ts";

test("checkpoints that fail for five minutes are an alarm, until one comes about", async () => {
  const m = new StoreMachine({ seed: 4, store: { shards: 1 } });
  const { store } = await m.boot();
  await m.clock.advance(5_000);
  await put(m, store, "a", "x");
  const often = { fails: "ENOSPC", times: Number.POSITIVE_INFINITY } as const;
  m.kv.inject({ on: "sync", path: `${shardDir(m)}/g00000001`, ...often });
  await m.clock.advance(120_000);
  expect(m.events.map(({ event }) => event)).toContain("store.checkpoint_failed");
  expect(store.operator.alarms()).toEqual([]);
  // Also behind the copying of its entries out of the log.
  for (let look = 0; look < 2; look++) {
    await m.clock.advance(300_000);
    expect(store.operator.alarms()).toMatchObject([
      { name: "checkpoints_overdue", subject: `shard ${store.logShards[0]}` },
    ]);
  }
  m.kv.heal();
  await m.clock.advance(60_000);
  expect(store.operator.alarms()).toEqual([]);
});
