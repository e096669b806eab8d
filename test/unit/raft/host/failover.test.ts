// How long groups are without a leader, at the timers of real nodes: an election takes 2 to 4 s.

import { expect, test } from "vitest";
import { defaultHostSettings } from "../../../../src/raft/index.ts";
import { hostOf, RaftCluster } from "../../../support/raft-cluster.ts";

/** Each draws its own times. */
const groups = [1, 2, 3, 4, 5, 6];

async function ledByFirst(): Promise<RaftCluster> {
  const cluster = new RaftCluster({ settings: defaultHostSettings });
  await cluster.form(3, groups);
  for (const group of groups) cluster.group(1, group).campaign();
  await cluster.clock.advance(1_000);
  return cluster;
}

const seenBy = (cluster: RaftCluster, node: number) => hostOf(cluster.station(node)).status();
const leaders = (cluster: RaftCluster) => seenBy(cluster, 2).map(({ leader }) => leader);

test("a leader whose connections have ended is not waited for as long as a silent one", async () => {
  const cluster = await ledByFirst();
  cluster.stop(cluster.station(1), "kill");
  await cluster.clock.advance(1_900);
  expect(leaders(cluster).filter((leader) => leader > 1).length).toBeGreaterThan(3);
});

test("a leader that is heard again after the end of its connections stays", async () => {
  const cluster = await ledByFirst();
  const { siteId } = cluster.station(1);
  for (const node of [2, 3]) hostOf(cluster.station(node)).transportEvents.onDown(siteId);
  await cluster.clock.advance(5_000);
  expect(seenBy(cluster, 2)).toMatchObject(groups.map(() => ({ leader: 1, term: 1 })));
});

test("two that have split the vote do not wait a whole election for the next", async () => {
  const cluster = new RaftCluster({ settings: defaultHostSettings });
  await cluster.form(3, groups);
  cluster.stop(cluster.station(1), "kill");
  for (const group of groups) for (const node of [2, 3]) cluster.group(node, group).campaign();
  await cluster.clock.advance(300);
  expect(leaders(cluster)).toEqual(groups.map(() => 0));
  await cluster.clock.advance(1_600);
  expect(leaders(cluster).filter((leader) => leader > 1).length).toBeGreaterThan(2);
});
