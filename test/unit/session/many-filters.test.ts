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
    const session = s.session!;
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

describe("a retained message for each of many filters", () => {
  const topics = filters.slice(0, 50);

  async function start(asked: readonly string[], room: number) {
    const world = await World.start({ settings: { liveTopicsMax: topics.length } });
    for (const topic of topics) await world.publish("p", topic, "old", { retain: true });
    const s = await world.client("s").connect({ receiveMaximum: 1000 });
    s.room = room;
    const subscribe = async (): Promise<void> => {
      const subscribing = s.session!.subscribe(asked.map((filter) => subscription(filter)));
      s.session!.sendRetained(await world.clock.complete(subscribing));
    };
    return { world, s, subscribe };
  }

  test("takes a few writes, not one for each", async () => {
    const { world, s, subscribe } = await start(topics, 1000);
    const write = vi.spyOn(world.store.state("s"), "write");
    await subscribe();
    await world.advance(1000);
    expect(s.take()).toHaveLength(topics.length);
    expect(write.mock.calls.length).toBeLessThan(10);
  });

  test.each([0, 1, 2, 3, 5, 8, 13, 21, 34])(
    "all come behind a crash at %i ms, with DUP where they were sent",
    async (ms) => {
      const { world, s, subscribe } = await start(topics, 30);
      const topicsIn = (lines: string[]) => lines.map((line) => line.split(" ").at(-2));
      await subscribe();
      await world.advance(ms);
      const sent = topicsIn(s.take());
      await world.crash();
      const back = await world.client("s").connect({ receiveMaximum: 1000 });
      await world.advance(1000);
      const lines = back.take();
      expect(topicsIn(lines).sort()).toEqual([...topics].sort());
      const repeated = topicsIn(lines.filter((line) => line.includes("dup")));
      expect(repeated).toEqual(expect.arrayContaining(sent));
    },
  );

  test.each(["", "/#"])(
    "what comes live is noted only for its filter t/N%s, until it ends",
    async (end) => {
      const { world, s, subscribe } = await start(
        topics.map((topic) => topic + end),
        1000,
      );
      const activate = vi.spyOn(s.session!, "sendRetained");
      for (const changed of [[], topics, topics]) {
        activate.mockImplementationOnce(() => undefined);
        await subscribe();
        for (const topic of changed) {
          await world.publish("p", topic, "new", { qos: 0, retain: true });
        }
        s.session!.sendRetained(activate.mock.lastCall![0]);
        await world.advance(1000);
        expect(s.take()).toHaveLength(topics.length);
      }
    },
  );
});
