// From the package of the commit that finished the store to this one, with real processes
// (docs/decisions/097-cluster-versions.md). The old side begins on a data directory that it has left.

import { rmSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { releaseVersions } from "../../src/cluster/index.ts";
import { launcherPath } from "../support/broker-process.ts";
import { Crowd } from "../support/cluster-crowd.ts";
import { buildRelease } from "../support/former-release.ts";
import { expectGoldenContents, unpack } from "../support/golden.ts";
import { MqttProcesses, openProxies, type ServingProcess } from "../support/mqtt-processes.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const former = {
  commit: "b88eea47ca654905290f5316531779d3b646c467",
  fixture: "data-b88eea4.json.gz",
  /** The newest version of a cluster that it speaks. */
  version: 3,
};
const config = {
  authentication: { chain: ["anonymous"] },
  log: { segmentBytes: "1MiB", spareSegmentsMax: 2 },
  // Fixtures grow old.
  databases: { messages: { retention: { age: "0" } } },
  mqtt: { restartGrace: "3s" },
};

test("R107: a cluster of the former release is upgraded node by node under load, and nothing is lost", () =>
  withTemporaryFolder(async (folder) => {
    const [old, today] = [await buildRelease(former.commit, join(folder, "old")), launcherPath()];
    await using cluster = new MqttProcesses(folder, await openProxies(folder), config);
    const [first, second, third] = [cluster.add(), cluster.add(), cluster.add()];
    first.launcher = second.launcher = old;
    unpack(former.fixture, join(folder, "n1"));
    // Its key is not known: without the file a new one is made, and printed.
    rmSync(join(folder, "n1/admin/keys.json"));
    await first.command("cluster", "init");
    first.start();
    await cluster.until("ready", () => first.mqttPort !== undefined);
    // An old one and a new one are filled by the old one.
    for (const node of [second, third]) {
      await node.join(first);
      node.start();
    }
    await cluster.untilAllVote();
    await cluster.start();

    using crowd = new Crowd(cluster, new SeededRandom("upgrade"));
    await crowd.begin();
    const change = async (node: ServingProcess, signal: NodeJS.Signals, launcher: string) => {
      await crowd.pace.swell(1_000);
      await node.stop(signal);
      await crowd.served();
      node.launcher = launcher;
      node.start();
      await crowd.whole();
      expect((await node.admin.getCluster()).version).toBe(former.version);
    };
    await change(first, "SIGTERM", today);
    // The way back, on a directory that only the new one has written.
    await change(third, "SIGKILL", old);
    await change(second, "SIGKILL", today);
    await change(third, "SIGTERM", today);
    expect(await first.admin.upgradeCluster()).toEqual({ version: releaseVersions.max });
    await crowd.served();
    await crowd.end();

    // The way back is shut now, and trying it does the directory no harm.
    await third.stop("SIGTERM");
    third.launcher = old;
    third.start();
    await cluster.until("ended", () => !third.isUp || third.mqttPort !== undefined);
    // Its peers tell it, or it meets the raise in its log: only the sentence is the same either way.
    const sentence = `at version ${releaseVersions.max}, and this release speaks versions 1 to 3`;
    expect(third.crashes).toEqual([expect.stringMatching(`^exit 4: [^]*${sentence}`)]);
    third.launcher = today;
    await cluster.start();
    await expectGoldenContents(third.mqttPort ?? 0);
    await cluster.compareReplicas();
    console.log(`upgrade from ${former.commit.slice(0, 7)}: ${crowd}`);
  }));
