// Many publishers that never rest, and one reader that keeps up if the broker lets it.

import { afterEach, expect, test, vi } from "vitest";
import { SimProcessClock } from "../../../src/base/index.ts";
import type { Packet } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { connecting, publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

const goodbye: Packet = { type: "disconnect", reasonCode: 0, properties: {} };
const pubrel = (packetId: number): Packet => ({ ...goodbye, type: "pubrel", packetId });

afterEach(() => void vi.restoreAllMocks());

function received({ packets }: RawMqtt) {
  return packets.filter((packet) => packet.type === "publish");
}

/** Each turn takes a millisecond. The windows of the publishers together are four of the reader's. */
async function flood(world: BrokerWorld, filter: string, windowMax: number, qos: 1 | 2 = 1) {
  const reader = await world.connect("reader");
  reader.subscribe(filter).autoAck = true;
  const publishers: RawMqtt[] = [];
  while (publishers.length * windowMax < 4000) {
    publishers.push(await world.connect(`p${publishers.length}`));
  }
  vi.spyOn(SimProcessClock.prototype, "soon").mockImplementation(
    (task) => void world.clock.schedule(1, task),
  );
  const rounds = 8;
  for (const publisher of publishers) {
    let [sent, acked] = [0, 0];
    const send = (): void => {
      const ids = Array.from({ length: windowMax }, () => ++sent);
      const released = qos === 2 && sent > windowMax ? ids.map((id) => pubrel(id - windowMax)) : [];
      publisher.say(...released, ...ids.map((id) => publishing("t", "x", { id, qos })));
    };
    publisher.autoAck = false;
    publisher.onPacket = ({ type }) => {
      if (type !== "pubcomp" && ++acked === sent && sent < rounds * windowMax) send();
    };
    send();
  }
  return { reader, count: rounds * 4000 };
}

test.each([
  ["a session in memory", "t", 1000],
  ["a session in memory", "t", 40],
  ["a shared group", "$share/g/t", 40],
])("%s (%s) is not overrun by publishers with windows of %i", async (_, filter, windowMax) => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 12_000 } });
  const { reader, count } = await flood(world, filter, windowMax);
  await world.advance(1000);
  expect([received(reader).length, reader.isClosed]).toEqual([count, false]);
});

test("nor by those whose PUBLISHes come behind a PUBREL", async () => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 12_000 } });
  const { reader, count } = await flood(world, "t", 40, 2);
  await world.advance(1000);
  expect([received(reader).length, reader.isClosed]).toEqual([count, false]);
});

test("nor by their first burst, before it could ack anything", async () => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 2500 } });
  const { reader, count } = await flood(world, "t", 40);
  await world.advance(1000);
  expect([received(reader).length, reader.isClosed]).toEqual([count, false]);
});

test("nor where it publishes too: its acks do not stand in line behind that", async () => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 5000 } });
  const { reader, count } = await flood(world, "t", 40);
  let seen = 0;
  reader.onPacket = ({ type }) => {
    if (type === "publish" && seen++ % 100 === 99) reader.publish("echo", "x", { id: seen });
  };
  await world.advance(1000);
  expect([received(reader).length, reader.isClosed]).toEqual([count, false]);
});

test("nor where a burst of its own has once put it in the line: its acks get it out", async () => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 16_000 } });
  // Its progress keeps the turns short.
  const other = await world.connect("other", { properties: { sessionExpiryS: 60 } });
  other.subscribe("t").autoAck = true;
  const { reader, count } = await flood(world, "t", 40);
  let [seen, id] = [0, 0];
  const own = (): Packet => publishing("echo", "x", { id: ++id, qos: 1 });
  reader.onPacket = ({ type }) => {
    if (type !== "publish") return;
    if (seen === 2000) reader.say(...Array.from({ length: 1000 }, own));
    if (++seen % 20 === 0) reader.say(own());
  };
  await world.advance(1000);
  expect([received(reader).length, reader.isClosed]).toEqual([count, false]);
});

test("nor by bursts of tiny messages that each come behind a larger one", async () => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 8000 } });
  const reader = await world.connect("reader");
  reader.subscribe("t").autoAck = true;
  const publishers: RawMqtt[] = [];
  while (publishers.length < 20) publishers.push(await world.connect(`p${publishers.length}`));
  for (const publisher of publishers) publisher.publish("own", "x".repeat(300));
  await world.advance();
  vi.spyOn(SimProcessClock.prototype, "soon").mockImplementation(
    (task) => void world.clock.schedule(1, task),
  );
  const burst = Array.from({ length: 2000 }, (_, n) => publishing("t", "x", { id: n + 1 }));
  for (const publisher of publishers) publisher.say(...burst);
  await world.advance(1000);
  expect([received(reader).length, reader.isClosed]).toEqual([40_000, false]);
});

