// MQTT at three real processes of a cluster: the clients of cluster-crowd.ts under the faults of
// siege.ts. The closing lines say what ran.

import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { isLong } from "../support/amount.ts";
import { Crowd } from "../support/cluster-crowd.ts";
import { MqttProcesses } from "../support/mqtt-processes.ts";
import { faultsEach, grounds, openField, Siege, seed } from "../support/siege.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const config = {
  authentication: { chain: ["anonymous"] },
  log: { segmentBytes: "1MiB", spareSegmentsMax: 2 },
  databases: { messages: { shards: 2 }, state: { shards: 2 } },
  mqtt: { restartGrace: "3s", publishWait: "4s" },
};

test.concurrent.each(grounds)(
  "clients of three processes %s lose, double and reorder nothing that was acked",
  (ground) =>
    withTemporaryFolder(async (folder) => {
      using field = openField(ground, folder, isLong ? "256m" : "96m");
      await using cluster = await MqttProcesses.prepare(folder, config, field.links);
      const random = new SeededRandom(`cluster mqtt ${ground} ${seed}`);
      using crowd = new Crowd(cluster, random);
      const siege = new Siege();
      await cluster.start();
      await crowd.begin();
      await siege.run(crowd, random, field, () => crowd.life.faults.length > 0);
      await crowd.end();
      await cluster.compareReplicas();
      const { p99Ms, limitMs, told } = siege.failovers(crowd.waits());
      console.log(`MQTT at 3 processes, seed ${seed}: ${siege}; ${crowd}; fail-over: ${told}`);
      expect(siege.faults).toHaveLength(faultsEach);
      const isInFault = (atMs: number) =>
        siege.faults.some((f) => f.fromMs < atMs && atMs < f.toMs);
      expect(crowd.life.takeoversMs.some(isInFault)).toBe(true);
      for (const { cycles } of crowd.churners) expect(cycles).toBeGreaterThan(1);
      for (const { deaths } of crowd.mortals) expect(deaths).not.toEqual([]);
      for (const { leavings } of crowd.shares) expect(leavings).toBeGreaterThan(0);
      // The short form shares its cores with other tests, and its p99 is one fault: told only.
      if (isLong) expect(p99Ms).toBeLessThanOrEqual(limitMs);
    }),
);
