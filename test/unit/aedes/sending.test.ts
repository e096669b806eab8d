// Aedes sends to a connection by two ways that know nothing of each other: live, and from the queue
// when it connects. Here the test holds one of them back, and says every answer of the client itself.

import { Duplex, Readable } from "node:stream";
import type { Client } from "aedes";
import { generate, type Packet, parser } from "mqtt-packet";
import { afterEach, beforeEach, expect, test } from "vitest";
import { CallbackPersistence } from "../../../src/aedes/index.ts";
import { AedesMachine, type Host } from "../../support/aedes-host.ts";

let machine: AedesMachine;
let host: Host;
let errors: string[];

beforeEach(async () => {
  machine = new AedesMachine();
  host = await machine.start();
  errors = [];
  host.aedes.on("clientError", (_client, error) => void errors.push(error.message));
  await host.persistence.addSubscriptions({ id: "away" }, [{ topic: "#", qos: 2 }]);
});

afterEach(async () => {
  await machine.stop();
  expect(errors).toEqual([]);
});

class Subscriber {
  /** Texts of messages, and the names of other packets but CONNACK. */
  readonly heard: string[] = [];
  readonly ids = new Map<string, number>();
  /** Kind of the first packet. */
  first: string | undefined;
  readonly client: Client;
  /** Aedes has sent the whole queue. */
  readonly ready: Promise<unknown>;
  readonly #stream: Duplex;

