// A generation that begins in the place of a lost one takes the number of the next rotation.

import { expect, test, vi } from "vitest";
import { storeErrors } from "../../../src/store/errors.ts";
import { SlabStores } from "../../../src/store/slab/slab-stores.ts";
import { put } from "../../support/lost-block.ts";
import { StoreMachine } from "../../support/store-machine.ts";

test("a drop behind a start that renumbered a rotation takes the generation it names", async () => {
  const m = new StoreMachine({ seed: 8, store: { shards: 1 } });
  const first = (await m.boot()).store;
  await put(m, first, "lost");
  await m.clock.complete(first.checkpoint());
  await put(m, first, "older");
  // The rotation stays in the log: its checkpoint never ends.
  m.kv.inject({ on: "sync", hangs: true, times: Number.POSITIVE_INFINITY });
  first.rotate().catch(() => undefined);
  await m.clock.runUntil(() => m.phases.has("generation.rotated"));
  await put(m, first, "newer");
  m.kill();
  m.kv.heal();
  using cutBack = vi.spyOn(SlabStores.prototype, "cutBack");
  cutBack.mockRejectedValueOnce(storeErrors.slabCorrupt({ slab: "1", reason: "beyond mending" }));
  const { store } = await m.boot();
  await m.clock.complete(store.rotate());
  const generations = () => store.operator.generations(store.logShards[0]!);
  expect(generations().map(({ number }) => number)).toEqual([2, 3, 4]);
  await m.clock.complete(store.operator.dropUntil(generations()[0]!.toUs! - 1));
  expect(generations().map(({ number }) => number)).toEqual([3, 4]);
});
