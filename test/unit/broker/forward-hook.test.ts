// What `authorizeForward` makes of a delivery, where that meets a client's limits and a reconnect.

import { describe, expect, test } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import type { ForwardChange } from "../../../src/broker/index.ts";
import type { SessionRegistry } from "../../../src/session/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";

const large = { payload: Buffer.alloc(200) };
const small = { properties: { sessionExpiryS: 600, maximumPacketSize: 100, receiveMaximum: 1 } };

describe.each([
  ["at once", <T>(answer: T) => answer],
  ["later", <T>(answer: T) => Promise.resolve(answer)],
])("a hook that answers %s", (_how, answer) => {
  function start(decide: (text: string) => boolean | ForwardChange) {
    return BrokerWorld.start({
      isWhole: true,
      hooks: [{ authorizeForward: (_client, { payload }) => answer(decide(`${payload}`)) }],
    });
  }

  test.each(["a", "$share/g/a"])(
    "what it makes too large for a client of %s is left out, and the next one comes",
    async (filter) => {
      const world = await start((text) =>
        text === "grows" ? large : { payload: Buffer.from("b") },
      );
      const s = await world.connect("s", small);
      s.subscribe(filter, { qos: 2 });
      await world.advance();
      s.take();
      const p = await world.connect("p");
      p.publish("a", "grows", { qos: 1, id: 1 }).publish("a", "grows", { qos: 2, id: 2 });
      p.publish("a", "stays", { qos: 2, id: 3 });
      await world.advance(500);
      expect(s.take()).toEqual([expect.stringMatching(/^publish a b q2 /)]);
    },
  );

  test("what it has changed waits for a full socket, and comes changed, once and in order", async () => {
    const world = await start((text) => ({ payload: Buffer.alloc(400_000 + Number(text)) }));
    const s = await world.connect("s", { properties: { sessionExpiryS: 600 } });
    s.subscribe("a", { qos: 1 });
    await world.advance();
    s.take();
    s.autoAck = true;
    s.transport.pause();
    const p = await world.connect("p");
    const ids = Array.from({ length: 12 }, (_, at) => at + 1);
    for (const id of ids) p.publish("a", `${id}`, { id });
    await world.advance(500);
    expect(world.broker.counters.deliveriesFull).toBeGreaterThan(0);
    s.transport.resume();
    await world.advance(5000);
    expect(s.take()).toEqual(ids.map((id) => `publish a (${400_000 + id}) q1 #${id}`));
  });

  test("it changes a retained message for one subscription, and the stored one stays", async () => {
    let asked = 0;
    const world = await start(() => ++asked > 1 || { payload: Buffer.from("changed") });
    (await world.connect("p")).publish("a", "stored", { qos: 1, id: 1, retain: true });
    await world.advance();
    for (const text of ["changed", "stored"]) {
      const s = await world.connect(text);
      s.subscribe("a", { qos: 1 });
      await world.advance();
      expect(s.take().at(-1)).toBe(`publish a ${text} q1 #1 retain`);
    }
  });

  test.each([
    ["refuses", false],
    ["makes too large", large],
  ])(
    "QoS 2 that it %s when it is sent again is released: the client may hold its id",
    async (_what, again) => {
      let asked = 0;
      const world = await start(() => ++asked === 1 || again);
      const first = await world.connect("s", small);
      first.subscribe("a", { qos: 2 });
      await world.advance();
      (await world.connect("p")).publish("a", "m", { qos: 2, id: 1 });
      await world.advance(500);
      expect(first.take().at(-1)).toBe("publish a m q2 #1");
      first.drop();
      const second = await world.connect("s", { ...small, cleanStart: false });
      await world.advance(500);
      expect(second.take()).toEqual(["connack 0x00 present", "pubrel #1"]);
    },
  );
});

test("small messages that wait for a hook are bounded by the memory that they take", async () => {
  const hooks = [{ authorizeForward: () => new Promise<boolean>(() => undefined) }];
  const world = await BrokerWorld.start({ hooks, settings: { publishBytesMax: 30_000 } });
  (await world.connect("s")).subscribe("a");
  const p = await world.connect("p");
  for (let n = 0; n < 1000; n++) p.publish("a", "x", { qos: 0 });
  await world.advance();
  const { counters } = world.broker.sessions as SessionRegistry;
  expect(counters.qos0Dropped).toBeGreaterThan(880);
});

test("what a hook has allowed later goes on at the pace of a small device", async () => {
  const world = await BrokerWorld.start({
    settings: { devices: [{ clientIds: ["esp"], packetBytesMax: 1000, messagesPerS: 10 }] },
    hooks: [{ authorizeForward: async () => true }],
  });
  const esp = await world.connect("esp");
  esp.subscribe("a", { qos: 1 }).autoAck = true;
  await world.advance();
  esp.take();
  const p = await world.connect("p");
  for (let id = 1; id <= 30; id++) p.publish("a", "m", { id });
  await world.advance(10_000);
  expect(esp.take()).toHaveLength(30);
});

