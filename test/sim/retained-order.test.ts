// Retained puts that share entries of the log, and are ahead of their fan-out
// (docs/decisions/024-retained-beside-live.md, 160-shared-entries.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { RetainedStore } from "../../src/session/retained.ts";
import type { LocalStore } from "../../src/store/index.ts";
import { Shard } from "../../src/store/shard.ts";
import { BrokerWorld } from "../support/broker-world.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";
import { appendRequest } from "../support/store-calls.ts";
import { StoreMachine } from "../support/store-machine.ts";

const retain = (packetId: number) => ({ qos: 1, retain: true, packetId }) as const;

/** Three puts of `t` are applied; their appends wait for the group's interval. */
async function putsAhead(idleFlushIntervalMs: number, sessions = {}) {
  const flush = { idleFlushIntervalMs };
  const world = await BrokerWorld.start({ isWhole: true, group: flush, sessions });
  const durable = await world.connect("durable", { level: 4, cleanStart: false });
  durable.subscribe("t", { qos: 1 });
  const [writer, reader] = [await world.connect("writer"), await world.connect("reader")];
  writer.publish("calm", "old", retain(9));
  await world.advance();
  for (const id of [1, 2, 3]) writer.publish("t", `m${id}`, retain(id));
  await world.advance();
  const payloads = () => reader.take().flatMap((line) => /\b(m\d|old)\b/.exec(line)?.[0] ?? []);
  return { world, reader, payloads };
}

test("a new subscriber gets no retained message before older ones of its topic", async () => {
  const { world, reader, payloads } = await putsAhead(1000);
  reader.subscribe("t", { qos: 1 });
  await world.advance(2000);
  expect(payloads()).toEqual(["m1", "m2", "m3"]);
});

test("what was retained earlier does not wait for them", async () => {
  const { world, reader, payloads } = await putsAhead(1000);
  reader.subscribe("calm", { qos: 1 });
  await world.advance();
  expect(payloads()).toEqual(["old"]);
});

test("entries that hang keep a retained message from its reader for 6 s at most", async () => {
  const { world, reader, payloads } = await putsAhead(60_000);
  reader.subscribe("t", { qos: 1 });
  await world.advance(6000);
  expect(payloads()).toEqual(["m3"]);
  expect(world.broker.sessions.counters).toHaveProperty("retainedWaitsOver", 2);
});

test("pages that wait for them count as held, and one that is dropped is read again", async () => {
  const { world } = await putsAhead(1000, { retainedHeldBytesMax: 1 });
  const writer = await world.connect("large");
  writer.publish("large", "x".repeat(17_000), retain(1));
  const readers = [await world.connect("one"), await world.connect("two")];
  readers[0]!.subscribe("large");
  readers[1]!.subscribe("large/#");
  await world.advance();
  expect(world.broker.sessions.counters).toHaveProperty("retainedPagesDropped", 1);

  await world.advance(2000);
  for (const reader of readers) expect(reader.take().join()).toContain("publish large");
});

test.each([
  { qos: 0, sessionExpiryS: 0 },
  { qos: 1, sessionExpiryS: 0 },
  { qos: 0, sessionExpiryS: 60 },
  { qos: 1, sessionExpiryS: 60 },
] as const)(
  "who subscribes amid a stream gets each value in order, at any node: %j",
  async (how) => {
    const { qos, sessionExpiryS } = how;
    const cluster = new MqttCluster("puts ahead");
    onTestFinished(() => cluster.end());
    await cluster.start();
    const { machines, clock } = cluster;
    const writer = await SimClient.connect(machines[0]!, "writer");
    const readers: SimClient[] = [];
    for (let at = 0; at < 12; at++) {
      const properties = { sessionExpiryS };
      readers.push(await SimClient.connect(machines[at % 3]!, `r${at}`, { properties }));
    }
    // One put is slow, and all that was put behind it waits for its turn.
    const { putOwned } = RetainedStore.prototype;
    const slow = vi.spyOn(RetainedStore.prototype, "putOwned");
    onTestFinished(() => slow.mockRestore());
    slow.mockImplementationOnce(function (this: RetainedStore, ...all) {
      clock.schedule(250, () => putOwned.apply(this, all));
    });
    writer.say(publishPacket("slow", "m", 1, retain(1000)));

    for (let id = 1; id <= 130; id++) {
      writer.say(publishPacket("t", `${id}`, 1, retain(id)));
      readers[id / 10 - 1]?.say(subscribePacket("t", qos));
      await clock.advance(4);
    }
    await clock.advance(1000);

    for (const reader of readers) {
      const values = reader.payloads("t").map(Number);
      expect(values).toEqual(values.toSorted((a, b) => a - b));
      expect(values.at(-1)).toBe(130);
    }
  },
);

