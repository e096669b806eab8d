import { describe, expect, test, vi } from "vitest";
import { flappingSettingsDefault } from "../../../src/broker/limits/flapping.ts";
import { openingsPerClientMax } from "../../../src/broker/limits/openings.ts";
import { LiveTrie } from "../../../src/broker/live-subscriptions.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { connecting, publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };

describe("rates", () => {
  test("a client that is too fast is not read for a while, loses nothing and is not timed out", async () => {
    const world = await BrokerWorld.start({ limits: { messagesPerS: 10 } });
    const p = await world.connect("p", { keepAliveS: 2 });
    const other = await world.connect("other");
    for (let id = 1; id <= 60; id++) p.publish("t", `${id}`, { id });
    await world.advance(900);
    const early = p.take().length;
    expect(early).toBeLessThanOrEqual(60);
    p.publish("t", "late", { id: 61 });
    other.publish("t", "x", { id: 1 });
    await world.advance(100);
    expect(other.take()).toEqual(["puback #1 0x10"]);
    expect(p.take().length).toBe(0);
    await world.advance(6000);
    expect(early + p.lines.length).toBe(61);
    expect(p.isClosed).toBe(false);
    expect(world.broker.counters.ratePauses).toBeGreaterThan(0);
  });

  test("an alias counts for a rate of bytes as its topic would", async () => {
    const world = await BrokerWorld.start({ settings: { bytesPerS: 10_000 } });
    const p = await world.connect("p");
    for (let id = 1; id <= 20; id++) {
      p.publish(id === 1 ? "t".repeat(1000) : "", "", { id, properties: { topicAlias: 1 } });
      await world.advance(1);
    }
    await world.advance(20);
    expect(p.lines.length).toBeLessThan(12);
    await world.advance(3000);
    expect(p.lines.length).toBe(20);
  });

  test.each([
    [{ bytesPerSPerAddress: 10_000 }, ["one", "one"], true],
    [{ bytesPerSPerAddress: 10_000 }, ["one", "two"], false],
    [{ bytesPerS: 10_000 }, ["one", "two"], true],
    [{ messagesPerSPerAddress: 10 }, ["one", "one"], true],
    [{ messagesPerSPerAddress: 10 }, ["one", "two"], false],
    [{ messagesPerS: 10 }, ["one", "two"], true],
  ] as const)(
    "bytes and messages count by address, and in total: %j from %j",
    async (settings, hosts, isSlow) => {
      const world = await BrokerWorld.start({ settings });
      const clients: RawMqtt[] = [];
      for (const host of hosts) {
        const client = await world.dial(host);
        client.connect(`client ${clients.length}`);
        await world.advance();
        client.take();
        clients.push(client);
      }
      // Each alone would be done in half a second: a burst of a second is free.
      const acked = Array.from({ length: 15 }, (_, n) => `puback #${n + 1} 0x10`);
      for (const [n] of acked.entries()) {
        for (const client of clients) client.publish("t", "x".repeat(1000), { id: n + 1 });
        await world.advance(1);
      }
      await world.advance(1000);
      expect(clients.every(({ lines }) => lines.length === acked.length)).toBe(!isSlow);
      await world.advance(3000);
      expect(clients.map((client) => client.take())).toEqual([acked, acked]);
    },
  );

  test("who only acks and pings does not wait for the messages of others", async () => {
    const world = await BrokerWorld.start({ settings: { messagesPerS: 10 } });
    const reader = await world.connect("reader");
    const p = await world.connect("p");
    p.say(...Array.from({ length: 100 }, () => publishing("t", "x", { qos: 0 })));
    await world.advance(10);
    for (let n = 0; n < 3; n++) {
      reader.say({ type: "pingreq" });
      await world.advance(10);
      expect(reader.take()).toEqual(["pingresp"]);
    }
  });

  test.each([{ messagesPerSPerAddress: 10 }, { bytesPerSPerAddress: 1000 }, { messagesPerS: 10 }])(
    "a rate holds for who connects anew for each message: %j",
    async (settings) => {
      const world = await BrokerWorld.start({ settings });
      const beganMs = world.clock.elapsedMs();
      for (let n = 0; n < 40; n++) {
        const client = await world.dial("one");
        client.connect("p");
        while (client.take().length === 0) await world.advance(1);
        const goodbye = { type: "disconnect", reasonCode: 0, properties: {} } as const;
        client.say(publishing("t", "x".repeat(100), { qos: 0 }), goodbye);
        while (!client.isClosed) await world.advance(1);
        await world.advance(5);
      }
      expect(world.clock.elapsedMs() - beganMs).toBeGreaterThan(2500);
    },
  );

  test.each([{ messagesPerSPerAddress: 10 }, { bytesPerSPerAddress: 1000 }, { messagesPerS: 10 }])(
    "a rate holds for messages that come with CONNECT and DISCONNECT, and loses none: %j",
    async (settings) => {
      const world = await BrokerWorld.start({ settings, isWhole: true });
      const reader = await world.connect("reader");
      reader.subscribe("t");
      await world.advance();
      const beganMs = world.clock.elapsedMs();
      const message = publishing("t", "x".repeat(100), { qos: 0 });
      const goodbye = { type: "disconnect", reasonCode: 0, properties: {} } as const;
      for (let n = 0; n < 20; n++) {
        const client = await world.dial("one");
        client.say(connecting("p"), message, message, goodbye);
        while (!client.isClosed) await world.advance(1);
      }
      expect(world.clock.elapsedMs() - beganMs).toBeGreaterThan(2500);
      await world.advance(10);
      expect(reader.lines.filter((line) => line.startsWith("publish"))).toHaveLength(40);
    },
  );

  test("bytes that come with CONNECT and wait for a rate are charged once", async () => {
    const world = await BrokerWorld.start({ settings: { bytesPerS: 1000 }, isWhole: true });
    const beganMs = world.clock.elapsedMs();
    for (let n = 0; n < 5; n++) {
      const client = await world.dial();
      client.say(connecting(`p${n}`), publishing("t", "x".repeat(2000), { id: 1 }));
      while (client.lines.length < 2) await world.advance(10);
    }
    // Ten seconds' worth, of which one was saved up.
    expect(Math.round((world.clock.elapsedMs() - beganMs) / 1000)).toBe(9);
  });

  test.each([{ messagesPerS: 10 }, { bytesPerS: 60 }])(
    "the time for a login is not spent waiting for what others have sent: %j",
    async (settings) => {
      const world = await BrokerWorld.start({ settings, isWhole: true });
      const message = publishing("t", "x", { qos: 0 });
      if ("bytesPerS" in settings) {
        (await world.dial()).say(connecting("p"), ...Array.from({ length: 200 }, () => message));
      } else {
        const crowd: RawMqtt[] = [];
        for (let n = 0; n < 200; n++) crowd.push(await world.connect(`p${n}`));
        for (const p of crowd) p.say(message);
      }
      await world.advance(10);
      const late = await world.dial();
      const bytes = late.encode(connecting("late"));
      late.bytes(bytes.subarray(0, 5));
      await world.advance(10);
      late.bytes(bytes.subarray(5)).publish("t", "x");
      await world.advance(15_000);
      expect([late.take(), late.isClosed]).toEqual([["connack 0x00"], false]);
      await world.advance(15_000);
      expect(late.take()).toEqual(["puback #1 0x10"]);
    },
  );

  test("new connections beyond their rate are closed, per address, listener and in total", async () => {
    for (const options of [
      { settings: { connectsPerS: 2 } },
      { settings: { connectsPerSPerAddress: 2 } },
      { limits: { connectsPerS: 2 } },
    ]) {
      const world = await BrokerWorld.start(options);
      const clients = [await world.dial(), await world.dial(), await world.dial()];
      await world.advance();
      expect(clients.map(({ isClosed }) => isClosed)).toEqual([false, false, true]);
      expect(world.broker.counters.connectionsTooFast).toBe(1);
      await world.advance(1000);
      const later = await world.dial();
      await world.advance();
      expect(later.isClosed).toBe(false);
    }
  });

  test("connections of a listener and of an address are bounded, and free their places", async () => {
    for (const options of [
      { settings: { connectionsPerAddressMax: 2 } },
      { limits: { connectionsMax: 2 } },
    ]) {
      const world = await BrokerWorld.start(options);
      const a = await world.connect("a");
      await world.connect("b");
      const c = await world.dial();
      await world.advance();
      expect(c.isClosed).toBe(true);
      a.disconnect();
      await world.advance(100);
      const d = await world.dial();
      await world.advance();
      expect(d.isClosed).toBe(false);
    }
  });
});

