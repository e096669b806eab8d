// `layoutOptions.patterns` while they are changed: a log is read alike under any of them.

import { expect, onTestFinished, test } from "vitest";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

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
