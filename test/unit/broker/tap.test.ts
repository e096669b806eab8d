import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { expect, test, vi } from "vitest";
import { Traces } from "../../../src/admin/traces.ts";
import { SeededRandom, SimClock } from "../../../src/base/index.ts";
import { PublishQueue } from "../../../src/broker/publish-queue.ts";
import { ClientLink } from "../../../src/broker/session-link.ts";
import { messageChannelName, Tap, type TapEvent } from "../../../src/broker/tap.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

/** Everything a client may do, with a secret wherever one can be. */
async function conversation(world: BrokerWorld): Promise<void> {
  const s = await world.connect("s", {
    ...{ userName: "alice", password: Buffer.from("hidden-password") },
    properties: { sessionExpiryS: 60, userProperties: [["k", "hidden-property"]] },
    will: {
      ...{ topic: "gone/s", payload: Buffer.from("hidden-will"), qos: 1, retain: false },
      properties: {},
    },
  });
  s.subscribe("a/+", { qos: 1 });
  await world.advance(200);
  s.publish("a/1", "hidden-payload", { qos: 1, id: 7 });
  await world.advance(200);
  s.ack("puback", 1);
  s.publish("b", "", { qos: 0 });
  await world.advance(200);
  s.drop();
  await world.advance(200);
}

test("who watches is told all that a client does, in order, without payloads and secrets", async () => {
  const world = await BrokerWorld.start();
  const seen: TapEvent[] = [];
  world.broker.tap.listen((event) => seen.push(event));
  await conversation(world);
  const lines = seen
    .filter(({ clientId }) => clientId === "s")
    .map(({ event, topic }) => (topic === undefined ? event : `${event} ${topic}`));
  expect(lines).toEqual([
    ...["connect", "connected", "subscribe", "suback", "publish a/1", "answer", "deliver a/1"],
    ...["ack", "publish b", "ended"],
  ]);
  const of = (name: string) => seen.find(({ event }) => event === name)?.facts;
  expect(of("connect")).toMatchObject({ protocol: 5, expiryS: 60, willTopic: "gone/s" });
  expect(of("subscribe")).toMatchObject({ filters: ["1 a/+"] });
  expect(of("suback")).toMatchObject({ reasons: ["granted_qos_1"] });
  expect(of("publish")).toMatchObject({ qos: 1, packetId: 7, retain: false });
  expect(of("answer")).toEqual({ reason: "success" });
  expect(of("deliver")).toMatchObject({ result: "sent", qos: 1, packetId: 1 });
  expect(of("ack")).toEqual({ packet: "PUBACK", packetId: 1, reason: "success" });
  expect(of("ended")).toMatchObject({ cause: "transport", publishWill: true });
  expect(JSON.stringify(seen)).not.toContain("hidden");
});

test("who stops watching is told no more, and then nothing is made for nobody", async () => {
  const world = await BrokerWorld.start();
  const seen: TapEvent[] = [];
  const end = world.broker.tap.listen((event) => seen.push(event));
  end();
  expect(world.broker.tap.watchesMessages).toBe(false);
  await conversation(world);
  expect(seen).toEqual([]);
});

test("a program that subscribes to the diagnostics channel gets what passes", () => {
  const tap = new Tap();
  const seen: unknown[] = [];
  const listener = (message: unknown): void => {
    seen.push(message);
  };
  const event: TapEvent = { event: "publish", clientId: "c", topic: "t", facts: { qos: 0 } };
  subscribe(messageChannelName, listener);
  try {
    expect([tap.watchesMessages, tap.watchesConnections]).toEqual([true, false]);
    tap.ofMessage(event);
  } finally {
    unsubscribe(messageChannelName, listener);
  }
  expect(tap.watchesMessages).toBe(false);
  expect(seen).toEqual([event]);
});

/** Traces "s", which comes later, beside "other"; both get what "p" sends in one read. */
async function tracedBesideOthers(sessionExpiryS: number) {
  const world = await BrokerWorld.start({ isWhole: true });
  const traces = new Traces({
    clock: new SimClock(),
    random: new SeededRandom(1),
    logger: {
      debug: () => undefined,
      info: () => undefined,
      warn: () => undefined,
      error: () => undefined,
    },
  });
  const { id } = traces.start(world.broker.tap, { clientId: "s", minutes: 1 });
  const reader = async (name: string) => {
    const client = await world.connect(name, { properties: { sessionExpiryS } });
    client.autoAck = true;
    client.subscribe("t");
    await world.advance(200);
    return client;
  };
  const send = async (from: RawMqtt) => {
    from.say(...[1, 2, 3, 4, 5].map((id) => publishing("t", "x", { qos: 1, id })));
    await world.advance(200);
  };
  const [s, p] = [await reader("s"), await world.connect("p")];
  await reader("other");
  // The store learns of the topic.
  await send(p);
  const countsOf = async (from: RawMqtt) => {
    const after = traces.list()[0]!.lines;
    const taken = vi.spyOn(PublishQueue.prototype, "publishRun");
    const sent = vi.spyOn(ClientLink.prototype, "publishRun");
    await send(from);
    const counts: Record<string, number> = {};
    for (const [name, { mock }] of Object.entries({ runsTaken: taken, runsSent: sent })) {
      counts[name] = mock.results.filter(({ value }) => value === true).length;
    }
    vi.restoreAllMocks();
    for (const { event } of traces.lines(id, after, 100).lines) {
      counts[event] = (counts[event] ?? 0) + 1;
    }
    return counts;
  };
  return { world, traces, s, p, countsOf };
}

test.each([0, 100])(
  "a trace of a client has each of its packets, and leaves others their runs (expiry %i)",
  async (expiryS) => {
    const { s, p, countsOf } = await tracedBesideOthers(expiryS);
    expect(await countsOf(p)).toEqual({ runsTaken: 1, runsSent: 1, deliver: 5, ack: 5 });
    const own = { runsTaken: 0, publish: 5, answer: 5, deliver: 5, ack: 5 };
    expect(await countsOf(s)).toMatchObject(own);
  },
);

test("a trace of a filter watches everybody, until it ends", async () => {
  const { world, traces, p, countsOf } = await tracedBesideOthers(0);
  const { id } = traces.start(world.broker.tap, { filter: "t", minutes: 1 });
  expect(await countsOf(p)).toMatchObject({ runsTaken: 0, runsSent: 0 });
  expect(traces.stop(id).lines).toBe(15);
  expect(await countsOf(p)).toMatchObject({ runsTaken: 1, runsSent: 1 });
});

test("who names a client is told of it what one who watches all is, whoever else stops", async () => {
  const told = async (clientId: string | undefined): Promise<TapEvent[]> => {
    const world = await BrokerWorld.start();
    const seen: TapEvent[] = [];
    const end = world.broker.tap.listen(() => expect.unreachable(), "s");
    world.broker.tap.listen((event) => seen.push(event), clientId);
    end();
    end();
    await conversation(world);
    return seen;
  };
  expect(await told("s")).toEqual(await told(undefined));
  expect(await told("absent")).toEqual([]);
});
