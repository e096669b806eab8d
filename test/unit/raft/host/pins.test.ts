// Records of the shared log that are no entries: no snapshot ever covers them.

import { expect, test } from "vitest";
import { hostOf, logDir, RaftCluster, type Station } from "../../../support/raft-cluster.ts";

const logBytesMax = 128 * 1024;

async function formed(): Promise<{ cluster: RaftCluster; follower: Station }> {
  const cluster = new RaftCluster({ settings: { keptEntries: 0, logBytesMax } });
  await cluster.form(3, [1, 2]);
  const leaders = [await cluster.leader(1), await cluster.leader(2)];
  await cluster.propose(leaders[0]!, "first;");
  await cluster.propose(leaders[0]!, "second;");
  await cluster.clock.advance(3_000);
  const follower = cluster.stations.find(({ node }) => leaders.every((one) => one.node !== node))!;
  return { cluster, follower };
}

async function restartRotten(cluster: RaftCluster, station: Station): Promise<void> {
  cluster.stop(station, "power");
  const path = `${logDir}/00000001.wal`;
  station.disk.flipBit(path, station.disk.peek(path).indexOf("first;") * 8);
  await cluster.restart(station);
  expect(cluster.group(station.node).status().state).toBe("repairing");
}

/** Writes six times the limit to group 2. */
async function expectShortLog(cluster: RaftCluster, station: Station): Promise<void> {
  const busy = await cluster.leader(2);
  for (let count = 0; count < 100; count++) await cluster.propose(busy, "x".repeat(8_000));
  await cluster.clock.advance(10_000);
  expect(station.log!.pinnedBy()?.bytes ?? 0).toBeLessThanOrEqual(logBytesMax);
}

async function expectWhole(cluster: RaftCluster, station: Station): Promise<void> {
  await cluster.propose(await cluster.leader(), "after");
  await cluster.clock.advance(3_000);
  cluster.stop(station, "power");
  await cluster.restart(station);
  expect(cluster.group(station.node).status().state).toBe("up");
  await cluster.until(() => cluster.texts(station.node).at(-1) === "after");
  expect(cluster.texts(station.node)).toEqual(cluster.texts((await cluster.leader()).node));
  await cluster.close();
}

test.each(["goes on", "starts before", "starts behind"])(
  "the mark of a repair does not keep the log of other groups, where the member %s",
  async (how) => {
    const { cluster, follower } = await formed();
    const isUp = (): boolean => cluster.group(follower.node).status().state === "up";
    const restart = async (): Promise<void> => {
      cluster.stop(follower, "power");
      await cluster.restart(follower);
      expect(isUp()).toBe(true);
    };
    await restartRotten(cluster, follower);
    await cluster.until(isUp);
    await cluster.clock.advance(3_000);
    if (how === "starts before") await restart();
    await expectShortLog(cluster, follower);
    if (how === "starts behind") await restart();
    await expectWhole(cluster, follower);
  },
);

test("the cut above an installed snapshot does not keep the log of other groups", async () => {
  const { cluster } = await formed();
  const old = await cluster.leader();
  const station = cluster.station(old.node);
  for (const other of cluster.stations) if (other !== station) cluster.stop(other, "kill");
  const lost = Array.from({ length: 20 }, () => ({ version: 1, data: Buffer.from("lost") }));
  old.propose(lost).catch(() => undefined);
  await cluster.clock.advance(3_000);
  cluster.stop(station, "kill");
  for (const other of cluster.stations) if (other !== station) await cluster.restart(other);
  const next = await cluster.leader();
  await cluster.propose(next, "third");
  await cluster.clock.advance(3_000);
  await cluster.complete(next.checkpoint());
  await cluster.restart(station);
  await cluster.until(() => hostOf(station).counters.snapshotsInstalled === 1);
  await expectShortLog(cluster, station);
  await expectWhole(cluster, station);
});

test("a replica that is cleared behind a start that found damage keeps no log", async () => {
  const { cluster, follower } = await formed();
  await restartRotten(cluster, follower);
  const leader = await cluster.leader();
  await cluster.complete(leader.changeMembership({ op: "remove", node: follower.node }));
  await cluster.clock.advance(3_000);
  await cluster.complete(hostOf(follower).clearGroup(1, 1));
  await cluster.complete(hostOf(follower).openGroup(1));
  await expectShortLog(cluster, follower);
  await cluster.close();
});
