// What clients get of a node that is cut off from the majority, and what is left of it when the
// network is whole again.

import { afterEach, expect, test } from "vitest";
import { StoreReader } from "../../src/contracts/store-reader.ts";
import type { ConnectPacket, Packet } from "../../src/mqtt/index.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

const inMemory: Partial<ConnectPacket> = { cleanStart: true, properties: { sessionExpiryS: 0 } };
const release: Packet = { type: "pubrel", packetId: 1, reasonCode: 0, properties: {} };

/** A durable session at `far` wants the topic `t`. */
async function start(seed: string, mqtt: object = {}) {
  cluster = new MqttCluster(seed, { mqtt });
  await cluster.start();
  const [lone, far] = cluster.machines as [MqttMachine, MqttMachine];
  const reader = await SimClient.connect(far, "reader");
  await reader.ask(subscribePacket("t", 2), "suback");
  await cluster.clock.advance(3_000);
  return { lone, far, reader, clock: cluster.clock };
}

test.each([
  ["0", 4_000],
  ["6s", 6_000],
  ["40s", 40_000],
])("with a publishWait of %s publishes are refused after %i ms, and counted", async (wait, ms) => {
  const { lone, clock } = await start("held", { publishWait: wait });
  const writer = await SimClient.connect(lone, "writer");
  const other = await SimClient.connect(lone, "other", inMemory);
  cluster.cut(lone);
  writer.say(publishPacket("t", "retained", 1, { retain: true }));
  writer.say(publishPacket("t", "behind it", 1, { packetId: 2 }));
  other.say(publishPacket("t", "plain", 1));
  other.say(publishPacket("elsewhere", "unwanted", 1, { packetId: 2 }));
  const reasonsOf = ({ received }: SimClient) =>
    received.flatMap((packet) => (packet.type === "puback" ? [packet.reasonCode] : []));
  await clock.advance(ms - 100);
  expect([...reasonsOf(writer), ...reasonsOf(other)]).toEqual([]);
  await clock.advance(200);
  expect([...reasonsOf(writer), ...reasonsOf(other)]).toEqual([0x83, 0x83, 0x83, 0x83]);
  expect(lone.parts?.broker?.counters.publishesRefused).toBe(4);
});

test("a publish that has waited for a majority in vain is stored once at most", async () => {
  const { lone, reader, clock } = await start("once");
  const writer = await SimClient.connect(lone, "writer", inMemory);
  await writer.ask(publishPacket("t", "before", 1), "puback");
  const mend = cluster.cut(lone);
  writer.say(publishPacket("t", "in doubt", 2));
  await clock.advance(17_000);
  mend();
  await clock.advance(15_000);
  expect(reader.payloads("t")).toEqual(["before", "in doubt"]);
});

test("the packet id of a QoS 2 publish of unknown fate is not given back to its client", async () => {
  const { lone, far, reader, clock } = await start("id");
  const writer = await SimClient.connect(lone, "writer");
  const mend = cluster.cut(lone);
  const before = writer.received.length;
  writer.say(publishPacket("t", "in doubt", 2));
  await clock.runUntil(() => writer.received.length > before);
  // Behind a PUBREC that refuses, the next message under this id would be taken for a repeat.
  expect(writer.received.slice(before)).toMatchObject([{ type: "disconnect", reasonCode: 0x83 }]);
  mend();
  await clock.advance(15_000);
  const back = await SimClient.connect(far, "writer");
  for (const [text, dup] of [["in doubt", true] as const, ["next", false] as const]) {
    await back.ask(publishPacket("t", text, 2, { dup }), "pubrec");
    await back.ask(release, "pubcomp");
  }
  await clock.advance(1_000);
  expect(reader.payloads("t")).toEqual(["in doubt", "next"]);
});

test("without a majority QoS 0 goes on between those who are there, and no durable session comes in", async () => {
  const { lone, reader, clock } = await start("live");
  const near = await SimClient.connect(lone, "near", inMemory);
  await near.ask(subscribePacket("t", 0), "suback");
  cluster.cut(lone);
  await clock.advance(10_000);
  const writer = await SimClient.connect(lone, "writer", inMemory);
  writer.say(publishPacket("t", "live", 0));
  await clock.advance(100);
  expect([near.payloads("t"), reader.payloads("t")]).toEqual([["live"], []]);
  const durable = await SimClient.connect(lone, "durable");
  expect(durable.received).toMatchObject([{ type: "connack", reasonCode: 0x88 }]);
});

test("without a majority what is stored is read, and a SUBSCRIBE that asks for nothing retained is granted", async () => {
  const { lone, clock } = await start("reads");
  const near = await SimClient.connect(lone, "near", inMemory);
  await near.ask(publishPacket("t", "before", 1), "puback");
  cluster.cut(lone);
  await clock.advance(10_000);
  const stored = new StoreReader(lone.parts!.store, ["t"]);
  await clock.complete(stored.atTail());
  expect(stored.received).toHaveLength(1);
  const live = await near.ask(subscribePacket("live", 0, { retainHandling: 2 }), "suback");
  const kept = await near.ask(subscribePacket("kept", 0), "suback");
  expect([live, kept]).toMatchObject([{ reasonCodes: [0] }, { reasonCodes: [0x83] }]);
});
