// The public conformance suite of mqemitter over a broker, and emitters that share one.

import { EventEmitter } from "node:events";
import { createRequire } from "node:module";
import { Aedes } from "aedes";
import mqtt from "mqtt";
import { afterAll, beforeAll, expect, test } from "vitest";
import { FlagstoneEmitter, type MqttBusClient } from "../../../src/aedes/index.ts";
import { encodePacket } from "../../../src/aedes/records.ts";
import { SimClock } from "../../../src/base/index.ts";
import { createBroker, type EmbeddedBroker } from "../../../src/node/index.ts";
import { createNodeTest } from "../../support/node-test-shim.ts";

const require = createRequire(import.meta.url);
const abstract: (options: object) => void = require("mqemitter/abstractTest.js");

let broker: EmbeddedBroker;
let count = 0;
const clients: mqtt.MqttClient[] = [];

beforeAll(async () => {
  broker = await createBroker({ memory: true });
});

afterAll(async () => {
  for (const client of clients) client.end(true);
  await broker.close();
});

function build(prefix = `bus-${++count}`): FlagstoneEmitter {
  const client = mqtt.connect(broker.url, { protocolVersion: 5 });
  clients.push(client);
  const id = `emitter-${++count}`;
  return new FlagstoneEmitter(client, { id, prefix });
}

abstract({
  // The wildcards, separators and empty levels are MQTT's.
  test: createNodeTest("mqemitter", [
    "support one level wildcard - not match empty words",
    "support changing one level wildcard",
    "support changing deep wildcard",
    "support changing the level separator",
  ]),
  builder: () => build(),
});

test("emitters of one prefix hear each other, in order; those of another do not", async () => {
  const [one, two, stranger] = [build("shared"), build("shared"), build("apart")];
  const heard: unknown[] = [];
  const strange: unknown[] = [];
  await new Promise<void>((resolve) => {
    two.on(
      "a/#",
      (message, done) => {
        heard.push(message.number0);
        setTimeout(done, heard.length % 2);
      },
      () => resolve(),
    );
  });
  await new Promise<void>((resolve) => {
    stranger.on(
      "#",
      (message, done) => {
        strange.push(message);
        done();
      },
      () => resolve(),
    );
  });
  const numbers = Array.from({ length: 50 }, (_, at) => at);
  for (const number0 of numbers) one.emit({ topic: "a/b", number0 });
  await expect.poll(() => heard, { timeout: 20_000 }).toEqual(numbers);
  expect(strange).toEqual([]);
});

test("clients of two Aedes reach each other through one broker", async () => {
  const mq = () => build("aedes-of-two") as never;
  const first = await Aedes.createBroker({ id: "first", mq: mq() });
  const second = await Aedes.createBroker({ id: "second", mq: mq() });
  const texts: string[] = [];
  await new Promise<void>((resolve) => {
    const listener = (packet: { payload: Buffer | string }, done: () => void): void => {
      texts.push(packet.payload.toString());
      done();
    };
    second.subscribe("t", listener as never, () => resolve());
  });
  const packet = { cmd: "publish", topic: "t", payload: Buffer.from("over"), qos: 0 };
  await new Promise<void>((resolve) => first.publish(packet as never, () => resolve()));
  await expect.poll(() => texts, { timeout: 20_000 }).toEqual(["over"]);
  await Promise.all([first, second].map((each) => new Promise<void>((r) => each.close(() => r()))));
});

test("what is emitted beyond the limit is refused with a code", async () => {
  const client = mqtt.connect(broker.url, { protocolVersion: 5 });
  clients.push(client);
  const options = { id: "small", prefix: "small", pendingMax: 1 };
  const emitter = new FlagstoneEmitter(client, options);
  const first = new Promise<unknown>((resolve) => emitter.emit({ topic: "a" }, resolve));
  const second = new Promise<unknown>((resolve) => emitter.emit({ topic: "b" }, resolve));
  expect(await second).toMatchObject({ code: "AEDES_EMITTER_FULL" });
  expect(await first).toBeUndefined();
});

