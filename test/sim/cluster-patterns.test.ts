// Learned topics on a cluster: a log is read alike under any `layoutOptions.patterns`, and what a
// leader has learned for entries that were never committed leaves no trace.

import { expect, onTestFinished, test } from "vitest";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";
import { append, appendRequest } from "../support/store-calls.ts";

function declare(machine: MqttMachine, patterns: string[]): void {
  const { settings } = machine;
  const messages = settings.databases.messages!;
  const changed = { ...messages, layoutOptions: { ...messages.layoutOptions, patterns } };
  machine.settings = { ...settings, databases: { ...settings.databases, messages: changed } };
}

test.each(["a", "b", "c"])("members store alike where only %s declares a pattern", async (name) => {
  const cluster = new MqttCluster("patterns");
  onTestFinished(() => cluster.end());
  declare(cluster.machine(name), ["metrics/+/cpu"]);
  await cluster.start();
  await cluster.clock.advance(3_000);
  const client = await SimClient.connect(cluster.machine("a"), "client");
  await client.ask(subscribePacket("#", 1), "suback");
  const topics = ["orders/1", "metrics/one/cpu"];
  client.say(...topics.map((each, at) => publishPacket(each, each, 1, { packetId: at + 1 })));
  await cluster.clock.advance(5_000);
  expect(cluster.machines.flatMap(({ failure }) => failure?.message ?? [])).toEqual([]);
  expect(topics.flatMap((each) => client.payloads(each))).toEqual(topics);
  expect(await cluster.compareReplicas()).toBeGreaterThan(0);
});

test("a leader that lost a rotation with a new topic behind it can rotate and learn again", async () => {
  const cluster = new MqttCluster("lost rotation", { databases: { messages: { shards: 1 } } });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock } = cluster;
  const a = cluster.machine("a");
  const { store, member } = a.parts!;
  const groupAt = ({ parts }: MqttMachine) => parts!.member!.host.group(store.logShards[0]!)!;
  const leads = (each: MqttMachine) => groupAt(each).leader === each.parts!.member!.channel.node;
  const lead = async () => {
    await clock.advance(3_000);
    if (!leads(a)) groupAt(cluster.machines.find(leads)!).transfer(member!.channel.node);
    await clock.advance(1_000);
    expect(leads(a)).toBe(true);
  };
  await lead();
  await clock.complete(append(store, appendRequest("first", "")));
  const heal = cluster.cut(a);
  const rotation = Promise.allSettled([store.rotate()]);
  await clock.advance(100);
  await clock.complete(Promise.allSettled([rotation, append(store, appendRequest("lost", ""))]));
  heal();
  await lead();
  await clock.complete(store.rotate());
  await clock.complete(append(store, appendRequest("new", "")));
  await clock.advance(1_000);
  expect(await cluster.compareReplicas()).toBeGreaterThan(0);
});
