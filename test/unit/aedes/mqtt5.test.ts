// What came with Aedes 2: clients of MQTT 5, and a window of QoS 2 that belongs to the session.

import { once } from "node:events";
import type { IClientOptions, IPublishPacket, MqttClient, Packet } from "mqtt";
import { generate } from "mqtt-packet";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { AedesMachine, type Host } from "../../support/aedes-host.ts";

let machine: AedesMachine;
let host: Host;

beforeEach(async () => {
  machine = new AedesMachine();
  host = await machine.start();
});

afterEach(async () => {
  vi.useRealTimers();
  await machine.stop();
});

const passing = { protocolVersion: 5, clientId: "p" } as const;
const away = {
  protocolVersion: 5,
  clientId: "away",
  clean: false,
  properties: { sessionExpiryInterval: 3600 },
} as const;

type Watched = { readonly client: MqttClient; readonly packets: Packet[] };

async function connect(options: IClientOptions): Promise<Watched> {
  const packets: Packet[] = [];
  const client = await machine.connect(options, (each) => {
    each.on("packetreceive", (packet) => packets.push(packet));
  });
  return { client, packets };
}

function messagesOf({ packets }: Watched): IPublishPacket[] {
  return packets.filter((packet) => packet.cmd === "publish");
}

function textsOf(watched: Watched): string[] {
  return messagesOf(watched).map(({ payload }) => `${payload}`);
}

async function queued(): Promise<string[]> {
  const packets = await host.persistence.outgoingStream({ id: "away" }).toArray();
  return packets.map(({ payload }) => `${payload}`);
}

async function restart(): Promise<void> {
  machine.crash();
  host = await machine.start();
}

function moveClock(seconds: number): void {
  vi.setSystemTime(Date.now() + seconds * 1000);
}

function subscribeAway(): Promise<void> {
  return host.persistence.addSubscriptions({ id: "away" }, [{ topic: "t", qos: 2 }]);
}

/** Past the client, which therefore releases none of them. */
function sendUnreleased({ client }: Watched, ids: readonly number[], qos: 1 | 2 = 2): void {
  const fields = { cmd: "publish", topic: "t", qos, dup: false, retain: false } as const;
  const frames = ids.map((messageId) =>
    generate({ ...fields, messageId, payload: `${messageId}` }, client.options),
  );
  client.stream.write(Buffer.concat(frames));
}

function closeOf({ client }: Watched): Promise<void> {
  return new Promise((resolve) => client.once("close", () => resolve()));
}

for (const qos of [1, 2] as const) {
  test(`a message at QoS ${qos} has its properties and the rest of its life after a power cut`, async () => {
    await subscribeAway();
    const { client } = await connect(passing);
    const properties = {
      contentType: "text/plain",
      responseTopic: "answers",
      correlationData: Buffer.from([0, 255]),
      userProperties: { list: ["a", "b"] },
      payloadFormatIndicator: true,
    };
    const lasting = { ...properties, messageExpiryInterval: 1000 };
    await client.publishAsync("t", "brief", { qos, properties: { messageExpiryInterval: 100 } });
    await client.publishAsync("t", "lasting", { qos, retain: true, properties: lasting });
    await restart();
    moveClock(400);
    const [back, fresh] = [await connect(away), await connect(passing)];
    await fresh.client.subscribeAsync("t", { qos });
    for (const each of [back, fresh]) {
      await expect.poll(() => textsOf(each)).toEqual(["lasting"]);
      const got = messagesOf(each)[0]?.properties;
      expect(got).toMatchObject(properties);
      expect(got?.messageExpiryInterval).toBeLessThanOrEqual(600);
      expect(got?.messageExpiryInterval).toBeGreaterThan(500);
    }
    await expect.poll(queued).toEqual([]);
  });
}

test("an expired retained message goes, and does not take along one that has replaced it", async () => {
  const { persistence, store } = host;
  await persistence.storeRetained({ topic: "a", payload: "first" });
  for (const topic of ["b", "c"]) {
    await persistence.storeRetained({ topic, payload: "expired", messageExpiry: 1 });
  }
  // The page is read before the newer one is applied.
  const found = persistence.createRetainedStream("#").toArray();
  await persistence.storeRetained({ topic: "c", payload: "newer" });
  expect((await found).map(({ payload }) => payload)).not.toContain("expired");
  const kept = await store.state("aedes/default").list("aedes/default/retained/", { countMax: 9 });
  expect(kept.map(({ key }) => key.at(-1))).toEqual(["a", "c"]);
});

