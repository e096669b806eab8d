// A member that has not seen messages pass takes every filter to have matched. That keeps no quota
// full, and frees nothing that is owed (docs/decisions/011-quotas.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { LocalStore } from "../../src/store/store.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const payload = "x".repeat(100_000);
/** One and a half times the quota. */
const floodCount = 500;

/** A session of `rare` is away. Node c has been sent a copy, of these among others, and leads. */
async function startBehindCopy(topics: readonly string[]) {
  const cluster = new MqttCluster(1, {
    groups: { default: { quota: "32MiB" } },
    log: { segmentBytes: "256KiB", spareSegmentsMax: 2, keep: "1MiB", keepTime: "1s" },
    databases: { messages: { shards: 1 }, state: { shards: 1 } },
    store: { checkpointBytes: "1MiB" },
  });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const [a, c] = [cluster.machine("a"), cluster.machine("c")];
  const idle = await SimClient.connect(a, "idle");
  await idle.ask(subscribePacket("rare", 1), "suback");
  idle.drop();
  const reader = await SimClient.connect(a, "reader");
  await reader.ask(subscribePacket("t", 1), "suback");
  const writer = await SimClient.connect(a, "writer");
  /** How many were taken before the first refusal. */
  const flood = async (countMax: number, before?: () => Promise<void>): Promise<number> => {
    for (let count = 0; count < countMax; count++) {
      await before?.();
      const ack = await writer.ask(publishPacket("t", payload, 1), "puback");
      if (ack.type === "puback" && ack.reasonCode >= 0x80) return count;
      await cluster.clock.advance(20);
    }
    return countMax;
  };
  c.die("kill");
  await cluster.clock.advance(8_000);
  for (const topic of topics) await writer.ask(publishPacket(topic, "owed", 1), "puback");
  const beforeFloodUs = cluster.clock.wallUs();
  await flood(60);
  await cluster.clock.advance(8_000);
  await cluster.start();
  await cluster.clock.advance(10_000);
  const { store, member } = c.parts!;
  const shard = store.logShards[0]!;
  expect(store.interest.lastMatchUs("rare", shard)).toBeGreaterThan(beforeFloodUs);
  const node = member!.channel.node!;
  /** Again and again: leaders are balanced. */
  const lead = async (): Promise<void> => {
    if (member!.host.group(shard)?.leader === node) return;
    for (const { parts } of cluster.machines) {
      const group = parts!.member!.host.group(shard)!;
      if (group.leader === parts!.member!.channel.node) group.transfer(node);
    }
    await cluster.clock.runUntil(() => member!.host.group(shard)?.leader === node, 5_000);
  };
  return { cluster, flood: () => flood(floodCount, lead) };
}

test("a session whose filter has matched nothing keeps no quota full", async () => {
  const { flood } = await startBehindCopy([]);
  expect(await flood()).toBe(floodCount);
});

test("what has matched within the copy is kept for it", async () => {
  const { cluster, flood } = await startBehindCopy(["rare"]);
  expect(await flood()).toBeLessThan(floodCount);
  const idle = await SimClient.connect(cluster.machine("c"), "idle");
  await cluster.clock.advance(2_000);
  expect(idle.payloads("rare")).toEqual(["owed"]);
});

test("a message in flight holds the floor at each member until it is dropped", async () => {
  const useConsumed = vi.spyOn(LocalStore.prototype, "useConsumed");
  onTestFinished(() => useConsumed.mockRestore());
  const cluster = new MqttCluster(1, { databases: { messages: { shards: 1 } } });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const [{ clock }, a] = [cluster, cluster.machine("a")];
  const { store } = a.parts!;
  const shard = store.logShards[0]!;
  const away = await SimClient.connect(a, "away");
  away.isMute = true;
  await away.ask(subscribePacket("rare", 2), "suback");
  const writer = await SimClient.connect(a, "writer");
  const publish = async (packetId: number): Promise<number> => {
    await writer.ask(publishPacket("rare", "held", 2, { packetId }), "pubrec");
    const timeUs = store.tail().get(shard)!;
    await clock.complete(store.rotate());
    return timeUs;
  };
  const [firstUs, secondUs] = [await publish(1), await publish(2)];
  await clock.advance(500);
  away.drop();
  const floors = async () => {
    await clock.advance(500);
    const all = await clock.complete(Promise.all(useConsumed.mock.calls.map(([look]) => look())));
    return all.map((each) => each.get(shard));
  };
  expect(await floors()).toEqual(Array(3).fill(firstUs - 1));
  await clock.complete(store.dropUntil(secondUs - 1));
  expect(await floors()).toEqual(Array(3).fill(secondUs - 1));
});
