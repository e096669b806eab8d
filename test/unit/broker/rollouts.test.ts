// A large message for a fleet of durable sessions, of which the outbound total has room for a few.

import { afterEach, expect, test, vi } from "vitest";
import type { Hooks } from "../../../src/broker/index.ts";
import { expectedMsMax } from "../../../src/broker/outbound-total.ts";
import { decodeCursor } from "../../../src/session/core/records.ts";
import { sessionKeys } from "../../../src/session/keys.ts";
import { SubscriberState } from "../../../src/store/pools/subscriber.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { type ConnectFields, type RawMqtt, unsubscribing } from "../../support/raw-mqtt.ts";

const sizeBytes = 500_000;
/** Of a fleet, so many have room. */
const roomCount = 3;
const durable = { properties: { sessionExpiryS: 3600 } };
const whole = ["large", "small"];
const small: BrokerWorldOptions = {
  settings: { outboundTotalBytesMax: (roomCount + 1) * sizeBytes },
  sessions: { recentBodyBytesMax: 2.5 * sizeBytes },
  isWhole: true,
};

afterEach(() => vi.restoreAllMocks());

type Fleet = BrokerWorldOptions & {
  readonly count: number;
  readonly qos: 1 | 2;
  /** Of the large one. */
  readonly messageExpiryS?: number;
  readonly propertiesOf?: (n: number) => ConnectFields["properties"];
};

function sizesOf({ lines }: RawMqtt): string[] {
  const sizeOf = (line: string): string => (line.includes("behind") ? "small" : "large");
  return lines.filter((line) => /^publish/.test(line)).map(sizeOf);
}

/** Two messages are out for it, and it reads nothing until `resume`. Two bodies may wait. */
async function rollOut({ count, qos, messageExpiryS, propertiesOf, ...options }: Fleet) {
  const world = await BrokerWorld.start({ ...small, ...options });
  const fleet: RawMqtt[] = [];
  for (let n = 0; n < count; n++) {
    const properties = { sessionExpiryS: 3600, ...propertiesOf?.(n) };
    const device = await world.connect(`d${n}`, { properties });
    device.subscribe("image", { qos }).autoAck = true;
    await world.advance();
    device.take();
    device.transport.pause();
    fleet.push(device);
  }
  const fetch = vi.spyOn(world.store, "fetch");
  const p = await world.connect("p");
  const properties = messageExpiryS === undefined ? {} : { messageExpiryS };
  p.publish("image", "x".repeat(sizeBytes), { qos, id: 1, properties });
  p.publish("image", "behind", { qos, id: 2 });
  await world.advance(500);

  /** What each has got behind so long. */
  const resume = async (ms: number): Promise<string[][]> => {
    for (const { transport } of fleet) transport.resume();
    await world.advance(ms);
    return fleet.map(sizesOf);
  };
  /** As where the block has left the cache. */
  const delayReads = (ms: number): void => {
    const { clock, store } = world;
    const { wake } = SubscriberState.prototype;
    vi.spyOn(SubscriberState.prototype, "wake").mockImplementation(function (this: unknown) {
      clock.schedule(ms, () => wake.call(this));
    });
    fetch.mockImplementation(async (refs) => {
      await new Promise<void>((resolve) => clock.schedule(ms, resolve));
      return store.inner.fetch(refs);
    });
  };
  return { world, fleet, fetch, resume, delayReads };
}

test.each([1, 2] as const)(
  "at QoS %i a device is refused a few times, however many wait",
  async (qos) => {
    const { world, fleet, resume, delayReads } = await rollOut({ count: 60, qos });
    delayReads(1);
    expect(await resume(20 * expectedMsMax)).toEqual(fleet.map(() => whole));
    expect(world.broker.counters.outboundTotalFull).toBeLessThan(6 * fleet.length);
  },
);

test.each([1, 2] as const)(
  "at QoS %i all get it, though reads take longer than room is kept",
  async (qos) => {
    const { fleet, resume, delayReads } = await rollOut({ count: 12, qos });
    delayReads(4.4 * expectedMsMax);
    expect(await resume(30_000)).toEqual(fleet.map(() => whole));
  },
);

test.each([100, 1])(
  "at QoS 2 few keep the body, and the others read it in their turn; Receive Maximum %i",
  async (receiveMaximum) => {
    const propertiesOf = () => ({ receiveMaximum });
    const { world, fleet, fetch, resume } = await rollOut({ count: 20, qos: 2, propertiesOf });
    const dropped = (): number => Reflect.get(world.broker.sessions.counters, "bodiesDropped");
    expect(dropped()).toBeGreaterThanOrEqual(fleet.length - roomCount - 2);
    expect(await resume(2 * expectedMsMax)).toEqual(fleet.map(() => whole));
    expect(fetch.mock.calls.length).toBeLessThanOrEqual(2 * fleet.length);
  },
);

