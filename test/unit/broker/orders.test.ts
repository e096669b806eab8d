// Orders of an operator that meet a client which comes or goes, one another, or a crash. Each is tried
// at every moment of the other.

import { expect, onTestFinished, test, vi } from "vitest";
import { DurableSession } from "../../../src/session/durable.ts";
import type { SessionInspector } from "../../../src/session/index.ts";
import { type LocalStore, storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";

const durable = { properties: { sessionExpiryS: 3600, receiveMaximum: 1 } };
const one = { countMax: 1, dryRun: false };
const syncMs = 4;
/** Between any two of the flushes that an order takes. */
const moments = [0, 1, 5, 9, 13];

/** `s` has subscribed `t`; with `database` that is routed to one of its own. */
async function start(database?: string) {
  const world = await BrokerWorld.start({ isWhole: true, syncMs });
  const { operator } = world.store.inner as LocalStore;
  if (database !== undefined) {
    await world.clock.complete(operator.createDatabase({ name: database, topics: ["t"] }));
  }
  const s = (await world.connect("s", durable)).subscribe("t", { qos: 2 });
  const p = await world.connect("p", durable);
  return { world, s, p, operator, inspector: world.broker.sessions.inspector };
}

test.each(["connected", "away"])(
  "a session that is %s and outlives its end by a crash still knows its repeats",
  async (state) => {
    for (const afterMs of moments) {
      const { world, p, inspector } = await start();
      p.publish("t", "once", { qos: 2 });
      await world.advance();
      if (state === "away") p.drop();
      await world.advance();
      inspector.end({ clientId: "p" }, one).catch(() => undefined);
      await world.advance(afterMs);
      await world.crash();
      const again = await world.connect("p", durable);
      if (again.lines[0] !== "connack 0x00 present") continue;
      again.publish("t", "once", { qos: 2, dup: true });
      const s = await world.connect("s", durable);
      s.autoAck = true;
      s.ack("pubrec", 1);
      await world.advance(200);
      expect(s.take().filter((line) => line.startsWith("publish"))).toHaveLength(1);
    }
  },
);

test("so does one that outlives its expiry, by the grace of a start", async () => {
  let resumedCount = 0;
  for (const afterMs of moments) {
    const { world, p } = await start();
    p.publish("t", "once", { qos: 2 });
    await world.advance();
    p.disconnect(0, { sessionExpiryS: 1 });
    await world.advance(1_000 + afterMs);
    await world.crash();
    const again = await world.connect("p", durable);
    if (again.lines[0] !== "connack 0x00 present") continue;
    resumedCount++;
    again.take();
    again.ack("pubrel", 1);
    await world.advance();
    expect(again.take()).toEqual(["pubcomp #1"]);
  }
  expect(resumedCount).toBeGreaterThan(0);
});

test("an end that has failed half way is finished by the next one", async () => {
  const { world, p, inspector } = await start();
  p.drop();
  await world.advance();
  vi.spyOn(world.store.evidence, "end").mockRejectedValueOnce(storeErrors.closed());
  const end = () => world.clock.complete(inspector.end({ clientId: "p" }, one));
  await expect(end()).rejects.toMatchObject({ code: "STORE_CLOSED" });
  await end();
  expect(world.broker.sessions.counts().durable).toBe(1);
});

test.each<[string, (inspector: SessionInspector) => Promise<unknown>]>([
  ["a purge", (inspector) => inspector.purge({ clientId: "s" }, one)],
  ["the removal of a filter", (inspector) => inspector.removeSubscription("s", "t")],
])("%s is carried out although the connection that it has found ends", async (_what, order) => {
  const { world, inspector } = await start();
  const stopping = vi.spyOn(DurableSession.prototype, "isStopped", "get");
  onTestFinished(() => stopping.mockRestore());
  // Right behind its look.
  stopping.mockImplementationOnce(() => !world.broker.clients.kick("s"));
  await expect(world.clock.complete(order(inspector))).resolves.toBeTruthy();
  expect(world.broker.clients.get("s")).toBeUndefined();
});

test("a session ends although a database with its QoS 2 is dropped meanwhile", async () => {
  for (const afterMs of moments) {
    const { world, p, operator, inspector } = await start("x");
    p.publish("t", "m", { qos: 2 });
    await world.advance();
    p.drop();
    await world.advance();
    const dropped = operator.dropDatabase("x", { force: true });
    await world.advance(afterMs);
    await world.clock.complete(Promise.all([dropped, inspector.end({ clientId: "p" }, one)]));
  }
});

test.each(["leaves", "is taken over"])(
  "who %s at a forced drop has its loss counted",
  async (how) => {
    const { world, s, p, operator, inspector } = await start("x");
    for (const id of [1, 2, 3]) p.publish("t", "m", { id });
    await world.advance();
    if (how === "leaves") s.drop();
    else (await world.dial()).connect("s", durable);
    await world.advance(1);
    const giveUp = (shards: readonly number[]) => inspector.giveUp(shards);
    await world.clock.complete(operator.dropDatabase("x", { force: true, giveUp }));
    await world.advance(200);
    expect((await world.clock.complete(inspector.get("s")))?.dropped).toBeGreaterThanOrEqual(2);
  },
);

test("a session that comes back forgets its places in databases that were dropped", async () => {
  const { world, s, p, operator, inspector } = await start("x");
  s.autoAck = true;
  p.publish("t", "m", { qos: 1 });
  await world.advance(200);
  s.drop();
  await world.advance();
  await world.clock.complete(operator.dropDatabase("x"));
  (await world.connect("s", durable)).drop();
  await world.advance();
  const reading = await world.clock.complete(inspector.readingOf("s"));
  expect([...reading!.positions.keys()]).toEqual(world.store.logShards);
});

test("a shared group counts what was in flight and has gone with its generation", async () => {
  const { world, p, operator } = await start();
  const member = (await world.connect("m", durable)).subscribe("$share/g/u", { qos: 1 });
  await world.advance(100);
  p.publish("u", "m", { qos: 1 });
  await world.advance(100);
  member.drop();
  await world.advance(100);
  await world.clock.complete(operator.rotate());
  await world.clock.complete(operator.dropUntil(Number.MAX_SAFE_INTEGER));
  await world.connect("m", durable);
  await world.advance(200);
  const { groups } = world.broker.sessions.sharedGroups.list({}, one);
  expect(groups).toMatchObject([{ inFlight: 0, dropped: 1 }]);
});
