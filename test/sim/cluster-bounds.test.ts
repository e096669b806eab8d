// What a member keeps does not grow with the past of its cluster.

import { expect, onTestFinished, test, vi } from "vitest";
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
