// Publishes of many topics in one read go as one run, and each still goes its own way.

import { expect, test, vi } from "vitest";
import type { AccessPort } from "../../../src/broker/access.ts";
import { ClientLink } from "../../../src/broker/session-link.ts";
import type { Properties, SubscriptionOptions } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, type RawMqtt, subscribing } from "../../support/raw-mqtt.ts";

const access: AccessPort = {
  authorize: (action, { clientId }, topic) =>
    action === "publish" ? topic !== "t/denied" : topic !== "t/secret" || clientId === "trusted",
};

/** Topics that came since the last call. */
function topicsOf(client: RawMqtt): string[] {
  return client.packets.splice(0).flatMap((each) => (each.type === "publish" ? [each.topic] : []));
}

async function open(sessionExpiryS: number) {
  const world = await BrokerWorld.start({ access, isWhole: true });
  const reader = async (name: string, filter: string, expiryS = sessionExpiryS) => {
    const client = await world.connect(name, { properties: { sessionExpiryS: expiryS } });
    client.autoAck = true;
    client.subscribe(filter);
    await world.advance();
    return client;
  };
  const publisher = await world.connect("publisher");
  const send = async (topics: readonly string[]) => {
    publisher.say(...topics.map((topic, n) => publishing(topic, "x", { qos: 1, id: n + 1 })));
    await world.advance(200);
  };
  const trusted = await reader("trusted", "t/#");
  // The store learns that these are one stream.
  for (const round of ["a", "b"])
    await send(Array.from({ length: 90 }, (_, n) => `t/${round}${n}`));
  topicsOf(trusted);
  return { world, reader, send, trusted };
}

const kinds = [
  ["clean", 0],
  ["durable", 100],
] as const;

test.each(kinds)(
  "topics that go the same way reach a %s session as one run",
  async (_, expiryS) => {
    const { send, trusted } = await open(expiryS);
    const topics = ["t/1", "t/longer", "t/longer", "t/ä", "t/1"];
    const sending = vi.spyOn(ClientLink.prototype, "publishRun");
    await send(topics);
    const counts = sending.mock.calls.map(([, count]) => count);
    sending.mockRestore();
    expect(counts).toEqual([topics.length]);
    expect(topicsOf(trusted)).toEqual(topics);
  },
);

test.each(kinds)("rights and filters of %s sessions hold within a run", async (_, expiryS) => {
  const { reader, send, trusted } = await open(expiryS);
  const other = await reader("other", "t/#");
  const narrow = await reader("narrow", "t/3");
  await send(["t/1", "t/secret", "t/2", "t/denied", "t/2", "t/3", "t/4"]);
  expect(topicsOf(trusted)).toEqual(["t/1", "t/secret", "t/2", "t/2", "t/3", "t/4"]);
  expect(topicsOf(other)).toEqual(["t/1", "t/2", "t/2", "t/3", "t/4"]);
  expect(topicsOf(narrow)).toEqual(["t/3"]);
});

test("what a durable session wants is stored, also between what nobody keeps", async () => {
  const { reader, send } = await open(0);
  const durable = await reader("durable", "t/kept", 100);
  await send(["t/1", "t/kept", "t/2"]);
  expect(topicsOf(durable)).toEqual(["t/kept"]);
});

test("what was in flight of several streams is found again for the next connection", async () => {
  const { world, send, trusted } = await open(100);
  const topics = ["t/1", "t/2", "t/a0", "t/1/deeper", "t/3"];
  trusted.autoAck = false;
  await send(topics);
  const again = await world.connect("trusted", {
    cleanStart: false,
    properties: { sessionExpiryS: 100 },
  });
  await world.advance(200);
  expect(topicsOf(again)).toEqual(topics);
});

test("the payload of a large frame behind a run is not taken for a topic", async () => {
  const world = await BrokerWorld.start({ access, isWhole: true });
  const publisher = await world.connect("publisher", { level: 4 });
  using asking = vi.spyOn(access, "authorize");
  // Read a byte too early, its length is a letter.
  const topic = "t".repeat(65);
  publisher.say(
    publishing("t/1", "x", { qos: 0 }),
    publishing(topic, "x".repeat(17_000), { qos: 0 }),
  );
  await world.advance();
  expect(new Set(asking.mock.calls.map((call) => call[2]))).toEqual(new Set(["t/1", topic]));
});

