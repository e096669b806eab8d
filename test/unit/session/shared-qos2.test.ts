// QoS 2 through a durable group waits for two flushes a message: what goes on meanwhile.

import { describe, expect, test } from "vitest";
import type { SessionSettings, Subscription } from "../../../src/session/index.ts";
import { storeError } from "../../support/fake-store.ts";
import { type ConnectOptions, type TestClient, World } from "../../support/session-world.ts";

const shared = "$share/g/t/#";

async function member(
  world: World,
  clientId: string,
  options: ConnectOptions & { qos?: 0 | 1 | 2; subscription?: Partial<Subscription> } = {},
): Promise<TestClient> {
  const { qos = 1, subscription, ...connect } = options;
  const client = await world.client(clientId).connect(connect);
  client.autoAck = true;
  await client.subscribe(shared, { qos, ...subscription });
  expect(client.take()).toEqual([`suback ${qos}`]);
  return client;
}

async function publish(world: World, count: number, options: { qos?: 0 | 1 | 2 } = {}) {
  for (let n = 1; n <= count; n++) await world.publish("p", "t/x", `m${n}`, options);
  await world.advance(100);
}

/** Payloads received, without packet ids and flags. */
function payloads(client: TestClient): string[] {
  return client
    .take()
    .filter((line) => line.startsWith("publish"))
    .map((line) => line.split(" ").at(-1)!);
}

function names(count: number): string[] {
  return Array.from({ length: count }, (_, n) => `m${n + 1}`);
}

describe.each([0, 3600])("QoS 2 of a durable group to a member with expiry %i", (expiryS) => {
  const commitMs = 5;

  /** The group is durable by a member that is away. */
  async function start(settings: Partial<SessionSettings> = {}): Promise<World> {
    const world = await World.start({ store: { commitMs }, settings });
    await (await member(world, "away", { qos: 2 })).drop();
    return world;
  }

  function publishLater(world: World, topic: string, all: readonly string[]): Promise<unknown> {
    return Promise.all(all.map((each) => world.publishLater("p", topic, each, { qos: 2 })));
  }

  test("a window of messages shares its flushes, in order", async () => {
    const world = await start();
    const a = await member(world, "a", { expiryS, qos: 2, receiveMaximum: 100 });
    await world.clock.complete(publishLater(world, "t/x", names(300)));
    await world.advance(30 * commitMs);
    expect(payloads(a)).toEqual(names(300));
  });

  test("a topic stays with its member while that waits for a flush", async () => {
    const world = await start({ sharedStrategy: "hash_topic" });
    const a = await member(world, "a", { expiryS, qos: 2 });
    const b = await member(world, "b", { expiryS, qos: 2 });
    await world.clock.complete(publishLater(world, "t/x", names(20)));
    await world.advance(1000);
    expect([payloads(a).length, payloads(b).length].sort()).toEqual([0, 20]);
  });

  test("a steady flow does not keep the member's own messages back", async () => {
    const world = await start();
    await world.publish("p", "own/kept", "retained", { retain: true });
    const a = await member(world, "a", { expiryS, qos: 2, receiveMaximum: 50 });
    const published: Array<Promise<unknown>> = [];
    for (let step = 0; step < 100; step++) {
      published.push(publishLater(world, "t/x", [`shared${step}`]));
      if (step === 10) published.push(a.subscribeLater("own/#"));
      if (step === 30) published.push(publishLater(world, "own/x", names(60)));
      await world.advance(commitMs / 2);
    }
    expect(payloads(a)).toEqual(expect.arrayContaining(["retained", ...names(60)]));
    await world.clock.complete(Promise.all(published));
  });

  test("a member whose connection is full is dealt no more", async () => {
    const world = await start();
    const a = await member(world, "a", { expiryS, qos: 2 });
    a.room = 0;
    await publish(world, 1, { qos: 2 });
    const b = await member(world, "b", { expiryS, qos: 2 });
    await publish(world, 4, { qos: 2 });
    expect(payloads(b)).toEqual(names(4));
  });

  test("what it has taken comes, wherever the group stops being durable", async () => {
    for (let step = 0; step < 12; step++) {
      const world = await World.start({ store: { commitMs } });
      const other = await member(world, "other", { qos: 2, expiryS: expiryS === 0 ? 3600 : 0 });
      const a = await member(world, "a", { expiryS, qos: 2 });
      const leaving = expiryS === 0 ? other : a;
      const steps: Array<Promise<unknown>> = [];
      for (let n = 0; n < 12; n++) {
        steps.push(publishLater(world, "t/x", [`m${n}`]));
        if (n === step) steps.push(leaving.session!.unsubscribe([shared]));
        await world.advance(commitMs / 2);
      }
      await world.clock.complete(Promise.all(steps));
      await world.advance(1000);
      expect([step, new Set([...payloads(a), ...payloads(other)]).size]).toEqual([step, 12]);
    }
  });
});