test.each([
  ["the store that take little", { catchUp: 63, queues: 0 }, 1],
  ["the store that take much", { catchUp: 64, queues: 0 }, 3],
  ["memory", { catchUp: 0, queues: 1 }, 3],
])(
  "beside readers behind in %s, a window of small messages is acked in so many turns",
  async (_, steps, turnCount) => {
    const world = await BrokerWorld.start({ isWhole: true });
    const publisher = await world.connect("sensor");
    publisher.publish("own", "x".repeat(100), { id: 101 });
    await world.advance();
    let progress = 0;
    const queues = world.broker.sessions.counters;
    vi.spyOn(world.store, "catchUpTtvs", "get").mockImplementation(() => {
      Object.assign(queues, { memoryQueueTaken: queues.memoryQueueTaken + steps.queues });
      progress += steps.catchUp;
      return progress;
    });
    await flood(world, "nothing", 40);
    await world.clock.runUntil(() => world.broker.counters.portionsCut > 50);
    const ids = Array.from({ length: 100 }, (_, n) => n + 1);
    const ackedAtMs: number[] = [];
    publisher.onPacket = () => void ackedAtMs.push(world.clock.elapsedMs());
    publisher.say(...ids.map((id) => publishing("own", "x".repeat(100), { id })));
    await world.advance(1000);
    expect([ackedAtMs.length, new Set(ackedAtMs).size]).toEqual([100, turnCount]);
  },
);

test("a CONNECT does not stand in line: it would use up its address's places before a login", async () => {
  const world = await BrokerWorld.start({ isWhole: true });
  const late = await world.dial();
  await flood(world, "t", 40);
  await world.clock.runUntil(() => world.broker.counters.portionsCut > 50);
  late.connect("late", { cleanStart: true });
  await world.advance(5);
  expect(late.take()).toEqual(["connack 0x00"]);
});

test.each([
  [0, 1],
  [1, 1],
  [0, 20_000],
  [0, 500_000],
] as const)(
  "who leaves behind QoS %i of %i bytes and is back at once loses nothing",
  async (qos, size) => {
    const world = await BrokerWorld.start({ isWhole: true });
    const watcher = await world.connect("watcher");
    watcher.subscribe("own/#");
    const will = { topic: "own/will", payload: Buffer.alloc(0), qos: 0, retain: false } as const;
    const hello = connecting("sensor", { cleanStart: true, will: { ...will, properties: {} } });
    const [first, second] = [await world.dial(), await world.dial()];
    first.say(hello);
    await flood(world, "t", 40);
    await world.clock.runUntil(() => world.broker.counters.portionsCut > 50);
    first.say(publishing("own/value", "x".repeat(size), { qos }));
    await world.advance(1);
    first.say(publishing("own/more", "x", { qos, id: 2 * qos }), goodbye);
    first.transport.end();
    await world.advance(1);
    second.say(hello);
    // Less than the rounds of the line would take.
    await world.advance(25);
    expect(received(watcher).map(({ topic }) => topic)).toEqual(["own/value", "own/more"]);
  },
);

test("a reader that takes all loses nothing at QoS 0 because one turn brought more than its buffer", async () => {
  const world = await BrokerWorld.start({
    isWhole: true,
    settings: { outboundBufferBytesMax: 2000 },
  });
  const reader = await world.connect("reader");
  reader.subscribe("t");
  const publisher = await world.connect("publisher");
  // Not as one run, which an empty buffer takes whole.
  const single = publishing("t", "x".repeat(600), { qos: 0, properties: { messageExpiryS: 9 } });
  publisher.say(...Array.from({ length: 10 }, () => single));
  await world.advance();
  expect(received(reader)).toHaveLength(10);
});

test("a CONNECT with messages behind it is not passed by the next one of its client", async () => {
  const world = await BrokerWorld.start({ isWhole: true });
  const watcher = await world.connect("watcher");
  watcher.subscribe("own/#");
  const [first, second] = [await world.dial(), await world.dial()];
  await flood(world, "t", 40);
  await world.clock.runUntil(() => world.broker.counters.portionsCut > 50);
  const will = { topic: "own/will", payload: Buffer.alloc(0), qos: 0, retain: false } as const;
  const hello = connecting("sensor", { cleanStart: true, will: { ...will, properties: {} } });
  first.say(hello, publishing("own/1", "x"), goodbye);
  first.transport.end();
  // Its will is written by then, and the line has not gone round.
  await world.advance(8);
  second.say(hello, publishing("own/2", "x", { qos: 0 }));
  await world.advance(1000);
  expect(received(watcher).map(({ topic }) => topic)).toEqual(["own/1", "own/2"]);
  expect(second.isClosed).toBe(false);
});
