// Bursts for a crowd, and a crowd that catches up: how much of them a turn delivers, and who waits.

import { afterEach, expect, test, vi } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { ClientConnection } from "../../../src/broker/connection.ts";
import { crowdMin, LiveTrie } from "../../../src/broker/live-subscriptions.ts";
import { Rounds, roundDeliveriesMin, roundMsMax } from "../../../src/broker/rounds.ts";
import type { InboundPublish, Packet } from "../../../src/mqtt/index.ts";
import { type LocalStore, storeErrors } from "../../../src/store/index.ts";
import { turnTtvsMax } from "../../../src/store/pools/turns.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import {
  type ConnectFields,
  type PublishFields,
  publishing,
  type RawMqtt,
  subscribing,
} from "../../support/raw-mqtt.ts";

afterEach(() => void vi.restoreAllMocks());

const durable = { properties: { sessionExpiryS: 3600 } };
const numbers = (count: number): number[] => Array.from({ length: count }, (_, n) => n + 1);
const burst = (count: number, fields: PublishFields = {}, sizeBytes = 0): Packet[] =>
  numbers(count).map((id) =>
    publishing("all/x", `${id}`.padEnd(sizeBytes), fields.qos === 0 ? fields : { id, ...fields }),
  );
const received = ({ packets }: RawMqtt): number[] =>
  packets.flatMap((one) => (one.type === "publish" ? [Number(`${one.payload}`)] : []));
const crowdSize = 512;
/** Of small messages in runs. */
const roundMessages = roundDeliveriesMin / crowdSize;
const alias = { properties: { topicAlias: 1 } };

/** One client is a crowd where it is in many groups; `reader` gets the same. */
async function open(
  fields: ConnectFields = {},
  options: BrokerWorldOptions = {},
  size = crowdSize,
) {
  const world = await BrokerWorld.start({ isWhole: true, ...options });
  const crowd = await world.connect("crowd");
  crowd.say(
    subscribing(
      numbers(size).map((n) => `$share/g${n}/all/#`),
      { qos: 0 },
    ),
  );
  const reader = await world.connect("reader", fields);
  reader.subscribe("#", { qos: 2 }).autoAck = true;
  const publisher = await world.connect("p");
  crowd.transport.pause();
  const { counters } = world.broker;
  const read = () => counters.publishesQos0 + counters.publishesQos1 + counters.publishesQos2;
  return { world, crowd, reader, publisher, counters, read };
}

/** The most by which `count` grows in one task of the clock, until it is `total`. */
async function largestStep({ clock }: { clock: SimClock }, count: () => number, total: number) {
  let [before, largest] = [count(), 0];
  await clock.runUntil(() => {
    largest = Math.max(largest, count() - before);
    before = count();
    return before >= total;
  });
  return largest;
}

test.each([
  ["runs", burst(150, { qos: 0 }), roundMessages],
  ["runs that expire", burst(150, { properties: { messageExpiryS: 60 } }), roundMessages],
  ["aliases", burst(80, alias), roundMessages / 2],
  ["QoS 2", burst(80, { qos: 2 }), roundMessages / 2],
  ["4 KiB", burst(20, {}, 4096), 8],
  [
    "a long topic behind an alias",
    numbers(20).map((id) =>
      publishing(id === 1 ? "all/".padEnd(4096) : "", `${id}`, { id, ...alias }),
    ),
    7,
  ],
  ["packets of several reads", burst(3, {}, 100_000), 1],
])("a turn reads one round of a burst, and all comes in order: %s", async (_, packets, most) => {
  const { world, reader, publisher, read } = await open(
    {},
    { mqtt: { aliasedTopicBytesMax: 4096 } },
  );
  publisher.say(...packets);
  const step = await largestStep(world, read, 1);
  expect(step).toBeLessThanOrEqual(most);
  expect(step).toBeGreaterThan(most / 2);
  await world.advance();
  expect(received(reader)).toEqual(numbers(packets.length));
});

test("the pieces of a run keep their own expiries where they are gathered again", async () => {
  const { world, reader, publisher } = await open();
  const expiring = (id: number) =>
    publishing("all/x", `${id}`, { id, properties: { messageExpiryS: id } });
  publisher.say(
    ...burst(40, { qos: 0 }),
    ...numbers(49).map(expiring),
    { type: "pingreq" },
    expiring(50),
  );
  await world.advance();
  const told = reader.packets.flatMap((one) =>
    one.type === "publish" ? (one.properties.messageExpiryS ?? []) : [],
  );
  expect(told).toEqual(numbers(50));
});

test("what is stored is delivered before the next round is read", async () => {
  const { world, reader, publisher, counters, read } = await open(durable, { syncMs: 5 });
  publisher.say(...burst(200));
  await world.clock.runUntil(() => counters.publishesStored > 0);
  expect(read()).toBeLessThanOrEqual(roundMessages);
  await world.advance(roundMsMax - 10);
  expect(received(reader)).toEqual(numbers(200));
});

