import { describe, expect, onTestFinished, test, vi } from "vitest";
import { SlimMap } from "../../../src/base/index.ts";
import { subscription, World } from "../../support/session-world.ts";

const filters = Array.from({ length: 300 }, (_, n) => `t/${n}`);

/** Entries of any table that are gone through from now on. */
function countSteps(): { count: number } {
  const steps = { count: 0 };
  for (const name of ["keys", "values"] as const) {
    const walk = SlimMap.prototype[name];
    vi.spyOn(SlimMap.prototype, name).mockImplementation(function* (this: unknown) {
      for (const one of walk.call(this)) {
        steps.count++;
        yield one;
      }
    });
  }
  onTestFinished(() => void vi.restoreAllMocks());
  return steps;
}

describe.each([0, 3600])("with expiry %i", (expiryS) => {
  test("a filter that comes or goes does not go through the others", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS });
    await s.subscribe("first");
    await world.advance(100);
    const steps = countSteps();
    const { session } = s;
    const asked = filters.map((filter) => session.subscribe([subscription(filter)]));
    await world.clock.complete(Promise.all(asked));
    await world.clock.complete(session.unsubscribe(filters));
    expect(steps.count).toBeLessThan(10 * filters.length);
  });

  test("a filter that is asked for again takes no more room", async () => {
    const world = await World.start({ settings: { subscriptionsMax: 2 } });
    const s = await world.client("s").connect({ expiryS });
    const codes: number[] = [];
    for (const filter of "aaabc") codes.push((await s.subscribe(filter)).reasonCode);
    expect(codes).toEqual([1, 1, 1, 1, 0x97]);
  });
});
