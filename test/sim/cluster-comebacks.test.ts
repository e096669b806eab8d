// A client that leaves one node and is back at another at once (docs/decisions/137-comebacks.md).

import { expect, onTestFinished, test } from "vitest";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

test.each([0, 1] as const)("what it has written is heard, DISCONNECT too: QoS %i", async (qos) => {
  const cluster = new MqttCluster("comebacks");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { machines, clock } = cluster;
  const reader = await SimClient.connect(machines[2]!, "reader");
  await reader.ask(subscribePacket("t", 1), "suback");
  const payload = Buffer.from("will");
  const will = { topic: "t", payload, qos: 1, retain: false, properties: {} } as const;
  const first = await SimClient.connect(machines[0]!, "device", { will });

  // What follows a SUBSCRIBE is not read until that is answered.
  const bye = { type: "disconnect", reasonCode: 0, properties: {} } as const;
  first.say(subscribePacket("own", 1), publishPacket("t", "last", qos), bye);
  const second = await SimClient.connect(machines[1]!, "device");
  second.say(publishPacket("t", "next", qos));
  await clock.advance(3000);

  expect(second.received[0]).toMatchObject({ reasonCode: 0, sessionPresent: true });
  expect(reader.payloads("t")).toEqual(["last", "next"]);
});

test.each(["a", "b"])("slow SUBSCRIBEs hide no DISCONNECT from a takeover at %s", async (name) => {
  const cluster = new MqttCluster("comebacks");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { machines, clock } = cluster;
  const reader = await SimClient.connect(machines[2]!, "reader");
  await reader.ask(subscribePacket("t", 1), "suback");
  const payload = Buffer.from("will");
  const will = { topic: "t", payload, qos: 1, retain: false, properties: {} } as const;
  const first = await SimClient.connect(machines[0]!, "device", { will });

  for (const machine of machines) machine.crawl(0, 200);
  for (let packetId = 2; packetId < 12; packetId++) {
    first.say({ ...subscribePacket(`own/${packetId}`, 1), packetId });
  }
  first.say(publishPacket("t", "last", 1), { type: "disconnect", reasonCode: 0, properties: {} });
  const second = await SimClient.connect(cluster.machine(name), "device");
  second.say(publishPacket("t", "next", 1));
  await clock.advance(5000);

  expect(second.received[0]).toMatchObject({ reasonCode: 0, sessionPresent: true });
  expect(reader.payloads("t")).toEqual(["last", "next"]);
});