  constructor(firstId: number) {
    const packets = parser().on("packet", (packet) => {
      const text = packet.cmd === "publish" ? packet.payload.toString() : packet.cmd;
      this.first ??= packet.cmd;
      if (text !== "connack") this.heard.push(text);
      this.ids.set(text, packet.messageId ?? 0);
    });
    packets.on("error", (error) => void errors.push(error.message));
    const write = (bytes: Buffer, _encoding: string, done: () => void): void => {
      packets.parse(bytes);
      done();
    };
    this.#stream = new Duplex({ read: () => undefined, write });
    this.client = Object.assign(host.aedes.handle(this.#stream), { _nextId: firstId });
    this.ready = new Promise<void>((resolve) => this.client.once("connected", resolve));
    this.say({ cmd: "connect", clientId: "away", clean: false });
  }

  say(packet: Packet): void {
    this.#stream.push(generate(packet));
  }

  async hears(text: string): Promise<void> {
    await expect.poll(() => this.heard, { interval: 2 }).toContain(text);
  }

  async answer(text: string, stage: Stage): Promise<void> {
    await this.hears(text);
    if (stage === "sent") return;
    const messageId = this.ids.get(text) as number;
    this.say({ cmd: "pubrec", messageId });
    await this.hears("pubrel");
    if (stage === "released") return;
    const cleared = new Promise((resolve) => host.aedes.once("ack", resolve));
    this.say({ cmd: "pubcomp", messageId });
    await cleared;
  }

  /** All that came before a message which is published now. */
  async heardSoFar(): Promise<string[]> {
    await (await store("last"))();
    return this.heard.filter((text) => text !== "last");
  }
}

const stages = ["sent", "released", "completed"] as const;
type Stage = (typeof stages)[number];

/** Stores a publish as that of a client; what it returns lets Aedes send it to who is connected. */
async function store(text: string, fields = {}): Promise<() => Promise<unknown>> {
  const payload = Buffer.from(text);
  const packet = { cmd: "publish", topic: "t", payload, qos: 2, ...fields } as never;
  await new Promise((resolve) =>
    host.aedes.authorizePublish({ id: "p" } as never, packet, resolve),
  );
  return () => new Promise((resolve) => host.aedes.publish(packet, resolve));
}

/** Resolves when Aedes has read a packet of the queue; it gets it with the function. */
function holdQueue(): Promise<() => void> {
  const { persistence } = host;
  const outgoingStream = persistence.outgoingStream.bind(persistence);
  return new Promise((read) => {
    persistence.outgoingStream = (client) => {
      persistence.outgoingStream = outgoingStream;
      return outgoingStream(client).map(async (packet) => {
        await new Promise<void>((goOn) => read(goOn));
        return packet;
      });
    };
  });
}

/** A connection that is offered the message live before its queue is read. */
async function connectBeside(sendLive: () => Promise<unknown>): Promise<Subscriber> {
  const held = holdQueue();
  const subscriber = new Subscriber(100);
  const sendQueue = await held;
  await sendLive();
  sendQueue();
  await subscriber.ready;
  return subscriber;
}

/** As the bus hands over a message of another Aedes: it is in no queue here. */
function bring(payload: string, brokerCounter: number): Promise<unknown> {
  const message = { topic: "t", payload, qos: 2, brokerId: "other", brokerCounter };
  const { mq } = host.aedes as unknown as { mq: { emit(message: object, done: unknown): void } };
  return new Promise((resolve) => mq.emit(message, resolve));
}

/** Runs when a client's subscriptions are restored; its CONNACK and its queue wait for it. */
function whileConnecting(task: () => Promise<unknown>): void {
  host.persistence.delWill = () => task().then(() => undefined);
}

/** As a bridge does: each copy has the broker and the count of its original. */
async function publishCopies(): Promise<void> {
  const { aedes } = host;
  const copy: Parameters<typeof aedes.subscribe>[1] = (packet, done) =>
    aedes.publish({ ...packet, topic: "copies", payload: "copy" }, () => done());
  await new Promise<void>((resolve) => aedes.subscribe("t", copy, resolve));
}

async function queued(): Promise<string[]> {
  const packets = await host.persistence.outgoingStream({ id: "away" }).toArray();
  return packets.map(({ payload, cmd }) => `${payload ?? cmd}`);
}

for (const stage of stages) {
  const once = stage === "sent" ? ["m"] : ["m", "pubrel"];

  test(`a message that is ${stage} live does not come from the queue too`, async () => {
    const sendLive = await store("m");
    const held = holdQueue();
    const subscriber = new Subscriber(1);
    const sendQueue = await held;
    await sendLive();
    await subscriber.answer("m", stage);
    sendQueue();
    await subscriber.ready;
    expect(await subscriber.heardSoFar()).toEqual(once);
  });

  test(`a message that is ${stage} from the queue does not come live too`, async () => {
    const sendLive = await store("m");
    const subscriber = new Subscriber(1);
    await subscriber.answer("m", stage);
    await sendLive();
    expect(await subscriber.heardSoFar()).toEqual(once);
  });
}

for (const [stage, owed] of [
  ["sent", "m"],
  ["released", "pubrel"],
] as const) {
  test(`a message that was ${stage} at one connection goes on live at the next, under its id`, async () => {
    const sendLive = await store("m");
    await new Subscriber(7).answer("m", stage);
    const subscriber = await connectBeside(sendLive);
    expect(await subscriber.heardSoFar()).toEqual([owed]);
    expect(subscriber.ids.get(owed)).toBe(7);
  });
}

test("what another Aedes brings while a client connects does not come from the queue too", async () => {
  const subscriber = new Subscriber(1);
  const { persistence } = host;
  const outgoingStream = persistence.outgoingStream.bind(persistence);
  persistence.outgoingStream = (client) =>
    Readable.from([client]).flatMap(() => bring("m", 1).then(() => outgoingStream(client)));
  await subscriber.ready;
  expect(await subscriber.heardSoFar()).toEqual(["m"]);
});

test("what another Aedes brings to both connections of a takeover is queued once", async () => {
  await new Subscriber(1).ready;
  whileConnecting(() => bring("m", 1));
  const subscriber = new Subscriber(100);
  await subscriber.ready;
  expect(await subscriber.heardSoFar()).toEqual(["m"]);
  expect(await queued()).toEqual(["m", "last"]);
});

test("what another Aedes brings is not taken for what had its name before that one's restart", async () => {
  const subscriber = new Subscriber(1);
  await subscriber.ready;
  await bring("old", 1);
  await new Promise((resolve) =>
    host.aedes.publish({ topic: "$SYS/other/birth", payload: "other" } as never, resolve),
  );
  await bring("new", 1);
  expect(subscriber.heard).toEqual(["old", "new"]);
  expect(await queued()).toEqual(["old", "new"]);
});

for (const [source, prepare] of [
  ["this Aedes", () => store("m")],
  ["another Aedes", async () => () => bring("m", 1)],
] as const) {
  test(`a message of ${source} does not come before the CONNACK`, async () => {
    whileConnecting(await prepare());
    const subscriber = new Subscriber(1);
    await subscriber.ready;
    expect(subscriber.first).toBe("connack");
    expect(await subscriber.heardSoFar()).toEqual(["m"]);
  });
}

test("a PUBREL that goes for a message does not have the DUP of its publisher", async () => {
  const sendLive = await store("m", { dup: true });
  await new Subscriber(7).answer("m", "released");
  const subscriber = await connectBeside(sendLive);
  expect(await subscriber.heardSoFar()).toEqual(["pubrel"]);
});

// A will names its broker and has no count yet.
test("a will does not take the name of a message that is on its way", async () => {
  const subscriber = new Subscriber(1);
  await subscriber.ready;
  const { persistence } = host;
  const outgoingUpdate = persistence.outgoingUpdate.bind(persistence);
  const sendLive = await store("m");
  const wills: Array<() => Promise<unknown>> = [];
  persistence.outgoingUpdate = async (client, packet) => {
    persistence.outgoingUpdate = outgoingUpdate;
    // So many that one of them stands at the place which is the count of the message.
    while (wills.length < (packet.brokerCounter as number)) {
      wills.push(await store("will", { brokerId: "host" }));
    }
    return outgoingUpdate(client, packet);
  };
  Object.assign(host.aedes, { counter: 10 });
  await sendLive();
  for (const send of wills) await send();
  expect(subscriber.heard).toEqual(["m", ...wills.map(() => "will")]);
});

test("a new message does not get the id that one of an earlier connection still has", async () => {
  await (await store("old"))();
  await new Subscriber(7).hears("old");
  await store("new");
  const subscriber = new Subscriber(7);
  await subscriber.ready;
  await subscriber.answer("old", "completed");
  expect(await queued()).toEqual(["new"]);
  expect(subscriber.ids.get("new")).not.toBe(7);
});

test("two messages that Aedes numbers alike at one moment get two ids", async () => {
  const { client, ready, ids } = new Subscriber(7);
  await ready;
  Object.defineProperty(client, "_nextId", { get: () => 7, set: () => undefined });
  const sends = [await store("one"), await store("other")];
  await Promise.all(sends.map((send) => send()));
  expect(ids.get("one")).toBe(7);
  expect(ids.get("other")).toBeGreaterThan(7);
});

test("a new message is not taken for a queued one that had its name before a restart", async () => {
  const message = { topic: "t", qos: 2, brokerId: "host", brokerCounter: 1000 } as const;
  await host.persistence.outgoingEnqueue({ clientId: "away" }, { ...message, payload: "old" });
  const held = holdQueue();
  const subscriber = new Subscriber(1);
  const sendQueue = await held;
  Object.assign(host.aedes, { counter: 999 });
  await (await store("new"))();
  sendQueue();
  await subscriber.ready;
  expect(await subscriber.heardSoFar()).toEqual(["new", "old"]);
  await subscriber.answer("old", "completed");
  expect(await queued()).toEqual(["new", "last"]);
});

test("what was stored just before its receiver subscribed is not taken for its namesake of before a restart", async () => {
  const message = { topic: "t", qos: 2, brokerId: "host", brokerCounter: 1000 } as const;
  await host.persistence.outgoingEnqueue({ clientId: "away" }, { ...message, payload: "old" });
  await host.persistence.cleanSubscriptions({ id: "away" });
  await machine.stop();
  host = await machine.start();
  const subscriber = new Subscriber(1);
  await subscriber.hears("old");
  const sendLive = await store("new");
  subscriber.say({ cmd: "subscribe", messageId: 1, subscriptions: [{ topic: "t", qos: 2 }] });
  await subscriber.hears("suback");
  Object.assign(host.aedes, { counter: 999 });
  await sendLive();
  expect(await subscriber.heardSoFar()).toEqual(["old", "suback", "new"]);
  expect(await queued()).toEqual(["old", "new", "last"]);
});

// Aedes sends it without a word to its persistence.
test("a retained message at QoS 2 is released to a durable client", async () => {
  await host.persistence.storeRetained({ topic: "r", payload: "kept", qos: 2, retain: true });
  const subscriber = new Subscriber(1);
  await subscriber.ready;
  subscriber.say({ cmd: "subscribe", messageId: 1, subscriptions: [{ topic: "r", qos: 2 }] });
  await subscriber.answer("kept", "completed");
});

test("emptyOutgoingQueue ends, also with more than a stream holds", async () => {
  for (let count = 0; count < 40; count++) await store("m");
  const { client, ready } = new Subscriber(1);
  await ready;
  await new Promise<void>((resolve) => client.emptyOutgoingQueue(resolve));
  expect(await queued()).toEqual([]);
});

test("an Aedes before version 1 is told whose packet could not be noted", async () => {
  const persistence = new CallbackPersistence(host.persistence);
  await persistence.setup({ id: "host" });
  const [client, packet] = [{ id: "away" }, { cmd: "pubrel", messageId: 1 }];
  const told = await new Promise((resolve) => {
    void persistence.outgoingUpdate(client, packet, (...values) => resolve(values));
  });
  expect(told).toMatchObject([{ code: "AEDES_PACKET_UNKNOWN" }, client, packet]);
});

// It keeps a publish at QoS 2 until the PUBREL, and publishes what it reads back then.
test("an Aedes before version 1 queues a publish at QoS 2 once", async () => {
  Object.defineProperty(host.aedes, "version", { value: "0.51.3" });
  const { aedes, persistence } = host;
  const packet = { cmd: "publish", topic: "t", payload: Buffer.from("m"), qos: 2, messageId: 1 };
  const client = { id: "p" };
  await new Promise((resolve) => aedes.authorizePublish(client as never, packet as never, resolve));
  await persistence.incomingStorePacket(client, packet as never);
  const kept = await persistence.incomingGetPacket(client, { messageId: 1 });
  await new Promise((resolve) => aedes.publish(kept as never, resolve));
  expect(await queued()).toEqual(["m"]);
});

test("a copy that the program publishes does not take the name of its original", async () => {
  const subscriber = new Subscriber(1);
  await subscriber.ready;
  await publishCopies();
  await (await store("m"))();
  await subscriber.answer("m", "completed");
  expect(await queued()).toEqual(["copy"]);
  expect(subscriber.heard).toEqual(["m", "copy", "pubrel"]);
});

test("what another Aedes brings is not lost to a copy that the program publishes", async () => {
  const subscriber = new Subscriber(1);
  await subscriber.ready;
  await publishCopies();
  await bring("m", 1);
  expect((await queued()).sort()).toEqual(["copy", "m"]);
  expect(subscriber.heard).toContain("m");
});

test("a look into a queue does not make another Aedes' next message one that was sent", async () => {
  const subscriber = new Subscriber(1);
  await subscriber.ready;
  await bring("old", 1);
  expect(await queued()).toEqual(["old"]);
  await subscriber.answer("old", "completed");
  await new Promise((resolve) =>
    host.aedes.publish({ topic: "$SYS/other/birth", payload: "other" } as never, resolve),
  );
  await bring("new", 1);
  expect(subscriber.heard).toEqual(["old", "pubrel", "new"]);
});

test("a message is not queued again for the many that were queued while it waited to be sent", async () => {
  const { persistence } = host;
  const message = { cmd: "publish", topic: "a", payload: Buffer.from("m"), qos: 2 } as const;
  const waiting = { ...message, brokerId: "host", brokerCounter: 1 };
  await persistence.outgoingEnqueueCombi([{ clientId: "s" }], waiting);
  // Their names take more than all that is remembered, and than one record of the log holds.
  const many = Array.from({ length: 300 }, (_, at) => ({ clientId: `${at}`.padEnd(60_000) }));
  await persistence.outgoingEnqueueCombi(many, { ...waiting, brokerCounter: 2 });

  const connection = { id: "s", broker: { id: "host" } };
  await persistence.outgoingUpdate(connection, { ...waiting, writeCallback: () => undefined });
  expect(await persistence.outgoingStream({ id: "s" }).toArray()).toHaveLength(1);
  expect(waiting.topic).toBe("a"); // as the emitter does, it keeps the packet until here
});
