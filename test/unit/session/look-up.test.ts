// What is read of the store when a client connects, a deadline passes, or room is looked for.

import { expect, test, vi } from "vitest";
import { SeededRandom, sleep } from "../../../src/base/index.ts";
import { consumedFloors, owedReaders, type Will } from "../../../src/session/index.ts";
import { dueOfKey, sessionKeys } from "../../../src/session/keys.ts";
import { storeError } from "../../support/fake-store.ts";
import { World, will as willOf } from "../../support/session-world.ts";

/** Keys that are asked for and prefixes that are listed from now on, of sessions. */
function noteReads(world: World) {
  const reads = { keys: [] as string[], prefixes: [] as string[] };
  for (const shard of world.store.stateShards) {
    const { get, list } = shard;
    shard.get = (key) => {
      reads.keys.push(key);
      return get.call(shard, key);
    };
    shard.list = (prefix, options) => {
      reads.prefixes.push(prefix);
      return list.call(shard, prefix, options);
    };
  }
  return reads;
}

async function overwrite(world: World, key: string, value: Buffer | undefined): Promise<void> {
  world.store.state("s").write([{ key, value }], [], () => undefined);
  await world.advance(100);
}

test("nothing is read for a client that has no durable session", async () => {
  const world = await World.start();
  const reads = noteReads(world);
  await world.client("clean").connect({ expiryS: 0 });
  await world.client("new").connect();
  expect(reads).toEqual({ keys: [], prefixes: [] });
});

test("a session that left with nothing under way is read by its keys, with all its filters", async () => {
  const world = await World.start();
  const s = await world.client("s").connect();
  await s.subscribe("a");
  await s.subscribe("b", { qos: 0 });
  await s.subscribe("$share/g/c");
  await s.disconnect();
  await world.publish("p", "a", "m");
  const reads = noteReads(world);
  await s.connect();
  await world.advance(100);
  expect(reads.prefixes).toEqual([]);
  const filters = [...s.session!.subscriptions()].map(({ filter }) => filter);
  expect([s.sessionPresent, filters]).toEqual([true, ["$share/g/c", "a", "b"]]);
  expect(s.take().at(-1)).toMatch(/ a m$/);
});

test("many filters that are not in memory are listed, not read one by one", async () => {
  const world = await World.start();
  const s = await world.client("s").connect();
  for (let at = 0; at < 40; at++) await s.subscribe(`f/${at}`);
  await s.disconnect();
  const reads = noteReads(world);
  await s.connect();
  expect(reads.keys.filter((key) => key.startsWith("sub/"))).toEqual([]);
  expect(s.session?.subscriptionCount).toBe(40);
});

test("a session that left with a message in flight is listed, though it was bare before", async () => {
  const world = await World.start();
  const s = await world.client("s").connect();
  await s.subscribe("a");
  await s.disconnect();
  await s.connect();
  s.autoAck = false;
  await world.publish("p", "a", "m");
  await s.disconnect();
  s.take();
  await s.connect();
  await world.advance(100);
  expect(s.take().at(-1)).toMatch(/dup.* a m$/);
});

test("a quiet session is taken over by its keys, with its filters and its will", async () => {
  const world = await World.start();
  const watcher = await world.client("watcher").connect();
  await watcher.subscribe("w");
  const s = await world.client("s").connect({ will: willOf("w", "bye") });
  await s.subscribe("a");
  const reads = noteReads(world);
  const next = await world.client("s").connect();
  await world.advance(100);
  expect(reads.prefixes).toEqual([]);
  expect([...next.session!.subscriptions()].map(({ filter }) => filter)).toEqual(["a"]);
  expect(watcher.take().at(-1)).toMatch(/ w bye$/);
});

test("a session that is taken over with a message in flight is listed", async () => {
  const world = await World.start();
  const s = await world.client("s").connect();
  await s.subscribe("a");
  s.autoAck = false;
  await world.publish("p", "a", "m");
  const next = await world.client("s").connect();
  await world.advance(100);
  expect(next.take().at(-1)).toMatch(/dup.* a m$/);
});

test("an ack behind the last write of a session that is taken over leaves no row to a clean start", async () => {
  const world = await World.start();
  const s = await world.client("s").connect();
  await s.subscribe("a");
  s.autoAck = false;
  await world.publish("p", "a", "m");
  await world.advance(500);
  const shard = world.store.state("s");
  const { write } = shard;
  vi.spyOn(shard, "write").mockImplementationOnce((...all) => {
    write.apply(shard, all);
    s.puback(1);
  });
  await world.client("s").connect({ clean: true });
  expect(await world.clock.complete(shard.list("session/s/out/", { countMax: 9 }))).toEqual([]);
});