test("an own message that was lost on its way back is not waited for", async () => {
  const clock = new SimClock();
  const heard: unknown[] = [];
  let isLost = false;
  // A broker that answers at once, and whose connection may go before it sends the message back.
  const client: MqttBusClient = {
    connected: true,
    publish: (topic, payload, _options, done) => {
      done();
      if (!isLost) client.handleMessage({ topic, payload }, () => undefined);
    },
    subscribe: (_filter, _options, done) => done(null),
    unsubscribe: (_filter, done) => done(),
    on: () => undefined,
    end: (_force, done) => done(),
    handleMessage: () => undefined,
  };
  const emitter = new FlagstoneEmitter(client, { id: "one" }, clock);
  let finishListener = (): void => undefined;
  emitter.on("a", (message, done) => {
    heard.push(message.number0);
    finishListener = done;
  });
  const done: number[] = [];
  emitter.emit({ topic: "a", number0: 1 }, () => done.push(1));
  await clock.advance(60_000);
  expect(heard).toEqual([1]);
  expect(done).toEqual([]); // its listener is at work, however long that takes
  finishListener();
  expect(done).toEqual([1]);
  isLost = true;
  emitter.emit({ topic: "a", number0: 2 }, () => done.push(2));
  await clock.advance(4900);
  expect([done, emitter.length]).toEqual([[1], 1]);
  await clock.advance(200);
  expect([done, emitter.length]).toEqual([[1, 2], 0]);
});

test("an emitter without an id or a client is refused", () => {
  const client = { publish: () => undefined };
  expect(() => new FlagstoneEmitter(client as never, {} as never)).toThrow('"id"');
  expect(() => new FlagstoneEmitter("mqtt://x" as never, { id: "one" })).toThrow("MQTT.js");
});

type Listen = Parameters<FlagstoneEmitter["on"]>;

const listen = (emitter: FlagstoneEmitter, topic: string, listener: Listen[1]): Promise<unknown> =>
  new Promise((resolve) => emitter.on(topic, listener, resolve));

const emit = (emitter: FlagstoneEmitter, topic: string, payload = ""): Promise<unknown> =>
  new Promise((resolve) => emitter.emit({ topic, payload }, resolve));

// As Aedes does when a client comes back at another one: its listener waits for the old one's end.
test("a listener may wait for its own emitter: to emit, to listen and to stop listening", async () => {
  const emitter = build();
  const other: Listen[1] = (_message, done) => done();
  await listen(emitter, "in", async (_message, done) => {
    await listen(emitter, "out", other);
    await emit(emitter, "out");
    emitter.removeListener("out", other, () => done());
  });
  expect(await emit(emitter, "in")).toBeUndefined();
});

test("a listener that is not done holds up nobody, until `pendingMax` messages are with listeners", () => {
  const client = { publish: () => 0, subscribe: () => 0, on: () => 0 } as never as MqttBusClient;
  const emitter = new FlagstoneEmitter(client, { id: "one", prefix: "p", pendingMax: 2 });
  const busy: Array<() => void> = [];
  emitter.on("a", (_message, done) => busy.push(done));
  let taken = 0;
  const packet = { topic: "p/a", payload: encodePacket({ topic: "a" }) };
  for (let count = 0; count < 3; count++) client.handleMessage(packet, () => taken++);
  expect([busy.length, taken]).toEqual([3, 2]);
  busy[1]?.();
  expect([emitter.current, taken]).toEqual([2, 3]);
});

test("a second listener is told that it listens when the broker has said so to the first", async () => {
  let answer = (_error: Error | null): void => undefined;
  const subscribe: MqttBusClient["subscribe"] = (_filter, _options, done) => {
    answer = done;
  };
  const emitter = new FlagstoneEmitter({ publish: () => 0, subscribe, on: () => 0 } as never, {
    id: "one",
  });
  let told = 0;
  const tell = (): void => void told++;
  for (const listener of [() => undefined, () => undefined]) emitter.on("a", listener, tell);
  await new Promise(setImmediate);
  expect(told).toBe(0);
  answer(null);
  expect(told).toBe(2);
});

