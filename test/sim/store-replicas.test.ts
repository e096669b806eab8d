// The store on three and five simulated nodes (docs/testing.md, "Replicas of the store"). The 2,000
// seeds of CI are played by `scripts/cluster-sim.mjs`.

import { expect, test, vi } from "vitest";
import { segmentHeaderBytes } from "../../src/log/format.ts";
import { MapShard } from "../../src/store/map/map-shard.ts";
import { amount } from "../support/amount.ts";
import { playWell } from "../support/cluster-histories.ts";
import { createReplicaWorld, ReplicaMachine } from "../support/replica-machine.ts";
import { ReplicaThree } from "../support/replica-three.ts";
import { messagesGroup } from "../support/replicas-clients.ts";

const shards = { shards: 1, stateShards: 1 };

test("replicas lose no ack, store nothing twice, and hold the same at the same position", async () => {
  for (let seed = 1; seed <= amount(1, 1, 10_000); seed++) await playWell("replicas", seed, "rich");
});

test("one seed gives one history", async () => {
  for (const seed of [1, 5]) {
    expect(await playWell("replicas", seed, "light")).toBe(
      await playWell("replicas", seed, "light"),
    );
  }
});

test("a replica whose group ends in entries of its own is repaired without another write", async () => {
  const three = new ReplicaThree("own entries");
  const { world, follower, machines } = three;
  const { clock } = world;
  const groupAt = ({ process }: ReplicaMachine) => process?.host.group(messagesGroup);
  await clock.complete(three.open(shards));
  await clock.advance(2_000);
  const leader = machines.map(groupAt).find((group) => group?.role === "leader")!;
  await clock.complete(leader.changeMembership({ op: "learner", node: 4 }));
  await clock.advance(2_000);
  follower.end("power");
  // Most of its flushes; the last ones prove that these were synced.
  follower.disk.garble("data/log/00000001.wal", segmentHeaderBytes, 800);
  await clock.complete(three.boot(follower));
  expect(follower.events).toContainEqual({
    event: "raft.repair_begun",
    fields: expect.objectContaining({ group: messagesGroup }),
  });
  await clock.runUntil(() => groupAt(follower)?.status().state === "up", 10_000);
  three.close();
});

test("a repair ends without another write although its snapshot found no space at first", async () => {
  const three = new ReplicaThree("snapshot without space");
  const { world, follower } = three;
  const { clock } = world;
  await clock.complete(three.open(shards));
  await clock.advance(2_000);
  follower.end("power");
  follower.disk.garble("data/log/00000001.wal", segmentHeaderBytes, 800);
  const mend = follower.disk.inject({ on: "write", path: /manifest/, fails: "ENOSPC", times: 100 });
  await clock.complete(three.boot(follower));
  await clock.advance(2_000);
  const { host } = follower.process!;
  expect(host.counters.snapshotsFailed).toBeGreaterThan(0);
  mend();
  await clock.runUntil(() => host.status().every(({ state }) => state === "up"), 10_000);
  three.close();
});

test("a replica starts although another made its databases just behind its look at the catalogue", async () => {
  const world = createReplicaWorld("made meanwhile", [1]);
  const machine = new ReplicaMachine(1, world);
  const start = async () => machine.open(await machine.boot([machine.member]), shards);
  await world.clock.complete(machine.format().then(start));
  machine.end("kill");
  // For removals, for the database, and for their number.
  const list = vi.spyOn(MapShard.prototype, "list");
  for (let look = 0; look < 3; look++) list.mockResolvedValueOnce([]);
  const store = await world.clock.complete(start()).finally(() => list.mockRestore());
  expect(store.operator.shards()).toHaveLength(3);
  machine.end("kill");
});
