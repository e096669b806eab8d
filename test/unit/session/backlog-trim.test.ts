// `backlogMax`: the newest messages are kept at resume, the others are counted.

import { describe, expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import { timesFreeMax } from "../../../src/session/backlog-trim.ts";
import { encodeCursor } from "../../../src/session/core/records.ts";
import { TrimPlaces } from "../../../src/session/core/trim-places.ts";
import type { DurableSession } from "../../../src/session/durable.ts";
import { sessionKeys } from "../../../src/session/keys.ts";
import { Databases } from "../../../src/store/databases.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { LogShard } from "../../../src/store/log-shard.ts";
import { storeError } from "../../support/fake-store.ts";
import { World } from "../../support/session-world.ts";
import { append, appendRequest } from "../../support/store-calls.ts";

async function away(backlogMax: number, wake: "now" | "soon" = "now"): Promise<World> {
  return World.start({ settings: { backlogMax }, store: { wake } });
}

for (const wake of ["now", "soon"] as const) {
  describe(`a store that offers ${wake}`, () => {
    test("R79: of 128 messages the newest 4 come, over all shards, and 124 are counted", async () => {
      const world = await away(4, wake);
      const s = await world.client("s").connect();
      s.autoAck = true;
      await s.subscribe("t/#");
      await s.disconnect();
      for (let n = 1; n <= 128; n++) await world.publish(`p${n % 5}`, `t/${n % 3}`, `m${n}`);
      s.take();
      await s.connect();
      await world.advance(50);
      expect(
        s
          .take()
          .map((line) => line.split(" ").at(-1))
          .sort(),
      ).toEqual(["m125", "m126", "m127", "m128"].sort());
      expect(world.sessions.counters.backlogDropped).toBe(124);
      await s.disconnect();
      await s.connect();
      await world.advance(50);
      expect(s.take()).toEqual([]);
      expect(world.sessions.counters.backlogDropped).toBe(124);
    });

    test("a backlog at the limit is kept whole, and live messages are no backlog", async () => {
      const world = await away(4, wake);
      const s = await world.client("s").connect();
      await s.subscribe("t");
      for (let n = 1; n <= 10; n++) await world.publish("p", "t", `live${n}`);
      expect(s.take()).toHaveLength(11);
      for (let n = 1; n <= 10; n++) s.puback(n);
      await s.disconnect();
      for (let n = 1; n <= 4; n++) await world.publish("p", "t", `m${n}`);
      await s.connect();
      await world.advance(50);
      expect(s.take()).toHaveLength(4);
      expect(world.sessions.counters.backlogDropped).toBe(0);
    });
  });
}

test("what is expired and what No Local keeps back takes no place among the newest", async () => {
  const world = await away(2);
  const s = await world.client("s").connect();
  await s.subscribe("t", { noLocal: true });
  await s.disconnect();
  await world.publish("p", "t", "one");
  await world.publish("p", "t", "two");
  await world.publish("s", "t", "own");
  await world.publish("p", "t", "brief", { expiryS: 1 });
  await world.advance(2000);
  s.take();
  await s.connect();
  await world.advance(50);
  expect(s.take()).toEqual(["publish 1 q1 t one", "publish 2 q1 t two"]);
});

test.each([
  [false, ["mine"], 0],
  [true, [], 1],
])(
  "what rules deny takes no place, unless they may be stale: %s",
  async (isStale, got, dropped) => {
    const world = await away(2);
    const s = await world.client("s").connect();
    await s.subscribe("t/#");
    await s.disconnect();
    for (const word of ["mine", "secret", "secret"]) await world.publish("p", `t/${word}`, word);
    s.take();
    s.denied.add("t/secret");
    s.areRulesStale = isStale;
    await s.connect();
    await world.advance(50);
    expect(s.take().map((line) => line.split(" ").at(-1))).toEqual(got);
    expect(world.sessions.counters.backlogDropped).toBe(dropped);
  },
);

test.each(["a trim", "a purge"])(
  "what %s has passed never comes behind later ones",
  async (how) => {
    const world = await away(how === "a trim" ? 2 : Number.POSITIVE_INFINITY);
    const s = await world.client("s").connect();
    await s.subscribe("t");
    await s.disconnect();
    await world.publish("p", "t", "old");
    const later = async (): Promise<void> => {
      await world.publish("p", "t", "brief", { expiryS: 20 });
      await world.publish("p", "t", "new");
    };
    if (how === "a trim") await later();
    await s.connect({ hold: true });
    s.take();
    world.store.failWrites = storeError("STORE_DISK_FULL", "limit");
    if (how === "a purge") (s.session as DurableSession).skipBacklog().catch(() => undefined);
    s.session!.open();
    if (how === "a purge") await later();
    await world.advance(1000);
    const got = () => s.take().map((line) => line.split(" ").at(-1));
    expect(got()).toEqual([]);
    world.store.failWrites = undefined;
    await world.clock.runUntil(() => got().includes("new"));
    await world.crash();
    await world.advance(30_000);
    await s.connect();
    await world.advance(50);
    expect(got()).toEqual(["new"]);
  },
);

test("stored QoS 0 that may have been sent before a crash takes no place", async () => {
  const world = await World.start({ settings: { backlogMax: 2, storeQos0: true } });
  const s = await world.client("s").connect();
  await s.subscribe("t");
  s.room = 0;
  await world.publish("p", "t", "acked");
  const stored = { topic: "t", publisher: "p", qos: 0 } as const;
  for (let left = 3; left > 0; left--) {
    await world.clock.complete(append(world.anyStore, appendRequest("t", "doubt", stored)));
  }
  await world.crash();
  s.room = Number.POSITIVE_INFINITY;
  s.take();
  await s.connect();
  await world.advance(50);
  expect(s.take().map((line) => line.split(" ").at(-1))).toEqual(["acked"]);
});

test.each(["goes on", "crashes"])(
  "a purge drops the retained messages that a connected session is owed, which %s",
  async (how) => {
    const world = await away(Number.POSITIVE_INFINITY);
    for (let n = 1; n <= 9; n++) await world.publish("p", `r/${n}`, "r", { retain: true });
    const s = await world.client("s").connect({ receiveMaximum: 2 });
    await s.subscribe("r/#");
    await world.advance(2000);
    await world.clock.complete((s.session as DurableSession).skipBacklog());
    s.autoAck = true;
    if (how === "crashes") {
      await world.crash();
      s.take();
      await s.connect();
    } else for (const packetId of [1, 2]) s.puback(packetId);
    await world.advance(2000);
    expect(s.take().filter((line) => line.startsWith("publish"))).toHaveLength(2);
  },
);

test("a busy reader goes on right behind its purge", async () => {
  const world = await away(Number.POSITIVE_INFINITY);
  const s = await world.client("s").connect();
  await s.subscribe("t");
  await world.advance(2000);
  await world.clock.complete(
    Promise.all(Array.from({ length: 40 }, () => world.publishLater("p", "t", "m"))),
  );
  for (let packetId = 1; packetId < 40; packetId++) s.puback(packetId);
  s.take();
  await world.clock.complete((s.session as DurableSession).skipBacklog());
  await world.publish("p", "t", "next");
  await world.advance(10);
  expect(s.take()).toEqual(["publish 41 q1 t next"]);
});

test("a connection that ends during the pass drops nothing; the next one does", async () => {
  const world = await away(1, "soon");
  const s = await world.client("s").connect();
  await s.subscribe("t");
  await s.disconnect();
  for (let n = 1; n <= 5; n++) await world.publish("p", "t", `m${n}`);
  const connecting = s.connectLater();
  await world.clock.complete(connecting);
  await s.drop();
  s.take();
  await world.crash();
  await s.connect();
  await world.advance(50);
  expect(s.take().map((line) => line.split(" ").at(-1))).toEqual(["m5"]);
});

/** On the real store: `s` is away, and so many messages wait for it. */
async function withBacklog(backlogMax: number, count: number) {
  const world = await World.start({ settings: { backlogMax }, machineSeed: 1 });
  const s = await world.client("s").connect();
  await s.subscribe("t/#", { qos: 2 });
  await s.disconnect();
  s.take();
  const send = async (from: number, to: number, topic = "t/1"): Promise<void> => {
    for (let n = from; n <= to; n++) await world.publish("p", topic, `m${n}`);
  };
  await send(1, count);
  const got = async (): Promise<string[]> => {
    await world.advance(2_000);
    return s.take().flatMap((line) => line.match(/m\d+$/) ?? []);
  };
  const dropped = async () => {
    const found = await world.clock.complete(world.sessions.inspector.get("s"));
    return found?.dropped;
  };
  return { world, store: world.anyStore as LocalStore, s, send, got, dropped };
}

test("what retention took in front of the cut is told, once", async () => {
  const { world, store, s, send, got, dropped } = await withBacklog(2, 7);
  await world.clock.complete(store.rotate());
  await world.clock.complete(store.dropUntil(world.clock.wallUs()));
  await send(8, 12);
  await s.connect();
  expect(await got()).toEqual(["m11", "m12"]);
  expect(world.sessions.counters).toMatchObject({ missed: 7, backlogDropped: 3 });
  expect(await dropped()).toBe(10);
});

test("what is published behind the return is no backlog, however late the pass ends", async () => {
  const { world, s, send, got } = await withBacklog(2, 3);
  await s.connect({ hold: true });
  await s.subscribe("new");
  await send(4, 4, "new");
  await send(5, 7);
  s.session!.open();
  expect(await got()).toEqual(["m2", "m3", "m4", "m5", "m6", "m7"]);
  expect(world.sessions.counters.backlogDropped).toBe(1);
});

test("what is sent again behind a crash is not counted as dropped", async () => {
  const world = await World.start({ settings: { backlogMax: 1 }, machineSeed: 1 });
  const s = await world.client("s").connect();
  await s.subscribe("t", { qos: 2 });
  for (let n = 1; n <= 3; n++) await world.publish("p", "t", `m${n}`, { qos: 2 });
  await world.advance(100);
  // As a write that was cut in parts leaves it: the records are there, the cursor is not.
  const { cursor: key } = sessionKeys("s");
  const value = encodeCursor({ positions: new Map(), dropped: 0 });
  const cut = new Promise((done) => world.anyStore.state("s").write([{ key, value }], [], done));
  await world.clock.complete(cut);
  await world.crash();
  s.take();
  await s.connect();
  await world.advance(100);
  expect(s.take()).toHaveLength(3);
  expect(world.sessions.counters.backlogDropped).toBe(0);
});

/** `then` runs in the turn in which the pass has read all. */
async function atEndOfPass(world: World, then: () => void): Promise<void> {
  const subscribe = vi.spyOn(world.anyStore, "subscribe");
  await world.client("s").connect();
  await world.clock.runUntil(() => subscribe.mock.results[0]?.value.atTail === true);
  then();
}

test("a connection that ends with the pass counts nothing: the next one does", async () => {
  const { world, s, got } = await withBacklog(1, 5);
  await atEndOfPass(world, () => world.clients.at(-1)!.cutByBroker("shutdown"));
  await world.advance(100);
  await s.connect();
  expect(await got()).toEqual(["m5"]);
  expect(world.sessions.counters.backlogDropped).toBe(4);
});

test("a purge at the end of the pass is not undone by it", async () => {
  const { world, s, got } = await withBacklog(1, 5);
  await atEndOfPass(world, () => {
    void (world.clients.at(-1)!.session as DurableSession).skipBacklog();
  });
  await world.advance(2_000);
  await world.crash();
  await s.connect();
  expect(await got()).toEqual([]);
});

test.each([true, false])(
  "a database that is dropped under the pass does not hold it up; given up before: %s",
  async (isGivenUp) => {
    const { world, store, s, send, got, dropped } = await withBacklog(2, 0);
    const { clock, sessions } = world;
    const { operator } = store;
    await clock.complete(operator.createDatabase({ name: "d", shards: 1, topics: ["t/d"] }));
    await send(1, 5, "t/d");
    await send(6, 8);
    // Its slab is slow to answer.
    const { slabAfter } = LogShard.prototype;
    const slow = vi.spyOn(LogShard.prototype, "slabAfter");
    onTestFinished(() => slow.mockRestore());
    const shard = store.shardOf("t/d", "p");
    slow.mockImplementation(function (this: LogShard, positionUs) {
      if (this.number !== shard) return slabAfter.call(this, positionUs);
      return sleep(clock, 1_000).then(() => undefined);
    });
    await s.connect();
    await world.advance(10);
    const giveUp = async (shards: readonly number[]) => {
      if (isGivenUp) await sessions.inspector.giveUp(shards);
    };
    await clock.complete(operator.dropDatabase("d", { force: true, giveUp }));
    expect(await got()).toEqual(["m7", "m8"]);
    expect(await dropped()).toBe(6);
  },
);

test("a database that goes while it is read behind its last match holds up no pass", async () => {
  const { world, store, s, send, got } = await withBacklog(2, 0);
  const { clock } = world;
  const { operator } = store;
  await clock.complete(operator.createDatabase({ name: "d", shards: 1, topics: ["t/d", "u"] }));
  await send(1, 1, "t/d");
  await clock.complete(store.rotate("d"));
  await send(2, 2, "u");
  await send(3, 5);
  const { slabAfter } = LogShard.prototype;
  const slow = vi.spyOn(LogShard.prototype, "slabAfter");
  onTestFinished(() => slow.mockRestore());
  const shard = store.shardOf("t/d", "p");
  let asked = 0;
  slow.mockImplementation(function (this: LogShard, positionUs) {
    if (this.number !== shard || ++asked === 1) return slabAfter.call(this, positionUs);
    return sleep(clock, 1_000).then(() => undefined);
  });
  await s.connect();
  await world.advance(10);
  await clock.complete(operator.dropDatabase("d", { force: true, giveUp: async () => undefined }));
  expect(await got()).toEqual(["m4", "m5"]);
});

test("a database that goes while it is read holds up no look at a backlog", async () => {
  const { world, store, send } = await withBacklog(100, 0);
  const { clock, sessions } = world;
  const { operator } = store;
  await clock.complete(operator.createDatabase({ name: "d", shards: 2, topics: ["t/d"] }));
  await send(1, 2, "t/d");
  await send(3, 4);
  const { slabAfter } = LogShard.prototype;
  const slow = vi.spyOn(LogShard.prototype, "slabAfter");
  onTestFinished(() => slow.mockRestore());
  const shard = store.shardOf("t/d", "p");
  slow.mockImplementation(function (this: LogShard, positionUs) {
    if (this.number !== shard) return slabAfter.call(this, positionUs);
    return sleep(clock, 1_000).then(() => undefined);
  });
  const begunMs = clock.elapsedMs();
  const peeked = sessions.inspector.peek("s", { countMax: 9 });
  await world.advance(10);
  await clock.complete(operator.dropDatabase("d", { force: true }));
  const page = await clock.complete(peeked);
  expect(clock.elapsedMs() - begunMs).toBeLessThan(2_000);
  expect(page).toMatchObject({ messages: { length: 2 }, next: undefined });
});

test("a dropped database whose files are being closed holds up no look at a backlog", async () => {
  const { world, store } = await withBacklog(100, 0);
  const { clock, sessions } = world;
  const { operator } = store;
  await clock.complete(operator.createDatabase({ name: "d", shards: 1 }));
  const { release } = Databases.prototype;
  const slow = vi.spyOn(Databases.prototype, "release");
  onTestFinished(() => slow.mockRestore());
  slow.mockImplementation(function (this: Databases, database) {
    return sleep(clock, 1_000).then(() => release.call(this, database));
  });
  const dropped = operator.dropDatabase("d");
  await world.advance(500);
  const page = await clock.complete(sessions.inspector.peek("s", { countMax: 9 }));
  expect(page).toEqual({ messages: [], next: undefined });
  await clock.complete(dropped);
});

test("long passes run a few at a time, short ones wait for none, and who leaves makes room", async () => {
  const world = await World.start({ settings: { backlogMax: 1_000_000 }, machineSeed: 1 });
  const clients = ["a", "b", "c", "d", "e", "short"].map((name) => world.client(name));
  for (const client of clients) {
    await client.connect();
    await client.subscribe(client.clientId === "short" ? "t/0" : "t/#");
    await client.disconnect();
    client.take();
  }
  const count = timesFreeMax + 50;
  for (let n = 0; n < count; n++) await world.publish("p", `t/${n}`, "m");
  // The two places are taken.
  const take = vi.spyOn(TrimPlaces.prototype, "take");
  const leave = vi.spyOn(TrimPlaces.prototype, "leave").mockImplementation(() => undefined);
  onTestFinished(() => void vi.restoreAllMocks());
  for (const client of clients) {
    client.autoAck = true;
    await client.connect();
    await world.advance(500);
  }
  const got = () => clients.map((client) => client.peek().length);
  expect(got()).toEqual([count, count, 0, 0, 0, 1]);
  expect(world.sessions.counters.backlogPassesWaited).toBe(3);
  const [first] = leave.mock.calls[0] ?? [];
  leave.mockRestore();
  await clients[2]?.drop();
  (take.mock.contexts[0] as TrimPlaces).leave(first!);
  await world.advance(2_000);
  expect(got()).toEqual([count, count, 0, count, count, 1]);
});

test("a look at a backlog of large messages comes in pages of bounded bytes", async () => {
  const world = await World.start();
  const s = await world.client("s").connect();
  await s.subscribe("t");
  await s.disconnect();
  for (let n = 0; n < 5; n++) await world.publish("p", "t", "x".repeat(3 * 2 ** 20));
  const { inspector } = world.sessions;
  const first = await world.clock.complete(inspector.peek("s", { countMax: 100 }));
  const rest = await world.clock.complete(
    inspector.peek("s", { countMax: 100, after: first!.next! }),
  );
  expect([first?.messages.length, rest?.messages.length, rest?.next]).toEqual([3, 2, undefined]);
});
