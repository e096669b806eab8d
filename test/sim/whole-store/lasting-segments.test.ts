// The segment of the log that is written, and the next one, never go: drop_oldest cannot wait for them.

import { randomBytes } from "node:crypto";
import { expect, test } from "vitest";
import { groupSettingsDefault } from "../../../src/store/index.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const mib = 2 ** 20;

test("drop_oldest goes on under a quota of a few segments", async () => {
  const groups = [{ ...groupSettingsDefault, quotaBytes: 6 * mib, onFull: "drop_oldest" as const }];
  const m = new StoreMachine({ seed: 1, segmentBytes: mib, store: { groups } });
  const { store } = await m.boot();
  await m.clock.advance(20_000);
  for (let n = 0; n < 120; n++) {
    await m.clock.complete(append(store, appendRequest("a", "", { frame: randomBytes(100_000) })));
    await m.clock.advance(store.refusal === undefined ? 100 : 20_000);
    expect(store.refusal).toBeUndefined();
  }
  expect(store.counters.generationsSacrificed).toBeGreaterThan(0);
});
