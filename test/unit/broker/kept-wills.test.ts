// Wills of sessions in memory at a node by itself (docs/decisions/103).

import { expect, test, vi } from "vitest";
import { sessionSettingsDefault } from "../../../src/session/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";

const { restartGraceMs, takeoverWaitMs } = sessionSettingsDefault;
const will = { topic: "state", payload: Buffer.from("off"), retain: false, properties: {} };
const mortal = { will: { ...will, qos: 0 } } as const;
const once = ["publish state off q0"];
const full = storeErrors.full();

async function watch(world: BrokerWorld) {
  const watcher = (await world.connect("watcher")).subscribe("#", { qos: 1 });
  await world.advance();
  return watcher;
}

/** What a watcher who comes now hears until all is over; no row is left then. */
async function heard(world: BrokerWorld): Promise<string[]> {
  const watcher = await watch(world);
  await world.advance(restartGraceMs + 10_000);
  expect(await rows(world)).toEqual([]);
  return watcher.take().slice(1);
}

async function rows(world: BrokerWorld): Promise<string[]> {
  const lists = world.store.stateShards.flatMap((shard) =>
    ["will/", "fire/"].map((prefix) => shard.list(prefix, { countMax: 10 })),
  );
  return (await world.clock.complete(Promise.all(lists))).flat().map(({ key }) => key);
}

/** Until the function that is returned is called. */
function refuseWrites(world: BrokerWorld, clientId: string): () => void {
  const write = vi.spyOn(world.store.state(clientId), "write");
  write.mockImplementation((_writes, _guards, done) => done(full, 0));
  world.store.refusal = full;
  return () => {
    write.mockRestore();
    world.store.refusal = undefined;
  };
}

test.each(["kill", "power"] as const)(
  "after a %s a will goes out once, behind the grace",
  async (death) => {
    const world = await BrokerWorld.start();
    await world.connect("plug", mortal);
    await world.crash(death);
    await world.crash(death);
    const watcher = await watch(world);
    await world.advance(restartGraceMs - 1000);
    expect(watcher.take()).toEqual(["suback #1 0x01"]);
    await world.advance(2000);
    expect(watcher.take()).toEqual(once);
    await world.crash(death);
    expect(await heard(world)).toEqual([]);
  },
);

test("the will of who is back within the grace comes before what it says, and its new one stays", async () => {
  const world = await BrokerWorld.start();
  await world.connect("plug", mortal);
  await world.crash();
  const watcher = await watch(world);
  const plug = await world.dial();
  plug.connect("plug", mortal);
  plug.publish("state", "on", { qos: 0 });
  await world.advance(restartGraceMs + 1000);
  expect(watcher.take().slice(1)).toEqual([...once, "publish state on q0"]);
  await world.crash();
  expect(await heard(world)).toEqual(once);
});

test("DISCONNECT, a loss, a takeover and a stop leave no will to the next start", async () => {
  const world = await BrokerWorld.start();
  await world.connect("stopped", mortal);
  await world.restart();
  (await world.connect("leaves", mortal)).disconnect();
  (await world.connect("lost", mortal)).drop();
  await world.connect("taken", mortal);
  await world.connect("taken");
  await world.advance(200);
  await world.crash();
  expect(await heard(world)).toEqual([]);
});

