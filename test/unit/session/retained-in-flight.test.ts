// What a durable session keeps of a retained message in flight
// (docs/decisions/177-retained-in-flight.md).

import { describe, expect, test, vi } from "vitest";
import type { Qos, SessionSettings } from "../../../src/session/index.ts";
import { sessionKeys } from "../../../src/session/keys.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { type PublishOptions, type TestClient, World } from "../../support/session-world.ts";

const largeBytes = 70_000;

async function start(settings: Partial<SessionSettings> = {}) {
  const world = await World.start({ settings });
  const retain = (text: string, sizeBytes: number, options: PublishOptions = {}) =>
    world.publish("p", "fw/a", text.padEnd(sizeBytes), { retain: true, qos: 2, ...options });
  const s = await world.client("s").connect();
  /** It is sent, and its record is written. */
  const receive = async (qos: Qos): Promise<void> => {
    await s.subscribe("fw/+", { qos, identifier: 5 });
    await world.advance(200);
    expect(heard(s).slice(1)).toEqual([`publish 1 q${qos} retain fw/a one [5]`]);
  };
  const resume = async (): Promise<string[]> => {
    s.autoAck = true;
    await s.connect();
    await world.advance(1000);
    return heard(s);
  };
  const recordBytes = async (): Promise<number> => {
    const listing = world.store.state("s").list(sessionKeys("s").outPrefix, { countMax: 99 });
    return (await world.clock.complete(listing)).reduce((sum, row) => sum + row.value.length, 0);
  };
  return { world, s, retain, receive, resume, recordBytes };
}

function heard(client: TestClient): string[] {
  return client.take().map((line) => line.replace(/ +/g, " ").trim());
}

describe.each([1, 2] as const)("a large one at QoS %i", (qos) => {
  const released = qos === 2 ? ["pubrel 1"] : [];

  test.each(["restart", "crash"] as const)("is not copied, and comes after a %s", async (end) => {
    const { world, retain, receive, resume, recordBytes } = await start();
    await retain("one", largeBytes);
    await receive(qos);
    expect(await recordBytes()).toBeLessThan(40);
    await world[end]();
    expect(await resume()).toEqual([`publish 1 q${qos} dup retain fw/a one [5]`, ...released]);
    expect(await recordBytes()).toBe(0);
  });

  test("that was replaced is told as lost, and the newer one comes once", async () => {
    const { world, s, retain, receive, resume } = await start();
    await retain("one", largeBytes);
    await receive(qos);
    await s.drop();
    await retain("two", largeBytes);
    const lines = await resume();
    expect(lines.slice(0, qos)).toEqual([...released, `publish 2 q${qos} fw/a two [5]`]);
    expect(lines.filter((line) => line.startsWith("publish"))).toHaveLength(1);
    expect([world.warned, world.sessions.counters.bodyGone]).toEqual([["session.bodies_gone"], 1]);
  });

  test("that was replaced at QoS 0, which nothing stores, leaves no topic without value", async () => {
    const { s, retain, receive, resume } = await start();
    await retain("one", largeBytes);
    await receive(qos);
    await s.drop();
    await retain("two", 3, { qos: 0 });
    expect((await resume()).sort()).toEqual(["publish q0 retain fw/a two [5]", ...released]);
    await s.drop();
    expect(await resume()).toEqual([]);
  });
});

test.each([false, true])("what has taken its place comes last; cut off: %s", async (isCutOff) => {
  const { world, s, retain, receive, resume } = await start();
  await retain("one", largeBytes);
  await receive(1);
  await s.drop();
  const older = isCutOff ? ["a"] : ["a", "b", "c", "d"];
  for (const text of older) await retain(text, 1, { qos: 1 });
  await retain("z", 1, { qos: 0 });
  if (isCutOff) {
    s.room = 0;
    await resume();
    await s.drop();
    s.room = 9;
  }
  const values = (await resume()).map((line) => line.split(" ").at(-2));
  expect(isCutOff ? values.sort() : values).toEqual([...older, "z"]);
  expect(world.sessions.counters.bodyGone).toBe(1);
});

test.each([
  [false, 1, 40],
  [true, 1, 16],
  [true, 3000, 1],
])(
  "short of room: %s; of topics with %i letters %i are in flight",
  async (isTight, letters, count) => {
    const { world, s, resume } = await start();
    for (let n = 10; n < 50; n++) {
      await world.publish("p", `${n}/${"t".repeat(letters)}`, "x", { retain: true });
    }
    Object.assign(world.store, { room: { isStateTight: isTight } });
    await s.subscribe("#");
    await world.advance(1000);
    await s.drop();
    await s.connect();
    await world.advance(1000);
    expect(s.take()).toHaveLength(1 + 2 * count);
    await s.drop();
    expect(await resume()).toHaveLength(40);
  },
);

test("what has taken its place is owed until it is sent", async () => {
  const { world, s, retain, receive, resume } = await start();
  await retain("one", largeBytes);
  await receive(1);
  await s.drop();
  await retain("two", 3, { qos: 0 });
  s.room = 0;
  expect(await resume()).toEqual([]);
  await world.crash();
  s.room = 9;
  expect(await resume()).toEqual(["publish q0 retain fw/a two [5]"]);
});

