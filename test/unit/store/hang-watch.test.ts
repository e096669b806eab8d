import { expect, test } from "vitest";
import { SimClock, silentLogger } from "../../../src/base/index.ts";
import { HangWatch } from "../../../src/store/hang-watch.ts";

test("the time for which the process stood still is no part of a hang", async () => {
  const world = new SimClock();
  const clock = world.createProcess();
  const watch = new HangWatch({ clock, logger: silentLogger }, { hangs: 0 });
  const ended = watch.begin("sync", "slab");
  clock.elapsedMs = () => world.elapsedMs() + 60_000;
  expect(watch.look()).toBeUndefined();
  await world.advance(9_000);
  expect(watch.look()).toBeUndefined();
  await world.advance(2_000);
  expect(watch.look()).toMatchObject({ path: "slab" });
  ended();
  await world.advance(1_000);
  expect(world.pendingCount).toBe(0);
});
