// Bursts of plain publishes on a cluster, which go from node to node as runs
// (docs/decisions/133-runs-on-a-cluster.md), and keep what single ones keep.

import { afterEach, expect, test, vi } from "vitest";
import { Outbox } from "../../src/broker/peers/outbox.ts";
import { PublishPath } from "../../src/broker/publish-path.ts";
import { ForwardQueue } from "../../src/cluster/core/forward-queue.ts";
import { clusterErrors } from "../../src/cluster/errors.ts";
import { releaseVersions, versionOf } from "../../src/cluster/index.ts";
import { ForwardedLog } from "../../src/cluster/log-front.ts";
import type { Packet } from "../../src/mqtt/index.ts";
import type { AppendRun } from "../../src/store/index.ts";
import { LogShard } from "../../src/store/log-shard.ts";
import { amount } from "../support/amount.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";
import { Reader } from "../support/store-calls.ts";

const inMemory = { cleanStart: true, properties: {} };
const newest = releaseVersions.max;
let cluster: MqttCluster;
afterEach(() => {
  cluster.end();
  vi.restoreAllMocks();
  Object.assign(releaseVersions, { max: newest });
});

async function start(
  seed: number | string,
  config = {},
): Promise<[MqttMachine, MqttMachine, MqttMachine]> {
  cluster = new MqttCluster(seed, config);
  await cluster.start();
  return cluster.machines as [MqttMachine, MqttMachine, MqttMachine];
}

async function subscriber(machine: MqttMachine, name: string, filter: string, more = {}) {
  const client = await SimClient.connect(machine, name, more);
  await client.ask(subscribePacket(filter, 1), "suback");
  return client;
}

const numbers = (count: number, from = 1): string[] =>
  Array.from({ length: count }, (_, at) => String(from + at));

/** Each has its number as payload and packet id. */
function burst(topic: string, texts: readonly string[], qos: 0 | 1 = 1): Packet[] {
  return texts.map((text) => publishPacket(topic, text, qos, { packetId: qos * Number(text) }));
}

function runOf(values: readonly string[]): AppendRun {
  const starts = [0];
  for (const value of values) starts.push(starts.at(-1)! + value.length);
  const [topics, bytes] = [values.map(() => "t"), Buffer.from(values.join(""))];
  return { publisher: "p", form: "raw", qos: 1, topics, bytes, starts };
}

/** Reason codes, by packet id in the order in which they came. */
function acksOf({ received }: SimClient): Map<number, number> {
  return new Map(
    received.flatMap((one) => (one.type === "puback" ? [[one.packetId, one.reasonCode]] : [])),
  );
}

test("a stored burst is a few requests, and no replica applies its messages one by one", async () => {
  const [a, b] = await start("stored");
  const reader = await subscriber(b, "reader", "t");
  const writer = await SimClient.connect(a, "writer");
  await writer.ask(publishPacket("t", "learned", 1), "puback");
  await cluster.clock.advance(500);
  const single = vi.spyOn(ForwardedLog.prototype, "append");
  const applied = vi.spyOn(LogShard.prototype, "apply");
  writer.say(...burst("t", numbers(600)));
  await cluster.clock.advance(2_000);
  expect(reader.payloads("t")).toEqual(["learned", ...numbers(600)]);
  expect([...acksOf(writer).keys()].map(String)).toEqual(numbers(600));
  // The network cuts some packets.
  expect(single.mock.calls.length).toBeLessThan(10);
  expect(applied.mock.calls.length).toBeLessThan(60);
  expect(await cluster.compareReplicas()).toBeGreaterThan(0);
});

test.each([0, 1] as const)(
  "an unstored burst at QoS %i crosses to another node whole",
  async (qos) => {
    const [a, b] = await start("live");
    const [all, one] = [
      await subscriber(b, "all", "t/+", inMemory),
      await subscriber(b, "one", "t/2", inMemory),
    ];
    const writer = await SimClient.connect(a, "writer");
    const single = vi.spyOn(Outbox.prototype, "add");
    const decided = vi.spyOn(PublishPath.prototype, "decide");
    const texts = numbers(200);
    writer.say(
      ...texts.flatMap((text) => burst(Number(text) % 50 < 25 ? "t/1" : "t/3", [text], qos)),
    );
    writer.say(...burst("t/2", numbers(50, 201), qos));
    await cluster.clock.advance(1_000);
    const got = all.received.filter((packet) => packet.type === "publish");
    expect(got.map(({ payload }) => payload.toString())).toEqual(numbers(250));
    expect(one.received.filter(({ type }) => type === "publish").length).toBe(50);
    expect(single.mock.calls.length + decided.mock.calls.length).toBeLessThan(25);
    expect(acksOf(writer).size).toBe(250 * qos);
  },
);