test("the options and the identifier of a subscription hold after a power cut", async () => {
  const first = await connect(away);
  const options = { qos: 1, nl: true, properties: { subscriptionIdentifier: 7 } } as const;
  await first.client.subscribeAsync("t", options);
  await restart();
  const ready = once(host.aedes as never, "clientReady");
  const back = await connect(away);
  await ready;
  await back.client.publishAsync("t", "own", { qos: 1 });
  await (await connect(passing)).client.publishAsync("t", "other", { qos: 1 });
  await expect.poll(() => textsOf(back)).toEqual(["other"]);
  expect(messagesOf(back)[0]?.properties).toEqual({ subscriptionIdentifier: 7 });
  await expect.poll(queued).toEqual([]);
});

test("a will is queued without its delay, which no PUBLISH may have", async () => {
  await subscribeAway();
  const properties = { willDelayInterval: 5, contentType: "text/plain" };
  const will = { topic: "t", payload: Buffer.from("gone"), qos: 1, properties } as const;
  (await connect({ ...passing, will })).client.stream.destroy();
  await expect.poll(queued).toEqual(["gone"]);
  const [packet] = await host.persistence.outgoingStream({ id: "away" }).toArray();
  expect(packet.properties).toEqual({ contentType: "text/plain" });
});

test("a PUBREL that goes for a message has none of its properties", async () => {
  const { persistence } = host;
  const properties = { contentType: "text/plain" };
  const packet = { topic: "t", qos: 2, brokerId: "host", brokerCounter: 99, properties } as const;
  await persistence.outgoingEnqueue({ clientId: "away" }, packet);
  await persistence.outgoingUpdate({ id: "away" }, { ...packet, messageId: 7 });
  await persistence.outgoingUpdate({ id: "away" }, { cmd: "pubrel", messageId: 7 });
  const offered = { ...packet, messageExpiry: 1, writeCallback: () => undefined };
  await persistence.outgoingUpdate({ id: "away", broker: { id: "host" } }, offered);
  expect(offered).toMatchObject({ cmd: "pubrel", properties: undefined, messageExpiry: undefined });
});

test("a publish beyond the Receive Maximum is not stored, and its client is told why it goes", async () => {
  Object.assign(host.aedes, { receiveMaximum: 2 });
  await subscribeAway();
  const publisher = await connect(passing);
  sendUnreleased(publisher, [1, 2, 3]);
  await closeOf(publisher);
  expect(publisher.packets.at(-1)).toMatchObject({ cmd: "disconnect", reasonCode: 0x93 });
  await expect.poll(queued).toEqual(["1", "2"]);
});

test("the window of a durable client outlasts its connection, and a repeat needs no room in it", async () => {
  Object.assign(host.aedes, { maxInflightInbound: 2 });
  await subscribeAway();
  const durable = { clientId: "p", clean: false };
  for (const ids of [[1, 2], [2]]) {
    const publisher = await connect(durable);
    sendUnreleased(publisher, ids);
    await expect.poll(() => publisher.packets).toHaveLength(1 + ids.length);
  }
  const publisher = await connect(durable);
  sendUnreleased(publisher, [3]);
  await closeOf(publisher);
  expect(await queued()).toEqual(["1", "2"]);
});

test("a client with nothing but an unreleased publish has its session after a power cut", async () => {
  const durable = { clientId: "p", clean: false };
  const publisher = await connect(durable);
  sendUnreleased(publisher, [1]);
  await expect.poll(() => publisher.packets.at(-1)?.cmd).toBe("pubrec");
  await restart();
  expect((await connect(durable)).packets).toMatchObject([{ sessionPresent: true }]);
});

for (const qos of [1, 2] as const) {
  test(`a publisher at QoS ${qos} that is sent away before its answers is heard, and once`, async () => {
    const subscriber = await connect(away);
    await subscriber.client.subscribeAsync("t", { qos });
    const publisher = await connect(passing);
    host.aedes.authorizePublish = (client, { payload }, done) => {
      done(null);
      if (`${payload}` === "3") client?.disconnect({ reasonCode: 0x98 });
    };
    sendUnreleased(publisher, [1, 2, 3], qos);
    await expect.poll(() => textsOf(subscriber)).toContain("3");
    await (await connect(passing)).client.publishAsync("t", "last", { qos });
    await expect.poll(() => textsOf(subscriber)).toEqual(["1", "2", "3", "last"]);
    await expect.poll(queued).toEqual([]);
  });
}