test("a session whose will waits is listed", async () => {
  const world = await World.start();
  const content = { version: 5, frame: Buffer.from("bye"), expiryOffset: 0 } as const;
  const will: Will = {
    topic: "w",
    qos: 1,
    retain: false,
    delayS: 60,
    messageExpiryS: undefined,
    ...content,
  };
  const s = await world.client("s").connect({ will });
  await s.drop();
  const reads = noteReads(world);
  await s.connect();
  expect(reads.prefixes).toContain("session/s/");
});

test("behind a start its own rows are listed, and its filters read by their keys", async () => {
  const world = await World.start();
  const s = await world.client("s").connect();
  await s.subscribe("a");
  await s.subscribe("b", { qos: 0 });
  await world.advance(200);
  await world.crash();
  const reads = noteReads(world);
  const again = await world.client("s").connect();
  expect(reads.prefixes).toEqual(["session/s/"]);
  expect([...again.session!.subscriptions()].map(({ filter }) => filter)).toEqual(["a", "b"]);
});

test("a session is resumed that damage has taken out of the table", async () => {
  const world = await World.start();
  await world.client("s").connect();
  await overwrite(world, "live/s", undefined);
  await world.crash();
  expect((await world.client("s").connect()).sessionPresent).toBe(true);
});

/** Enough for a survey of the claims. */
async function connectCrowd(world: World): Promise<void> {
  for (let n = 0; n < 150; n++) await world.client(`c${n}`).connect();
  await world.advance(100);
}

async function guardsOfNew(world: World, clientId: string) {
  const write = vi.spyOn(world.store.state(clientId), "write");
  await world.client(clientId).connect();
  return write.mock.calls.at(-1)![1].map(({ key }) => key);
}

test("behind a crowd of new sessions the claim of one more is not looked up", async () => {
  const world = await World.start();
  expect(await guardsOfNew(world, "first")).toEqual(["session/first/claim"]);
  await connectCrowd(world);
  expect(await guardsOfNew(world, "last")).toEqual([]);
});

test("a will that damage has left without its session is not the next one's", async () => {
  const world = await World.start();
  await overwrite(world, "session/s/will", Buffer.from("left"));
  await world.client("s").connect();
  const will = world.store.state("s").get("session/s/will");
  await world.advance(100);
  expect(await will).toBeUndefined();
});

test("behind such a crowd a session is still resumed that damage has taken out of the table", async () => {
  const world = await World.start();
  await world.client("s").connect();
  await overwrite(world, "live/s", undefined);
  await world.crash();
  await connectCrowd(world);
  expect((await world.client("s").connect()).sessionPresent).toBe(true);
});

test("where the claims cannot be listed each is looked up as before", async () => {
  const world = await World.start();
  vi.spyOn(world.store.stateShards.at(-1)!, "list").mockRejectedValue(new Error("rot"));
  await connectCrowd(world);
  expect(await guardsOfNew(world, "last")).toEqual(["session/last/claim"]);
});

test("behind a start that met a damaged row every client is looked for", async () => {
  const world = await World.start();
  await world.client("s").connect();
  await overwrite(world, "live/s", Buffer.from([1, 255, 255]));
  await world.crash();
  await world.client("s").connect({ clean: true, expiryS: 0 });
  expect(world.store.state("s").keys()).toEqual([]);
});

test.each([
  ["claim", ["session/s/claim"]],
  ["claim and end", ["session/s/claim", "session/s/closed"]],
  ["claim and deadline", ["session/s/claim", "due/"]],
])("a new session inherits nothing of one whose %s damage has taken", async (_, lost) => {
  const world = await World.start();
  const old = await world.client("s").connect();
  await old.subscribe("a");
  old.autoAck = false;
  await world.publish("p", "a", "m");
  await old.disconnect();
  for (const key of world.store.state("s").keys()) {
    if (lost.some((prefix) => key.startsWith(prefix))) await overwrite(world, key, undefined);
  }
  await world.crash();
  const s = await world.client("s").connect();
  expect(s.sessionPresent).toBe(false);
  await s.disconnect();
  await s.connect();
  await world.advance(100);
  expect([...s.session!.subscriptions()]).toEqual([]);
  expect(s.take().filter((line) => line.endsWith(" a m"))).toEqual([]);
  expect(world.sessions.counts().durable).toBe(1);
  await world.crash();
  expect(world.sessions.counts().durable).toBe(1);
});

test("a crash leaves all of a new session with a huge will, or nothing", async () => {
  const huge = willOf("w", "x".repeat(2 ** 20 + 1));
  for (let step = 0, isPresent = false; !isPresent; step++) {
    const world = await World.start({ machineSeed: 1 });
    void world.client("s").connectLater({ will: huge });
    let steps = 0;
    await world.clock.runUntil(() => steps++ >= step);
    await world.crash(1);
    const listed = world.anyStore.state("s").list("session/", { countMax: 10 });
    const rows = await world.clock.complete(listed);
    isPresent = (await world.client("s").connect()).sessionPresent;
    expect([world.logged, rows.length]).toEqual([[], isPresent ? 4 : 0]);
  }
});

