// Damage to the last flush of a log, which may be a tear or the loss of something acknowledged.

import { expect, test } from "vitest";
import { encodeEntryPayload } from "../../../../src/raft/codec.ts";
import { doubtElectionsMax } from "../../../../src/raft/host/doubt.ts";
import { metaPath } from "../../../../src/raft/host/identity.ts";
import { MetaFile } from "../../../../src/raft/host/meta-file.ts";
import { surveyReplicas } from "../../../../src/raft/index.ts";
import { appendAll } from "../../../support/log-harness.ts";
import { layoutOf, type PlacedFlush } from "../../../support/log-layout.ts";
import { MemoryDisk } from "../../../support/memory-disk.ts";
import {
  hostOf,
  logDir,
  RaftCluster,
  raftDir,
  type Station,
  testSettings,
} from "../../../support/raft-cluster.ts";

const doubtMs = doubtElectionsMax * testSettings.raft.electionTicks * testSettings.tickMs;

type Spot = (flush: PlacedFlush) => number;
const spots = {
  records: ({ to }) => to - 1,
  spans: ({ headerTo }) => headerTo - 12,
  magic: ({ from }) => from,
  number: ({ from }) => from + 15,
  counts: ({ from }) => from + 28,
} satisfies Record<string, Spot>;

async function rot(
  cluster: RaftCluster,
  spoilt: Station,
  spot: Spot,
  holding?: string,
): Promise<void> {
  cluster.stop(spoilt, "power");
  const paths = (await cluster.complete(spoilt.disk.list(logDir))).map(
    ({ name }) => `${logDir}/${name}`,
  );
  const files = new Map(paths.map((path) => [path, Buffer.from(spoilt.disk.peek(path))]));
  const last = (await layoutOf(new MemoryDisk(files))).findLast(({ path, from, to }) =>
    files
      .get(path)
      ?.subarray(from, to)
      .includes(holding ?? ""),
  ) as PlacedFlush;
  spoilt.disk.flipBit(last.path, 8 * spot(last));
}

/** "kept" is acknowledged by the holder and by one whose disk then spoils it. Both are down. */
async function spoil(spot: Spot) {
  const cluster = new RaftCluster();
  await cluster.form(3, [1, 2]);
  await cluster.leader(2);
  const leader = await cluster.leader();
  const holder = cluster.station(leader.node);
  const [spoilt, behind] = cluster.stations.filter((each) => each !== holder) as [Station, Station];
  await cluster.clock.advance(500);
  cluster.stop(behind, "kill");
  await cluster.propose(leader, "kept");
  cluster.stop(holder, "power");
  await rot(cluster, spoilt, spot);
  return { cluster, holder, spoilt, behind };
}

test.each(Object.entries(spots))(
  "an acked entry survives rot in the %s of a last flush, while its other copy is away",
  async (_name, spot) => {
    const { cluster, holder, spoilt, behind } = await spoil(spot);
    // Only the first start sees the damage.
    await cluster.boot(spoilt);
    cluster.stop(spoilt, "power");
    for (const station of [spoilt, behind]) await cluster.restart(station);
    await cluster.clock.advance(doubtMs * 0.9);
    expect(cluster.group(behind.node).leader).toBe(0);
    await cluster.restart(holder);
    await cluster.propose(await cluster.leader(), "later");
    await cluster.until(() => cluster.stations.every(({ node }) => cluster.texts(node).length > 1));
    for (const { node } of cluster.stations) expect(cluster.texts(node)).toEqual(["kept", "later"]);
    expect(cluster.group(spoilt.node).status().doubting).toBe(false);
  },
);

test("with a member that holds the flush nobody is waited for", async () => {
  const { cluster, holder, spoilt } = await spoil(spots.records);
  for (const station of [spoilt, holder]) await cluster.restart(station);
  await cluster.leader(1, doubtMs / 3);
});

test("a group that had nothing in the flush waits for nobody", async () => {
  const { cluster, spoilt, behind } = await spoil(spots.records);
  for (const station of [spoilt, behind]) await cluster.restart(station);
  expect(cluster.group(spoilt.node, 2).status().doubting).toBe(false);
});

test("a member that stays away is waited for no longer than the limit, and that is counted", async () => {
  const { cluster, spoilt, behind } = await spoil(spots.records);
  for (const station of [spoilt, behind]) await cluster.restart(station);
  await cluster.leader(1, doubtMs * 1.3);
  expect(hostOf(spoilt).counters.doubtsDropped).toBe(1);
});

test("a doubt about an unreadable header ends in an idle group whose leader has stayed", async () => {
  const cluster = new RaftCluster();
  await cluster.form(3);
  const leader = await cluster.leader();
  const spoilt = cluster.stations.find(({ node }) => node !== leader.node) as Station;
  // Its last flush is an empty one: no entry will come to take the place of a lost one.
  await cluster.clock.advance(3_000);
  await rot(cluster, spoilt, spots.magic);
  await cluster.restart(spoilt);
  expect(cluster.group(spoilt.node).status().doubting).toBe(true);
  await cluster.until(() => !cluster.group(spoilt.node).status().doubting, doubtMs / 2);
});

