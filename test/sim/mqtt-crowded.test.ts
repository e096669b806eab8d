// Publishers of one node that together have more under way than may wait for the leader of a shard.

import { afterEach, expect, test, vi } from "vitest";
import { clusterTurnMessagesMax } from "../../src/broker/portions.ts";
import { stepLimits } from "../../src/broker/step-line.ts";
import { clusterErrors, defaultForwardSettings } from "../../src/cluster/index.ts";
import { encodePacket } from "../../src/mqtt/index.ts";
import { putGateLimits } from "../../src/session/put-gate.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { connecting } from "../support/raw-mqtt.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => {
  cluster.end();
  vi.restoreAllMocks();
});

const numbers = Array.from({ length: 30 }, (_, n) => n + 1);

const inMemory = { cleanStart: true, properties: {} };

async function start(writersConnect = {}) {
  vi.spyOn(defaultForwardSettings, "requestsMax", "get").mockReturnValue(200);
  vi.spyOn(defaultForwardSettings, "requestsBytesMax", "get").mockReturnValue(40_000);
  vi.spyOn(putGateLimits, "putsMax", "get").mockReturnValue(20);
  vi.spyOn(putGateLimits, "putsBytesMax", "get").mockReturnValue(10_000);
  cluster = new MqttCluster("crowded");
  await cluster.start();
  const reader = await SimClient.connect(cluster.machine("b"), "reader");
  await reader.ask(subscribePacket("#", 1), "suback");
  const writers: SimClient[] = [];
  for (const n of numbers.slice(0, 12)) {
    const writer = await SimClient.connect(cluster.machine("a"), `writer ${n}`, writersConnect);
    writer.onPacket = (packet) => {
      if (packet.type !== "pubrec") return;
      writer.say({ type: "pubrel", packetId: packet.packetId, reasonCode: 0, properties: {} });
    };
    writers.push(writer);
  }
  const flood = (qos: 1 | 2, { retain = false } = {}): void => {
    for (const [index, writer] of writers.entries()) {
      const text = (n: number): string => `${n}`.padEnd(n % 3 === 0 ? 1000 : 10);
      writer.say(
        ...numbers.map((n) => publishPacket(`${index}`, text(n), qos, { packetId: n, retain })),
      );
    }
  };
  /** Of all answers behind CONNACK. */
  const reasonCodes = (): number[] =>
    writers.flatMap(({ received }) =>
      received.slice(1).flatMap((one) => ("reasonCode" in one ? [one.reasonCode] : [])),
    );
  return { reader, writers, flood, reasonCodes };
}

test.each([1, 2] as const)(
  "what finds no room on the way to its leader is held back, and stored in order, at QoS %i",
  async (qos) => {
    const { reader, writers, flood, reasonCodes } = await start();
    flood(qos);
    await cluster.clock.advance(5000);
    expect(reasonCodes()).toEqual(Array(qos * writers.length * numbers.length).fill(0));
    for (const index of writers.keys()) {
      expect(reader.payloads(`${index}`).map(Number)).toEqual(numbers);
    }
    expect(cluster.machine("a").parts?.broker?.counters.publishesHeld).toBeGreaterThan(0);
  },
);

test.each([1, 2] as const)(
  "so are retained messages, and the last of a topic stays, at QoS %i",
  async (qos) => {
    const { reader, writers, flood, reasonCodes } = await start();
    flood(qos, { retain: true });
    await cluster.clock.advance(10_000);
    expect(reasonCodes()).toEqual(Array(qos * writers.length * numbers.length).fill(0));
    const late = await SimClient.connect(cluster.machine("c"), "late");
    await late.ask(subscribePacket("#", 1), "suback");
    await cluster.clock.advance(1000);
    for (const index of writers.keys()) {
      expect(reader.payloads(`${index}`).map(Number)).toEqual(numbers);
      expect(late.payloads(`${index}`).map(Number)).toEqual(numbers.slice(-1));
    }
  },
);

test("messages that are refused in a row do not deepen the stack", async () => {
  const { writers, reasonCodes } = await start(inMemory);
  const crowded = clusterErrors.forwardsCrowded({ shard: 0 });
  let [depth, depthMax] = [0, 0];
  vi.spyOn(cluster.machine("a").parts!.store, "append").mockImplementation((_, done) => {
    depthMax = Math.max(depthMax, ++depth);
    done(crowded, undefined);
    depth--;
  });
  writers[0]!.say(...numbers.map((n) => publishPacket("t", "x", 1, { packetId: n, retain: true })));
  await cluster.clock.advance(16_000);
  expect(reasonCodes()).toEqual(numbers.map(() => 0x83));
  expect(depthMax).toBeLessThan(3);
});