test("nothing takes its place behind an UNSUBSCRIBE, or for a shared filter", async () => {
  const { s, retain, receive, resume } = await start();
  await retain("one", largeBytes);
  await receive(1);
  await s.subscribe("$share/g/fw/+");
  await s.subscribe("other");
  await s.unsubscribe("fw/+");
  await s.drop();
  s.take();
  await retain("two", 3, { qos: 0 });
  expect(await resume()).toEqual([]);
});

test.each([{ retainHandling: 2 }, { noLocal: true }] as const)(
  "what takes its place does not go by a filter with %j",
  async (options) => {
    const { world, s, resume } = await start();
    await s.subscribe("#", { qos: 2, identifier: 9, ...options });
    s.take();
    await world.publish("s", "fw/a", "one".padEnd(largeBytes), { retain: true, qos: 1 });
    await world.advance(100);
    if (s.take().length > 0) s.puback(1);
    await s.subscribe("fw/+", { identifier: 5 });
    await world.advance(200);
    await s.drop();
    s.take();
    await world.publish("s", "fw/a", "two", { retain: true, qos: 0 });
    expect(await resume()).toEqual(["publish q0 retain fw/a two [5]"]);
  },
);

test("a SUBSCRIBE of its topic meanwhile keeps its own answer", async () => {
  const { world, s, retain, receive } = await start();
  await retain("one", largeBytes);
  await receive(1);
  await s.unsubscribe("fw/+");
  await s.drop();
  await retain("two", 3);
  await s.connect({ hold: true });
  await s.subscribe("fw/a");
  s.session!.open();
  await world.advance(1000);
  expect(heard(s).filter((line) => line.endsWith("retain fw/a two"))).toHaveLength(1);
});

test("one that has expired is no loss", async () => {
  const { world, s, retain, receive, resume } = await start();
  await retain("one", largeBytes, { expiryS: 5 });
  await receive(1);
  await s.drop();
  await world.advance(6000);
  expect(await resume()).toEqual([]);
  expect(world.sessions.counters).toMatchObject({ expiredDropped: 1, bodyGone: 0 });
});

test.each([
  ["fails is tried again", new Error("no disk"), ["publish 1 q1 dup retain fw/a one [5]"]],
  ["meets damage is not", storeErrors.slabCorrupt({} as never), []],
])("a read that %s", async (_, error, lines) => {
  const { world, retain, receive, resume } = await start();
  await retain("one", largeBytes);
  await receive(1);
  await world.restart();
  const shard = world.store.state("fw/a");
  const get = shard.get.bind(shard);
  let failuresLeft = 1;
  vi.spyOn(shard, "get").mockImplementation((key) =>
    key === "retained/fw/a" && failuresLeft-- > 0 ? Promise.reject(error) : get(key),
  );
  expect(await resume()).toEqual(lines);
});

test("a replica that is behind waits for it, and does not take it for replaced", async () => {
  const { world, retain, receive, resume } = await start();
  await retain("one", largeBytes);
  await receive(1);
  await world.restart();
  const shard = world.store.state("fw/a");
  const get = shard.get.bind(shard);
  const lags = [
    vi.spyOn(shard, "appliedUs", "get").mockReturnValue(0),
    vi
      .spyOn(shard, "get")
      .mockImplementation(async (key) => (key === "retained/fw/a" ? undefined : get(key))),
  ];
  vi.spyOn(shard, "barrier").mockImplementation(async () => {
    for (const lag of lags) lag.mockRestore();
  });
  expect(await resume()).toEqual(["publish 1 q1 dup retain fw/a one [5]"]);
});

test("one that waits for its connection is let go, and read again", async () => {
  const { world, retain } = await start({ recentBodyBytesMax: 1 });
  await retain("one", largeBytes);
  const fleet = [await world.client("a").connect(), await world.client("b").connect()];
  for (const device of fleet) {
    device.room = 0;
    await device.subscribe("fw/a", { qos: 2 });
    await world.advance(100);
  }
  expect(world.sessions.counters.bodiesDropped).toBeGreaterThan(0);
  for (const device of fleet) {
    device.drain();
    await world.advance(100);
    expect(heard(device)).toEqual(["suback 2", "publish 1 q2 retain fw/a one"]);
  }
});

test("an operator sees it in the backlog", async () => {
  const { world, s, retain, receive } = await start();
  await retain("one", largeBytes);
  await receive(1);
  await s.drop();
  const page = await world.clock.complete(world.sessions.inspector.peek("s", { countMax: 9 }));
  expect(page?.messages).toMatchObject([{ inFlight: true, message: { topic: "fw/a" } }]);
});

test.each([
  ["up to the limit", 64 * 1024, {}, false, true],
  ["without a limit", largeBytes, { retainedCopyBytesMax: Infinity }, false, true],
  ["of a few bytes near the quota", 256, {}, true, true],
  ["of more near the quota", 257, {}, true, false],
])("one %s: %i bytes", async (_, sizeBytes, settings, isStateTight, isCopied) => {
  const { world, s, retain, receive, resume, recordBytes } = await start(settings);
  await retain("one", sizeBytes);
  Object.assign(world.store, { room: { isStateTight } });
  await receive(1);
  await s.drop();
  expect((await recordBytes()) > sizeBytes).toBe(isCopied);
  expect(world.sessions.counters.retainedCopiesSpared).toBe(isCopied ? 0 : 1);
  await retain("two", 3);
  const again = isCopied ? ["publish 1 q1 dup retain fw/a one [5]"] : [];
  expect(await resume()).toEqual([...again, "publish 2 q1 fw/a two [5]"]);
});
