import { once } from "node:events";
import type { MqttClient } from "mqtt";
import { afterEach, expect, test } from "vitest";
import { StorePersistence } from "../../../src/aedes/index.ts";
import { SeededRandom, silentLogger } from "../../../src/base/index.ts";
import { ManualClock } from "../../../src/node/embed/manual-clock.ts";
import { MemoryMachine, openLocalStore } from "../../../src/store/index.ts";
import { AedesMachine } from "../../support/aedes-host.ts";
import { codeOf } from "../../support/embedded.ts";

const machines: AedesMachine[] = [];

function createMachine(): AedesMachine {
  const machine = new AedesMachine();
  machines.push(machine);
  return machine;
}

afterEach(async () => {
  for (const machine of machines.splice(0)) await machine.stop();
});

const away = { clientId: "away", clean: false };

/** Texts in order of arrival; resolves with `count` of them. */
function collect(client: MqttClient, count: number): Promise<string[]> {
  const texts: string[] = [];
  return new Promise((resolve) => {
    client.on("message", (_topic, payload) => {
      if (texts.push(payload.toString()) === count) resolve(texts);
    });
  });
}

async function keysOf(machine: AedesMachine): Promise<string[]> {
  const entries = await machine.host?.store.state("aedes/default").list("aedes/", {
    countMax: 10_000,
  });
  return (entries ?? []).map(({ key }) => key).filter((key) => !key.endsWith("/numbers"));
}

for (const qos of [1, 2] as const) {
  test(`what was acknowledged at QoS ${qos} survives a power cut in the same turn, in order`, async () => {
    const machine = createMachine();
    await machine.start();
    const subscriber = await machine.connect(away);
    await subscriber.subscribeAsync("a/#", { qos });
    await subscriber.endAsync();
    const publisher = await machine.connect({ clientId: "p" });
    const texts = Array.from({ length: 50 }, (_, index) => `${index}`);
    await Promise.all(texts.map((text) => publisher.publishAsync("a/b", text, { qos })));
    machine.crash();
    await machine.start();
    let received: Promise<string[]> | undefined;
    await machine.connect(away, (client) => {
      received = collect(client, texts.length);
    });
    expect(await received).toEqual(texts);
  });
}

for (const qos of [1, 2] as const) {
  test(`publishes and handshakes at QoS ${qos} keep their order though look-ups end in any order`, async () => {
    const machine = createMachine();
    await machine.start({}, new SeededRandom(qos));
    const subscriber = await machine.connect(away);
    await subscriber.subscribeAsync("a", { qos });
    await subscriber.endAsync();
    const publisher = await machine.connect({ clientId: "p" });
    const texts = Array.from({ length: 200 }, (_, index) => `${index}`);
    await Promise.all(texts.map((text) => publisher.publishAsync("a", text, { qos })));
    let received: Promise<string[]> | undefined;
    await machine.connect(away, (client) => {
      received = collect(client, texts.length);
    });
    expect(await received).toEqual(texts);
  });
}

test("Aedes alone would acknowledge before it stores: with early acks a power cut loses messages", async () => {
  const machine = createMachine();
  await machine.start({ acks: "early" });
  const subscriber = await machine.connect(away);
  await subscriber.subscribeAsync("a", { qos: 1 });
  await subscriber.endAsync();
  const publisher = await machine.connect({ clientId: "p" });
  await publisher.publishAsync("a", "1", { qos: 1 });
  machine.crash();
  const { persistence } = await machine.start();
  expect(await persistence.outgoingStream({ id: "away" }).toArray()).toEqual([]);
});

test("a client whose subscriptions overlap gets one copy, and nothing is left when it is acknowledged", async () => {
  const machine = createMachine();
  await machine.start();
  const subscriber = await machine.connect(away);
  await subscriber.subscribeAsync(["a/#", "a/+", "a/b"], { qos: 1 });
  await subscriber.endAsync();
  const publisher = await machine.connect({ clientId: "p" });
  await publisher.publishAsync("a/b", "once", { qos: 1 });
  await publisher.publishAsync("a/b", "last", { qos: 2 });
  let received: Promise<string[]> | undefined;
  const back = await machine.connect(away, (client) => {
    received = collect(client, 2);
  });
  expect(await received).toEqual(["once", "last"]);
  await back.endAsync();
  await expect
    .poll(async () => keysOf(machine))
    .toEqual([
      "aedes/default/sub/away/a/#",
      "aedes/default/sub/away/a/+",
      "aedes/default/sub/away/a/b",
    ]);
});