test("a durable publisher that is held back in vain is ended, and its message stays its own", async () => {
  const { writers } = await start();
  vi.spyOn(cluster.machine("a").parts!.store, "append").mockImplementation((_, done) => {
    done(clusterErrors.forwardsCrowded({ shard: 0 }), undefined);
  });
  writers[0]!.say(publishPacket("t", "x", 2, { packetId: 1 }));
  await cluster.clock.advance(16_000);
  expect(writers[0]!.received.slice(1)).toMatchObject([{ type: "disconnect", reasonCode: 0x83 }]);
});

test.each([
  ["batchRequestsMax", 5],
  ["batchBytesMax", 1000],
] as const)("the store is busy while twice %s wait for a leader", async (limit, value) => {
  vi.spyOn(defaultForwardSettings, limit, "get").mockReturnValue(value);
  const { flood } = await start();
  const a = cluster.machine("a");
  const mend = cluster.cut(a);
  flood(2);
  await cluster.clock.advance(100);
  expect(a.parts!.store.room.isBusy).toBe(true);
  mend();
  await cluster.clock.advance(10_000);
  expect(a.parts!.store.room.isBusy).toBe(false);
});

test("above a total of unfinished messages a member leaves the rest unread", async () => {
  vi.spyOn(stepLimits, "totalMax", "get").mockReturnValue(50);
  const { reader, writers } = await start();
  const a = cluster.machine("a");
  const many = Array.from({ length: 200 }, (_, n) => n + 1);
  for (const round of [0, 1]) {
    const mend = cluster.cut(a);
    const one = (n: number) => publishPacket(`${round}`, `${n}`, 1, { packetId: n, retain: true });
    writers[round]!.say(...many.map(one));
    await cluster.clock.advance(1000);
    const readCount = a.parts!.broker!.counters.publishesQos1 - round * many.length;
    expect([readCount > 50, readCount < 70]).toEqual([true, true]);
    mend();
    await cluster.clock.advance(10_000);
    expect(reader.payloads(`${round}`).map(Number)).toEqual(many);
  }
  expect(a.parts!.broker!.counters.publishesTotalFull).toBeGreaterThan(1);
});

test("what is unread does not overtake what has waited in vain for a majority", async () => {
  vi.spyOn(stepLimits, "totalMax", "get").mockReturnValue(5);
  const { reader, writers, reasonCodes } = await start();
  const a = cluster.machine("a");
  const mend = cluster.cut(a);
  const all = numbers.map((n) => publishPacket("t", `${n}`, 1, { packetId: n, retain: true }));
  writers[0]!.say(...all);
  while (reasonCodes().length === 0) await cluster.clock.advance(100);
  mend();
  await cluster.clock.advance(10_000);
  // It has heard nothing.
  (await SimClient.connect(a, "writer 1")).say(...all);
  await cluster.clock.advance(5000);
  expect(reader.payloads("t").map(Number)).toEqual(numbers);
  expect(writers[0]!.received.slice(1)).toMatchObject([{ type: "disconnect", reasonCode: 0x83 }]);
});

const gone = { topic: "status", payload: Buffer.from("gone"), properties: {} };
const will = { ...gone, qos: 1, retain: true } as const;

/** What is retained there, for a new subscriber at another node. */
async function readStatus(): Promise<string[]> {
  const late = await SimClient.connect(cluster.machine("c"), "late");
  await late.ask(subscribePacket("status", 1), "suback");
  await cluster.clock.advance(1000);
  return late.payloads("status");
}

test("a retained put that was given up while it waited does not replace its client's will", async () => {
  const { flood } = await start();
  const a = cluster.machine("a");
  const device = await SimClient.connect(a, "device", { cleanStart: true, properties: {}, will });
  const mend = cluster.cut(a);
  flood(1, { retain: true });
  await cluster.clock.advance(20);
  // The second is held back, and what stands behind it is given up with it.
  device.say(publishPacket("t", "x".repeat(30_000), 1, { packetId: 1 }));
  await cluster.clock.advance(20);
  device.say(
    publishPacket("t", "x", 1, { packetId: 2, dup: true }),
    publishPacket("status", "here", 1, { packetId: 3, retain: true }),
  );
  await cluster.clock.advance(200);
  device.drop();
  await cluster.clock.advance(200);
  mend();
  await cluster.clock.advance(10_000);
  expect(await readStatus()).toEqual(["gone"]);
});