describe("R43: two clients that fight over an id", () => {
  test("are told once a minute with the id, and slowed down; others are not concerned", async () => {
    const flapping = { ...flappingSettingsDefault, unhurriedMax: 8 };
    const world = await BrokerWorld.start({ settings: { flapping } });
    let connected = 0;
    const rounds = 30;
    for (let round = 0; round < rounds; round++) {
      const c = await world.dial();
      c.connect("twin", durable);
      await world.advance(100);
      if (c.lines[0]?.startsWith("connack 0x00")) connected++;
    }
    const lines = world.events("broker.client_flapping");
    expect(lines).toMatchObject([{ clientId: "twin", takeovers: 5 }]);
    expect(world.broker.counters.clientsFlapping).toBe(1);
    expect(connected).toBeLessThan(rounds / 2);
    const other = await world.dial();
    other.connect("other");
    await world.advance(60);
    expect(other.take()).toEqual(["connack 0x00"]);
  });
});

describe("CONNECTs that wait for the broker", () => {
  /** No session is opened until what it returns is called. */
  function holdSessions({ broker: { sessions } }: BrokerWorld): () => void {
    const connect = sessions.connect.bind(sessions);
    let release = (): void => undefined;
    const released = new Promise<void>((resolve) => {
      release = resolve;
    });
    vi.spyOn(sessions, "connect").mockImplementation(async (request, link) => {
      await released;
      return connect(request, link);
    });
    return release;
  }

  test("who has logged in and waits for its session takes no place of its address", async () => {
    const world = await BrokerWorld.start({ settings: { preAuthSocketsPerAddress: 2 } });
    const release = holdSessions(world);
    const fleet: RawMqtt[] = [];
    for (let n = 0; n < 10; n++) fleet.push(await world.connect(`c${n}`, durable));
    release();
    await world.advance(200);
    expect(fleet.map((c) => c.take())).toEqual(fleet.map(() => ["connack 0x00"]));
  });

  test("an id that is slowed down takes no place of its address", async () => {
    const flapping = { ...flappingSettingsDefault, unhurriedMax: 1 };
    const world = await BrokerWorld.start({ settings: { flapping, preAuthSocketsPerAddress: 2 } });
    for (let n = 0; n < 6; n++) await world.connect("twin");
    const other = await world.connect("other");
    expect([other.isClosed, world.broker.counters.clientsConnected]).toEqual([false, 3]);
  });

  test("too many of one id are refused, abandoned ones counted; other ids are not", async () => {
    const world = await BrokerWorld.start();
    const release = holdSessions(world);
    for (let n = 0; n < openingsPerClientMax; n++) (await world.connect("twin", durable)).drop();
    const five = await world.connect("twin", durable);
    const four = await world.connect("twin", { level: 4 });
    const other = await world.connect("other", durable);
    release();
    await world.advance(5000);
    const heard = [five.take(), four.take(), other.take()];
    expect(heard).toEqual([["connack 0x89"], ["connack 0x03"], ["connack 0x00"]]);
    expect(world.broker.counters.clientsBusy).toBe(2);
    expect((await world.connect("twin", durable)).isClosed).toBe(false);
  });

  test("no more wait than connectionsMax, abandoned ones counted", async () => {
    const world = await BrokerWorld.start({ settings: { connectionsMax: 3 } });
    const release = holdSessions(world);
    for (let n = 0; n < 3; n++) {
      (await world.connect(`c${n}`, durable)).drop();
      await world.advance();
    }
    expect((await world.connect("late")).take()).toEqual(["connack 0x89"]);
    release();
    await world.advance(200);
    expect((await world.connect("late")).isClosed).toBe(false);
  });
});