describe("QoS 0 that a hook allows later, for a small device", () => {
  const durable = { properties: { sessionExpiryS: 600 }, cleanStart: false };

  async function start() {
    const devices = [{ clientIds: ["esp"], packetBytesMax: 1000, messagesPerS: 10 }];
    const hooks = [{ authorizeForward: async () => true }];
    const world = await BrokerWorld.start({ settings: { devices, storeQos0: true }, hooks });
    return { world, p: await world.connect("p") };
  }

  test.each(["retained", "stored"])("waits where it is %s", async (how) => {
    const { world, p } = await start();
    const retain = how === "retained";
    const first = await world.connect("esp", durable);
    if (!retain) first.subscribe("a/#", { qos: 1 });
    await world.advance();
    first.disconnect();
    await world.advance();
    for (let n = 0; n < 30; n++) p.publish(`a/${n}`, "m", { qos: 0, retain });
    await world.advance(500);
    const esp = await world.connect("esp", durable);
    if (retain) esp.subscribe("a/#");
    await world.advance(10_000);
    expect(esp.take().filter((line) => line.startsWith("publish"))).toHaveLength(30);
  });

  test("does not pile up where it is live, and what is dropped is counted", async () => {
    const { world, p } = await start();
    const esp = await world.connect("esp");
    esp.subscribe("a");
    await world.advance();
    esp.take();
    for (let n = 0; n < 200; n++) {
      p.publish("a", "m", { qos: 0 });
      await world.advance(10);
    }
    await world.advance(500);
    const { counters } = world.broker.sessions as SessionRegistry;
    expect(esp.take().length + counters.qos0Dropped).toBe(200);
  });
});

test("QoS 1 that has found no room before a slow hook is not starved by QoS 0", async () => {
  const authorizeForward = () => sleep(world.clock, 10).then(() => true);
  const settings = { publishBytesMax: 3_000 };
  const world: BrokerWorld = await BrokerWorld.start({ hooks: [{ authorizeForward }], settings });
  const s = await world.connect("s");
  s.subscribe("a", { qos: 1 });
  const p = await world.connect("p");
  for (let n = 0; n < 200; n++) {
    p.publish("a", "x", { qos: 0 }).publish("a", "x", { qos: 0 });
    if (n === 50) p.publish("a", "m".repeat(500), { id: 1 });
    await world.advance(10);
  }
  expect(s.take()).toContain("publish a (500) q1 #1");
});

test("stored QoS 0 waits in the store, not before a slow hook: a cut loses little", async () => {
  const hooks = [{ authorizeForward: () => sleep(world.clock, 100).then(() => true) }];
  const world: BrokerWorld = await BrokerWorld.start({ hooks, settings: { storeQos0: true } });
  const durable = { properties: { sessionExpiryS: 600 }, cleanStart: false };
  const first = await world.connect("s", durable);
  first.subscribe("a", { qos: 1 });
  await world.advance();
  const p = await world.connect("p");
  for (let n = 0; n < 200; n++) p.publish("a", "x".repeat(10_000), { qos: 0 });
  await world.advance(1_000);
  first.drop();
  const second = await world.connect("s", durable);
  await world.advance(30_000);
  const got = [...first.take(), ...second.take()].filter((line) => line.startsWith("publish"));
  expect(got.length).toBeGreaterThan(170);
});

test("stored QoS 0 that waits for a slow hook leaves room for what cannot wait", async () => {
  const hooks = [{ authorizeForward: () => sleep(world.clock, 100).then(() => true) }];
  const world: BrokerWorld = await BrokerWorld.start({ hooks, settings: { storeQos0: true } });
  const s = await world.connect("s", { properties: { sessionExpiryS: 600 }, cleanStart: false });
  s.subscribe("a", { qos: 1 });
  s.subscribe("b", { qos: 0 });
  await world.advance();
  const p = await world.connect("p");
  for (let n = 0; n < 40; n++) p.publish("a", "x".repeat(10_000), { qos: 0 });
  await world.advance(300);
  for (const id of "tuvw") (await world.connect(id)).publish("b", id, { qos: 0 });
  await world.advance(30_000);
  expect(s.take().filter((line) => line.startsWith("publish b"))).toHaveLength(4);
});

test.each([true, false])(
  "QoS 2 that is released before a hook says %s stays away",
  async (says) => {
    let asked = 0;
    const authorizeForward = () => ++asked === 1 || sleep(world.clock, 200).then(() => says);
    const world: BrokerWorld = await BrokerWorld.start({ hooks: [{ authorizeForward }] });
    const first = (await world.connect("s", small)).subscribe("a", { qos: 2 });
    (await world.connect("p")).publish("a", "m", { qos: 2 });
    await world.advance();
    first.drop();
    const second = await world.connect("s", small);
    second.autoAck = true;
    // Unasked, as libmosquitto does it.
    second.ack("pubrec", 1);
    await world.advance(500);
    expect(second.take()).toEqual(["connack 0x00 present", "pubrel #1"]);
  },
);

test.each([1, 2] as const)("what expires behind a slow hook is not sent: QoS %i", async (qos) => {
  const world: BrokerWorld = await BrokerWorld.start({
    hooks: [{ authorizeForward: () => sleep(world.clock, 2500).then(() => true) }],
  });
  const s = await world.connect("s", small);
  s.subscribe("a", { qos }).autoAck = true;
  const p = await world.connect("p");
  s.take();
  p.publish("a", "short", { qos, id: 1, properties: { messageExpiryS: 1 } });
  p.publish("a", "long", { qos, id: 2, properties: { messageExpiryS: 60 } });
  await world.advance(6000);
  const sent = s.take().filter((line) => line.startsWith("publish"));
  expect(sent).toEqual([expect.stringMatching(/^publish a long /)]);
});