test("a message for many is stored once, and goes with the last who acknowledges it", async () => {
  const machine = createMachine();
  const { persistence } = await machine.start();
  const clients = Array.from({ length: 1200 }, (_, index) => ({ id: `c${index}` }));
  const packet = {
    cmd: "publish",
    topic: "t",
    payload: Buffer.from("body"),
    qos: 1 as const,
    brokerId: "host",
    brokerCounter: 7,
  };
  const receivers = clients.map(({ id }) => ({ clientId: id }));
  await persistence.outgoingEnqueueCombi(receivers, packet);
  const bodies = async () => (await keysOf(machine)).filter((key) => key.includes("/body/")).length;
  expect(await bodies()).toBe(1);
  const acknowledge = async (id: string) => {
    await persistence.outgoingUpdate({ id }, { ...packet, messageId: 3 });
    return persistence.outgoingClearMessageId({ id }, { messageId: 3 });
  };
  // Two at once for the same packet count once.
  const [first, again] = await Promise.all([acknowledge("c0"), acknowledge("c0")]).catch(() => []);
  expect([first, again].filter((each) => each !== undefined).length).toBeLessThanOrEqual(1);
  for (const { id } of clients.slice(1, -1)) await acknowledge(id);
  expect(await bodies()).toBe(1);
  await acknowledge("c1199");
  expect(await keysOf(machine)).toEqual([]);
});

test("a QoS 2 message that is sent again after a crash is taken once", async () => {
  const machine = createMachine();
  const { persistence } = await machine.start();
  await persistence.addSubscriptions({ id: "away" }, [{ topic: "a", qos: 2 }]);
  const { aedes } = machine.host as NonNullable<AedesMachine["host"]>;
  const send = () =>
    new Promise<void>((resolve, reject) => {
      const packet = {
        ...{ cmd: "publish", topic: "a", payload: Buffer.from("x"), qos: 2, messageId: 9 },
      };
      aedes.authorizePublish({ id: "p" } as never, packet as never, (error) =>
        error ? reject(error) : resolve(),
      );
    });
  await send();
  await send();
  const queued = await persistence.outgoingStream({ id: "away" }).toArray();
  expect(queued).toHaveLength(1);
  // Body of both the queue and the inbox.
  expect((await keysOf(machine)).filter((key) => key.includes("/body/"))).toHaveLength(1);
});

for (const qos of [1, 2] as const) {
  test(`connected subscribers get QoS ${qos} live, once, and their queues are empty afterwards`, async () => {
    const machine = createMachine();
    const { persistence } = await machine.start();
    const texts = Array.from({ length: 30 }, (_, index) => `${index}`);
    const received: Array<Promise<string[]>> = [];
    for (const options of [away, { clientId: "clean" }]) {
      const subscriber = await machine.connect(options);
      received.push(collect(subscriber, texts.length));
      await subscriber.subscribeAsync("a", { qos });
    }
    const publisher = await machine.connect({ clientId: "p" });
    for (const text of texts) await publisher.publishAsync("a", text, { qos });
    expect(await Promise.all(received)).toEqual([texts, texts]);
    const queued = () => persistence.outgoingStream({ id: "away" }).toArray();
    await expect.poll(queued, { timeout: 10_000 }).toEqual([]);
  });
}

test("what may not be published is not stored", async () => {
  const machine = createMachine();
  const { aedes, persistence } = await machine.start();
  await persistence.addSubscriptions({ id: "away" }, [{ topic: "#", qos: 1 }]);
  aedes.authorizePublish = (_client, packet, done) =>
    done(packet.topic === "secret" ? new Error("no") : null);
  const publisher = await machine.connect({ clientId: "p" });
  const closed = new Promise<void>((resolve) => publisher.once("close", () => resolve()));
  publisher.publish("secret", "x", { qos: 1 });
  await closed;
  expect(await persistence.outgoingStream({ id: "away" }).toArray()).toEqual([]);
});

test("properties, texts and empty payloads come back as they were", async () => {
  const machine = createMachine();
  const { persistence } = await machine.start();
  const properties = {
    correlationData: Buffer.from([0, 1, 255]),
    userProperties: { $bytes: "not bytes", list: ["a", "b"] },
    messageExpiryInterval: 5,
  };
  const payload = Buffer.from("p");
  await persistence.storeRetained({ topic: "r", payload, retain: true, qos: 1, properties });
  const [packet] = await persistence.createRetainedStream("r").toArray();
  expect(packet).toEqual({ topic: "r", payload, retain: true, qos: 1, properties });
});

