// An orderly stop takes no more publishes, and lets what was acked reach those who keep nothing.

import { expect, test, vi } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import { brokerSettingsDefault } from "../../../src/broker/index.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

const { closeDeliveryMs, lingerMs } = brokerSettingsDefault;
const lasting = { properties: { sessionExpiryS: 3600 } };

/** `s` takes one message at a time. It is the first to be let go, and `p` much later. */
async function start(filter = "t", options: BrokerWorldOptions = {}) {
  const settings = { closeBatchMax: 1, closePaceMs: 100 };
  const world = await BrokerWorld.start({ isWhole: true, settings, ...options });
  const s = await world.connect("s", { properties: { receiveMaximum: 1 } });
  s.subscribe(filter, { qos: 2 });
  const p = await world.connect("p");
  s.take();
  return { world, s, p };
}

/** Each message takes it a while. */
function ackSlowly(world: BrokerWorld, client: RawMqtt): void {
  client.onPacket = (packet) => {
    if (packet.type === "publish" && packet.packetId > 0) {
      world.clock.schedule(50, () => client.ack("puback", packet.packetId));
    }
  };
}

const three = [1, 2, 3].map((id) => publishing("t", `${id}`, { id }));
const allThree = [1, 2, 3].map((id) => `publish t ${id} q1 #${id}`);

test("nothing is acked from the moment that the broker stops", async () => {
  const { world, p } = await start();
  const closing = world.broker.close();
  await world.advance(30);
  p.say(...three, publishing("t", "4", { qos: 2, id: 4 }));
  await world.clock.complete(closing);
  expect(p.take()).toEqual(["disconnect 0x8b"]);
  expect(world.broker.counters.publishesAtStop).toBe(4);
});

test.each(["t", "$share/g/t"])("what waits for %s is delivered before 0x8B", async (filter) => {
  const { world, s, p } = await start(filter);
  ackSlowly(world, s);
  p.say(...three);
  await world.advance(5);
  const startMs = world.clock.elapsedMs();
  await world.clock.complete(world.broker.close());
  expect(s.take()).toEqual([...allThree, "disconnect 0x8b"]);
  expect(world.clock.elapsedMs() - startMs).toBeLessThan(closeDeliveryMs / 2);
  expect(world.events("broker.stopped_undelivered")).toEqual([]);
});

test("a group is waited for whose member has nothing in flight, but a full connection", async () => {
  const world = await BrokerWorld.start({ settings: { outboundBufferBytesMax: 1 } });
  const s = await world.connect("s");
  s.subscribe("$share/g/t", { qos: 0 });
  const p = await world.connect("p");
  s.transport.pause();
  for (let id = 1; id <= 20; id++) p.publish("t", "x".repeat(60_000), { id });
  await world.advance(500);
  const closing = world.broker.close();
  await world.advance(100);
  s.transport.resume();
  await world.clock.complete(closing);
  expect(s.packets.filter(({ type }) => type === "publish")).toHaveLength(20);
});

test("a subscriber that goes on publishing is still heard when it acks", async () => {
  const { world, s, p } = await start();
  ackSlowly(world, s);
  p.say(...three);
  await world.advance(5);
  const closing = world.broker.close();
  s.publish("other", "x");
  await world.clock.complete(closing);
  expect(s.take()).toEqual([...allThree, "disconnect 0x8b"]);
});

test("what is not taken at a stop does not count against the Receive Maximum", async () => {
  const { world, s, p } = await start();
  ackSlowly(world, s);
  p.say(...three);
  await world.advance(5);
  const closing = world.broker.close();
  for (let id = 1; id <= 1500; id++) s.publish("other", "x", { id });
  await world.clock.complete(closing);
  expect(s.take()).toEqual([...allThree, "disconnect 0x8b"]);
});

