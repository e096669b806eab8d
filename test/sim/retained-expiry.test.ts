// Rows of retained messages that have expired, on a simulated cluster (docs/formats/session.md).

import { expect, onTestFinished, test } from "vitest";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient } from "../support/sim-client.ts";

async function rows({ parts, clock }: MqttMachine): Promise<string[]> {
  const lists = parts!.store.stateShards.map((shard) => shard.list("retained/", { countMax: 10 }));
  return (await clock.complete(Promise.all(lists))).flat().map(({ key }) => key);
}

test("an expired retained message is deleted at all nodes, though the one that took it is dead", async () => {
  const cluster = new MqttCluster("expired");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const [first, ...others] = cluster.machines as [MqttMachine, ...MqttMachine[]];
  const client = await SimClient.connect(first, "p");
  const properties = { messageExpiryS: 5 };
  await client.ask(publishPacket("goes", "m", 1, { retain: true, properties }), "puback");
  await client.ask(publishPacket("stays", "m", 1, { retain: true }), "puback");
  expect(await rows(first)).toHaveLength(2);
  first.die("power");
  await cluster.clock.advance(610_000);
  for (const machine of others) expect(await rows(machine)).toEqual(["retained/stays"]);
});
