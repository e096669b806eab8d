// Wills whose topics lead to other databases than `messages`. On the real store.

import { expect, test, vi } from "vitest";
import { type LocalStore, storeErrors } from "../../../src/store/index.ts";
import { WriterTable } from "../../../src/store/writers.ts";
import { BrokerWorld } from "../../support/broker-world.ts";

test.each([
  ["will", "d/will"],
  ["d/will", "will"],
])("a will on %s that a hook moves to %s, in another database, goes out", async (from, topic) => {
  const world = await BrokerWorld.start({ hooks: [{ authorizePublish: () => ({ topic }) }] });
  const { operator } = world.store.inner as LocalStore;
  await world.clock.complete(operator.createDatabase({ name: "d", shards: 1, topics: ["d/#"] }));
  const watcher = await world.connect("watcher");
  watcher.subscribe("#");
  const will = {
    topic: from,
    payload: Buffer.of(1),
    qos: 1,
    retain: false,
    properties: {},
  } as const;
  const client = await world.connect("client", { will, properties: { sessionExpiryS: 60 } });
  watcher.take();
  client.drop();
  await world.advance(5_000);
  expect(watcher.take()).toEqual([expect.stringContaining(` ${topic} `)]);
  expect(world.events("session.will_failed")).toEqual([]);
});

const full = storeErrors.quotaExceeded({ group: "default", quotaBytes: 1 });

/** Connects with a retained will; what it returns loses the connection. */
async function connectToLose(
  world: BrokerWorld,
  topic: string,
  text: string,
): Promise<() => Promise<void>> {
  const will = { topic, payload: Buffer.from(text), qos: 1, retain: true, properties: {} } as const;
  const client = await world.connect("client", { will, properties: { sessionExpiryS: 600 } });
  return () => {
    client.drop();
    return world.advance();
  };
}

test("of two wills that a hook moves to one topic the later is the last word", async () => {
  const world = await BrokerWorld.start({ hooks: [{ authorizePublish: () => ({ topic: "w" }) }] });
  const loseFirst = await connectToLose(world, "a", "first");
  world.store.refusal = full;
  await loseFirst();
  await world.advance(20_000);
  const loseSecond = await connectToLose(world, "b", "second");
  world.store.refusal = undefined;
  await loseSecond();
  await world.advance(60_000);
  const watcher = (await world.connect("watcher")).subscribe("w");
  await world.advance();
  expect(watcher.take().at(-1)).toContain("publish w second");
});

test("a will whose topic has changed its database while it waited leaves no writer", async () => {
  const world = await BrokerWorld.start();
  const { operator } = world.store.inner as LocalStore;
  using opens = vi.spyOn(WriterTable.prototype, "applyOpen");
  const loseIt = await connectToLose(world, "d/will", "gone");
  world.store.refusal = full;
  await loseIt();
  await world.clock.complete(operator.createDatabase({ name: "d", shards: 1, topics: ["d/#"] }));
  world.store.refusal = undefined;
  await world.advance(60_000);
  const tables = opens.mock.contexts as WriterTable[];
  expect(tables.map((table) => table.states())).toEqual([[], []]);
});

test("a later will waits for an earlier one that a hook moves to its topic, and that fails again", async () => {
  const authorizePublish = (_: unknown, { topic }: { topic: string }) => {
    if (topic === "b") world.store.refusal = undefined;
    return { topic: "w" };
  };
  const world = await BrokerWorld.start({ hooks: [{ authorizePublish }] });
  const loseFirst = await connectToLose(world, "a", "first");
  world.store.refusal = full;
  await loseFirst();
  await world.advance(20_000);
  const loseSecond = await connectToLose(world, "b", "second");
  await loseSecond();
  await world.advance(60_000);
  const watcher = (await world.connect("watcher")).subscribe("w");
  await world.advance();
  expect(watcher.take().at(-1)).toContain("publish w second");
});

test("a will whose topic has changed its database comes before what its client says next", async () => {
  const world = await BrokerWorld.start();
  const { operator } = world.store.inner as LocalStore;
  const loseIt = await connectToLose(world, "d/state", "gone");
  world.store.refusal = full;
  await loseIt();
  await world.advance(20_000);
  await world.clock.complete(operator.createDatabase({ name: "d", shards: 1, topics: ["d/#"] }));
  world.store.refusal = undefined;
  const back = await world.connect("client", { properties: { sessionExpiryS: 600 } });
  back.publish("d/state", "back", { qos: 1, id: 1, retain: true });
  await world.advance(60_000);
  const watcher = (await world.connect("watcher")).subscribe("d/state");
  await world.advance();
  expect(watcher.take().at(-1)).toContain("publish d/state back");
});