test("pings of those who wait make nobody read", async () => {
  const { world, fleet, fetch } = await rollOut({ count: 12, qos: 2 });
  fetch.mockClear();
  for (const device of fleet) device.say({ type: "pingreq" });
  await world.advance();
  expect(fetch).not.toHaveBeenCalled();
});

test("those who have unsubscribed while they waited hold nobody up", async () => {
  const { world, fleet, resume } = await rollOut({ count: 40, qos: 1 });
  for (const device of fleet.slice(0, -1)) {
    device.say(unsubscribing(["image"]));
  }
  await world.advance();
  expect((await resume(expectedMsMax / 2)).at(-1)).toEqual(whole);
});

test.each([false, true])(
  "those who wait for an ack of something else hold nobody up; retained: %s",
  async (retain) => {
    const propertiesOf = () => ({ receiveMaximum: 1 });
    const { world, fleet, resume } = await rollOut({ count: 40, qos: 1, propertiesOf });
    const p = await world.connect("p");
    const publishOthers = async (): Promise<void> => {
      for (const id of [3, 4]) p.publish(`other/${id}`, "x", { qos: 1, id, retain });
      await world.advance();
    };
    if (retain) await publishOthers();
    for (const device of fleet.slice(roomCount, -1)) {
      device.autoAck = false;
      device.transport.resume();
      device.say(unsubscribing(["image"]));
      device.subscribe("other/+", { qos: 1 });
    }
    await world.advance();
    if (!retain) await publishOthers();
    expect((await resume(expectedMsMax / 2)).at(-1)).toEqual(whole);
  },
);

test("a body that was let go and has expired is not read, and needs no room", async () => {
  const { world, fleet, fetch } = await rollOut({ count: 12, qos: 2, messageExpiryS: 1 });
  const last = fleet.slice(-4);
  await world.advance(1000);
  fetch.mockClear();
  for (const device of last) {
    device.transport.resume();
    device.say({ type: "pingreq" });
  }
  await world.advance(100);
  expect([last.map(sizesOf), fetch.mock.calls]).toEqual([last.map(() => ["small"]), []]);
});

test("of those who come back for a resend no more read at once than there is room for", async () => {
  const world = await BrokerWorld.start(small);
  const p = await world.connect("p");
  const names = Array.from({ length: 20 }, (_, n) => `d${n}`);
  for (const [n, name] of names.entries()) {
    const device = await world.connect(name, durable);
    device.subscribe(name);
    await world.advance();
    p.publish(name, "x".repeat(sizeBytes), { qos: 1, id: n + 1 });
    await world.advance(100);
    device.drop();
  }
  const fetch = vi.spyOn(world.store, "fetch").mockImplementation(async (refs) => {
    await new Promise<void>((resolve) => world.clock.schedule(100, resolve));
    return world.store.inner.fetch(refs);
  });
  const fleet = await world.clock.complete(Promise.all(names.map(() => world.dialLater())));
  for (const [n, device] of fleet.entries()) device.connect(names[n]!, durable);
  await world.advance(90);
  // One more is the first of the odd ones.
  expect(fetch.mock.calls.length).toBe(roomCount + 1);
  await world.advance(2000);
  expect(fleet.map(sizesOf)).toEqual(fleet.map(() => ["large"]));
  expect(fetch.mock.calls.length).toBe(fleet.length);
});

test("with room for all bodies none is read again", async () => {
  const { fleet, fetch, resume } = await rollOut({ count: 20, qos: 2, sessions: {} });
  expect([await resume(expectedMsMax), fetch.mock.calls]).toEqual([fleet.map(() => whole), []]);
});

test("resends that are more than may wait are not read in a circle", async () => {
  const settings = { outboundBufferBytesMax: 65_536 };
  const sessions = { recentBodyBytesMax: 1, inflightBytesMax: 10 * sizeBytes };
  const { world, fleet, fetch } = await rollOut({ count: 1, qos: 2, settings, sessions });
  const p = await world.connect("p");
  for (const id of [3, 4]) p.publish("image", "x".repeat(sizeBytes), { qos: 2, id });
  await world.advance(500);
  fleet[0]!.drop();
  fetch.mockClear();
  const never = new Promise<never>(() => undefined);
  fetch.mockImplementation((refs) =>
    fetch.mock.calls.length < 50 ? world.store.inner.fetch(refs) : never,
  );
  const device = await world.connect("d0", durable);
  await world.advance(500);
  expect(device.lines.filter((line) => /^publish/.test(line)).length).toBe(4);
  expect(fetch.mock.calls.length).toBe(4);
});