describe("overload", () => {
  test("sheds new connections first, then QoS 0; what is acked goes on", async () => {
    let memory = 0;
    const world = await BrokerWorld.start({
      settings: { overload: { lagMsMax: 1000, memoryBytesMax: 1000 } },
      memoryBytes: () => memory,
    });
    const s = await world.connect("s");
    s.subscribe("t", { qos: 1 });
    const p = await world.connect("p");
    await world.advance();
    memory = 1050;
    await world.advance(600);
    const shed = await world.dial();
    p.say(publishing("t", "0", { qos: 0 }), publishing("t", "1", { id: 1 }));
    await world.advance(100);
    expect(shed.isClosed).toBe(true);
    expect(s.take().slice(1)).toEqual(["publish t 0 q0", "publish t 1 q1 #1"]);
    memory = 1200;
    await world.advance(600);
    p.say(publishing("t", "0", { qos: 0 }), publishing("t", "2", { id: 2 }));
    await world.advance(100);
    expect(s.take()).toEqual(["publish t 2 q1 #2"]);
    expect(world.broker.counters).toMatchObject({ connectionsShed: 1, qos0Shed: 1 });
    memory = 0;
    await world.advance(2000);
    const back = await world.dial();
    await world.advance();
    expect(back.isClosed).toBe(false);
  });
});

