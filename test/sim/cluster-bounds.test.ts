// What a member keeps does not grow with the past of its cluster.

import { expect, onTestFinished, test, vi } from "vitest";
import { defaultForwardSettings } from "../../src/cluster/core/forward-queue.ts";
import { WriterTable } from "../../src/store/writers.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

test("shards keep the results of the last two starts of a node, not of all", async () => {
  const cluster = new MqttCluster("starts");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const restarted = cluster.machine("c");
  for (let starts = 0; starts < 5; starts++) {
    restarted.die("kill");
    await cluster.start();
    const client = await SimClient.connect(restarted, "one");
    await client.ask(subscribePacket("t", 1), "suback");
    await client.ask(publishPacket("t", "x", 1), "puback");
  }
  await cluster.clock.advance(1_000);
  const states = vi.spyOn(WriterTable.prototype, "states");
  onTestFinished(() => states.mockRestore());
  expect(await cluster.compareReplicas()).toBeGreaterThan(0);
  const prefix = `node ${restarted.parts!.member!.channel.node}.`;
  const keptCounts = states.mock.results.map(
    ({ value }) =>
      (value as string[])
        .map((state) => JSON.parse(state) as [string, number, unknown[]])
        .filter(([name, , results]) => name.startsWith(prefix) && results.length > 0).length,
  );
  expect(Math.max(...keptCounts)).toBe(2);
});

test("wills without a row that a long cut has dropped leave no writers", async () => {
  onTestFinished(() => void vi.restoreAllMocks());
  // So few wills fill the way to the leader, as a thousand do.
  vi.spyOn(defaultForwardSettings, "requestsMax", "get").mockReturnValue(8);
  const cluster = new MqttCluster("dropped wills");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock } = cluster;
  const home = cluster.machine("a");
  const durable = await SimClient.connect(cluster.machine("b"), "durable");
  await durable.ask(subscribePacket("t", 1), "suback");
  await clock.advance(500);
  const mend = cluster.cut(home);
  await clock.advance(5_000);
  const content = { topic: "t", payload: Buffer.from("gone"), properties: {} };
  const will = { ...content, qos: 1, retain: false } as const;
  (await SimClient.connect(home, "one", { cleanStart: true, properties: {}, will })).drop();
  const isDropped = () => home.events.some(({ event }) => event === "session.will_dropped");
  await clock.runUntil(isDropped, 300_000);
  mend();
  await clock.advance(20_000);
  const states = vi.spyOn(WriterTable.prototype, "states");
  expect(await cluster.compareReplicas()).toBeGreaterThan(0);
  const writers = states.mock.results.flatMap(({ value }) => value as string[]);
  expect(writers.filter((state) => state.startsWith('["will '))).toEqual([]);
});
