// The pace of retained messages, and what their copies cost (docs/decisions/196-retained-pace.md).

import { expect, test, vi } from "vitest";
import type { DurableSession } from "../../../src/session/durable.ts";
import type { Qos, SessionSettings } from "../../../src/session/index.ts";
import { turnBytesMax } from "../../../src/session/retained-pace.ts";
import { type TestClient, World, type WorldOptions } from "../../support/session-world.ts";

const sizeBytes = 50_000;
/** Ten copies a second, and twenty saved up. */
const rate = { retainedCopyBytesPerS: 10 * sizeBytes };

async function start(settings: Partial<SessionSettings>, options: WorldOptions = {}) {
  const world = await World.start({ settings, ...options });
  const retain = (topic: string, text: string, size = sizeBytes) =>
    world.publish("p", topic, text.padEnd(size), { retain: true, qos: 2 });
  for (let n = 0; n < 4; n++) await retain(`r/${n}`, "one");
  /** Rows that were written with a copy, and messages that were sent. */
  const counts = { copies: 0, sent: 0 };
  for (const shard of world.store.stateShards) {
    const write = shard.write.bind(shard);
    vi.spyOn(shard, "write").mockImplementation((writes, ...rest) => {
      for (const { key, value } of writes) {
        if (key.includes("/out/") && (value?.length ?? 0) > sizeBytes) counts.copies++;
      }
      return write(writes, ...rest);
    });
  }
  const connect = async (count: number, expiryS = 3600): Promise<TestClient[]> => {
    const fleet = Array.from({ length: count }, (_, n) => world.client(`c${n}`));
    for (const client of fleet) {
      client.onPublish = () => void counts.sent++;
      await client.connect({ expiryS });
    }
    return fleet;
  };
  const subscribe = (fleet: TestClient[], qos: Qos) =>
    world.clock.complete(Promise.all(fleet.map((one) => one.subscribeLater("r/#", { qos }))));
  return { world, retain, counts, connect, subscribe, counters: world.sessions.counters };
}

function published(client: TestClient): string[] {
  const lines = client.take().filter((line) => line.startsWith("publish"));
  return lines.map((line) => line.replace(/ +/g, " ").trim());
}

test.each([
  [1, 30],
  [1, 90],
  [2, 30],
] as const)("at QoS %i copies for %i sessions keep the rate, and all come", async (qos, count) => {
  const { world, counts, connect, subscribe, counters } = await start(rate);
  await subscribe(await connect(count), qos);
  await world.advance(3000);
  expect(counts.copies).toBeGreaterThan(40);
  expect(counts.copies).toBeLessThanOrEqual(51);
  await world.advance(40_000);
  expect(counts).toEqual({ copies: 4 * count, sent: 4 * count });
  expect(counters.retainedCopiesWaited).toBeGreaterThan(count);
  expect(counters.retainedCopiesSpared).toBe(0);
  expect(world.warned).toEqual(["session.retained_paced"]);
});

test("little is added while checkpoints are behind, and all goes on behind them", async () => {
  const late = { checkpointDelayMs: 20_000, checkpointDelayMsMax: 20_000 };
  const { world, counts, connect } = await start({ ...rate, ...late });
  const fleet = await connect(60);
  for (const client of fleet) await client.subscribe("r/0");
  await world.advance(10_000);
  const { sent } = counts;
  expect(sent).toBeLessThan(35);
  await world.advance(5000);
  expect(counts.sent).toBeGreaterThan(sent);
  await world.advance(60_000);
  expect(counts.sent).toBe(60);
});

test("sessions that are fenced before their checkpoint hold nothing of the rate", async () => {
  const late = { checkpointDelayMs: 20_000, checkpointDelayMsMax: 20_000 };
  const { world, counts, connect } = await start({ ...rate, ...late });
  const fleet = await connect(50);
  for (const client of fleet) await client.subscribe("r/0");
  for (const client of fleet.slice(0, 30)) (client.session as DurableSession).fenced();
  const before = counts.sent;
  await world.advance(5000);
  expect(counts.sent).toBe(before + 20);
});

test("what is acked before it is written takes nothing of the rate", async () => {
  const { world, counts, connect, subscribe } = await start(rate);
  const fleet = await connect(30);
  for (const client of fleet) client.autoAck = true;
  await subscribe(fleet, 1);
  await world.advance(3000);
  expect(counts.sent).toBe(120);
});

test.each([
  ["at QoS 0", 0, 3600, {}],
  ["for sessions in memory", 1, 0, {}],
  ["that are not copied", 1, 3600, { retainedCopyBytesMax: 1024 }],
  ["without a limit", 1, 3600, { retainedCopyBytesPerS: Infinity }],
] as const)("messages %s share turns, and no rate", async (_, qos, expiryS, settings) => {
  const { world, counts, connect, subscribe, counters } = await start({ ...rate, ...settings });
  const fleet = await connect(200, expiryS);
  let [inTurn, inTurnMax] = [0, 0];
  for (const client of fleet) {
    client.onPublish = () => {
      counts.sent++;
      if (inTurn === 0) world.clock.soon(() => (inTurn = 0));
      inTurnMax = Math.max(inTurnMax, ++inTurn);
    };
  }
  await subscribe(fleet, qos);
  await world.advance(1000);
  expect([counts.sent, counters.retainedCopiesWaited]).toEqual([800, 0]);
  expect(counters.retainedTurnsWaited).toBeGreaterThan(0);
  // What is left of one turn's bytes may go in the next.
  expect(inTurnMax * sizeBytes).toBeLessThanOrEqual(2 * turnBytesMax);
});