test.each([0, 1] as const)("a member puts off what is too much for a turn: QoS %i", async (qos) => {
  await start();
  const broker = cluster.machine("a").parts!.broker!;
  const nothing = (): void => undefined;
  const handlers = broker.accept({
    ...{ remote: "10.0.0.1:1", unsentBytes: 0, write: nothing },
    ...{ pause: nothing, resume: nothing, end: nothing, destroy: nothing },
  });
  handlers.onData(encodePacket(connecting("p", { cleanStart: true }), 5));
  await cluster.clock.advance(1000);
  const plain = encodePacket(publishPacket("t", "", 0), 5);
  handlers.onData(Buffer.concat(Array(clusterTurnMessagesMax).fill(plain)));
  handlers.onData(encodePacket(publishPacket("t", "", qos), 5));
  const readCount = (): number => broker.counters.publishesQos0 + broker.counters.publishesQos1;
  expect(readCount()).toBe(clusterTurnMessagesMax);
  await cluster.clock.advance(1);
  expect(readCount()).toBe(clusterTurnMessagesMax + 1);
});

test.each([false, true])(
  "without a majority it waits as long as any publish, and is refused as that (retained: %s)",
  async (retain) => {
    const { writers, flood, reasonCodes } = await start(inMemory);
    cluster.cut(cluster.machine("a"));
    flood(1, { retain });
    await cluster.clock.advance(14_000);
    expect(reasonCodes()).toEqual([]);
    await cluster.clock.advance(2000);
    expect(reasonCodes()).toEqual(Array(writers.length * numbers.length).fill(0x83));
  },
);

test("what a retained put has waited for room counts for its wait for a majority", async () => {
  const { flood } = await start();
  const a = cluster.machine("a");
  const device = await SimClient.connect(a, "device");
  const mend = cluster.cut(a);
  flood(1, { retain: true });
  await cluster.clock.advance(1000);
  const status = (packetId: number) =>
    publishPacket("status", `${packetId}`, 1, { packetId, retain: true });
  device.say(status(1));
  await cluster.clock.advance(14_900);
  expect(device.received.slice(1)).toEqual([]);
  await cluster.clock.advance(200);
  expect(device.received.slice(1)).toMatchObject([{ type: "puback", reasonCode: 0x83 }]);

  // It is still on its way, before the next.
  device.say(status(2));
  mend();
  await cluster.clock.advance(10_000);
  expect(await readStatus()).toEqual(["2"]);
});

/** Three retained messages on `t` are put, and find no room in the log until the result is called. */
async function holdBehindPuts(writer: SimClient): Promise<() => Promise<void>> {
  const { store } = cluster.machine("a").parts!;
  const crowded = clusterErrors.forwardsCrowded({ shard: 0 });
  const append = vi.spyOn(store, "append");
  append.mockImplementation((_, done) => done(crowded, undefined));
  writer.say(...[1, 2, 3].map((n) => publishPacket("t", `${n}`, 1, { packetId: n, retain: true })));
  await cluster.clock.advance(1000);
  return async () => {
    await cluster.clock.advance(1000);
    append.mockRestore();
    await cluster.clock.advance(1000);
  };
}

test.each([0, 3600])(
  "what is retained behind a SUBSCRIBE does not overtake by its job (expiry %i)",
  async (sessionExpiryS) => {
    const { writers } = await start();
    for (const topic of ["old/1", "old/2"]) {
      await writers[0]!.ask(publishPacket(topic, "x", 1, { retain: true }), "puback");
    }
    const properties = { sessionExpiryS, receiveMaximum: 1 };
    const slow = await SimClient.connect(cluster.machine("c"), "slow", { properties });
    // The job of the second filter waits for that of the first.
    slow.isMute = true;
    const filters = ["old/+", "t"].flatMap((filter) => subscribePacket(filter, 1).filters);
    await slow.ask({ ...subscribePacket("", 1), filters }, "suback");
    await slow.has("publish");
    const goOn = await holdBehindPuts(writers[0]!);
    slow.isMute = false;
    const [first] = slow.received.filter((one) => one.type === "publish");
    slow.say({ type: "puback", packetId: first!.packetId, reasonCode: 0, properties: {} });
    await goOn();
    expect(slow.payloads("t")).toEqual(["1", "2", "3"]);
  },
);