test.each(kinds)(
  "topics that no cache keeps go their own ways to %s sessions",
  async (_, expiryS) => {
    const { reader, send, trusted } = await open(expiryS);
    const narrow = await reader("narrow", "t/+/ä");
    for (let round = 0; round < 45; round++) {
      const topics = Array.from({ length: 200 }, (_, n) => `t/${round}-${n}/${n % 9 ? "x" : "ä"}`);
      await send(topics.toSpliced(100, 0, "t/denied", "other"));
      expect(topicsOf(trusted)).toEqual(topics);
      expect(topicsOf(narrow)).toEqual(topics.filter((topic) => topic.endsWith("ä")));
    }
  },
);

test("sessions that keep the messages of a run share one copy of each", async () => {
  const sessions = { memoryQueueTotalBytesMax: 100_000 };
  const world = await BrokerWorld.start({ isWhole: true, sessions });
  for (let n = 0; n < 4; n++) {
    const stalled = await world.connect(`s${n}`, { properties: { receiveMaximum: 1 } });
    stalled.subscribe("t");
  }
  const publisher = await world.connect("publisher");
  // The limit holds 75 of these for all four, or 25 for each by itself.
  const payload = "x".repeat(600);
  publisher.say(...Array.from({ length: 60 }, (_, n) => publishing("t", payload, { id: n + 1 })));
  await world.advance();
  expect(world.broker.counters.publishesQos1).toBe(60);
  expect(world.events("session.memory_queue_full")).toEqual([]);
});

type Manner = {
  readonly sessionExpiryS: number;
  readonly properties?: Properties;
  readonly options?: Partial<SubscriptionOptions>;
  readonly identified?: Properties;
};

const properties: Properties = { contentType: "text/plain", userProperties: [["k", "v"]] };
const identified = { subscriptionIdentifiers: [7] };

test.each<[string, Manner]>([
  ["with properties for a clean session", { sessionExpiryS: 0, properties }],
  ["with properties for a durable session", { sessionExpiryS: 100, properties }],
  ["for a clean session at QoS 0", { sessionExpiryS: 0, options: { qos: 0 } }],
  ["for a durable session at QoS 0", { sessionExpiryS: 100, options: { qos: 0 } }],
  ["for a clean session with an identifier", { sessionExpiryS: 0, identified }],
  ["of others for a session with No Local", { sessionExpiryS: 100, options: { noLocal: true } }],
])("messages %s leave as one run", async (_, manner) => {
  const { sessionExpiryS, properties = {}, options = {}, identified = {} } = manner;
  const world = await BrokerWorld.start({ isWhole: true });
  const reader = await world.connect("reader", { properties: { sessionExpiryS } });
  reader.say(subscribing(["t"], options, 1, identified));
  const publisher = await world.connect("publisher");
  await world.advance(200);
  using sending = vi.spyOn(ClientLink.prototype, "publishRun");
  publisher.say(...[1, 2, 3].map((id) => publishing("t", `${id}`, { id, properties })));
  await world.advance(200);
  expect(sending.mock.calls.map(([, count]) => count)).toEqual([3]);
  const got = reader.packets.filter((packet) => packet.type === "publish");
  expect(got.map((each) => [`${each.payload}`, each.qos, each.properties])).toEqual(
    ["1", "2", "3"].map((text) => [text, options.qos ?? 1, { ...properties, ...identified }]),
  );
});