test("a PUBCOMP does not wait behind a publish that is not taken", async () => {
  const { world, p } = await start();
  p.publish("t", "1", { qos: 2, id: 1 });
  await world.advance();
  const closing = world.broker.close();
  p.publish("t", "2", { qos: 2, id: 2 });
  p.ack("pubrel", 1);
  await world.clock.complete(closing);
  expect(p.take()).toEqual(["pubrec #1", "pubcomp #1", "disconnect 0x8b"]);
});

test("a subscriber that reads nothing is not waited for twice", async () => {
  const world = await BrokerWorld.start();
  const s = await world.connect("s");
  s.subscribe("t");
  const p = await world.connect("p");
  s.transport.pause();
  for (let id = 1; id <= 20; id++) p.publish("t", "x".repeat(60_000), { id });
  await world.advance(500);
  const startMs = world.clock.elapsedMs();
  await world.clock.complete(world.broker.close());
  expect(world.clock.elapsedMs() - startMs).toBeLessThan(lingerMs + 500);
});

test("an exchange at QoS 2 is finished", async () => {
  const { world, s, p } = await start();
  p.publish("t", "1", { qos: 2 });
  await world.advance();
  const closing = world.broker.close();
  await world.advance(100);
  s.autoAck = true;
  s.ack("pubrec", 1);
  await world.clock.complete(closing);
  expect(s.take()).toEqual(["publish t 1 q2 #1", "pubrel #1", "disconnect 0x8b"]);
});

/** A message for `s` waits behind one that the store has not answered. */
async function startBehindStore() {
  const { world, s, p } = await start();
  s.autoAck = true;
  world.store.interest.add("kept", new Map());
  world.store.keepsAnswers = true;
  p.say(publishing("kept", "1", { id: 1 }), publishing("t", "2", { id: 2 }));
  await world.advance();
  return { world, s, p, closing: world.broker.close() };
}

test("what was taken before the stop is acked and delivered", async () => {
  const { world, s, p, closing } = await startBehindStore();
  await world.advance(50);
  world.store.kept[0]!.commit();
  await world.clock.complete(closing);
  expect(p.take()).toEqual(["puback #1", "puback #2", "disconnect 0x8b"]);
  expect(s.take()).toEqual(["publish t 2 q1 #1", "disconnect 0x8b"]);
});

test("what the store finishes too late is not acked when its subscriber has gone", async () => {
  const { world, p, closing } = await startBehindStore();
  await world.advance(closeDeliveryMs + 50);
  world.store.kept[0]!.commit();
  await world.clock.complete(closing);
  expect(p.take()).toEqual(["disconnect 0x8b"]);
});

test.each(["t", "$share/g/t"])(
  "a stalled subscriber of %s does not hold the stop, and what it misses is told",
  async (filter) => {
    const { world, s, p } = await start(filter);
    p.say(...three);
    await world.advance();
    const closing = world.broker.close();
    await world.advance(closeDeliveryMs + 50);
    expect(s.take()).toEqual([allThree[0], "disconnect 0x8b"]);
    await world.clock.complete(closing);
    expect(world.events("broker.stopped_undelivered")).toEqual([{ clients: 1, messages: 3 }]);
  },
);

test("the backlog of a durable session is not waited for", async () => {
  const { world, p } = await start("other");
  const durable = await world.connect("d", { properties: { sessionExpiryS: 60 } });
  durable.subscribe("t");
  await world.advance();
  p.say(...three);
  await world.advance();
  const closing = world.broker.close();
  await world.advance(300);
  expect(durable.isClosed).toBe(true);
  await world.clock.complete(closing);
});

/** What is published to `a/kept` is stored for `d`, the rest is not. */
async function startDurable(receiveMaximum = 1, options: BrokerWorldOptions = {}) {
  const { world, p } = await start("other", options);
  const d = await world.connect("d", { properties: { sessionExpiryS: 60, receiveMaximum } });
  d.subscribe("a/kept", { qos: 2 });
  d.subscribe("a/#", { qos: 0 });
  await world.advance(100);
  d.take();
  return { world, d, p };
}