test.each([0, 3600])(
  "what was put before it waits 3 s for older ones, which else follow in order (expiry %i)",
  async (sessionExpiryS) => {
    const { writers } = await start();
    const goOn = await holdBehindPuts(writers[0]!);
    const properties = { sessionExpiryS };
    const late = await SimClient.connect(cluster.machine("c"), "late", { properties });
    await late.ask(subscribePacket("t", 1), "suback");
    await cluster.clock.advance(2900);
    expect(late.payloads("t")).toEqual([]);
    await goOn();
    expect(late.payloads("t")).toEqual(["3", "1", "2", "3"]);
    const flags = late.received.flatMap((one) => (one.type === "publish" ? one.retain : []));
    expect(flags).toEqual([true, false, false, false]);
  },
);

test("a node that hears of a filter late does not keep its subscriber from what is retained", async () => {
  const { writers } = await start();
  const [a, c] = [cluster.machine("a"), cluster.machine("c")];
  const late = await SimClient.connect(c, "late", { properties: {} });
  for (const key of numbers) cluster.moveLeader(`${key}`, cluster.machine("b"));
  await cluster.clock.advance(100);
  const mend = cluster.cut(c, [a]);
  late.say(subscribePacket("t", 1));
  await cluster.clock.advance(100);
  await writers[0]!.ask(publishPacket("t", "1", 1, { retain: true }), "puback");
  mend();
  await cluster.clock.advance(5000);
  expect(late.payloads("t")).toEqual(["1"]);
});

test("the barrier of an earlier SUBSCRIBE of a filter does not count for a later one", async () => {
  await start();
  const [a, b, c] = [cluster.machine("a"), cluster.machine("b"), cluster.machine("c")];
  const writer = await SimClient.connect(b, "writer", { properties: {} });
  const late = await SimClient.connect(c, "late", { properties: {} });
  for (const key of numbers) {
    cluster.moveLeader(`${key}`, a.stateGroup(`${key}`) === a.stateGroup("t") ? a : b);
  }
  await cluster.clock.advance(1000);
  await writer.ask(publishPacket("t", "1", 1, { retain: true }), "puback");
  await late.ask(subscribePacket("t", 1), "suback");
  await cluster.clock.advance(100);

  // The barrier waits for one shard, while the replica of the other falls behind.
  const hearB = cluster.network.silence("b", "c");
  late.say(subscribePacket("t", 1));
  await cluster.clock.advance(50);
  await late.ask({ type: "unsubscribe", packetId: 2, filters: ["t"], properties: {} }, "unsuback");
  await cluster.clock.advance(50);
  const hearA = cluster.network.silence("a", "c");
  await writer.ask(publishPacket("t", "2", 1, { retain: true }), "puback");
  late.say({ ...subscribePacket("t", 1), packetId: 3 });
  for (const hear of [hearB, hearA]) {
    await cluster.clock.advance(200);
    hear();
  }
  await cluster.clock.advance(5000);
  expect(late.payloads("t")).toEqual(["1", "2"]);
});

test("a retained put that was given up on its way does not keep its client's will out", async () => {
  vi.spyOn(defaultForwardSettings, "batchRequestsMax", "get").mockReturnValue(1);
  const { writers } = await start();
  const a = cluster.machine("a");
  const device = await SimClient.connect(a, "device", { cleanStart: true, properties: {}, will });
  for (const key of numbers) cluster.moveLeader(`${key}`, cluster.machine("b"));
  await device.ask(publishPacket("status", "first", 1, { retain: true }), "puback");
  await cluster.clock.advance(1000);
  const mend = cluster.cut(a);
  // Others are on their way before it, in the shard of that topic.
  const { store } = a.parts!;
  const topic = numbers.map(String).find((one) => store.state(one) === store.state("status"))!;
  writers[0]!.say(
    ...numbers.map((packetId) => publishPacket(topic, "x", 1, { packetId, retain: true })),
  );
  await cluster.clock.advance(3000);
  device.say(publishPacket("status", "here", 1, { retain: true }));
  await cluster.clock.advance(15_500);
  device.drop();
  for (const machine of cluster.machines) machine.crawl(0, 200);
  mend();
  await cluster.clock.advance(30_000);
  expect(await readStatus()).toEqual(["gone"]);
});