test("a retained message keeps its body, since the store may have another by then", async () => {
  const { world, fleet, resume } = await rollOut({ count: 8, qos: 2 });
  const p = await world.connect("p");
  p.publish("kept", "x".repeat(sizeBytes), { qos: 2, id: 3, retain: true });
  await world.advance(500);
  for (const device of fleet) device.subscribe("kept", { qos: 2 });
  expect(await resume(10 * expectedMsMax)).toEqual(fleet.map(() => [...whole, "large"]));
});

const signing: Hooks = {
  authorizeForward: (_, message) => ({
    ...message,
    payload: Buffer.concat([message.payload, Buffer.from(" signed")]),
  }),
};

test("a hook that makes the message larger holds nobody up", async () => {
  const { fleet, resume } = await rollOut({ count: 20, qos: 2, hooks: [signing] });
  expect(await resume(2 * expectedMsMax)).toEqual(fleet.map(() => whole));
});

test("devices for which it is too large hold nobody up for long", async () => {
  const propertiesOf = (n: number) => (n % 2 === 0 ? {} : { maximumPacketSize: 100_000 });
  const { fleet, resume, delayReads } = await rollOut({ count: 20, qos: 2, propertiesOf });
  delayReads(1);
  const got = fleet.map((_, n) => (n % 2 === 0 ? whole : ["small"]));
  expect(await resume(10 * expectedMsMax)).toEqual(got);
});

test("a body that was let go, and that retention has taken since, counts as gone", async () => {
  const { world, resume } = await rollOut({ count: 12, qos: 2 });
  const { clock, store } = world;
  await clock.complete(store.inner.rotate());
  await world.advance(500);
  await clock.complete(store.inner.dropUntil(clock.wallUs()));
  const got = await resume(10 * expectedMsMax);
  const bodyGone = got.filter((sizes) => sizes.length === 1).length;
  expect([bodyGone, got.map((sizes) => sizes.at(-1))]).toEqual([8, got.map(() => "small")]);
  expect(world.broker.sessions.counters).toMatchObject({ bodyGone });
  expect(world.events("session.bodies_gone").length).toBe(bodyGone);
  await world.advance(5000);
  const droppedOf = async (clientId: string): Promise<number> => {
    const row = await store.state(clientId).get(sessionKeys(clientId).cursor);
    return decodeCursor(row!.value).dropped;
  };
  const dropped = await clock.complete(Promise.all(got.map((_, n) => droppedOf(`d${n}`))));
  expect(dropped).toEqual(got.map((sizes) => whole.length - sizes.length));
});

test.each([
  ["durable", durable],
  ["in memory", {}],
])("bodies that groups have dealt to members %s share the bound", async (_, fields) => {
  const world = await BrokerWorld.start(small);
  const members: RawMqtt[] = [];
  for (let n = 0; n < 12; n++) {
    const filter = `$share/g${n}/image`;
    const absent = (await world.connect(`absent${n}`, durable)).subscribe(filter, { qos: 2 });
    const member = (await world.connect(`m${n}`, fields)).subscribe(filter, { qos: 2 });
    await world.advance();
    absent.disconnect();
    member.autoAck = true;
    member.transport.pause();
    members.push(member);
  }
  const p = await world.connect("p");
  p.publish("image", "x".repeat(sizeBytes), { qos: 2, id: 1 });
  p.publish("image", "behind", { qos: 2, id: 2 });
  await world.advance(500);
  const dropped: number = Reflect.get(world.broker.sessions.counters, "bodiesDropped");
  expect(dropped).toBeGreaterThanOrEqual(members.length - roomCount - 2);
  for (const { transport } of members) transport.resume();
  await world.advance(5000);
  expect(members.map(sizesOf)).toEqual(members.map(() => whole));
});

test("what is not stored is kept while it waits behind a dealt message", async () => {
  const world = await BrokerWorld.start({ ...small, sessions: { recentBodyBytesMax: 1 } });
  const absent = (await world.connect("absent", durable)).subscribe("$share/g/image", { qos: 2 });
  const member = (await world.connect("m")).subscribe("$share/g/image", { qos: 2 });
  member.subscribe("live", { qos: 1 }, 2).autoAck = true;
  await world.advance();
  absent.disconnect();
  member.transport.pause();
  const p = await world.connect("p");
  for (let id = 1; id <= 4; id++) p.publish("live", "x".repeat(sizeBytes), { qos: 0 });
  p.publish("image", "x".repeat(100_000), { qos: 2, id: 1 });
  await world.advance(500);
  for (const id of [2, 3]) p.publish("live", `behind${"x".repeat(100_000)}`, { qos: 1, id });
  await world.advance(500);
  member.transport.resume();
  await world.advance(5000);
  expect(member.lines.filter((line) => /^publish live .* q1/.test(line))).toHaveLength(2);
});
