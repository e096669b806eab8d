// What a node holds for a shared group in memory when its last member there leaves.

import { expect, test } from "vitest";
import type { Packet } from "../../src/mqtt/index.ts";
import { group, sessionsAt, startGroupCluster } from "../support/group-cluster.ts";
import type { MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const inMemory = { cleanStart: true, properties: {} } as const;
const goodbye: Packet = { type: "disconnect", reasonCode: 0, properties: {} };
const unsubscribe: Packet = { type: "unsubscribe", packetId: 2, filters: [group], properties: {} };
const texts = Array.from({ length: 40 }, (_, at) => `${at}`.padStart(2, "0"));

async function join(at: MqttMachine, id: string, receiveMaximum = 100): Promise<SimClient> {
  const client = await SimClient.connect(at, id, { ...inMemory, properties: { receiveMaximum } });
  await client.ask(subscribePacket(group, 2), "suback");
  return client;
}

async function start(seed: string) {
  const { cluster, dealer, near, far } = await startGroupCluster(seed, "8s");
  const writer = await SimClient.connect(dealer, "writer", inMemory);
  const [stays, leaves] = [await join(near, "stays"), await join(far, "leaves", 3)];
  leaves.isMute = true;
  const packetsAt = (qos: 1 | 2) =>
    texts.map((text, at) => publishPacket("t", text, qos, { packetId: at + 1 }));
  const counted = (name: "routedOn" | "routedLate"): number =>
    cluster.machines.reduce((sum, { parts }) => sum + parts!.broker!.counters[name], 0);
  return { clock: cluster.clock, near, far, writer, stays, leaves, packetsAt, counted };
}

test.each([
  // What it has had at QoS 1 comes again where its session has ended; at QoS 2 never.
  ["says DISCONNECT", 1, (client: SimClient) => client.say(goodbye), 20],
  ["is cut", 1, (client: SimClient) => client.drop(), 20],
  ["unsubscribes", 1, (client: SimClient) => client.say(unsubscribe), 17],
  ["says DISCONNECT", 2, (client: SimClient) => client.say(goodbye), 17],
] as const)(
  "what waited for one that %s goes to another node (QoS %i)",
  async (how, qos, leave, count) => {
    const { clock, writer, stays, leaves, packetsAt, counted } = await start(how);
    writer.say(...packetsAt(qos));
    await clock.advance(1000);
    leave(leaves);
    await clock.advance(1000);
    const kept = count === 20 ? [] : leaves.payloads("t");
    expect([...stays.payloads("t"), ...kept].sort()).toEqual(texts);
    expect(counted("routedOn")).toBe(count);
  },
);

test("so does what was on its way there", async () => {
  const { clock, writer, stays, leaves, packetsAt, counted } = await start("on its way");
  leaves.onPacket = () => leaves.say(goodbye);
  for (const [at, packet] of packetsAt(1).entries())
    clock.schedule(at / 4, () => writer.say(packet));
  await clock.advance(1000);
  expect(stays.payloads("t").sort()).toEqual(texts);
  expect(counted("routedOn")).toBeGreaterThan(0);
});

test("where all leave at once nothing goes round, and all that is lost is counted", async () => {
  const { clock, far, writer, stays, leaves, packetsAt, counted } = await start("all leave");
  writer.say(...packetsAt(1));
  await clock.advance(1000);
  stays.say(goodbye);
  leaves.say(goodbye);
  await clock.advance(1000);
  expect(counted("routedLate") + sessionsAt(far).counters.groupMessagesDropped).toBe(20);
  expect(counted("routedOn")).toBeLessThanOrEqual(40);
});

test("what has expired meanwhile is counted, and not sent at QoS 0 either", async () => {
  const { clock, near, writer, stays, leaves, packetsAt } = await start("expired");
  await stays.ask(subscribePacket(group, 0), "suback");
  writer.say(...packetsAt(1).map((packet) => ({ ...packet, properties: { messageExpiryS: 2 } })));
  await clock.advance(10_000);
  leaves.say(goodbye);
  await clock.advance(1000);
  expect(stays.payloads("t")).toHaveLength(20);
  expect(sessionsAt(near).counters.expiredDropped).toBe(20);
});

test("what comes back to a group that has ended reaches no later group of its name", async () => {
  const { clock, near, far, writer, stays, leaves, packetsAt } = await start("ended");
  writer.say(...packetsAt(1));
  await clock.advance(1000);
  stays.say(goodbye);
  await clock.advance(1000);
  leaves.say(unsubscribe);
  await clock.advance(10_000);
  const later = await join(near, "later");
  leaves.say(goodbye);
  await clock.advance(1000);
  expect(later.payloads("t")).toEqual([]);
  expect(sessionsAt(far).counters.groupMessagesDropped).toBe(20);
});

test.each([400, 1000])("a node that stops waits for what it passes on (of %i)", async (count) => {
  const { clock, far, writer, stays } = await start("stop");
  for (let packetId = 1; packetId <= count; packetId++) {
    writer.say(publishPacket("t", `${packetId}`.padEnd(30_000), 1, { packetId }));
    await clock.advance(2);
  }
  await clock.advance(1000);
  await far.stop();
  await clock.advance(5000);
  expect(stays.payloads("t").length).toBe(count);
});