/** Takes longer than `d` waits for its turn to be let go. */
const behindBacklog = [
  ...Array.from({ length: 10 }, (_, at) => publishing("a/kept", "x", { id: at + 1 })),
  publishing("a/free", "last", { id: 11 }),
];

test("an unstored message that waits behind a backlog is delivered before 0x8B", async () => {
  const { world, d, p } = await startDurable();
  ackSlowly(world, d);
  p.say(...behindBacklog);
  await world.advance(20);
  await world.clock.complete(world.broker.close());
  expect(d.take().slice(-2)).toEqual(["publish a/free last q0", "disconnect 0x8b"]);
  expect(world.events("broker.stopped_undelivered")).toEqual([]);
});

test("an unstored message that waits in the window of a full connection is delivered too", async () => {
  const { world, d, p } = await startDurable(100, { settings: { outboundBufferBytesMax: 1 } });
  d.transport.pause();
  const large = Array.from({ length: 10 }, (_, at) =>
    publishing("a/kept", "x".repeat(60_000), { qos: 2, id: at + 1 }),
  );
  p.say(...large);
  await world.advance(100);
  p.publish("a/free", "last", { id: 11 });
  await world.advance(100);
  const closing = world.broker.close();
  await world.advance(100);
  d.transport.resume();
  await world.clock.complete(closing);
  expect(d.take().slice(-2)).toEqual(["publish a/free last q0", "disconnect 0x8b"]);
});

test("of a stalled durable session only what is not stored is told as undelivered", async () => {
  const { world, p } = await startDurable();
  p.say(...behindBacklog);
  await world.advance(20);
  await world.clock.complete(world.broker.close());
  expect(world.events("broker.stopped_undelivered")).toEqual([{ clients: 1, messages: 1 }]);
});

test("a stop does not page through the groups, which sorts all of them for each page", async () => {
  const { world } = await start("$share/g/t");
  const list = vi.spyOn(world.broker.sessions.sharedGroups, "list");
  await world.clock.complete(world.broker.close());
  expect(list).not.toHaveBeenCalled();
});

/** The stop refuses a CONNECT whose session is being written. */
async function refuseByStop(world: BrokerWorld): Promise<void> {
  const client = (await world.dial()).connect("c", lasting);
  await world.advance(2);
  await world.restart();
  expect(client.take()).toEqual(["connack 0x88"]);
}

test("a session that is being resumed at a stop is closed before the store is", async () => {
  const world = await BrokerWorld.start({ isWhole: true, syncMs: 10 });
  (await world.connect("c", lasting)).disconnect();
  await world.advance();
  await refuseByStop(world);
  expect(world.events("session.close_failed")).toEqual([]);
  expect((await world.connect("c", lasting)).take()).toEqual(["connack 0x00 present"]);
});

test("a CONNECT that a stop refuses leaves no new session that the next is told of", async () => {
  const world = await BrokerWorld.start({ isWhole: true, syncMs: 10 });
  await refuseByStop(world);
  expect((await world.connect("c", lasting)).take()).toEqual([]);
});

test("a claim that outlasts the patience of a stop is closed before the store too", async () => {
  const world = await BrokerWorld.start({ isWhole: true, syncMs: 10, settings: { lingerMs: 1 } });
  (await world.connect("c", lasting)).disconnect();
  await world.advance();
  await refuseByStop(world);
  expect(world.events("session.close_failed")).toEqual([]);
});

test("a sweep of deadlines that fails behind a stop is no warning", async () => {
  const world = await BrokerWorld.start();
  (await world.connect("c", { properties: { sessionExpiryS: 1 } })).disconnect();
  await world.advance();
  const list = vi.spyOn(world.store.state("c"), "list").mockImplementationOnce(async () => {
    await sleep(world.clock, 5000);
    throw new Error("closed");
  });
  await world.advance(2000);
  expect(list).toHaveBeenCalledOnce();
  await world.clock.complete(world.broker.close());
  await world.advance(5000);
  expect(world.events("session.timers_failed")).toEqual([]);
});