test("a burst at QoS 0 is stored for a session that comes back at another node", async () => {
  const [a, b, c] = await start("qos0", { mqtt: { storeQos0: true } });
  (await subscriber(b, "reader", "t")).drop();
  const writer = await SimClient.connect(a, "writer");
  await cluster.clock.advance(500);
  writer.say(...burst("t", numbers(600), 0));
  await cluster.clock.advance(1_000);
  const again = await SimClient.connect(c, "reader");
  await cluster.clock.advance(2_000);
  expect(again.payloads("t")).toEqual(numbers(600));
  expect(acksOf(writer).size).toBe(0);
  expect(await cluster.compareReplicas()).toBeGreaterThan(0);
});

test("what expires of a burst keeps its interval at another node, stored or not", async () => {
  const [a, b] = await start("expiring");
  const readers = [await subscriber(b, "d", "s"), await subscriber(b, "l", "t", inMemory)];
  const writer = await SimClient.connect(a, "writer");
  const intervalsS = Array.from({ length: 20 }, (_, at) => 100 + at);
  for (const [n, topic] of ["s", "t"].entries()) {
    const expiring = (messageExpiryS: number) =>
      publishPacket(topic, "x", 1, {
        packetId: 100 * n + messageExpiryS,
        properties: { messageExpiryS },
      });
    writer.say(...intervalsS.map(expiring));
  }
  await cluster.clock.advance(1_000);
  for (const { received } of readers) {
    const got = received.filter((packet) => packet.type === "publish");
    expect(got.map(({ properties }) => properties.messageExpiryS)).toEqual(intervalsS);
  }
  readers[0]!.drop();
  await cluster.clock.advance(500);
  writer.say(
    ...[1, 2].map((packetId) =>
      publishPacket("s", "", 1, { packetId, properties: { messageExpiryS: 1 } }),
    ),
  );
  await cluster.clock.advance(3_000);
  const again = await SimClient.connect(b, "d");
  await cluster.clock.advance(1_000);
  expect(again.payloads("s")).not.toContain("");
});

test("a stored burst reaches a session in memory at another node", async () => {
  const [a, b] = await start("both");
  await subscriber(a, "d", "t");
  const live = await subscriber(b, "l", "t", inMemory);
  (await SimClient.connect(a, "writer")).say(...burst("t", numbers(20)));
  await cluster.clock.advance(1_000);
  expect(live.payloads("t")).toEqual(numbers(20));
});

test("each piece of a run is told the times under which it is stored, at any node", async () => {
  const machines = await start("times");
  const reader = new Reader(machines[0].parts!.store, ["t"], new Map());
  const told: string[] = [];
  for (const { parts } of machines) {
    parts!.store.appendRun(runOf(numbers(300)), (_, { from, count, timeUs }) => {
      for (let at = 0; at < count; at++) told.push(`${from + at + 1} ${timeUs + at}`);
    });
  }
  await cluster.clock.advance(1_000);
  expect(told).toHaveLength(900);
  const stored = reader.received.map(({ value, timeUs }) => `${value} ${timeUs}`);
  expect(told.sort()).toEqual(stored.sort());
});

test("of a run, a message that no entry can hold is refused alone", async () => {
  const [a] = await start("large");
  const codes: unknown[] = [];
  a.parts!.store.appendRun(runOf(["1", "x".repeat(9 * 1024 * 1024), "3"]), (error, { from }) => {
    codes[from] = error?.code ?? "stored";
  });
  expect(codes[1]).toBe("STORE_ENTRY_TOO_LARGE");
  await cluster.clock.advance(1_000);
  expect(codes).toEqual(["stored", "STORE_ENTRY_TOO_LARGE", "stored"]);
});

test("no piece of a run is tried behind one that is refused at once", async () => {
  const [a] = await start("crowded");
  const crowded = clusterErrors.forwardsCrowded({ shard: 1 });
  vi.spyOn(ForwardQueue.prototype, "ask").mockImplementationOnce((_request, _nowMs, done) =>
    done(crowded, 0, 0),
  );
  const errors: unknown[] = [];
  a.parts!.store.appendRun(runOf(numbers(300)), (error) => errors.push(error));
  expect(errors).toEqual([crowded, crowded]);
});

test("below the version of runs no node is sent one", async () => {
  Object.assign(releaseVersions, { max: versionOf.runs - 1 });
  const [a, b] = await start("older");
  const [durable, live] = [await subscriber(b, "d", "s"), await subscriber(b, "l", "t", inMemory)];
  const runs = [
    vi.spyOn(LogShard.prototype, "appendStamped"),
    vi.spyOn(Outbox.prototype, "addRun"),
  ];
  const writer = await SimClient.connect(a, "writer");
  writer.say(...burst("s", numbers(50)), ...burst("t", numbers(50, 51)));
  await cluster.clock.advance(1_000);
  expect([...durable.payloads("s"), ...live.payloads("t")]).toEqual(numbers(100));
  for (const spy of runs) expect(spy).not.toHaveBeenCalled();
});

