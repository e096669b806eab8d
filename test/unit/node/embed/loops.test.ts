// What a loop of the program gets, and what it is told of the rest.

import { describe, expect, test } from "vitest";
import { InsideFace } from "../../../../src/node/embed/inside.ts";
import type { InsideSubscription } from "../../../../src/node/index.ts";
import type { LocalStore } from "../../../../src/store/index.ts";
import { BrokerWorld } from "../../../support/broker-world.ts";
import { publishing } from "../../../support/raw-mqtt.ts";

async function start(options: Parameters<typeof BrokerWorld.start>[0] = {}) {
  const world = await BrokerWorld.start({ shards: 1, ...options });
  const { clock, broker } = world;
  const store = world.store.inner as LocalStore;
  const inside = new InsideFace({ store, clock, broker });
  const subscribe: InsideFace["subscribe"] = (...args) => clock.complete(inside.subscribe(...args));
  /** All that comes within a second. */
  const loop = async (messages: InsideSubscription): Promise<string[]> => {
    const texts: string[] = [];
    const read = async (): Promise<void> => {
      for await (const { payload } of messages) texts.push(payload.toString().trim());
    };
    const reading = read();
    await world.advance(1000);
    await clock.complete(Promise.all([messages.close(), reading]));
    return texts;
  };
  const publish = (topic: string, texts: string[], options = {}) =>
    clock.complete(Promise.all(texts.map((text) => inside.publish(topic, text, options))));
  return { world, store, subscribe, loop, publish };
}

const numbers = (count: number): string[] => Array.from({ length: count }, (_, at) => `${at}`);

describe.each([{}, { name: "n" }])("QoS 0 for a loop with %o", (options) => {
  test("a burst beyond the window comes whole", async () => {
    const { world, subscribe, loop } = await start();
    const messages = await subscribe("a", options);
    const publisher = await world.connect("p");
    publisher.say(...numbers(1000).map((text) => publishing("a", text, { qos: 0 })));
    await world.advance();
    expect(await loop(messages)).toEqual(numbers(1000));
    expect(messages.lostCount).toBe(0);
  });

  test("what finds the buffer full is counted, and QoS 1 still comes", async () => {
    const { subscribe, loop, publish } = await start();
    const messages = await subscribe("a", options);
    const large = numbers(60).map((text) => text.padEnd(100_000));
    await publish("a", large, { qos: 0 });
    await publish("a", ["acked"]);
    expect(await loop(messages)).toEqual([...numbers(42), "acked"]);
    expect(messages.lostCount).toBe(18);
  });

  test("the buffer has room again for what was read", async () => {
    const { subscribe, loop, publish } = await start();
    const messages = await subscribe("a", options);
    for (const text of numbers(10)) {
      await publish("a", [text.padEnd(1_000_000)], { qos: 0 });
      await messages.next();
    }
    expect([await loop(messages), messages.lostCount]).toEqual([[], 0]);
  });

  test("retained messages beyond the buffer wait, and are not lost", async () => {
    const { subscribe, loop, publish } = await start();
    for (const text of numbers(60)) {
      await publish(`r/${text}`, [text.padEnd(100_000)], { qos: 0, retain: true });
    }
    const messages = await subscribe("r/#", options);
    await publish("other", ["time passes"]);
    expect((await loop(messages)).toSorted()).toEqual(numbers(60).toSorted());
    expect(messages.lostCount).toBe(0);
  });
});

test("stored QoS 0 leaves the store a window at a time: a loop that ends loses no more", async () => {
  const { world, subscribe, loop, publish } = await start({
    sessions: { storeQos0: true },
    settings: { storeQos0: true },
  });
  const options = { name: "n", windowMax: 10 };
  await world.clock.complete((await subscribe("a", options)).close());
  await publish("a", numbers(500), { qos: 0 });
  const unread = await subscribe("a", options);
  await world.advance(1000);
  await world.clock.complete(unread.close());
  expect(await loop(await subscribe("a", options))).toEqual(numbers(500).slice(10));
});

test.each([1, 2] as const)("dropOtherFilters drops what was on its way at QoS %i", async (qos) => {
  const { world, subscribe, loop, publish } = await start();
  const unread = await subscribe(["old/#", "kept/#"], { name: "n", qos });
  await publish("kept/a", ["kept"], { qos });
  await publish("old/a", numbers(150), { qos });
  await world.advance(1000);
  await world.clock.complete(unread.close());
  const messages = await subscribe(["kept/#", "new"], { name: "n", qos, dropOtherFilters: true });
  await publish("new", ["new"], { qos });
  expect(await loop(messages)).toEqual(["kept", "new"]);
  expect(await loop(await subscribe("new", { name: "n", qos }))).toEqual([]);
});

test("a loop hears once what a database took that was dropped while nobody looped", async () => {
  const { world, store, subscribe, loop, publish } = await start();
  const { clock } = world;
  const { inspector } = world.broker.sessions;
  await clock.complete(store.operator.createDatabase({ name: "d", shards: 1, topics: ["d/#"] }));
  await loop(await subscribe("d/#", { name: "n" }));
  await publish("d/a", numbers(20));
  const giveUp = (shards: readonly number[]) => inspector.giveUp(shards);
  await clock.complete(store.operator.dropDatabase("d", { force: true, giveUp }));
  await clock.complete(store.operator.createDatabase({ name: "e", shards: 1, topics: ["e/#"] }));
  for (const lostCount of [20, 0]) {
    const messages = await subscribe("d/#", { name: "n" });
    expect([await loop(messages), messages.lostCount]).toEqual([[], lostCount]);
  }
});