test("after destroy every call is refused with a code, and destroy may be called again", async () => {
  const machine = createMachine();
  const { persistence } = await machine.start();
  await persistence.destroy();
  await persistence.destroy();
  const closed = { code: "AEDES_CLOSED" };
  await expect(persistence.storeRetained({ topic: "t" })).rejects.toMatchObject(closed);
  await expect(persistence.getWill({ id: "c" })).rejects.toMatchObject(closed);
  await expect(persistence.outgoingStream({ id: "c" }).toArray()).rejects.toMatchObject(closed);
});

test("an Aedes that outlives its persistence acknowledges nothing that is owed to somebody", async () => {
  const machine = createMachine();
  const { persistence } = await machine.start();
  await persistence.addSubscriptions({ id: "away" }, [{ topic: "#", qos: 1 }]);
  const publisher = await machine.connect({ clientId: "p" });
  // Behind it Aedes is done with the CONNECT, which would fail on a closed store by itself.
  await publisher.publishAsync("in time", "x", { qos: 1 });
  const heard: string[] = [];
  publisher.on("packetreceive", ({ cmd }) => heard.push(cmd));
  const closed = new Promise<void>((resolve) => publisher.once("close", () => resolve()));
  await persistence.destroy();
  publisher.publish("late", "x", { qos: 1 });
  await closed;
  expect(heard).toEqual([]);
});

test("a damaged record is passed over and keeps nobody from the others", async () => {
  const machine = createMachine();
  const { persistence, store } = await machine.start();
  for (const topic of ["a", "b"]) {
    await persistence.storeRetained({ topic, payload: Buffer.from("x") });
  }
  const key = "aedes/default/retained/a";
  await new Promise<void>((resolve) => {
    store.state("aedes/default").write([{ key, value: Buffer.from([1]) }], [], () => resolve());
  });
  const topics = await persistence.createRetainedStream("#").toArray();
  expect(topics.map(({ topic }) => topic)).toEqual(["b"]);
});

test("an authorizePublish that asks the one before it has the last word, and stores once", async () => {
  const machine = createMachine();
  const { aedes, persistence } = await machine.start();
  await persistence.addSubscriptions({ id: "away" }, [{ topic: "#", qos: 1 }]);
  const before = aedes.authorizePublish;
  aedes.authorizePublish = (client, packet, done) =>
    before(client, packet, (error) => done(packet.topic === "secret" ? new Error("no") : error));
  const publisher = await machine.connect({ clientId: "p" });
  await publisher.publishAsync("open", "x", { qos: 1 });
  const closed = new Promise<void>((resolve) => publisher.once("close", () => resolve()));
  publisher.publish("secret", "x", { qos: 1 });
  await closed;
  const queued = await persistence.outgoingStream({ id: "away" }).toArray();
  expect(queued).toMatchObject([{ topic: "open" }]);
});

test("the will of a new connection is not deleted with that of the one before", async () => {
  const { persistence } = await createMachine().start();
  const client = { id: "c" };
  await persistence.putWill(client, { topic: "old" });
  await Promise.all([persistence.delWill(client), persistence.putWill(client, { topic: "new" })]);
  expect(await persistence.getWill(client)).toMatchObject({ topic: "new" });
});

test("an ack takes its own message where an Aedes of one id has counted anew after a restart", async () => {
  const { persistence } = await createMachine().start();
  const client = { id: "away" };
  for (const payload of ["first life", "second life"]) {
    const name = { brokerId: "host", brokerCounter: 1 };
    await persistence.outgoingEnqueue(away, { topic: "t", qos: 1, payload, ...name });
  }
  for (const left of [[{ payload: "second life" }], []]) {
    const [first] = await persistence.outgoingStream(client).toArray();
    await persistence.outgoingUpdate(client, { ...first, messageId: 1 });
    await persistence.outgoingClearMessageId(client, { messageId: 1 });
    expect(await persistence.outgoingStream(client).toArray()).toMatchObject(left);
  }
});

// Aedes pipes the stream and hears no error of it: one would end the process.
test("a filter that Aedes lets pass and MQTT does not finds no retained message, and ends no process", async () => {
  const machine = createMachine();
  const { persistence } = await machine.start();
  await persistence.storeRetained({ topic: "a", payload: Buffer.from("x") });
  const found = await persistence.createRetainedStreamCombi(["a#", "a+", "a\0", "a"]).toArray();
  expect(found).toMatchObject([{ topic: "a" }]);
  await persistence.destroy();
  const stream = persistence.createRetainedStream("a").resume();
  await new Promise((resolve) => stream.once("close", resolve));
});