test.each([
  [0, false],
  [24, true],
])("memory that %i connections may hold sheds for good: %s", async (count, isShed) => {
  let memory = 0;
  const world = await BrokerWorld.start({
    settings: { overload: { lagMsMax: 1000, memoryBytesMax: 1e6 } },
    memoryBytes: () => memory,
    heapBytes: () => 1000,
  });
  for (let n = 0; n < count; n++) await world.connect(`c${n}`);
  memory = 2e6;
  await world.advance(15_000);
  const client = await world.dial();
  await world.advance();
  expect(client.isClosed).toBe(isShed);
  const told = { memoryBytes: 2e6, usedBytes: 1000, keptBytes: 1.1e6 };
  expect(world.events("broker.memory_kept")).toMatchObject(isShed ? [] : [told]);
});

describe("overload of the event loop", () => {
  test("late timers shed new connections; twice as late, QoS 0 goes; on time again, nothing does", async () => {
    let lagMs = 0;
    const world = await BrokerWorld.start({
      settings: { overload: { lagMsMax: 1000, memoryBytesMax: Infinity } },
      lagMs: () => lagMs,
    });
    const [s, p] = [await world.connect("s"), await world.connect("p")];
    s.subscribe("t", { qos: 1 });
    await world.advance(100);
    s.take();
    const isShed = async (): Promise<boolean> => {
      const client = await world.dial();
      await world.advance();
      return client.isClosed;
    };
    const say = async (id: number): Promise<string[]> => {
      p.say(publishing("t", "zero", { qos: 0 }), publishing("t", "one", { id }));
      await world.advance(100);
      return s.take().map((line) => line.split(" ")[2] ?? "");
    };
    lagMs = 1500;
    // One late look is a long step; the second says that it stays.
    await world.advance(2000);
    expect(await isShed()).toBe(false);
    await world.advance(2000);
    expect(await isShed()).toBe(true);
    expect(await say(1)).toEqual(["zero", "one"]);
    lagMs = 2500;
    await world.advance(8000);
    expect(await isShed()).toBe(true);
    expect(await say(2)).toEqual(["one"]);
    expect(world.events("broker.overload").map(({ stage }) => stage)).toEqual([1, 2]);
    expect(world.broker.counters).toMatchObject({ connectionsShed: 2, qos0Shed: 1 });
    lagMs = 0;
    await world.advance(8000);
    expect(await isShed()).toBe(false);
    expect(await say(3)).toEqual(["zero", "one"]);
  });
});

