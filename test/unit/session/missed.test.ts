// What retention or a quota took before a reader got it is counted once.

import { expect, test } from "vitest";
import type { LocalStore } from "../../../src/store/index.ts";
import { World } from "../../support/session-world.ts";

test.each(["t", "$share/g/t"])("a loss of %s is not told again behind a crash", async (filter) => {
  const world = await World.start({ machineSeed: 1 });
  const s = await world.client("s").connect();
  await s.subscribe(filter);
  await s.disconnect();
  for (let n = 1; n <= 5; n++) await world.publish("p", "t", `m${n}`);
  const store = world.anyStore as LocalStore;
  await world.clock.complete(store.rotate());
  await world.clock.complete(store.dropUntil(world.clock.wallUs()));
  await s.connect();
  await world.advance(2_000);
  expect(world.sessions.counters.missed).toBe(5);
  await world.crash();
  await s.connect();
  await world.advance(2_000);
  expect(world.sessions.counters.missed).toBe(0);
});