test("messages of a few bytes take nothing of the rate", async () => {
  const { world, retain, counts, connect, counters } = await start({ retainedCopyBytesPerS: 1 });
  for (let n = 0; n < 20; n++) await retain(`s/${n}`, "slight", 200);
  for (const client of await connect(1)) await client.subscribe("s/#");
  await world.advance(1000);
  expect([counts.sent, counters.retainedCopiesWaited]).toEqual([20, 0]);
});

test("small messages pass a line of large ones", async () => {
  const { world, retain, connect, subscribe } = await start(rate);
  for (let n = 0; n < 20; n++) await retain(`s/${n}`, "small", 1000);
  await subscribe(await connect(100), 1);
  await world.advance(2000);
  const honest = await world.client("honest").connect();
  await honest.subscribe("s/#");
  await world.advance(1000);
  expect(published(honest)).toHaveLength(20);
});

test("small ones do not keep a large one out", async () => {
  const { world, retain, connect } = await start(rate);
  for (let n = 0; n < 100; n++) await retain(`s/${n}`, "small", 1000);
  for (const client of await connect(50)) await client.subscribe("s/#");
  await world.advance(1000);
  const honest = await world.client("honest").connect();
  await honest.subscribe("r/#");
  await world.advance(1500);
  expect(published(honest)).toHaveLength(4);
  expect(world.sessions.counters.delivered).toBeLessThan(4000);
});

test("live messages pass one that waits, and an older value does not follow", async () => {
  const { world, retain, connect, subscribe } = await start(rate);
  await subscribe(await connect(60), 1);
  const s = await world.client("s").connect();
  await s.subscribe("r/0");
  await world.advance(100);
  for (const text of ["two", "three"]) await retain("r/0", text, 1);
  await world.advance(100);
  expect(published(s)).toEqual(["publish 1 q1 r/0 two", "publish 2 q1 r/0 three"]);
  await world.advance(30_000);
  expect(published(s)).toEqual([]);
});

test.each(["drop", "unsubscribe"] as const)("who leaves by %s leaves the line", async (how) => {
  const { world, connect, subscribe } = await start(rate);
  const fleet = await connect(60);
  await subscribe(fleet, 1);
  await world.advance(100);
  for (const client of fleet) await (how === "drop" ? client.drop() : client.unsubscribe("r/#"));
  const s = await world.client("s").connect();
  await s.subscribe("r/0");
  await world.advance(300);
  expect(published(s)).toHaveLength(1);
});

test("who is called keeps its place while its page is read again", async () => {
  const { world, counts, connect, subscribe, counters } = await start({
    ...rate,
    retainedHeldBytesMax: 1,
    retainedCacheBytesMax: 1,
  });
  await subscribe(await connect(30), 1);
  await world.advance(12_000);
  expect(counters.retainedPagesDropped).toBeGreaterThan(0);
  expect(counts.sent).toBe(120);
});

test.each(["restart", "crash"] as const)("what waited comes once after a %s", async (end) => {
  const { world, connect, subscribe } = await start(rate);
  const fleet = await connect(20);
  await subscribe(fleet, 2);
  await world.advance(500);
  await world[end]();
  for (const client of fleet) {
    client.take();
    client.autoAck = true;
    await client.connect();
  }
  await world.advance(20_000);
  for (const client of fleet) {
    const topics = published(client).map((line) => line.split(" ").at(-2));
    expect(topics.sort()).toEqual(["r/0", "r/1", "r/2", "r/3"]);
  }
});

test("a copy at QoS 2 is written once, not again for its PUBREC or its close", async () => {
  const { world, counts, connect, subscribe, counters } = await start({});
  const [s] = await connect(1);
  await subscribe([s!], 2);
  await world.advance(200);
  s!.pubrec(1);
  await world.advance(200);
  await s!.drop();
  s!.take();
  await s!.connect();
  await world.advance(200);
  expect([counts.copies, counters.retainedCopiesSpared]).toEqual([4, 0]);
  expect(s!.peek()).toContain("pubrel 1");
  expect(published(s!).filter((line) => line.includes(" dup "))).toHaveLength(3);
});

test("a copy that has not left comes without DUP behind an orderly end", async () => {
  const { world, connect } = await start({});
  const [s] = await connect(1);
  s!.room = 0;
  await s!.subscribe("r/0", { qos: 2 });
  await world.advance(200);
  await s!.drop();
  s!.room = 9;
  await s!.connect();
  await world.advance(200);
  expect(published(s!)).toEqual(["publish 1 q2 retain r/0 one"]);
});

test("a fleet that comes back reads its copies in line, and shares them", async () => {
  const { world, retain, connect, subscribe, counters } = await start(
    {},
    { store: { stateShards: 1 } },
  );
  const fleet = await connect(20);
  await subscribe(fleet, 1);
  await world.advance(1000);
  for (const client of fleet) await client.drop();
  await retain("r/0", "two", 1);
  const frames = new Set<Buffer>();
  for (const client of fleet) {
    client.take();
    client.onPublish = ({ frame }, { retain }) => void (retain && frames.add(frame));
  }
  const held = counters.retainedReadsHeld;
  await world.clock.complete(Promise.all(fleet.map((client) => client.connectLater())));
  await world.advance(1000);
  expect([frames.size, counters.retainedReadsHeld - held]).toEqual([4, 16]);
  for (const client of fleet) expect(published(client)).toHaveLength(5);
});
