// A client that writes, leaves and is back at once under its id, as one-shot publishers are.

import { afterEach, describe, expect, test, vi } from "vitest";
import { SimProcessClock } from "../../../src/base/index.ts";
import { AuthChain, type AuthMethod } from "../../../src/broker/index.ts";
import type { Packet } from "../../../src/mqtt/index.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { connecting, publishing } from "../../support/raw-mqtt.ts";

const goodbye: Packet = { type: "disconnect", reasonCode: 0, properties: {} };
const will = {
  ...({ topic: "own/will", qos: 0, retain: false } as const),
  ...{ payload: Buffer.from("will"), properties: {} },
};
const inMemory = connecting("sensor", { cleanStart: true, will });
const durable = connecting("sensor", { will, properties: { sessionExpiryS: 60 } });
const numbers = (count: number): string[] => Array.from({ length: count }, (_, n) => `${n + 1}`);

afterEach(() => void vi.restoreAllMocks());

/** Each turn takes a millisecond: the network has its word between two. */
async function start(options: BrokerWorldOptions = {}) {
  const world = await BrokerWorld.start({ isWhole: true, ...options });
  const watcher = await world.connect("watcher");
  watcher.subscribe("own/#", { qos: 0 });
  await world.advance();
  vi.spyOn(SimProcessClock.prototype, "soon").mockImplementation(
    (task) => void world.clock.schedule(1, task),
  );
  const heard = (): string[] =>
    watcher.packets.flatMap((one) => (one.type === "publish" ? [`${one.payload}`.trim()] : []));
  return { world, heard };
}

describe.each([
  ["in memory", inMemory],
  ["durable", durable],
])("a session %s", (_, hello) => {
  describe.each([0, 1, 2] as const)("at QoS %i", (qos) => {
    test.each([
      ["with it", 0],
      ["a moment later", 0.3],
    ])("what follows a CONNECT %s is not lost to the next CONNECT", async (_, gapMs) => {
      const { world, heard } = await start();
      const clients = [];
      for (const text of numbers(5)) clients.push({ text, client: await world.dial() });
      for (const { text, client } of clients) {
        client.say(hello);
        if (gapMs > 0) await world.advance(gapMs);
        client.say(publishing("own/value", text, { qos, id: qos * Number(text) }), goodbye);
        client.transport.end();
        await world.advance(0.3);
      }
      await world.advance(1000);
      expect(heard()).toEqual(numbers(5));
    });
  });

  test.each([
    ["a megabyte", numbers(50).map((n) => publishing("own/v", n.padEnd(20_000), { qos: 0 }))],
    ["breaks", numbers(5000).map((n) => publishing("own/v", n, { qos: 0, retain: true }))],
  ])("messages and DISCONNECT behind %s are read before the takeover", async (_, burst) => {
    const { world, heard } = await start();
    const [first, second] = [await world.dial(), await world.dial()];
    first.say(hello);
    await world.advance();
    first.say(...burst, goodbye).transport.end();
    await world.advance(0.3);
    second.say(hello);
    await world.advance(2000);
    expect(heard()).toEqual(numbers(burst.length));
    expect([second.take()[0]?.slice(0, 12), second.isClosed]).toEqual(["connack 0x00", false]);
    expect(world.broker.counters.takeoversUnread).toBe(0);
  });
});

test("a takeover waits a second at most for what is unread, and counts that it drops it", async () => {
  const { world } = await start({ limits: { messagesPerS: 10 } });
  const first = await world.connect("sensor", inMemory);
  first.say(...numbers(100).map((n) => publishing("own/v", n.padEnd(1000), { qos: 0 })));
  await world.advance();
  const second = await world.connect("sensor", inMemory);
  await world.advance(900);
  expect([first.isClosed, second.take()]).toEqual([false, []]);
  await world.advance(200);
  expect([first.isClosed, second.take()]).toEqual([true, ["connack 0x00"]]);
  expect(world.broker.counters.takeoversUnread).toBe(1);
});

test("it does not wait for a connection that goes on talking and is read as it does", async () => {
  const { world } = await start();
  const first = await world.connect("sensor", inMemory);
  const second = await world.dial();
  second.say(inMemory);
  for (let turns = 0; turns < 40; turns++) {
    first.publish("own/v", "x", { qos: 0 });
    await world.advance(1);
  }
  expect([first.isClosed, second.take()]).toEqual([true, ["connack 0x00"]]);
});

describe("a CONNECT that is refused", () => {
  const trusting: AuthMethod = {
    name: "trusting",
    authenticate: ({ userName: user }) => ({
      kind: "allow",
      identity: { user, method: "trusting" },
    }),
  };

  /** A rate holds its messages back for minutes. */
  async function startHeld(options: BrokerWorldOptions = {}) {
    const auth = new AuthChain([trusting]);
    const { world, heard } = await start({ auth, limits: { messagesPerS: 10 }, ...options });
    const held = await world.connect("sensor", { ...durable, userName: "owner" });
    held.say(...numbers(1000).map((n) => publishing("other", n.padEnd(1000), { qos: 0 })));
    await world.advance();
    return { world, heard, held };
  }

  test("as another user's holds nobody up, and is no takeover", async () => {
    const { world } = await startHeld();
    const strangers = [];
    for (const _ of numbers(20)) {
      strangers.push((await world.dial()).connect("sensor", { userName: "stranger" }));
    }
    await world.advance();
    const owner = await world.connect("sensor", { ...durable, userName: "owner" });
    await world.advance(1100);
    expect(owner.take()).toEqual(["connack 0x00 present"]);
    expect(new Set(strangers.flatMap((one) => one.take()))).toEqual(new Set(["connack 0x87"]));
    expect(world.broker.counters.takeoversUnread).toBe(1);
  });

  test("as late takes nothing over when its wait ends", async () => {
    const { world, heard, held } = await startHeld({ settings: { connectWaitMs: 500 } });
    const late = [];
    for (const _ of numbers(3)) {
      late.push(await world.connect("sensor", { ...inMemory, userName: "owner" }));
    }
    await world.advance(5000);
    expect(late.flatMap((one) => one.take())).toEqual(Array(3).fill("connack 0x88"));
    expect([held.isClosed, heard()]).toEqual([false, []]);
    expect(world.broker.counters.takeoversUnread).toBe(0);
  });

  test("by a stop discards no session", async () => {
    const { world } = await startHeld({ settings: { closeBatchMax: 3 } });
    const refused = await world.connect("sensor", { ...inMemory, userName: "owner" });
    await world.connect("of the next batch");
    await world.restart();
    expect(refused.take()).toEqual(["connack 0x88"]);
    const owner = await world.connect("sensor", { ...durable, userName: "owner" });
    expect(owner.take()).toEqual(["connack 0x00 present"]);
  });
});

test("a clean start does not wait for a connection with a will that publishes on and on", async () => {
  const world = await BrokerWorld.start({ isWhole: true, syncMs: 5 });
  const watcher = await world.connect("watcher", { properties: { sessionExpiryS: 60 } });
  watcher.autoAck = true;
  watcher.subscribe("own/#");
  const first = await world.dial();
  first.say({ ...durable, will: { ...will, qos: 1 } });
  await world.advance();
  const second = await world.dial();
  // Faster than the disk syncs: one of them is always under way.
  for (let id = 1; id <= 100; id++) {
    first.publish("own/value", `${id}`, { id });
    if (id === 10) second.say({ ...durable, cleanStart: true });
    await world.advance(2);
  }
  expect([second.take(), first.isClosed]).toEqual([["connack 0x00"], true]);
  expect(watcher.lines.at(-1)).toMatch("publish own/will");
});
