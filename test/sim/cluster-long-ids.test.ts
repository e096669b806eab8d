// A long client id is written once for many messages only where all nodes read that
// (docs/decisions/195-long-client-ids.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { releaseVersions, versionOf } from "../../src/cluster/index.ts";
import { RaftLog } from "../../src/cluster/raft-log.ts";
import { IdList } from "../../src/store/evidence-list.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const ids = Array.from({ length: 20 }, (_, at) => at + 1);
const burst = (of: number[]) =>
  of.map((packetId) => publishPacket("t", `${packetId}`, 2, { packetId }));

test.each([
  { max: versionOf.foldedNames - 1, entryVersion: 1, lists: 0 },
  { max: versionOf.foldedNames, entryVersion: 2, lists: 3 },
])(
  "version $max has entries of version $entryVersion and $lists lists; repeats are stored once",
  async ({ max, entryVersion, lists }) => {
    const before = { ...releaseVersions };
    Object.assign(releaseVersions, { max });
    const cluster = new MqttCluster("long ids");
    const proposed = vi.spyOn(RaftLog.prototype, "propose");
    const listed = vi.spyOn(IdList.prototype, "encode");
    onTestFinished(() => {
      cluster.end();
      Object.assign(releaseVersions, before);
      vi.restoreAllMocks();
    });
    await cluster.start();
    const { clock } = cluster;
    const [a, b] = [cluster.machine("a"), cluster.machine("b")];
    const reader = await SimClient.connect(b, "reader");
    await reader.ask(subscribePacket("t", 1), "suback");
    const clientId = "long".repeat(50);
    const writer = await SimClient.connect(a, clientId);
    await clock.advance(1_000);
    writer.say(...burst(ids.slice(0, 10)));
    // Each replica takes a checkpoint.
    await clock.advance(90_000);
    expect(listed).toHaveBeenCalledTimes(lists);
    writer.say(...burst(ids.slice(10)));
    await clock.advance(1_000);
    expect(Math.max(...proposed.mock.calls.map(([, version]) => version))).toBe(entryVersion);
    a.die("power");
    await clock.advance(10_000);
    const back = await SimClient.connect(b, clientId);
    back.say(...burst([...ids, 21]));
    await clock.advance(3_000);
    expect(reader.payloads("t").map(Number)).toEqual([...ids, 21]);
    await cluster.start();
    await clock.advance(3_000);
    expect(await cluster.compareReplicas()).toBeGreaterThan(0);
  },
);