// At a CONNECT Aedes handles no rejection of it: one would end the process.
test("deleting a will does not reject: a damaged one goes, and a failure is logged", async () => {
  const events: string[] = [];
  const logger = { ...silentLogger, error: (event: string) => void events.push(event) };
  const { persistence, store } = await createMachine().start({ logger });
  const damaged = { key: "aedes/default/will/c", value: Buffer.from([1]) };
  await new Promise((resolve) => store.state("aedes/default").write([damaged], [], resolve));
  expect(await persistence.delWill({ id: "c" })).toBeUndefined();
  expect(await persistence.getWill({ id: "c" })).toBeUndefined();
  await persistence.destroy();
  expect(await persistence.delWill({ id: "c" })).toBeUndefined();
  expect(events).toEqual(["aedes.record_skipped", "aedes.will_kept"]);
});

test("a client for whom nothing could be queued gets no subscription, and stops no publisher", async () => {
  const { persistence } = await createMachine().start();
  const added = persistence.addSubscriptions({ id: "/".repeat(21_921) }, [{ topic: "t", qos: 1 }]);
  await expect(added).rejects.toMatchObject({ code: "STORE_KEY_INVALID" });
  expect(await persistence.subscriptionsByTopic("t")).toEqual([]);
});

test("a subscription that is still being written is removed by the call behind it", async () => {
  const { persistence } = await createMachine().start();
  const wanted = [{ topic: "t", qos: 1 as const }];
  await Promise.all([
    persistence.addSubscriptions({ id: "one" }, wanted),
    persistence.removeSubscriptions({ id: "one" }, ["t"]),
    persistence.addSubscriptions({ id: "other" }, wanted),
    persistence.cleanSubscriptions({ id: "other" }),
  ]);
  expect(await persistence.subscriptionsByTopic("t")).toEqual([]);
});

test("a durable client that subscribes while a publish is being stored keeps its connection", async () => {
  const machine = createMachine();
  const { aedes, persistence } = await machine.start();
  const client = await machine.connect(away);
  const outcome = Promise.race([collect(client, 1), once(aedes as never, "clientError")]);
  const packet = { cmd: "publish", topic: "t", payload: Buffer.from("x"), qos: 1, messageId: 1 };
  await new Promise((resolve) => {
    aedes.authorizePublish({ id: "p" } as never, packet as never, resolve);
  });
  await client.subscribeAsync("t", { qos: 1 });
  aedes.publish(packet as never, () => undefined);
  expect(await outcome).toEqual(["x"]);
  await expect.poll(() => persistence.outgoingStream({ id: "away" }).toArray()).toEqual([]);
});

// Stored, its repeat would be taken for a duplicate, and reach nobody who is connected.
test("a QoS 2 publish beyond Aedes' window is not stored", async () => {
  const machine = createMachine();
  const { aedes, persistence } = await machine.start();
  Object.assign(aedes, { maxInflightInbound: 2 });
  await persistence.addSubscriptions({ id: "away" }, [{ topic: "t", qos: 2 }]);
  const publisher = await machine.connect({ clientId: "p" });
  const refused = once(aedes as never, "clientError");
  const frameOf = (id: number) => Buffer.from([0x34, 6, 0, 1, 0x74, 0, id, 0x30 + id]);
  publisher.stream.write(Buffer.concat([1, 2, 3].map(frameOf)));
  await refused;
  const queued = async () =>
    (await persistence.outgoingStream({ id: "away" }).toArray()).map(({ payload }) => `${payload}`);
  await expect.poll(queued).toEqual(["1", "2"]);
});

test("what another Aedes has taken is queued for a durable client when it is sent", async () => {
  const { persistence } = await createMachine().start();
  const client = { id: "away" };
  const packet = { cmd: "publish", topic: "t", payload: "x", qos: 1 as const, messageId: 4 };
  await persistence.outgoingUpdate(client, { ...packet, brokerId: "other", brokerCounter: 1 });
  expect(await persistence.outgoingStream(client).toArray()).toMatchObject([packet]);
  await persistence.outgoingClearMessageId(client, { messageId: 4 });
  expect(await persistence.outgoingStream(client).toArray()).toEqual([]);
});

// Aedes gives a client nothing that it has counted before what the client got last.
test("what had to wait for the disk still reaches who is connected, in its order", async () => {
  const machine = createMachine();
  const { aedes, persistence } = await machine.start();
  await persistence.addSubscriptions({ id: "away" }, [{ topic: "#", qos: 1 }]);
  const client = await machine.connect({ clientId: "clean" });
  await client.subscribeAsync("#", { qos: 1 });
  const received = collect(client, 5);
  const publish = (payload: string, fields: object): void =>
    aedes.publish({ topic: "t", payload, ...fields } as never, () => undefined);
  for (const text of ["r1", "r2"]) publish(text, { retain: true });
  for (const text of ["q1", "q2"]) publish(text, { qos: 1 });
  publish("plain", {});
  expect(await received).toEqual(["plain", "r1", "r2", "q1", "q2"]);
});

