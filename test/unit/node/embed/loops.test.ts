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
  return { world, store, inside, subscribe, loop, publish };
}

/** Topics under `d` go to a database of their own. */
async function startWithDatabase() {
  const started = await start();
  const { world } = started;
  const operator = () => (world.store.inner as LocalStore).operator;
  await world.clock.complete(operator().createDatabase({ name: "d", shards: 1, topics: ["d/#"] }));
  const giveUp = (shards: readonly number[]) => world.broker.sessions.inspector.giveUp(shards);
  const drop = () => world.clock.complete(operator().dropDatabase("d", { force: true, giveUp }));
  return { ...started, drop };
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
    const messages = await subscribe("a", { ...options, windowMax: 10 });
    const large = numbers(60).map((text) => text.padEnd(100_000));
    await publish("a", large, { qos: 0 });
    await publish("a", ["acked"]);
    expect(await loop(messages)).toEqual([...numbers(42), "acked"]);
    expect(messages.lostCount).toBe(18);
  });

  test("the buffer has room again for what was read", async () => {
    const { subscribe, loop, publish } = await start();
    const messages = await subscribe("a", { ...options, windowMax: 1 });
    for (const text of numbers(5)) {
      await publish("a", Array(2).fill(text.padEnd(1_000_000)), { qos: 0 });
      expect(messages.lostCount).toBe(0);
      await Promise.all([messages.next(), messages.next()]);
    }
    expect(await loop(messages)).toEqual([]);
  });

  test("a window of large ones fits", async () => {
    const { subscribe, loop, publish } = await start();
    const messages = await subscribe("a", options);
    await publish(
      "a",
      numbers(10).map((text) => text.padEnd(1_000_000)),
      { qos: 0 },
    );
    expect(await loop(messages)).toEqual(numbers(10));
  });

  test("one that keeps up gets all of the program's burst of large ones", async () => {
    const { subscribe, loop, inside } = await start();
    const messages = await subscribe("a", { ...options, windowMax: 1 });
    for (const text of numbers(20)) void inside.publish("a", text.padEnd(500_000), { qos: 0 });
    expect(await loop(messages)).toEqual(numbers(20));
  });

  test("retained messages beyond the buffer wait, and are not lost", async () => {
    const { subscribe, loop, publish } = await start();
    for (const text of numbers(60)) {
      await publish(`r/${text}`, [text.padEnd(100_000)], { qos: 0, retain: true });
    }
    const messages = await subscribe("r/#", { ...options, windowMax: 10 });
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

describe.each([1, 2] as const)("dropOtherFilters at QoS %i", (qos) => {
  test.each([0, 1000])("drops for good what had been on its way for %i ms", async (waitMs) => {
    const { world, subscribe, loop, publish } = await start();
    const { clock } = world;
    const unread = await subscribe(["old/#", "kept/#"], { name: "n", qos });
    await publish("old/retained", ["retained"], { qos, retain: true });
    await publish("kept/a", ["kept"], { qos });
    await publish("old/a", numbers(waitMs === 0 ? 20 : 150), { qos });
    if (waitMs > 0) await world.advance(waitMs);
    await clock.complete(unread.close());
    const dropping = subscribe(["kept/#", "new"], { name: "n", qos, dropOtherFilters: true });
    await clock.complete((await dropping).close());
    await publish("new", ["new"], { qos });
    expect(await loop(await subscribe("new", { name: "n", qos }))).toEqual(["kept", "new"]);
    expect(await loop(await subscribe("new", { name: "n", qos }))).toEqual([]);
  });

  test("takes nothing from a shared group", async () => {
    const { world, subscribe, loop, publish } = await start();
    await loop(await subscribe("$share/g/a", { name: "peer", qos }));
    const unread = await subscribe("$share/g/a", { name: "n", qos });
    await publish("a", numbers(5), { qos });
    await world.advance(1000);
    await world.clock.complete(unread.close());
    const own = await loop(await subscribe("b", { name: "n", qos, dropOtherFilters: true }));
    const peers = await loop(await subscribe("$share/g/a", { name: "peer", qos }));
    expect([...own, ...peers].toSorted()).toEqual(numbers(5));
  });
});

test.each([{}, { name: "n" }])("a loop at QoS 2 with %o gets all, also ahead", async (options) => {
  const { world, subscribe, loop, publish } = await start();
  const messages = await subscribe(["a", "$share/g/b"], { ...options, qos: 2 });
  await publish("a", numbers(10), { qos: 2 });
  const firsts = await world.clock.complete(Promise.all(numbers(3).map(() => messages.next())));
  expect(firsts.map(({ value }) => String(value?.payload))).toEqual(numbers(3));
  await publish("b", ["shared", "too"], { qos: 2 });
  expect(await loop(messages)).toEqual([...numbers(10).slice(3), "shared", "too"]);
});

test("a loop hears what a database took that was dropped while nobody looped", async () => {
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

describe("the report of a dropped database", () => {
  const options = { name: "n", windowMax: 1 };

  /** Its backlog of 20 has gone while nobody looped. */
  async function startBehindDrop() {
    const started = await startWithDatabase();
    const { subscribe, loop, publish, drop } = started;
    await loop(await subscribe(["d/#", "a"], options));
    await publish("d/a", numbers(20));
    await drop();
    await publish("a", numbers(2));
    return started;
  }

  async function lostBehindCrash(world: BrokerWorld): Promise<number> {
    await world.crash();
    const { clock, broker } = world;
    const inside = new InsideFace({ store: world.store.inner as LocalStore, clock, broker });
    return (await clock.complete(inside.subscribe("a", options))).lostCount;
  }

  test("comes again behind a crash, until the loop has acknowledged a message", async () => {
    const { world, subscribe } = await startBehindDrop();
    await world.clock.complete((await subscribe("a", options)).next());
    await world.advance(1000);
    expect(await lostBehindCrash(world)).toBe(20);
  });

  test("does not come again behind that", async () => {
    const { world, subscribe } = await startBehindDrop();
    const messages = await subscribe("a", options);
    await world.clock.complete(messages.next());
    messages.acknowledge();
    await world.advance(1000);
    expect(await lostBehindCrash(world)).toBe(0);
  });

  test("outlives a subscribe that fails", async () => {
    const { world, inside, subscribe } = await startBehindDrop();
    const abort = new AbortController();
    const failing = inside.subscribe("a", { ...options, signal: abort.signal });
    await world.advance(0);
    abort.abort(new Error("not now"));
    await expect(world.clock.complete(failing)).rejects.toThrow("not now");
    expect((await subscribe("a", options)).lostCount).toBe(20);
  });

  test("outlives a subscribe that the end of the broker overtakes", async () => {
    const { world, inside } = await startBehindDrop();
    const failing = inside.subscribe("a", options);
    await inside.close();
    await expect(world.clock.complete(failing)).rejects.toMatchObject({ code: "NODE_CLOSED" });
    expect(await lostBehindCrash(world)).toBe(20);
  });

  test("outlives a crash right behind the drop, where a loop was open", async () => {
    const { world, subscribe, publish, drop } = await startWithDatabase();
    await subscribe("d/#", options);
    await publish("d/a", numbers(20));
    await world.advance(1000);
    await drop();
    expect(await lostBehindCrash(world)).toBeGreaterThanOrEqual(19);
  });
});

describe("what its shared group loses", () => {
  test("is told to each loop that is a member, and to no other", async () => {
    const { subscribe, publish, drop } = await startWithDatabase();
    const join = (filter: string, name: string) => subscribe(filter, { name, windowMax: 1 });
    const loops = [await join("$share/g/d/#", "a"), await join("$share/g/d/#", "b")];
    loops.push(await join("$share/g/e", "c"));
    await publish("d/a", numbers(20));
    await drop();
    // A bound: two of them are in their hands.
    expect(loops.map(({ lostCount }) => lostCount)).toEqual([20, 20, 0]);
  });

  test("while nobody loops is told to the next loop, once, whatever clients come", async () => {
    const { world, subscribe, loop, publish, drop } = await startWithDatabase();
    await loop(await subscribe("$share/g/d/#", { name: "n" }));
    await publish("d/a", numbers(20));
    await drop();
    (await world.connect("client")).subscribe("$share/g/d/#");
    await world.advance();
    for (const lostCount of [20, 0]) {
      const messages = await subscribe("$share/g/d/#", { name: "n" });
      expect([await loop(messages), messages.lostCount]).toEqual([[], lostCount]);
    }
  });

  test.each(["crash", "restart"] as const)("also behind a %s, and then no more", async (end) => {
    const { world, subscribe, loop, publish, drop } = await startWithDatabase();
    await loop(await subscribe("$share/g/d/#", { name: "n" }));
    await publish("d/a", numbers(20));
    await drop();
    for (const lostCount of [20, 0]) {
      await world[end]();
      const { clock, broker } = world;
      const inside = new InsideFace({ store: world.store.inner as LocalStore, clock, broker });
      const messages = await clock.complete(inside.subscribe("$share/g/d/#", { name: "n" }));
      expect([await loop(messages), messages.lostCount]).toEqual([[], lostCount]);
      await world.advance(1000);
    }
  });

  test.each([{}, { name: "n" }])("outlives a subscribe with %o that fails", async (options) => {
    const { world, inside, subscribe, loop, publish, drop } = await startWithDatabase();
    await loop(await subscribe("$share/g/d/#", { name: "n" }));
    await publish("d/a", numbers(20));
    await drop();
    const abort = new AbortController();
    const failing = inside.subscribe("$share/g/d/#", { ...options, signal: abort.signal });
    abort.abort(new Error("not now"));
    await expect(world.clock.complete(failing)).rejects.toThrow("not now");
    expect((await subscribe("$share/g/d/#", options)).lostCount).toBe(20);
  });

  test.each([0, 1] as const)("for want of room at QoS %i is told", async (qos) => {
    const { subscribe, loop, publish } = await start({ sessions: { memoryQueueMax: 20 } });
    const messages = await subscribe("$share/g/a", { windowMax: 10 });
    const large = numbers(60).map((text) => text.padEnd(100_000));
    await publish("a", large, { qos });
    const texts = await loop(messages);
    expect(texts.length).toBeLessThan(60);
    expect(messages.lostCount).toBe(60 - texts.length);
  });
});

test.each(["$share/g/", "$share/g", "$share//a", "$share/+/a", "$share/#"])(
  "%s is refused, and leaves nothing",
  async (filter) => {
    const { world, inside } = await start();
    await expect(inside.subscribe(filter, { name: "n" })).rejects.toMatchObject({
      code: "TOPIC_FILTER_INVALID",
    });
    expect(
      await world.clock.complete(world.broker.sessions.inspector.get("$inside/by name/n")),
    ).toBeUndefined();
  },
);