test("QoS 2 from before a group was durable does not stop it when only durable members are left", async () => {
  const world = await World.start();
  const live = await member(world, "live", { expiryS: 0, qos: 2, receiveMaximum: 1 });
  live.autoAck = false;
  await publish(world, 2, { qos: 2 });
  const durable = await member(world, "durable", { qos: 2 });
  await world.publish("p", "t/x", "later", { qos: 2 });
  await world.advance(1000);
  expect(durable.take()).toEqual([]);
  await live.drop();
  await world.advance(1000);
  expect(durable.take()).toEqual(["publish 1 q1 t/x m2", "publish 2 q2 t/x later", "pubrel 2"]);
});

test("a session that ends while it binds a message holds up no other member", async () => {
  for (let afterMs = 0; afterMs < 20; afterMs += 2) {
    const world = await World.start({ store: { commitMs: 5 } });
    const a = await member(world, "a", { qos: 2 });
    const b = await member(world, "b", { qos: 2 });
    await world.publish("p", "t/x", "m1", { qos: 2 });
    await world.advance(afterMs);
    await a.drop(0);
    await world.advance(1000);
    await world.publish("p", "t/x", "later", { qos: 2 });
    await world.advance(1000);
    expect([afterMs, payloads(b).at(-1)]).toEqual([afterMs, "later"]);
  }
});

test("what a member could not write before it left comes once when it is back", async () => {
  for (let afterMs = 0; afterMs < 10; afterMs++) {
    const world = await World.start({ store: { commitMs: 5 } });
    const a = await member(world, "a", { qos: 2 });
    a.room = 0;
    await world.publish("p", "t/x", "m1", { qos: 2 });
    await world.advance(afterMs);
    world.store.failWrites = storeError("STORE_DISK_FULL", "retry");
    await world.advance(20);
    await a.drop();
    world.store.failWrites = undefined;
    a.room = 10;
    await a.connect();
    await world.advance(10_000);
    expect([afterMs, payloads(a)]).toEqual([afterMs, ["m1"]]);
  }
});

test("what another member got in its place right before a crash comes again with DUP", async () => {
  const again: boolean[] = [];
  for (let afterMs = 0; afterMs < 20; afterMs++) {
    const world = await World.start({ store: { commitMs: 5 } });
    const a = await member(world, "a", { qos: 2 });
    const b = await member(world, "b", { qos: 1 });
    b.autoAck = false;
    await world.publish("p", "t/x", "m1", { qos: 2 });
    await world.advance(afterMs);
    await a.drop();
    if (payloads(b).length === 0) continue;
    await world.crash();
    b.onPublish = (_, { dup }) => again.push(dup);
    await b.connect();
    await world.advance(1000);
  }
  expect(new Set(again)).toEqual(new Set([true]));
});

test("a start forgets in a few syncs what many members of many groups had bound", async () => {
  const commitMs = 5;
  const world = await World.start({ store: { commitMs } });
  const clients: TestClient[] = [];
  for (const name of names(10)) {
    const client = await world.client(name).connect();
    for (const group of names(10)) await client.subscribe(`$share/${group}/t`, { qos: 2 });
    clients.push(client);
  }
  const stored = () => world.store.stateShards.flatMap((shard) => shard.keys());
  const count = (pattern: RegExp) => stored().filter((key) => pattern.test(key)).length;
  for (const payload of names(10)) void world.publishLater("p", "t", payload, { qos: 2 });
  await world.clock.runUntil(() => count(/^s.*\/out\//) >= 10);
  expect(count(/^g.*\/out\//)).toBe(100);
  const beforeMs = world.clock.elapsedMs();
  await world.crash();
  expect(world.clock.elapsedMs() - beforeMs).toBeLessThan(10 * commitMs);
  for (const client of clients) {
    client.take();
    client.autoAck = true;
    await client.connect();
  }
  await world.advance(2_000);
  expect(clients.flatMap(payloads)).toHaveLength(100);
});