test("on a full volume destroy ends, and what could not be written is refused", async () => {
  const clock = new ManualClock();
  const memory = new MemoryMachine(clock);
  const { store, close } = await openLocalStore({ memory, clock });
  const persistence = new StorePersistence({ store, close, clock });
  await persistence.setup({ id: "host" });
  memory.disk.setCapacity(1);
  const stored = codeOf(persistence.storeRetained({ topic: "t", payload: Buffer.alloc(200_000) }));
  const destroyed = persistence.destroy();
  await clock.advance(21_000);
  await destroyed;
  expect(await stored).toBe("STORE_CLOSED");
});

test("a will reaches who is connected before what its client publishes next", async () => {
  const machine = createMachine();
  const { aedes } = await machine.start();
  const client = await machine.connect(away);
  await client.subscribeAsync("#", { qos: 2 });
  const received = collect(client, 3);
  const publish = (payload: string, fields: object): void => {
    const packet = { topic: "t", payload, qos: 2, ...fields } as never;
    aedes.authorizePublish({ id: "device" } as never, packet, () => {
      aedes.publish(packet, () => undefined);
    });
  };
  publish("will", { retain: true });
  publish("retained", { cmd: "publish", messageId: 1, retain: true });
  publish("plain", { cmd: "publish", messageId: 2 });
  expect(await received).toEqual(["will", "retained", "plain"]);
});

test("a program that fills one buffer anew for each publish has each message queued", async () => {
  const { aedes, persistence } = await createMachine().start();
  await persistence.addSubscriptions({ id: "away" }, [{ topic: "t", qos: 1 }]);
  const payload = Buffer.alloc(1);
  const packet = {
    cmd: "publish",
    topic: "t",
    payload,
    qos: 1,
    retain: false,
    dup: false,
  } as const;
  for (const text of "abc") {
    payload.write(text);
    await new Promise((resolve) => aedes.publish(packet, resolve));
  }
  const queued = await persistence.outgoingStream({ id: "away" }).toArray();
  expect(queued.map((each) => String(each.payload))).toEqual(["a", "b", "c"]);
});

test("a body goes with its last user though the look-ups of their acks end in any order", async () => {
  const machine = createMachine();
  const { persistence } = await machine.start({}, new SeededRandom(1));
  const clients = [..."abcdef"].map((id) => ({ id, clientId: id }));
  for (let messageId = 1; messageId <= 10; messageId++) {
    const packet = { topic: "t", payload: "x", brokerId: "other", brokerCounter: messageId };
    await persistence.outgoingEnqueueCombi(clients, packet);
    for (const each of clients) await persistence.outgoingUpdate(each, { ...packet, messageId });
    await Promise.all(clients.map((to) => persistence.outgoingClearMessageId(to, { messageId })));
  }
  expect(await keysOf(machine)).toEqual([]);
});

test("a damaged record in its inbox does not keep a client from a clean start", async () => {
  const machine = createMachine();
  const { persistence, store } = await machine.start();
  const key = "aedes/default/in/c/00001";
  await new Promise<void>((resolve) => {
    store.state("aedes/default").write([{ key, value: Buffer.from([1]) }], [], () => resolve());
  });
  await persistence.cleanIncoming({ id: "c" });
  expect(await keysOf(machine)).toEqual([]);
});

test("a publisher that leaves before its PUBACKs is heard by who is connected", async () => {
  const machine = createMachine();
  await machine.start();
  const heard: string[][] = [];
  for (const options of [away, { clientId: "clean" }]) {
    const subscriber = await machine.connect(options);
    await subscriber.subscribeAsync("t", { qos: 1 });
    const texts: string[] = [];
    subscriber.on("message", (_topic, payload) => texts.push(String(payload)));
    heard.push(texts);
  }
  const { stream } = await machine.connect({ clientId: "p" });
  const publishes = [1, 2, 3].map((id) => `3206 000174 000${id} 3${id}`);
  const disconnect = "e000";
  stream.write([...publishes, disconnect].join("").replaceAll(" ", ""), "hex");
  await expect.poll(() => heard.map(String), { timeout: 4000 }).toEqual(["1,2,3", "1,2,3"]);
  await expect.poll(() => keysOf(machine)).toEqual(["aedes/default/sub/away/t"]);
});