/** How many are admitted, each by itself and so counted twice. */
function useUp(rounds: Rounds): number {
  const client = { isUrgent: false, takeShare: () => undefined, idle: () => Promise.resolve() };
  const publish = { topic: "t", aliasedBytes: 0, sizeBytes: 0 } as InboundPublish;
  let count = 0;
  while (rounds.admit(client, publish)) count++;
  return count;
}

test("rounds grow while they are quick, and shrink when they are not", async () => {
  const clock = new SimClock();
  const live = { hasCrowds: true, crowdOf: () => 10_000 };
  const rounds = new Rounds({
    clock,
    live,
    store: {},
    portions: { isShort: false },
    counters: { roundWaits: 0 },
  });
  const sizes: number[] = [];
  for (const ms of [1, 1, 1, 1, 60, 20, 1000, 1]) {
    sizes.push(useUp(rounds));
    await clock.advance(ms);
  }
  expect(sizes).toEqual([32, 64, 128, 256, 256, 128, 192, 32]);
});

test("a client that is sent away is read first", async () => {
  const { world, reader, a } = await stuck();
  const read = vi.spyOn(ClientConnection.prototype, "read");
  a.say(...burst(3, { qos: 0 })).disconnect();
  await world.advance(1);
  (read.mock.contexts[0] as ClientConnection).shutDown();
  await world.advance(5);
  expect(received(reader)).toEqual([1, 2, 3]);
});

test("while readers are behind a round of a small crowd is no more than a window", () => {
  const live = { hasCrowds: true, crowdOf: () => crowdMin };
  const parts = { live, store: {}, portions: { isShort: true }, counters: { roundWaits: 0 } };
  const rounds = new Rounds({ clock: new SimClock(), ...parts });
  expect(useUp(rounds)).toBeCloseTo(500, -1);
});

test("a subscriber less than a crowd has no rounds", async () => {
  const { world, crowd, publisher, counters } = await open({}, {}, crowdMin);
  publisher.say(...burst(1500, { qos: 0, ...alias }));
  await world.advance();
  expect(counters.roundWaits).toBe(1);
  crowd.say({ type: "unsubscribe", packetId: 2, filters: ["$share/g1/all/#"], properties: {} });
  await world.advance();
  publisher.say(...burst(1500, { qos: 0, ...alias }));
  await world.advance();
  expect(counters.roundWaits).toBe(1);
});

/** A round is used up by what the store does not take, and lasts as long as it may. */
async function stuck(options?: BrokerWorldOptions) {
  const opened = await open(durable, options);
  const { world, publisher } = opened;
  const will = {
    topic: "will",
    payload: Buffer.from("0"),
    qos: 0,
    retain: false,
    properties: {},
  } as const;
  const [a, b] = [await world.connect("a", { will }), await world.connect("b")];
  world.store.refusal = storeErrors.bufferFull({ limitBytes: 1 });
  publisher.say(...burst(100));
  await world.advance(1);
  return { ...opened, a, b };
}

test("a store that takes nothing holds up a crowd for one round, and nobody else", async () => {
  const { world, reader, a, b } = await stuck();
  a.publish("all/x", "2", { qos: 0 }).publish("few", "3", { qos: 0 });
  b.publish("few", "1", { qos: 0 });
  await world.advance(5);
  expect(received(reader)).toEqual([1]);
  await world.advance(roundMsMax);
  expect(received(reader)).toEqual([1, 2, 3]);
});

test("those in line share a round, which has grown: the last one has only waited", async () => {
  const { world, reader, a, b } = await stuck();
  a.say(...burst(150, { qos: 0 }));
  await world.advance(1);
  b.publish("all/x", "0", { qos: 0 });
  await world.advance(2 * roundMsMax);
  expect(received(reader)).toHaveLength(151);
  expect(received(reader).indexOf(0)).toBeCloseTo(roundMessages, -1);
});

test("who has left while it stood in line is read to its DISCONNECT", async () => {
  const { world, reader, a } = await stuck();
  a.say(...burst(150, { qos: 0 }))
    .disconnect()
    .transport.end();
  await world.advance(500);
  expect(received(reader)).toEqual(numbers(150));
});

test("who comes back passes the line", async () => {
  const { world, reader, a } = await stuck();
  a.say(...burst(100, { qos: 0 })).disconnect();
  (await world.dial()).connect("a");
  await world.advance(10);
  expect(received(reader)).toEqual(numbers(100));
});

test("a publisher is not ended for acks that stand behind its own burst", async () => {
  const sessions = { inflightMax: 10, memoryQueueMax: 200 };
  const { world, reader, publisher } = await open({}, { sessions, syncMs: 30 });
  reader.say({ type: "unsubscribe", packetId: 2, filters: ["#"], properties: {} }).subscribe("few");
  await world.advance();
  reader.say(...burst(500, { qos: 0, retain: true }), { type: "pingreq" });
  for (let ms = 0; ms < 100; ms++) {
    publisher.say(...numbers(5).map((n) => publishing("few", `${5 * ms + n}`, { id: 5 * ms + n })));
    await world.advance(1);
  }
  await world.advance(500);
  expect(received(reader)).toEqual(numbers(500));
});