describe("R132: small devices", () => {
  const devices = [{ clientIds: ["esp-*"], packetBytesMax: 100, messagesPerS: 10 }];

  test("get nothing above their size, and retained messages at their pace, all of them", async () => {
    const world = await BrokerWorld.start({ settings: { devices } });
    const p = await world.connect("p");
    for (let n = 0; n < 40; n++) p.publish(`r/${n}`, "x", { id: n + 1, retain: true });
    p.publish("r/large", "x".repeat(200), { id: 50, retain: true });
    await world.advance(300);
    const big = await world.connect("big", { level: 4, cleanStart: true });
    const esp = await world.connect("esp-1", { level: 4, cleanStart: true });
    for (const client of [big, esp]) client.subscribe("r/#", { qos: 0 });
    await world.advance(200);
    expect(big.take().length).toBe(1 + 41);
    expect(esp.lines.length).toBeLessThan(20);
    await world.advance(4000);
    const got = esp.take().slice(1);
    expect(got.length).toBe(40);
    expect(got.some((line) => line.includes("large"))).toBe(false);
    expect(world.broker.counters.deliveriesTooLargeForDevice).toBe(1);
  });

  test("leave what is above their size to other members of a shared group", async () => {
    const world = await BrokerWorld.start({ settings: { devices } });
    const esp = await world.connect("esp-1", { level: 4, cleanStart: true });
    const big = await world.connect("big", { level: 4, cleanStart: true });
    for (const client of [esp, big]) client.subscribe("$share/g/t");
    const p = await world.connect("p");
    for (const id of [1, 2]) p.publish("t", "x".repeat(200), { id });
    await world.advance(300);
    expect(big.lines.filter((line) => line.startsWith("publish")).length).toBe(2);
  });

  test("get QoS 1 messages at their pace, in order", async () => {
    const world = await BrokerWorld.start({ settings: { devices } });
    const esp = await world.connect("esp-1", durable);
    esp.autoAck = true;
    esp.subscribe("t");
    const p = await world.connect("p");
    await world.advance(100);
    for (let id = 1; id <= 30; id++) p.publish("t", `${id}`, { id });
    await world.advance(500);
    expect(esp.lines.filter((line) => line.startsWith("publish")).length).toBeLessThan(20);
    await world.advance(4000);
    const numbers = esp.lines.flatMap((line) => /^publish t (\d+)/.exec(line)?.[1] ?? []);
    expect(numbers).toEqual(Array.from({ length: 30 }, (_, at) => `${at + 1}`));
  });
});

