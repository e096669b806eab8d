import { describe, expect, test, vi } from "vitest";
import { subscription, World } from "../../support/session-world.ts";

describe("a SUBSCRIBE for a branch in which nothing is retained", () => {
  async function start() {
    const world = await World.start();
    const s = await world.client("s").connect();
    // Until a shard is listed, everything may be there.
    await s.subscribe("first/#");
    await world.advance(200);
    s.take();
    const write = vi.spyOn(world.store.state("s"), "write");
    const written = () => write.mock.calls.map(([writes]) => writes.map(({ key }) => key));
    const frame = Buffer.from("m");
    const content = { publisher: "p", form: "v5", expiryUs: 0, expiryOffset: 0, frame } as const;
    const message = { topic: "a/b", timeUs: 0, qos: 1, retain: true, ...content } as const;
    const put = () => world.sessions.retained.put(message, false, () => undefined);
    return { world, s, written, put };
  }

  test("writes its subscription, and nothing else", async () => {
    const { world, s, written } = await start();
    await s.subscribe("a/#");
    await world.advance(2000);
    expect(written()).toEqual([["sub/s/a%2f%23"]]);
  });

  test("writes its job too where a message is on its way there", async () => {
    const { s, written, put } = await start();
    put();
    await s.subscribe("a/#");
    expect(written()).toContainEqual(["sub/s/a%2f%23", "session/s/job/a%2f%23"]);
  });

  test("gets a row for what is put while it is written, though its job waits behind another", async () => {
    const { world, s, put } = await start();
    await world.publish("p", "big/1", "m", { qos: 0, retain: true });
    s.room = 0;
    await s.subscribe("big/#");
    const subscribed = s.subscribe("a/#", { qos: 0 });
    put();
    await subscribed;
    await world.advance(200);
    expect(world.store.state("s").keys()).toContain("session/s/job/a%2f%23");
  });

  test("gets what is put while it is written, and leaves no job behind", async () => {
    const { world, s, put } = await start();
    const subscribed = s.subscribe("a/#");
    put();
    await subscribed;
    await world.advance(2000);
    expect(s.take()).toEqual(["suback 1", "publish 1 q1 retain a/b m"]);
    expect(
      world.store
        .state("s")
        .keys()
        .filter((key) => key.includes("/job/")),
    ).toEqual([]);
  });
});

test("retained messages go on where the stored one whose turn it was has expired", async () => {
  const world = await World.start({ machineSeed: 1 });
  for (let n = 0; n < 20; n++) await world.publish("p", `r/${n}`, "m", { qos: 0, retain: true });
  const s = await world.client("s").connect();
  await s.subscribe("a");
  s.room = 0;
  await s.subscribe("r/#");
  await world.publish("p", "a", "m", { expiryS: 5 });
  await world.advance(10_000);
  s.take();
  s.drain();
  await world.advance(60_000);
  expect(s.take()).toHaveLength(20);
});

test("a job goes on where the one before it is replaced by a SUBSCRIBE that is too late", async () => {
  const world = await World.start({ machineSeed: 1 });
  const s = await world.client("s").connect();
  s.room = 0;
  for (const topic of ["a", "b"]) {
    await world.publish("p", topic, "m", { qos: 0, retain: true });
    await s.subscribe(topic);
  }
  // Answered as a failure, so nobody calls `sendRetained`.
  await world.clock.complete(s.session!.subscribe([subscription("a")]));
  s.drain();
  await world.advance(60_000);
  expect(s.take()).toContain("publish q0 retain b m");
});
