// Retained puts that share entries of the log, and are ahead of their fan-out
// (docs/decisions/024-retained-beside-live.md, 160-shared-entries.md).

import { expect, onTestFinished, test, vi } from "vitest";
import type { LocalStore } from "../../src/store/index.ts";
import { Shard } from "../../src/store/shard.ts";
import { BrokerWorld } from "../support/broker-world.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient } from "../support/sim-client.ts";
import { appendRequest } from "../support/store-calls.ts";
import { StoreMachine } from "../support/store-machine.ts";

const retain = (packetId: number) => ({ qos: 1, retain: true, packetId }) as const;

/** Three puts of `t` are applied; their appends wait for the group's interval. */
async function putsAhead(idleFlushIntervalMs: number) {
  const flush = { idleFlushIntervalMs };
  const world = await BrokerWorld.start({ isWhole: true, group: flush });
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
  const all = (cook.mock.contexts as Shard[]).map(({ counters }) => counters);
  const { itemsCooked, entriesProposed } = all.sort((a, b) => b.itemsCooked - a.itemsCooked)[0]!;
  expect(itemsCooked).toBeGreaterThanOrEqual(burst.length);
  return itemsCooked / entriesProposed;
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

test("retained messages of the program around go out in the order of its calls", async () => {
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
