// A member whose log is quick while its slabs take nothing.

import { expect, test } from "vitest";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const [count, sizeBytes] = [200, 256 * 1024];

test.each([
  ["from the log", 2 ** 30, 0],
  ["by a copy", 2 ** 20, 1],
])("a member whose slabs hang takes few entries, and catches up %s", async (_, kept, copies) => {
  const three = new ClusterThree("hung slabs");
  const { world, machines, clock } = three;
  const raft = { ...world.raft.raft, inflightBytesMax: 4 * sizeBytes };
  world.raft = { ...world.raft, raft, unappliedBytesMax: 4 * sizeBytes, logBytesMax: kept };
  for (const each of machines) each.store = { shards: 1 };
  await three.start();
  await clock.advance(5_000);
  const shard = nodeOf(three.a).store.logShards[0]!;
  const as = (role: string) => machines.find((it) => nodeOf(it).host.group(shard)?.role === role)!;
  const [leader, hung] = [as("leader"), as("follower")];
  const group = nodeOf(hung).host.group(shard)!;
  hung.kv.inject({ on: "write", hangs: true, times: Number.POSITIVE_INFINITY });
  for (let at = 0; at < count; at++) {
    await three.append(leader, "t", String(at).padEnd(sizeBytes), "p");
  }
  await clock.advance(5_000);
  expect(group.lastIndex - group.appliedIndex).toBeLessThan(12);
  expect(nodeOf(hung).host.counters.acksWithheld).toBeGreaterThan(0);
  hung.kv.heal();
  await three.until(() => group.appliedIndex === nodeOf(leader).host.group(shard)?.lastIndex);
  expect(new Set(await three.values(hung)).size).toBe(count);
  expect(nodeOf(hung).logs.counters.copiesAdopted).toBe(copies);
});
