// The limit of shared groups on a cluster, on simulated machines (docs/decisions/194).

import { afterEach, beforeEach, expect, test } from "vitest";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { SimClient, subscribePacket } from "../support/sim-client.ts";

const full = 0x97;
const group = (name: string | number): string => `$share/${name}/t`;

let cluster: MqttCluster;

beforeEach(async () => {
  cluster = new MqttCluster("many-groups", { sessions: { sharedGroupsMax: 2 } });
  await cluster.start();
  await cluster.clock.advance(3_000);
});
afterEach(() => cluster.end());

const connect = (at: number, id: string) => SimClient.connect(cluster.machines[at]!, id);

async function expectCode(client: SimClient, name: string, qos: 0 | 1, code: number) {
  const suback = await client.ask(subscribePacket(group(name), qos), "suback");
  expect(suback).toMatchObject({ reasonCodes: [code] });
}

test("groups of other nodes count, are joined, and free their places as they end", async () => {
  const [a, b, c] = [await connect(0, "a"), await connect(1, "b"), await connect(2, "c")];
  await expectCode(a, "a", 1, 1);
  await expectCode(b, "b", 1, 1);
  await cluster.clock.advance(1_000);
  await expectCode(c, "c", 1, full);
  await expectCode(c, "c", 0, 0);
  await expectCode(c, "c", 1, full);
  await expectCode(c, "a", 1, 1);
  await b.ask(
    { type: "unsubscribe", packetId: 2, filters: [group("b")], properties: {} },
    "unsuback",
  );
  await cluster.clock.advance(3_000);
  await expectCode(c, "c", 1, 1);
  await expectCode(c, "d", 1, full);
});

test("SUBSCRIBEs that come at once to one node make no more groups than the limit", async () => {
  const clients: SimClient[] = [];
  for (let n = 0; n < 6; n++) clients.push(await connect(0, `c${n}`));
  for (const [n, client] of clients.entries()) client.say(subscribePacket(group(n), 1));
  const codes = () =>
    clients.flatMap(({ received }) =>
      received.flatMap((packet) => (packet.type === "suback" ? packet.reasonCodes : [])),
    );
  await cluster.clock.runUntil(() => codes().length === clients.length, 40_000);
  expect(codes().toSorted((x, y) => x - y)).toEqual([1, 1, full, full, full, full]);
});