test("No Local keeps a session's own messages out of its runs, live and in a backlog", async () => {
  const world = await BrokerWorld.start({ isWhole: true, shards: 1 });
  const own = await world.connect("own", { properties: { sessionExpiryS: 9, receiveMaximum: 1 } });
  own.subscribe("t", { noLocal: true });
  const other = await world.connect("other");
  await world.advance(200);
  // Its window is full behind the second, and the rest waits.
  for (const [n, client] of [own, other, other, own, other].entries()) {
    client.say(publishing("t", `${n}`, { id: n + 1 }));
    await world.advance(200);
  }
  const again = await world.connect("own", { cleanStart: false });
  await world.advance(200);
  const got = again.packets.flatMap((each) => (each.type === "publish" ? `${each.payload}` : []));
  expect(got).toEqual(["1", "2", "4"]);
});

/** All below `t` is stored, for `keeper`. */
async function besideKeeper() {
  const world = await BrokerWorld.start({ access, isWhole: true });
  const reader = async (name: string, filter: string, level: 4 | 5 = 5) => {
    const client = await world.connect(name, { level, cleanStart: true });
    client.subscribe(filter);
    return client;
  };
  const keeper = await world.connect("keeper", { properties: { sessionExpiryS: 100 } });
  keeper.subscribe("t/#", { qos: 0 });
  keeper.subscribe("t/+");
  const publisher = await world.connect("publisher");
  const send = async (topics: readonly string[]) => {
    await world.advance(200);
    // Lengths of one byte and of two, in turn.
    const payloadOf = (n: number) => `${n}`.repeat(n % 2 === 0 ? 1 : 200);
    publisher.say(...topics.map((topic, n) => publishing(topic, payloadOf(n), { id: n + 1 })));
    await world.advance(200);
    return topics.map((topic, n) => `${topic} ${payloadOf(n)}`);
  };
  return { world, keeper, reader, send };
}

function messagesOf({ packets }: RawMqtt): string[] {
  return packets.flatMap((each) =>
    each.type === "publish" ? `${each.topic} ${each.payload}` : [],
  );
}

test.each([4, 5] as const)(
  "what is stored reaches a clean session of level %i as one run",
  async (level) => {
    const { world, reader, send } = await besideKeeper();
    const clean = await reader("clean", "t/#", level);
    using sending = vi.spyOn(ClientLink.prototype, "publishRun");
    const sent = await send(["t/1", "t/longer", "t/longer", "t/ä", "t/1"]);
    const live = sending.mock.calls.filter(([run]) => run.kind === "live");
    expect(live.map(([, count]) => count)).toEqual([5]);
    expect(messagesOf(clean)).toEqual(sent);
    expect(world.broker.counters.publishesStored).toBe(5);
  },
);

test("of a stored run each gets its own once: by filters, rights, cursor or group", async () => {
  const { world, keeper, reader, send } = await besideKeeper();
  const [wide, narrow] = [await reader("wide", "t/#"), await reader("narrow", "t/3")];
  const member = await world.connect("member", { properties: { sessionExpiryS: 100 } });
  member.subscribe("$share/g/t/2");
  const sent = await send(["t/3", "t/1", "t/secret", "t/2", "t/2", "t/3", "t/3", "t/1/below"]);
  const but = (topic: string) => sent.filter((line) => !line.startsWith(topic));
  const only = (topic: string) => sent.filter((line) => line.startsWith(topic));
  expect(messagesOf(wide)).toEqual(but("t/secret"));
  expect(messagesOf(keeper).sort()).toEqual(but("t/secret").sort());
  expect([messagesOf(narrow), messagesOf(member)]).toEqual([only("t/3"), only("t/2")]);
});

test("a durable session at QoS 0 gets a stored run by its cursor alone", async () => {
  const { world, reader, send } = await besideKeeper();
  await reader("clean", "t/#");
  const quiet = await world.connect("quiet", { properties: { sessionExpiryS: 100 } });
  quiet.subscribe("t/1", { qos: 0 });
  // The cursor has passed them when their publisher hears of them.
  const appendRun = world.store.appendRun.bind(world.store);
  world.store.appendRun = (run, done) =>
    appendRun(run, (...told) => void world.clock.schedule(10, () => done(...told)));
  const sent = await send(["t/1", "t/1", "t/1"]);
  expect(messagesOf(quiet)).toEqual(sent);
});