// Aedes lets these pass. MQTT.js would send again for ever what ends its connection.
test("what the broker would not take is refused with a code, and the next message goes", async () => {
  const emitter = build();
  await listen(emitter, "#", (_message, done) => done());
  const codes = [
    await emit(emitter, "a\0b"),
    await emit(emitter, "a".repeat(65_535)),
    await emit(emitter, "a", "x".repeat(8 * 2 ** 20)),
    await listen(emitter, "a#", () => undefined),
    await listen(emitter, "a".repeat(65_535), () => undefined),
    await emit(emitter, "a"),
  ].map((error) => (error as { code: string } | undefined)?.code);
  expect(codes).toEqual([
    ...["TOPIC_NAME_INVALID", "TOPIC_NAME_INVALID", "AEDES_MESSAGE_TOO_LARGE"],
    ...["TOPIC_FILTER_INVALID", "TOPIC_FILTER_INVALID", undefined],
  ]);
  expect(emitter.length).toBe(0);
});

test("a filter that the broker refused is asked for again: no later listener is told that it holds", async () => {
  const clock = new SimClock();
  const answers = [new Error("not authorized"), new Error("still not")];
  const client: MqttBusClient = {
    connected: true,
    publish: () => undefined,
    subscribe: (_filter, _options, done) => done(answers.shift() ?? null),
    unsubscribe: () => undefined,
    on: () => undefined,
    end: () => undefined,
    handleMessage: () => undefined,
  };
  const emitter = new FlagstoneEmitter(client, { id: "one" }, clock);
  const told: unknown[] = [];
  for (let n = 0; n < 4; n++) {
    emitter.on(
      "a",
      () => undefined,
      (error) => told.push(error?.message),
    );
    await clock.advance(1);
  }
  expect(told).toEqual(["not authorized", "still not", undefined, undefined]);
});

/** A client whose broker answers when the test says so. */
function slowClient(receiveMaximum: number) {
  const sent: Array<{ topic: string; answer: () => void }> = [];
  const client = Object.assign(new EventEmitter(), {
    connected: true,
    serverProperties: { receiveMaximum },
    publish: (topic: string, _payload: Buffer, _options: object, answer: () => void) =>
      sent.push({ topic, answer }),
    end: (force: boolean, done: () => void) => force && done(),
  });
  const emitter = new FlagstoneEmitter(client as never, { id: "one", prefix: "p" });
  return { client, emitter, sent };
}

// MQTT.js does not see to it, and the broker ends the connection.
test("no more messages are unanswered than the broker's Receive Maximum", () => {
  const { emitter, sent } = slowClient(2);
  for (const topic of "abcd") emitter.emit({ topic });
  expect([sent.length, emitter.length]).toEqual([2, 4]);
  sent[0]!.answer();
  expect(sent.map(({ topic }) => topic)).toEqual(["p/a", "p/b", "p/c"]);
});

// MQTT.js sends what it has stored first, and subscribes again behind that.
test("what is emitted while the broker is away reaches the emitter's own listeners", async () => {
  const emitter = build();
  const client = clients.at(-1)!;
  const heard: unknown[] = [];
  await listen(emitter, "a", ({ payload }, done) => {
    heard.push(payload);
    done();
  });
  await cut(client);
  const emitted = [emit(emitter, "a", "1"), emit(emitter, "a", "2")];
  client.reconnect({ outgoingStore: client.outgoingStore });
  await Promise.all(emitted);
  expect(heard).toEqual(["1", "2"]);
});

function cut(client: mqtt.MqttClient): Promise<void> {
  return new Promise((resolve) => client.once("close", resolve).stream.destroy());
}

