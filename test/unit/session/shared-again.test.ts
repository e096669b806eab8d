// A durable shared group that is subscribed to again while its former rows are being removed.

import { expect, test, vi } from "vitest";
import { storeError } from "../../support/fake-store.ts";
import { subscription, type TestClient, World } from "../../support/session-world.ts";

const shared = "$share/g/t";
/** From before the first write of the removal to behind the making of the new group. */
const momentsMs = Array.from({ length: 20 }, (_, at) => at);

function payloadsOf(client: TestClient): string[] {
  const published = client.take().filter((line) => line.startsWith("publish"));
  return published.map((line) => line.split(" ").at(-1)!);
}

/** Its only member has just left, with one message in hand and one waiting. */
async function endingGroup(world: World, qos: 1 | 2 = 1, beforeEnd?: () => void) {
  const first = await world.client("first").connect({ receiveMaximum: 1 });
  const next = await world.client("next").connect();
  await first.subscribe(shared, { qos });
  for (const payload of ["held", "waiting"]) await world.publish("p", "t", payload, { qos });
  await world.advance(200);
  beforeEnd?.();
  await first.unsubscribe(shared);
  return next;
}

/** What comes behind a crash to who subscribes again, as one does who may have had no SUBACK. */
async function behindCrash(world: World, next: TestClient, qos: 1 | 2 = 1): Promise<string[]> {
  await world.crash();
  next.autoAck = true;
  await next.connect();
  await next.subscribe(shared, { qos });
  await world.publish("p", "t", "new", { qos });
  await world.advance(500);
  return payloadsOf(next);
}

test.each([1, 2] as const)(
  "no crash brings back what the former group had at QoS %i",
  async (qos) => {
    let answeredCount = 0;
    for (const momentMs of momentsMs) {
      const world = await World.start({ machineSeed: 1 });
      const next = await endingGroup(world, qos);
      void next.subscribeLater(shared, { qos });
      await world.advance(momentMs);
      if (next.peek().length > 0) answeredCount++;
      expect(await behindCrash(world, next, qos), `after ${momentMs} ms`).toEqual(["new"]);
    }
    expect(answeredCount).toBeGreaterThan(0);
  },
);

test("nor where the removal has failed at first", async () => {
  // Also around its second attempt.
  for (const momentMs of [...momentsMs, ...momentsMs.map((ms) => 985 + ms)]) {
    const world = await World.start();
    const next = await endingGroup(world, 1, () => {
      const shard = world.store.state(shared);
      const write = shard.write.bind(shard);
      const spy = vi.spyOn(shard, "write").mockImplementation((writes, guards, done) => {
        if (!writes.some(({ key }) => key.startsWith("group/"))) return write(writes, guards, done);
        spy.mockRestore();
        done(storeError("STORE_FAILED", "retry"), 0);
      });
    });
    await world.advance(10);
    expect(world.warned).toEqual(["session.group_not_removed"]);
    void next.subscribeLater(shared);
    await world.advance(momentMs);
    expect(await behindCrash(world, next), `after ${momentMs} ms`).toEqual(["new"]);
  }
});

test("requests behind a SUBSCRIBE that waits for the removal keep their order", async () => {
  const world = await World.start();
  const session = (await endingGroup(world)).session!;
  const [, existed] = await world.clock.complete(
    Promise.all([
      session.subscribe([subscription(shared), subscription("a")]),
      session.unsubscribe([shared, "b"]),
      session.subscribe([subscription("b")]),
    ]),
  );
  expect(existed).toEqual([true, false]);
  expect([...session.subscriptions()].map(({ filter }) => filter)).toEqual(["a", "b"]);
});

test("who leaves while its SUBSCRIBE waits for the removal makes no group", async () => {
  const world = await World.start();
  const next = await endingGroup(world);
  const asked = next.subscribeLater(shared).catch((error: unknown) => error);
  await next.disconnect();
  await world.advance(100);
  expect(await asked).toMatchObject({ code: "SESSION_STOPPED" });
  expect(world.store.state(shared).keys().join()).not.toContain("group/");
});