test("an entry that a lost flush had replaced is not applied by the commit index of its successor", async () => {
  const cluster = new RaftCluster();
  await cluster.form(3);
  const leader = await cluster.leader();
  const spoilt = cluster.station(leader.node);
  for (const each of cluster.stations) if (each !== spoilt) cluster.stop(each, "kill");
  cluster.propose(leader, "replaced").catch(() => undefined); // no majority has it
  await cluster.clock.advance(100);
  const { lastIndex: index, term } = leader.status();
  cluster.stop(spoilt, "kill");
  // As if the next leader's entry had stood in its place, committed, in a flush that was cut.
  const metas = await cluster.complete(MetaFile.open(spoilt.disk.attach(), metaPath(raftDir)));
  const hardState = { term: term + 1, vote: 0, commit: index };
  const lost = { term: term + 1, index };
  await cluster.complete(metas.saved({ ...metas.get(1)!, hardState, lost }));
  await cluster.complete(metas.close());
  await cluster.restart(spoilt);
  await cluster.clock.advance(1_000);
  expect(cluster.texts(spoilt.node)).toEqual([]);
});

// Flushes, each of index/term, behind the leader's first entry; the second is lost.
test.each([
  ["the next record follows on", "2/1 3/1, 2/2, 3/2", 0],
  ["a later one has covered the hole", "2/1 3/1, 2/2 3/2 4/2, 5/2, 3/3", 0],
  ["but all before a hole that shows", "2/1 3/1, 2/2 3/2 4/2, 5/2", 3],
])("no entry is kept that a lost flush may have replaced: %s", async (_, flushes, lastIndex) => {
  const cluster = new RaftCluster();
  await cluster.form(3);
  const spoilt = cluster.station((await cluster.leader()).node);
  await cluster.clock.advance(500);
  for (const each of cluster.stations) cluster.stop(each, "kill");
  await cluster.boot(spoilt);
  for (const [at, flush] of flushes.split(", ").entries()) {
    const records = flush.split(" ").map((text) => {
      const [index = 0, term = 0] = text.split("/").map(Number);
      const data = Buffer.from(`flush ${at}`);
      const payload = encodeEntryPayload({ kind: "command", index, term, version: 1, data });
      return { shard: 1, epoch: 1, index, term, ...payload };
    });
    await cluster.complete(appendAll(spoilt.log!, records));
  }
  await rot(cluster, spoilt, spots.magic, "flush 1");
  await cluster.boot(spoilt);
  const [survey] = await cluster.complete(
    surveyReplicas({ disk: spoilt.disk.attach(), dir: raftDir, log: spoilt.log! }),
  );
  expect(survey).toMatchObject({ lastIndex: 3, damage: expect.any(String) });
  cluster.stop(spoilt, "kill");
  await cluster.restart(spoilt);
  expect(cluster.group(spoilt.node).status()).toMatchObject({ state: "repairing", lastIndex });
});

test.each(["magic", "records"] as const)(
  "a repair is not repeated for lost records beyond the leader's log: rot in the %s",
  async (spot) => {
    const cluster = new RaftCluster();
    // The second group keeps the damaged segment.
    await cluster.form(3, [1, 2]);
    await cluster.leader(2);
    const leader = await cluster.leader();
    const spoilt = cluster.station(leader.node);
    await cluster.clock.advance(500);
    const others = cluster.stations.filter((each) => each !== spoilt);
    for (const each of others) cluster.stop(each, "kill");
    for (const text of ["rotten", "behind"]) {
      const commands = Array.from({ length: 6 }, () => ({ version: 1, data: Buffer.from(text) }));
      leader.propose(commands).catch(() => undefined); // no majority has them
      await cluster.clock.advance(20);
    }
    await rot(cluster, spoilt, spots[spot], "rotten");
    for (const each of [...others, spoilt]) await cluster.restart(each);
    const state = () => cluster.group(spoilt.node).status().state;
    expect(state()).toBe("repairing");
    await cluster.until(() => state() === "up");
    await cluster.propose(await cluster.leader(), "later");
    await cluster.clock.advance(3_000);
    cluster.stop(spoilt, "kill");
    await cluster.restart(spoilt);
    expect(spoilt.log!.gapsOf(1)).not.toEqual([]);
    expect(state()).toBe("up");
    await cluster.until(() => cluster.texts(spoilt.node).join() === "later");

    // What has taken their place is missed like any other record.
    await rot(cluster, spoilt, spots[spot], "later");
    await cluster.restart(spoilt);
    expect(state()).toBe("repairing");
  },
);

test("a group that is made behind a start that found a hole needs no repair", async () => {
  const cluster = new RaftCluster();
  await cluster.form(3);
  const leader = await cluster.leader();
  for (const text of ["rotten", "behind"]) await cluster.propose(leader, text);
  await cluster.clock.advance(500);
  const spoilt = cluster.station(leader.node);
  await rot(cluster, spoilt, spots.magic, "rotten");
  await cluster.restart(spoilt);
  const { node } = spoilt;
  const configuration = { voters: [node], learners: [] };
  const made = hostOf(spoilt).createGroup({ group: 2, node, configuration });
  const group = await cluster.complete(made);
  expect(group.status().state).toBe("up");
  await cluster.until(() => group.role === "leader");
});