describe("the broker's own topics", () => {
  test("come at SUBSCRIBE like retained messages, then every ten seconds, at QoS 0", async () => {
    const world = await BrokerWorld.start();
    const c = await world.connect("c");
    c.subscribe("$SYS/broker/clients/connected", { qos: 2 });
    await world.advance();
    expect(c.take()).toEqual([
      "suback #1 0x02",
      "publish $SYS/broker/clients/connected 1 q0 retain",
    ]);
    await world.connect("d");
    await world.advance(10_000);
    expect(c.take()).toEqual(["publish $SYS/broker/clients/connected 2 q0"]);
  });

  test("retain handling holds for them, and # does not match them", async () => {
    const world = await BrokerWorld.start();
    const c = await world.connect("c", durable);
    const topic = "$SYS/broker/uptime";
    c.subscribe(topic, { retainHandling: 2 }, 1).subscribe("#", {}, 2);
    await world.advance(100);
    expect(c.take()).toEqual(["suback #1 0x01", "suback #2 0x01"]);
    c.subscribe(topic, { retainHandling: 1 }, 3);
    await world.advance(100);
    expect(c.take()).toEqual(["suback #3 0x01"]);
    c.subscribe(topic, { retainHandling: 0 }, 4);
    await world.advance(100);
    expect(c.take()).toEqual(["suback #4 0x01", `publish ${topic} 0 seconds q0 retain`]);
  });

  test("a SUBSCRIBE to them looks at no other client, and tells none", async () => {
    const world = await BrokerWorld.start();
    const topic = "$SYS/broker/uptime";
    const [other, c] = [await world.connect("other"), await world.connect("c")];
    other.subscribe(topic);
    await world.advance(100);
    other.take();
    using matches = vi.spyOn(LiveTrie.prototype, "match");
    c.subscribe(topic);
    await world.advance(100);
    expect([c.take().length, other.take()]).toEqual([2, []]);
    expect(matches).not.toHaveBeenCalled();
  });

  test("durable sessions count as disconnected only while they are away", async () => {
    const world = await BrokerWorld.start();
    const topic = "$SYS/broker/clients/disconnected";
    const [away] = [await world.connect("away", durable), await world.connect("stays", durable)];
    await world.connect("stays", durable);
    away.drop();
    const c = await world.connect("c");
    await world.advance(500);
    c.subscribe(topic);
    await world.advance(100);
    expect(c.take().at(-1)).toBe(`publish ${topic} 1 q0 retain`);
  });

  test("subscriptions are counted for each session, also shared ones and of who is away", async () => {
    const world = await BrokerWorld.start();
    const [one, two] = [await world.connect("one"), await world.connect("two")];
    const [away, stays] = [
      await world.connect("away", durable),
      await world.connect("stays", durable),
    ];
    for (const client of [one, two, away, stays]) {
      client.subscribe("t", {}, 1).subscribe("t", {}, 2).subscribe("$share/g/t", {}, 3);
    }
    await world.advance(500);
    away.drop();
    const count = async () => {
      await world.advance(500);
      const c = (await world.connect("c")).subscribe("$SYS/broker/subscriptions/count");
      await world.advance();
      return Number(c.take().at(-1)!.split(" ")[2]) - 1;
    };
    expect(await count()).toBe(8);
    one.say({ type: "unsubscribe", packetId: 4, filters: ["t"], properties: {} });
    two.drop();
    await world.connect("away", { cleanStart: true });
    expect(await count()).toBe(3);
  });

  test("what waits for a slow reader does not count as dropped; what is lost does", async () => {
    const sessions = { inflightBytesMax: 64 * 1024 * 1024 };
    const world = await BrokerWorld.start({ isWhole: true, sessions });
    const [s, p] = [await world.connect("s", durable), await world.connect("p")];
    s.autoAck = true;
    s.subscribe("t");
    await world.advance();
    s.transport.pause();
    const flood = async (qos: 0 | 1) => {
      for (let id = 1; id <= 40; id++) p.publish("t", "x".repeat(200_000), { qos, id: id * qos });
      await world.advance(2000);
      const c = (await world.connect("c")).subscribe("$SYS/broker/publish/messages/dropped");
      await world.advance();
      return Number(c.take().at(-1)!.split(" ")[2]);
    };
    const dropped = await flood(1);
    expect(world.broker.counters.deliveriesFull).toBeGreaterThan(0);
    expect([dropped, await flood(0)]).toEqual([0, 40]);
  });

  test("the maximum of clients does not fall when sessions end", async () => {
    const world = await BrokerWorld.start();
    for (const id of ["a", "b"]) (await world.connect(id, durable)).drop();
    const c = (await world.connect("c")).subscribe("$SYS/broker/clients/maximum");
    await world.advance();
    const { inspector } = world.broker.sessions;
    await world.clock.complete(inspector.end({}, { countMax: 2, dryRun: false }));
    await world.advance(10_000);
    expect(c.take().flatMap((line) => /maximum (\d+)/.exec(line)?.[1] ?? [])).toEqual(["3", "3"]);
  });

  test("$SYS/# and $flagstone/# give every figure; nothing of it is stored", async () => {
    const world = await BrokerWorld.start();
    const c = await world.connect("c", durable);
    c.subscribe("$SYS/#", {}, 1).subscribe("$flagstone/#", {}, 2);
    await world.advance(100);
    const topics = c.take().flatMap((line) => /^publish (\S+)/.exec(line)?.[1] ?? []);
    expect(topics).toContain("$SYS/broker/version");
    expect(topics).toContain("$SYS/broker/messages/received");
    expect(topics).toContain("$flagstone/counters/broker/publishesQos1");
    c.drop();
    await world.advance(60_000);
    const again = await world.connect("c", durable);
    expect(again.take()).toEqual(["connack 0x00 present"]);
    await world.advance(10_000);
    expect(again.lines.some((line) => line.includes("load/sockets/15min"))).toBe(true);
    expect(world.broker.counters.publishesStored).toBe(0);
  });
});

test("a reader that stalls in its retained messages has few long topics remembered for it", async () => {
  const world = await BrokerWorld.start({ sessions: { liveTopicsMax: 16 }, isWhole: true });
  const p = await world.connect("p");
  for (const id of [1, 2, 3]) p.publish(`r/${id}`, "x", { id, retain: true });
  (await world.connect("s", { properties: { receiveMaximum: 1 } })).subscribe("#");
  await world.advance();
  for (const letter of "abcde") p.publish(letter.repeat(2048), "", { qos: 0, retain: true });
  await world.advance();
  expect(world.broker.sessions).toHaveProperty("counters.liveTopicsFull", 3);
});

test("memory that has never passed its bound keeps up no overload that came of lag", async () => {
  let lagMs = 1500;
  const world = await BrokerWorld.start({
    settings: { overload: { lagMsMax: 1000, memoryBytesMax: 1000 } },
    memoryBytes: () => 950,
    lagMs: () => lagMs,
  });
  await world.advance(5000);
  lagMs = 0;
  await world.advance(60_000);
  expect(world.events("broker.overload").map(({ stage }) => stage)).toEqual([1, 0]);
});
