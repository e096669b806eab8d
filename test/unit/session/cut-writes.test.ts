// A write with a huge will goes in parts. Wherever a crash cuts it, the session keeps the row by
// which it expires, and its will goes out once.

import { expect, test, vi } from "vitest";
import { World, will as willOf } from "../../support/session-world.ts";

/** The process dies behind the first part of the next write; minutes later nothing is left. */
async function expectEndBehindCut(world: World, begin: () => unknown): Promise<void> {
  const shard = world.store.state("s");
  const write = shard.write.bind(shard);
  const writing = vi.spyOn(shard, "write").mockReturnValue().mockImplementationOnce(write);
  void begin();
  await world.clock.runUntil(() => writing.mock.calls.length > 1);
  writing.mockRestore();
  await world.crash();
  await world.advance(180_000);
  expect(world.store.state("s").keys()).toEqual([]);
}

test("a session expires behind a crash while it is resumed", async () => {
  const world = await World.start();
  await (await world.client("s").connect({ expiryS: 60 })).disconnect();
  const will = willOf("w", "x".repeat(2 ** 20));
  await expectEndBehindCut(world, () => world.client("s").connectLater({ expiryS: 60, will }));
});

test("a session expires behind a crash while its delayed will is marked", async () => {
  // Were it cut, the rows behind the mark would fit in the first part, one after the other.
  for (let sizeBytes = 1_000_000; sizeBytes > 999_400; sizeBytes -= 50) {
    const world = await World.start();
    const will = { ...willOf("w", "x".repeat(sizeBytes)), delayS: 5 };
    await (await world.client("s").connect({ expiryS: 60, will })).drop();
    await world.advance(1_000);
    await expectEndBehindCut(world, () => undefined);
  }
});

test.each(["its delay", "a lost connection", "a takeover"])(
  "a will goes out once behind a crash while it is marked for %s",
  async (cause) => {
    for (const sizeBytes of [2 ** 20, 999_600]) {
      const world = await World.start();
      const will = { ...willOf("w", "x".repeat(sizeBytes)), delayS: cause === "its delay" ? 5 : 0 };
      const s = await world.client("s").connect({ expiryS: 60, will });
      const shard = world.store.state("s");
      const write = shard.write.bind(shard);
      const isMarked = () => shard.keys().some((key) => key.startsWith("fire/"));
      vi.spyOn(shard, "write").mockImplementation((...all) => void (isMarked() || write(...all)));
      if (cause === "a takeover") void world.client("s").connectLater({ expiryS: 60, will });
      else void s.session!.detach({ kind: "lost", expiryS: undefined });
      await world.clock.runUntil(isMarked);
      await world.advance(100);
      await world.crash();
      await world.advance(240_000);
      expect(world.wills.length).toBe(1);
    }
  },
);