test("a run that nobody wants here is stored for who has just subscribed elsewhere", async () => {
  const [a, b, c] = await start("late");
  for (const key of ["reader", "writer", "x", "y"]) cluster.moveLeader(key, b);
  await cluster.clock.advance(2_000);
  const [reader, writer] = [
    await SimClient.connect(c, "reader"),
    await SimClient.connect(a, "writer"),
  ];
  const mend = cluster.cut(a);
  reader.say(subscribePacket("t/1", 1));
  await reader.has("suback");
  reader.drop();
  const asked = vi.spyOn(PublishPath.prototype, "decideRun");
  const texts = numbers(40);
  writer.say(...texts.flatMap((text) => burst(`t/${Number(text) % 2}`, [text])));
  await cluster.clock.advance(100);
  expect(asked).toHaveBeenCalled();
  mend();
  await cluster.clock.runUntil(() => acksOf(writer).size === 40);
  const noSubscriber = 0x10;
  expect([...acksOf(writer)]).toEqual(texts.map((_, at) => [at + 1, at % 2 ? noSubscriber : 0]));
  const again = await SimClient.connect(b, "reader");
  await cluster.clock.advance(1_000);
  expect(again.payloads("t/1")).toEqual(texts.filter((_, at) => at % 2 === 0));
});

test("without a majority a run is refused, and what came behind it is not stored", async () => {
  const [a, b] = await start("minority");
  const [reader, live] = [await subscriber(b, "d", "s"), await subscriber(a, "l", "t", inMemory)];
  const writer = await SimClient.connect(a, "writer");
  const mend = cluster.cut(a);
  writer.say(...burst("t", numbers(20)), ...burst("s", numbers(10, 21)));
  await cluster.clock.advance(1_000);
  writer.say(...burst("t", numbers(20, 31)));
  await cluster.clock.runUntil(() => acksOf(writer).size > 0, 60_000);
  await cluster.clock.advance(10);
  expect([...acksOf(writer)]).toEqual(numbers(50).map((id) => [Number(id), 0x83]));
  mend();
  await cluster.settled();
  writer.say(...burst("t", numbers(10, 51)), ...burst("s", numbers(10, 61)));
  await cluster.clock.advance(10_000);
  expect([...live.payloads("t"), ...reader.payloads("s")]).toEqual(numbers(20, 51));
});

/** Clients stay at `a`, which lives; leaders die, are cut off and hand over under their bursts. */
async function history(seed: number): Promise<number> {
  const [a, ...others] = await start(seed);
  const { clock, random, machines } = cluster;
  const [reader, live] = [
    await subscriber(a, "d", "s/#"),
    await subscriber(a, "l", "+/+", inMemory),
  ];
  const writer = await SimClient.connect(a, "writer");
  const sent: string[] = [];
  for (let round = 0; round < 10; round++) {
    const victim = random.pick(machines);
    const fault = random.pick(["none", "cut", "kill", "move"] as const);
    let mend = (): void => undefined;
    clock.schedule(random.between(0, 4), () => {
      if (fault === "cut") mend = cluster.cut(victim);
      else if (fault === "move") cluster.moveLeader(`key ${round}`, victim);
      else if (fault === "kill") random.pick(others).die("power");
    });
    for (let write = 0; write < 4; write++) {
      const branch = random.pick(["s", "s", "t"]);
      const spread = random.pick([1, 30]);
      const packets = numbers(random.between(1, 60), sent.length + 1).flatMap((text) => {
        sent.push(`${branch}/${random.below(spread)}`);
        return burst(sent.at(-1) as string, [text]);
      });
      writer.say(...packets);
      await clock.advance(random.between(0, 3));
    }
    await clock.advance(random.pick([50, 3_000, 20_000]));
    mend();
    await cluster.start();
    await clock.runUntil(() => acksOf(writer).size === sent.length, 60_000);
  }
  await clock.advance(20_000);
  const acks = [...acksOf(writer)];
  expect(
    acks.map(([id]) => String(id)),
    `seed ${seed}`,
  ).toEqual(numbers(sent.length));
  const acked = acks.filter(([, code]) => code < 0x80).map(([id]) => id);
  const gotBy = ({ received }: SimClient) =>
    received.flatMap((packet) => (packet.type === "publish" ? Number(packet.payload) : []));
  expect(gotBy(live), `seed ${seed}`).toEqual(acked);
  // One that was refused may be stored all the same; none twice, and none out of its turn.
  const stored = gotBy(reader);
  expect(stored, `seed ${seed}`).toEqual([...new Set(stored)].sort((one, other) => one - other));
  const lost = acked.filter((id) => sent[id - 1]?.startsWith("s") && !stored.includes(id));
  expect(lost, `seed ${seed}`).toEqual([]);
  expect(await cluster.compareReplicas()).toBeGreaterThan(0);
  cluster.end();
  return acked.length;
}

test("runs that are sent again to another leader are stored once and in order", async () => {
  let acked = 0;
  for (let seed = 1; seed <= amount(2, 4, 100); seed++) acked += await history(seed);
  expect(acked).toBeGreaterThan(1_000);
});