test.each(["few", "$share/g/few"])(
  "nor does it lose what fills up while it waits: %s",
  async (filter) => {
    const world = await BrokerWorld.start({
      isWhole: true,
      sessions: { inflightMax: 10, memoryQueueMax: 100 },
    });
    const [reader, publisher] = [await world.connect("reader"), await world.connect("p")];
    reader.subscribe(filter).autoAck = true;
    await world.advance();
    vi.spyOn(LiveTrie.prototype, "hasCrowds", "get").mockReturnValue(true);
    vi.spyOn(LiveTrie.prototype, "crowdOf").mockImplementation((topic) =>
      topic === "few" ? 0 : crowdSize,
    );
    // No second round begins.
    vi.spyOn(world.store.catchUp!, "behindLine").mockReturnValue();
    reader.say(...burst(100, { qos: 0 }), { type: "pingreq" });
    for (const id of numbers(200)) {
      publisher.publish("few", `${id}`, { id });
      await world.advance(1);
    }
    expect([world.broker.counters.roundWaits, received(reader)]).toEqual([1, numbers(200)]);
  },
);

test.each([1, 2] as const)(
  "acks of QoS %i pass the publishes that wait, and nothing else",
  async (qos) => {
    const { world, reader, publisher, counters } = await open({}, { sessions: { inflightMax: 2 } });
    vi.spyOn(world.store.catchUp!, "behindLine").mockReturnValue();
    reader.say(...burst(100, { qos: 0 }));
    await world.advance();
    reader.packets.length = 0;
    const feed = numbers(10).map((id) => publishing("few", `${id}`, { id, qos }));
    publisher.say(...feed);
    await world.advance();
    expect(received(reader)).toEqual(numbers(10));
    expect(counters.publishesQos0).toBeLessThanOrEqual(roundMessages);
    reader.subscribe("more");
    publisher.say(...numbers(5).map((n) => publishing("few", "0", { id: 10 + n, qos })));
    await world.advance();
    expect(received(reader)).toHaveLength(12);
  },
);

test("what stands in line at a stop is delivered", async () => {
  const { world, reader, publisher, counters } = await open();
  publisher.say(...burst(200, { qos: 0 }));
  await world.clock.runUntil(() => counters.roundWaits > 0);
  await world.clock.complete(world.broker.close());
  expect(received(reader)).toEqual(numbers(200));
});

/** Sessions that have a full window, and two more behind it. Each message costs as much as 65. */
async function behind(filterOf: (n: number) => string) {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { inflightMax: 20 } });
  const readers: RawMqtt[] = [];
  for (const n of numbers(64)) {
    readers.push((await world.connect(`r${n}`, durable)).subscribe(filterOf(n)));
  }
  const publisher = await world.connect("p");
  publisher.say(...burst(60, {}, 32 * 1024));
  await world.advance(1000);
  return { world, readers };
}

test.each([
  ["sessions", () => "all/#"],
  ["groups", (n: number) => `$share/g${n}/all/#`],
])("%s that catch up together wait for turns, and each gets all", async (_, filterOf) => {
  const { world, readers } = await behind(filterOf);
  const { counters } = world.store.inner as LocalStore;
  for (const reader of readers) {
    reader.autoAck = true;
    for (const one of reader.packets)
      if (one.type === "publish") reader.ack("puback", one.packetId);
  }
  await world.advance(1000);
  expect(counters.catchUpWaits).toBeGreaterThanOrEqual(4);
  for (const reader of readers) expect(received(reader)).toEqual(numbers(60));
});

test("so do the reads of what is sent again", async () => {
  const { store, clock } = await BrokerWorld.start();
  const refs = numbers(1024).map((timeUs) => ({ shard: -1, generation: 0, stream: 0, timeUs }));
  let fetched = 0;
  for (const _ of numbers(6)) void store.fetch(refs).then(() => fetched++);
  expect(await largestStep({ clock }, () => fetched, 6)).toBe(2);
});

test("those who wait for a turn have it before the next round, who holds a block first", async () => {
  const { world, publisher, read } = await open();
  const { catchUp } = world.store.inner as LocalStore;
  publisher.say(...burst(100, { qos: 0 }));
  await world.clock.runUntil(() => read() > 0);
  const [woken, readBefore] = [[] as number[], read()];
  for (const n of numbers(6)) {
    const wake = (): void => {
      woken.push(n);
      catchUp.spendOffer(turnTtvsMax / 2, 0);
    };
    if (n === 4) catchUp.waitLoaded({ wake });
    else catchUp.wait({ wake });
  }
  expect(await largestStep(world, () => woken.length, 6)).toBe(2);
  expect([woken, read()]).toEqual([[4, 1, 2, 3, 5, 6], readBefore]);
  await world.advance(1);
  expect(read()).toBe(100);
});