test("a session expires, and a will goes out, without a listing of their rows", async () => {
  const world = await World.start();
  const s = await world.client("s").connect({ expiryS: 1 });
  await s.subscribe("a");
  const t = await world.client("t").connect({ expiryS: 0, will: willOf("w", "bye") });
  await world.advance(60_000);
  const reads = noteReads(world);
  await s.disconnect();
  await t.drop();
  await world.advance(2000);
  expect([world.sessions.counts().durable, world.wills]).toEqual([0, ["t w bye"]]);
  expect(new Set(reads.prefixes)).toEqual(new Set(["due/"]));
});

test("a sweep begins behind the deadlines that are gone, and still finds an earlier one", async () => {
  const world = await World.start();
  await world.advance(60_000);
  const shard = world.store.state("s");
  const list = vi.spyOn(shard, "list");
  const expire = async (): Promise<number> => {
    await (await world.client("s").connect({ expiryS: 1 })).disconnect();
    await world.advance(2000);
    return dueOfKey(list.mock.calls.findLast(([prefix]) => prefix === "due/")![1].afterKey!);
  };
  await expire();
  const goneUs = world.clock.wallUs();
  await expire();
  expect(await expire()).toBeGreaterThan(goneUs);
  await overwrite(world, sessionKeys("s").due(0), Buffer.of(0));
  expect(await expire()).toBe(0);
  expect(await world.clock.complete(shard.list("due/", { countMax: 1 }))).toEqual([]);
});

test.each([1, 2, 3, 4])("who is owed is the same, from few rows or all: seed %i", async (seed) => {
  const random = new SeededRandom(seed);
  const world = await World.start({ machineSeed: seed });
  const clients = Array.from({ length: 16 }, (_, n) => world.client(`s/${n}`));
  for (const client of clients) {
    await (await client.connect()).subscribe(client.clientId);
    await client.disconnect();
  }
  const active = clients.slice(0, 4);
  for (let step = 0; step < 60; step++) {
    const client = random.pick(active);
    client.autoAck = random.chance(0.6);
    const expiry = random.chance(0.3) ? { expiryS: 1 } : {};
    if (random.chance(0.05)) await world.crash();
    else if (random.chance(0.4)) await world.publish(`p${step}`, client.clientId, "m", expiry);
    else await (client.connected ? client.drop() : client.connect());
    await world.advance(1500);
    const { anyStore: store, sessions, clock } = world;
    const some = store.logShards.filter(() => random.chance(0.5));
    const ask = async (known?: typeof sessions) => [
      await consumedFloors(store, known),
      (await owedReaders(store, some, undefined, known)).sessions,
    ];
    const list = vi.spyOn(store.stateShards[0]!, "list");
    const ofFew = await clock.complete(ask(sessions));
    expect(list.mock.calls.map(([prefix]) => prefix)).not.toContain("session/");
    list.mockRestore();
    expect(ofFew, `step ${step}`).toEqual(await clock.complete(ask()));
  }
});

test.each(["listing", "write"])("a deadline whose %s has failed is met again", async (what) => {
  const world = await World.start();
  await (await world.client("s").connect({ expiryS: 60 })).disconnect();
  await world.advance(50_000);
  const failure = storeError("STORE_DISK_FULL", "retry");
  const list = vi.spyOn(world.store.state("s"), "list");
  if (what === "write") world.store.failWrites = failure;
  else list.mockRejectedValue(failure);
  await world.advance(30_000);
  expect(world.sessions.counts().durable).toBe(1);
  world.store.failWrites = undefined;
  list.mockRestore();
  await world.advance(10_000);
  expect(world.sessions.counts().durable).toBe(0);
});

test("what a group hands to a member while floors are looked for stays owed", async () => {
  const world = await World.start({ machineSeed: 1 });
  const s = await world.client("s").connect();
  await s.subscribe("$share/g/t", { qos: 2 });
  await s.disconnect();
  await world.publish("p", "t", "m", { qos: 2 });
  const { anyStore: store, sessions, clock } = world;
  const listMaybeOwed = async (shards: readonly number[]) => {
    const clientIds = await sessions.listMaybeOwed(shards);
    await s.connectLater();
    await sleep(clock, 3000);
    return clientIds;
  };
  expect(await clock.complete(consumedFloors(store, { listMaybeOwed }))).not.toEqual(store.tail());
  expect(s.take()).toContain("publish 1 q2 t m");
});