test("what cannot be stored is not answered as unauthorized: its client is disconnected", async () => {
  await subscribeAway();
  const publisher = await connect({ ...away, clientId: "p" });
  await publisher.client.publishAsync("t", "in time", { qos: 1 });
  publisher.packets.length = 0;
  await host.persistence.destroy();
  publisher.client.publish("t", "late", { qos: 1 });
  await closeOf(publisher);
  expect(publisher.packets).toMatchObject([{ cmd: "disconnect", reasonCode: 0x80 }]);
});

test("what may not be published is answered so, and is not stored", async () => {
  await subscribeAway();
  host.aedes.authorizePublish = (_client, { payload }, done) =>
    done(`${payload}` === "secret" ? new Error("no") : null);
  const { client } = await connect(passing);
  const refused = client.publishAsync("t", "secret", { qos: 2 });
  await expect(refused).rejects.toMatchObject({ code: 0x87 });
  await client.publishAsync("t", "open", { qos: 2 });
  expect(await queued()).toEqual(["open"]);
});

test("a session that ends leaves nothing behind", async () => {
  const { client } = await connect(away);
  await client.subscribeAsync("t", { qos: 2 });
  await host.persistence.outgoingEnqueue({ clientId: "away" }, { topic: "t", payload: "m" });
  await client.endAsync(false, { properties: { sessionExpiryInterval: 0 } });
  const shard = host.store.state("aedes/default");
  const keys = async () => (await shard.list("aedes/", { countMax: 9 })).map(({ key }) => key);
  await expect.poll(keys).toEqual(["aedes/default/numbers"]);
});

test("a session that is being ended is not resumed, and nothing is queued for it", async () => {
  const { persistence } = host;
  await subscribeAway();
  const ended = persistence.cleanSubscriptions({ id: "away" });
  const found = [
    persistence.subscriptionsByTopic("t"),
    persistence.subscriptionsByClient({ id: "away" }),
  ];
  expect(await Promise.all(found)).toEqual([[], []]);
  await ended;
});

test("a Clean Start discards the old queue, and not what the program sends before the CONNACK", async () => {
  await host.persistence.outgoingEnqueue({ clientId: "away" }, { topic: "t", payload: "old" });
  const { aedes, persistence } = host;
  const offered = Promise.withResolvers<void>();
  const outgoingUpdate = persistence.outgoingUpdate.bind(persistence);
  persistence.outgoingUpdate = (client, packet) => {
    const { writeCallback } = packet;
    packet.writeCallback = (error) => {
      offered.resolve();
      writeCallback?.(error);
    };
    return outgoingUpdate(client, packet).then(offered.resolve);
  };
  // The CONNACK waits for this call.
  persistence.cleanIncoming = () => offered.promise;
  aedes.on("client", (client) => {
    client.publish({ topic: "t", payload: "welcome", qos: 1 } as never, () => undefined);
  });
  const fresh = await connect({ ...away, clean: true });
  await expect.poll(() => textsOf(fresh)).toEqual(["welcome"]);
  await expect.poll(queued).toEqual([]);
});

test("who takes over a clean connection with an unreleased publish has no session", async () => {
  await subscribeAway();
  sendUnreleased(await connect(passing), [1]);
  await expect.poll(queued).toEqual(["1"]);
  const { packets } = await connect({ ...away, clientId: "p" });
  expect(packets[0]).toMatchObject({ cmd: "connack", sessionPresent: false });
});

test("with No Local nothing is queued for the publisher, who may be gone by then", async () => {
  const own = await connect(away);
  await own.client.subscribeAsync("t", { qos: 1, nl: true });
  await host.persistence.addSubscriptions({ id: "other" }, [{ topic: "t", qos: 1 }]);
  sendUnreleased(own, [1], 1);
  own.client.stream.end();
  await expect
    .poll(() => host.persistence.outgoingStream({ id: "other" }).toArray())
    .not.toEqual([]);
  expect(await queued()).toEqual([]);
});

test("a publish that is too large for the store is told so", async () => {
  await subscribeAway();
  const publisher = await connect(passing);
  publisher.client.publish("t", Buffer.alloc(9 * 1024 * 1024), { qos: 1 });
  await closeOf(publisher);
  expect(publisher.packets.at(-1)).toMatchObject({ cmd: "disconnect", reasonCode: 0x95 });
});