test("a client without a will costs no write, and no read of wills, whatever others have left", async () => {
  const world = await BrokerWorld.start();
  await world.connect("plug", mortal);
  await world.crash();
  const shard = world.store.state("plain");
  const [list, write] = [vi.spyOn(shard, "list"), vi.spyOn(shard, "write")];
  (await world.connect("plain")).drop();
  await world.advance();
  expect(list.mock.calls.filter(([prefix]) => /^(will|fire)\//.test(prefix))).toEqual([]);
  expect(write).not.toHaveBeenCalled();
});

test("while nothing can be written a will reaches who is connected, and not again later", async () => {
  const world = await BrokerWorld.start();
  const watcher = await watch(world);
  const plug = await world.connect("plug", mortal);
  const mend = refuseWrites(world, "plug");
  plug.drop();
  await world.advance();
  expect(watcher.take().slice(1)).toEqual(once);
  mend();
  await world.advance(6000);
  expect([watcher.take(), await rows(world)]).toEqual([[], []]);
});

test("while nothing can be written a client is let in, and neither of its wills is lost", async () => {
  const world = await BrokerWorld.start();
  await world.connect("plug", mortal);
  await world.crash();
  const mend = refuseWrites(world, "plug");
  const plug = await world.connect("plug", mortal);
  await world.advance(takeoverWaitMs);
  expect(plug.take()).toEqual(["connack 0x00"]);
  mend();
  await world.advance(6000);
  await world.crash();
  expect(await heard(world)).toEqual([...once, ...once]);
});

test.each([
  ["is retained", { qos: 0, retain: true }],
  ["a durable session wants", { qos: 1, retain: false }],
] as const)("a will that %s outlasts a disk that is full for minutes", async (_, kind) => {
  const world = await BrokerWorld.start();
  const keeper = await world.connect("keeper", { properties: { sessionExpiryS: 3600 } });
  keeper.subscribe("state");
  const plug = await world.connect("plug", { will: { ...will, ...kind } });
  const recover = refuseWrites(world, "plug");
  plug.drop();
  await world.advance(120_000);
  recover();
  await world.advance(10_000);
  expect(keeper.take().slice(1)).toEqual([expect.stringContaining("publish state off")]);
  expect(await rows(world)).toEqual([]);
});

test.each([
  ["retains", { retain: true }],
  ["moves to a durable session", { topic: "kept/state" }],
])("so does one that a hook %s", async (_, change) => {
  const world = await BrokerWorld.start({ hooks: [{ authorizePublish: () => change }] });
  (await world.connect("keeper", { properties: { sessionExpiryS: 3600 } })).subscribe("kept/#");
  const watcher = await watch(world);
  const plug = await world.connect("plug", { will: { ...will, qos: 1 } });
  const recover = refuseWrites(world, "plug");
  plug.drop();
  await world.advance(120_000);
  recover();
  await world.advance(10_000);
  expect(watcher.take().slice(1)).toEqual([expect.stringContaining("state off")]);
  expect(await rows(world)).toEqual([]);
});

test("a will that has waited for room comes before a client that is back behind the room", async () => {
  const world = await BrokerWorld.start();
  const watcher = await watch(world);
  const gone = await world.connect("plug", { will: { ...mortal.will, retain: true } });
  const recover = refuseWrites(world, "plug");
  gone.drop();
  await world.advance(8000);
  recover();
  (await world.connect("plug")).publish("state", "on", { qos: 0, retain: true });
  await world.advance(10_000);
  expect(watcher.take().slice(1)).toEqual([...once, "publish state on q0"]);
  expect(await rows(world)).toEqual([]);
});

test("a will that a used quota holds back is kept, over a crash too", async () => {
  const world = await BrokerWorld.start();
  const plug = await world.connect("plug", { will: { ...mortal.will, qos: 1, retain: true } });
  world.store.refusal = storeErrors.quotaExceeded({ group: "default", quotaBytes: 1 });
  plug.drop();
  await world.advance(60_000);
  world.store.refusal = undefined;
  await world.crash();
  expect(await heard(world)).toEqual(["publish state off q1 #1"]);
});

test.each([0, 3600])(
  "a will whose topic is too long to be retained is dropped, not tried for ever (expiry %i)",
  async (sessionExpiryS) => {
    const world = await BrokerWorld.start();
    const long = { ...mortal.will, topic: "t".repeat(65_400), retain: true };
    (await world.connect("plug", { will: long, properties: { sessionExpiryS } })).drop();
    expect(await heard(world)).toEqual([]);
    expect(world.events("session.will_dropped")).toHaveLength(1);
  },
);

test("a mark that waits for room behind the grace does not keep its client out", async () => {
  const world = await BrokerWorld.start();
  await world.connect("plug", mortal);
  await world.crash();
  const shard = world.store.state("plug");
  const real = shard.write.bind(shard);
  const write = vi.spyOn(shard, "write").mockImplementation(() => undefined);
  await world.advance(restartGraceMs + 1000);
  const plug = await world.connect("plug");
  await world.advance(2 * takeoverWaitMs);
  expect(plug.take()).toEqual(["connack 0x00"]);
  const waiting = [...write.mock.calls];
  write.mockRestore();
  const watcher = await watch(world);
  for (const call of waiting) real(...call);
  await world.advance(6000);
  expect([watcher.take().slice(1), await rows(world)]).toEqual([once, []]);
});

test("a will that has waited for room does not wait for a pause of its client, who is back", async () => {
  const world = await BrokerWorld.start({ syncMs: 5 });
  const watcher = await watch(world);
  const gone = await world.connect("plug", { will: { ...mortal.will, retain: true } });
  world.store.refusal = storeErrors.quotaExceeded({ group: "default", quotaBytes: 1 });
  gone.drop();
  await world.advance();
  const plug = await world.connect("plug");
  world.store.recover();
  // Faster than the disk syncs: one of them is always under way.
  for (let id = 1; id <= 250; id++) {
    plug.publish("watts", "7", { id, retain: true });
    await world.advance(2);
  }
  expect(watcher.take()).toContain(once[0]);
});
