// A client of a cluster that does not wait for its SUBACK is served as at a node by itself.

import { afterEach, expect, onTestFinished, test, vi } from "vitest";
import { Rounds } from "../../src/broker/rounds.ts";
import type { Packet } from "../../src/mqtt/index.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

async function start(): Promise<{ machine: MqttMachine; client: SimClient }> {
  cluster = new MqttCluster("pipelined");
  await cluster.start();
  const machine = cluster.machine("a");
  return { machine, client: await SimClient.connect(machine, "hasty") };
}

const goodbye: Packet = { type: "disconnect", reasonCode: 0, properties: {} };

test("a SUBSCRIBE with DISCONNECT right behind it counts", async () => {
  const { machine, client } = await start();
  client.say(subscribePacket("t", 1));
  client.say(goodbye);
  await cluster.clock.advance(500);
  const writer = await SimClient.connect(machine, "writer");
  expect(await writer.ask(publishPacket("t", "kept", 1), "puback")).toMatchObject({
    reasonCode: 0,
  });
});

test("a client gets what it publishes right behind its SUBSCRIBE", async () => {
  const { client } = await start();
  client.say(subscribePacket("t", 1));
  client.say(publishPacket("t", "at QoS 0", 0));
  client.say(publishPacket("t", "at QoS 1", 1));
  await cluster.clock.advance(500);
  expect(client.payloads("t")).toEqual(["at QoS 0", "at QoS 1"]);
});

test("who has closed its connection waits for no round: it may be back at another node", async () => {
  const { machine, client } = await start();
  const reader = await SimClient.connect(machine, "reader");
  await reader.ask(subscribePacket("t", 1), "suback");
  onTestFinished(() => void vi.restoreAllMocks());
  vi.spyOn(Rounds.prototype, "admitRun").mockReturnValue(0);
  vi.spyOn(Rounds.prototype, "admit").mockImplementation(({ isUrgent }) => isUrgent);
  vi.spyOn(Rounds.prototype, "wait").mockReturnValue();
  client.say(publishPacket("t", "last", 0));
  await cluster.clock.advance(100);
  expect(reader.payloads("t")).toEqual([]);
  client.drop();
  await cluster.clock.advance(100);
  expect(reader.payloads("t")).toEqual(["last"]);
});

test("what comes behind a SUBSCRIBE that waits for a majority waits a second at most", async () => {
  const { machine, client } = await start();
  cluster.cut(machine);
  client.say(subscribePacket("t", 1));
  client.say({ type: "pingreq" });
  await cluster.clock.advance(1_100);
  expect(client.received.map(({ type }) => type)).toEqual(["connack", "pingresp"]);
});
