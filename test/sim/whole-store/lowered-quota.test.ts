// A start with a lower quota finds segments of the log that were made for the former one.

import { expect, test } from "vitest";
import { groupSettingsDefault } from "../../../src/store/index.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const mib = 2 ** 20;

test.each([1, 8])("drop_oldest drops nothing for those that %i publishers keep", async (count) => {
  const options = { seed: 1, segmentBytes: 8 * mib, store: {} };
  const m = new StoreMachine(options);
  const before = await m.boot();
  await m.clock.advance(20_000);
  // The first segment is a small one.
  for (let n = 0; n < 18; n++) {
    await m.clock.complete(append(before.store, appendRequest("a", "x".repeat(250_000))));
  }
  await m.clock.complete(before.store.rotate());
  await m.clock.complete(before.store.checkpoint());
  for (let n = 0; n < count; n++) {
    await m.clock.complete(append(before.store, appendRequest("a", "x", { publisher: `p${n}` })));
  }
  m.kill();

  const groups = [{ ...groupSettingsDefault, quotaBytes: 12 * mib, onFull: "drop_oldest" }];
  Object.assign(options, { segmentBytes: mib / 4, store: { groups } });
  const { store } = await m.boot();
  await m.clock.advance(20_000);
  expect(store.counters.generationsSacrificed).toBe(0);
  expect(store.refusal).toBeUndefined();
});
