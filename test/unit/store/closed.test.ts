// A closed store says so. It does not answer that nothing is damaged, or that its work is done.

import { describe, expect, test } from "vitest";
import type { StoreOperator } from "../../../src/store/index.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const works: Record<string, (operator: StoreOperator, shard: number) => Promise<unknown>> = {
  explain: (operator) => operator.explain("#"),
  spotCheck: (operator) => operator.spotCheck(),
  stats: (operator) => operator.stats(),
  verify: (operator) => operator.verify(),
  repack: (operator) => operator.repack({ all: true }),
  compact: (operator) => operator.compact(),
  logicalHash: (operator, shard) => operator.logicalHash(shard),
};

async function withSealedSlab() {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  await m.clock.complete(append(store, appendRequest("a", "v")));
  await m.clock.complete(store.rotate());
  await m.clock.complete(store.checkpoint());
  return { clock: m.clock, store, shard: store.logShards[0] as number };
}

describe.each(Object.entries(works))("%s", (_, work) => {
  test.each(["before", "meanwhile"])("rejects where the store is closed %s", async (when) => {
    const { clock, store, shard } = await withSealedSlab();
    if (when === "before") await clock.complete(store.close());
    const outcome = work(store.operator, shard).catch((error: unknown) => error);
    if (when === "meanwhile") await clock.complete(store.close());
    expect(await clock.complete(outcome)).toMatchObject({ code: "STORE_CLOSED" });
  });
});

test("a closed store fetches nothing", async () => {
  const { clock, store, shard } = await withSealedSlab();
  await clock.complete(store.close());
  const fetched = store.fetch([{ shard, generation: 1, stream: 0, timeUs: 1 }]);
  await expect(fetched).rejects.toMatchObject({ code: "STORE_CLOSED" });
});