test.each(["before", "during"])(
  "a close ends all calls where the connection goes %s it",
  (when) => {
    const { client, emitter } = slowClient(1);
    const told: unknown[] = [];
    const tell = (error?: Error) => told.push((error as { code?: string } | undefined)?.code);
    const lose = () => Object.assign(client, { connected: false }).emit("close");
    for (const topic of "ab") emitter.emit({ topic }, tell);
    if (when === "before") lose();
    emitter.close(() => told.push("closed"));
    lose();
    expect([told, emitter.length]).toEqual([["AEDES_CLOSED", "AEDES_CLOSED", "closed"], 0]);
  },
);

// MQTT.js puts the UNSUBSCRIBE off until then, and takes the filter for one that it has.
test("a filter that is given up and taken again while messages are sent anew is subscribed", async () => {
  const emitter = build();
  const client = clients.at(-1)!;
  const first: Listen[1] = (_message, done) => done();
  await listen(emitter, "a", first);
  const lost = cut(client);
  emitter.emit({ topic: "b" });
  await lost;
  let heard = 0;
  const listening = new Promise((resolve) => {
    client.on("packetsend", ({ cmd }) => {
      if (cmd !== "publish") return;
      client.removeAllListeners("packetsend");
      emitter.removeListener("a", first);
      resolve(
        listen(emitter, "a", (_message, done) => {
          heard++;
          done();
        }),
      );
    });
  });
  client.reconnect({ outgoingStore: client.outgoingStore });
  await listening;
  await emit(emitter, "a");
  expect(heard).toBe(1);
});

test("a message arrives as it was emitted, whatever its fields are called; other bytes do not", async () => {
  const emitter = build("fields");
  const heard: unknown[] = [];
  await listen(emitter, "a", (message, done) => {
    heard.push(message);
    done();
  });
  const nothing = Buffer.from("\x01\x00\x04null");
  for (const payload of [nothing, encodePacket({})]) {
    clients.at(-1)!.handleMessage({ topic: "fields/a", payload } as never, () => undefined);
  }
  const message = { topic: "a", payload: "p", origin: "o", number: 7, value: 1, shadowed: 2 };
  await new Promise((resolve) => emitter.emit(message, resolve));
  expect(heard).toEqual([message]);
});

test("a close lets out what waits beyond the Receive Maximum", async () => {
  const emitter = build();
  await emit(emitter, "a");
  const emitted = Array.from({ length: 1_010 }, () => emit(emitter, "a"));
  await new Promise<void>((resolve) => emitter.close(resolve));
  expect((await Promise.all(emitted)).filter(Boolean)).toEqual([]);
});

// MQTT.js stops sending them when it is ended, and waits for their answers all the same.
test("a close ends also while messages are sent anew", async () => {
  const emitter = build();
  const client = clients.at(-1)!;
  await emit(emitter, "a");
  const lost = cut(client);
  const emitted = [emit(emitter, "a"), emit(emitter, "a")];
  await lost;
  client.reconnect({ outgoingStore: client.outgoingStore });
  await new Promise<void>((resolve) => {
    client.on("packetsend", ({ cmd }) => {
      if (cmd === "publish" && !emitter.closed) emitter.close(resolve);
    });
  });
  expect(await Promise.all(emitted)).toEqual([undefined, undefined]);
});

test("a filter whose SUBSCRIBE was lost with the connection is asked for by the next listener", async () => {
  const session = { clientId: "lost", clean: false, properties: { sessionExpiryInterval: 60 } };
  const client = await mqtt.connectAsync(broker.url, { protocolVersion: 5, ...session });
  clients.push(client);
  const emitter = new FlagstoneEmitter(client, { id: "lost", prefix: "lost" });
  let heard = 0;
  client.stream.cork();
  const lost = listen(emitter, "a", (_message, done) => done());
  await cut(client);
  expect(await lost).toBeInstanceOf(Error);
  const listening = listen(emitter, "a", (_message, done) => {
    heard++;
    done();
  });
  client.reconnect();
  expect(await listening).toBeUndefined();
  await emit(emitter, "a");
  expect(heard).toBe(1);
});
