// That a message names its owner costs nothing of a publisher that is where it should be
// (docs/decisions/145-order-behind-a-cut.md).

import { afterEach, expect, test, vi } from "vitest";
import { ForwardedLog } from "../../src/cluster/log-front.ts";
import { reason } from "../../src/mqtt/index.ts";
import { ShardStore } from "../../src/store/shard-store.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";
import { appendRequest } from "../support/store-calls.ts";

let cluster: MqttCluster;
afterEach(() => {
  cluster.end();
  vi.restoreAllMocks();
});

async function start() {
  cluster = new MqttCluster("named owner", { mqtt: { storeQos0: true } });
  await cluster.start();
  const { clock } = cluster;
  const [a, b] = [cluster.machine("a"), cluster.machine("b")];
  const reader = await SimClient.connect(b, "reader");
  await reader.ask(subscribePacket("t", 2), "suback");
  const writer = await SimClient.connect(a, "writer");
  await clock.advance(1_000);
  return { clock, a, b, reader, writer };
}

test("a clean start at a busy node ends the evidence behind what is under way there", async () => {
  const { clock, a, reader, writer } = await start();
  const { store } = a.parts!;
  const isNeighbour = (name: string) => store.shardOf("t", name) === store.shardOf("t", "writer");
  const publisher = [..."mnopqrstu"].find(isNeighbour)!;
  const load = appendRequest("other", "x".repeat(100), { publisher });
  for (let count = 0; count < 4_000; count++) store.append(load, () => undefined);
  writer.say(publishPacket("t", "before", 0));
  await clock.advance(1);
  const again = await SimClient.connect(a, "writer", { cleanStart: true });
  again.say(publishPacket("t", "after", 0));
  await clock.advance(3_000);
  expect(reader.payloads("t")).toEqual(["before", "after"]);
});

test("a connection whose claim the shard has lost is ended, and does not publish into the void", async () => {
  const opened = vi.spyOn(ForwardedLog.prototype, "openEvidence");
  const { clock, a, b, reader, writer } = await start();
  const [, claim] = opened.mock.calls.find(([publisher]) => publisher === "writer")!;
  // As the recovery of a shard may, which nodes without a replica outlive.
  await clock.complete(b.parts!.store.evidence.end("writer", claim.incarnation));
  writer.say(publishPacket("t", "fenced", 0));
  await clock.advance(1_000);
  const ended = { type: "disconnect", reasonCode: reason.sessionTakenOver };
  expect(writer.received.at(-1)).toMatchObject(ended);
  (await SimClient.connect(a, "writer")).say(publishPacket("t", "again", 0));
  await clock.advance(1_000);
  expect(reader.payloads("t")).toEqual(["again"]);
});

test("the leader does not go to its disk for each message at QoS 0", async () => {
  const { clock, reader, writer } = await start();
  await clock.advance(20_000);
  const scans = vi.spyOn(ShardStore.prototype, "scan");
  for (let count = 0; count < 20; count++) {
    writer.say(publishPacket("t", "v", 0));
    await clock.advance(100);
  }
  expect(reader.payloads("t").length).toBe(20);
  expect(scans.mock.calls.length).toBeLessThanOrEqual(1);
});