test("a retained message waits until the replicas of its reader's node have the older ones", async () => {
  const cluster = new MqttCluster("replica behind");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { machines, clock } = cluster;
  const client = await SimClient.connect(machines[0]!, "client", { properties: {} });
  await client.ask(publishPacket("t", "m", 1, retain(1)), "puback");
  const { store } = machines[0]!.parts!;
  const barrier = store.barrier.bind(store);
  vi.spyOn(store, "barrier").mockImplementation((shard) =>
    store.logShards.includes(shard) ? sleep(clock, 1000) : barrier(shard),
  );

  await client.ask(subscribePacket("t", 1), "suback");
  await clock.advance(900);
  expect(client.payloads("t")).toEqual([]);
  await clock.advance(200);
  expect(client.payloads("t")).toEqual(["m"]);
});

test("the last of a client's retained messages stays on a cluster, whatever their QoS", async () => {
  const cluster = new MqttCluster("mixed puts");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const writer = await SimClient.connect(cluster.machines[0]!, "writer");
  const reader = await SimClient.connect(cluster.machines[1]!, "reader");
  const mixes = Array.from({ length: 27 }, (_, at) => at.toString(3).padStart(3, "0"));
  let id = 0;
  for (const mix of mixes) {
    const packets = [...mix].map((digit, at) => {
      const qos = Number(digit) as 0 | 1 | 2;
      return publishPacket(mix, `m${at}`, qos, { retain: true, packetId: qos === 0 ? 0 : ++id });
    });
    writer.say(...packets);
    await cluster.clock.advance(100);
  }

  reader.say(subscribePacket("#", 0));
  await cluster.clock.advance(1000);
  expect(mixes.filter((mix) => reader.payloads(mix).join() !== "m2")).toEqual([]);
});

function put(store: LocalStore, at: number, told: () => void, sharesEntry = true): void {
  store.stateShards[at]!.write([{ key: "k", value: Buffer.of(1), sharesEntry }], [], told);
}

test("no append and no other write passes one that shares its entry", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1, stateShards: 2 } });
  const { store } = await m.boot();
  const told: string[] = [];
  put(store, 0, () => told.push("put 0"));
  put(store, 1, () => told.push("put 1"));
  put(store, 0, () => told.push("write"), false);
  put(store, 1, () => told.push("last put"));
  // Large: its entry goes at once.
  store.append(appendRequest("t", "x".repeat(300_000)), () => told.push("append"));
  await m.clock.advance(100);
  expect(told).toEqual(["put 1", "put 0", "write", "last put", "append"]);
});

const burst = Array.from({ length: 200 }, (_, at) => publishPacket("t", "m", 1, retain(at + 1)));

/** Items for each entry, of the shard that has cooked most meanwhile. */
async function itemsEach(work: () => Promise<void>): Promise<number> {
  const cook = vi.spyOn(Shard.prototype, "cook");
  onTestFinished(() => cook.mockRestore());
  await work();
  const all = Map.groupBy(cook.mock.contexts as Shard[], (shard) => shard);
  const items = [...all.values()].sort((a, b) => b.length - a.length)[0]!;
  expect(items.length).toBeGreaterThanOrEqual(burst.length);
  return items.length / items[0]!.appliedIndex;
}

test("a burst of retained messages takes few entries, none of them long", async () => {
  const world = await BrokerWorld.start({ isWhole: true });
  const writer = await world.connect("writer");
  writer.say(...burst);
  const each = await itemsEach(() => world.advance(500));
  expect(each).toBeGreaterThan(10);
  expect(each).toBeLessThanOrEqual(64);
});

test("so it does on a cluster", async () => {
  const cluster = new MqttCluster("shared entries");
  onTestFinished(() => cluster.end());
  await cluster.start();
  (await SimClient.connect(cluster.machines[0]!, "writer")).say(...burst);
  expect(await itemsEach(() => cluster.clock.advance(2000))).toBeGreaterThan(5);
});

function publishOwn(world: BrokerWorld, topic: string, payload: string): Promise<void> {
  const body = Buffer.concat([Buffer.of(0, topic.length), Buffer.from(topic + payload)]);
  const frame = Buffer.concat([Buffer.of(0x31, body.length), body]);
  const lasting = { delayS: 0, messageExpiryS: undefined, expiryOffset: 0 };
  return world.broker.publish({ topic, qos: 0, retain: true, version: 4, frame, ...lasting });
}

test("retained messages of the operator go out in the order of its calls", async () => {
  const world = await BrokerWorld.start();
  const reader = await world.connect("reader");
  reader.subscribe("#");
  await world.advance();
  const payloads = Array.from({ length: 10 }, (_, at) => `m${at}`);
  await world.clock.complete(Promise.all(payloads.map((m, at) => publishOwn(world, `t/${at}`, m))));
  await world.advance();
  expect(reader.take().join().match(/m\d/g)).toEqual(payloads);
});

test("what it retains just before a stop is there at the next start", async () => {
  const world = await BrokerWorld.start();
  const published = publishOwn(world, "t", "m1").catch(() => undefined); // it may hear of the stop
  await world.restart();
  await published;
  const reader = await world.connect("reader");
  reader.subscribe("t");
  await world.advance();
  expect(reader.take().join()).toContain("m1");
});
