// The log that members keep for one that is away lies on their disks, not in their memory.

import { expect, onTestFinished, test, vi } from "vitest";
import { batchOverheadBytes } from "../../src/cluster/core/claims.ts";
import { RaftLog } from "../../src/cluster/raft-log.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const values = Array.from({ length: 10 }, (_, at) => `<${at}>`.padEnd(5_000, "x"));

/** Behind eight of the values that c misses, a and b take a checkpoint. */
async function withAbsent(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  const { a, b, c, clock } = three;
  await three.start();
  c.end("kill");
  for (const value of values.slice(0, 8)) await three.append(a, "t", value, "one");
  await clock.advance(500);
  for (const each of [a, b]) await clock.complete(nodeOf(each).store.checkpoint());
  for (const value of values.slice(8)) await three.append(a, "t", value, "one");
  return three;
}

const copiesOf = ({ c }: ClusterThree) =>
  c.events.filter(({ event }) => event === "store.replica_copied");

test("a start loads only the heads of what is checkpointed, and others still get it whole", async () => {
  const three = await withAbsent("heads");
  const { a, b, c } = three;
  for (const each of [a, b]) each.end("kill");
  const apply = vi.spyOn(RaftLog.prototype, "apply");
  onTestFinished(() => apply.mockRestore());
  three.machines = [a, b];
  await three.start();
  for (const each of [a, b]) expect(await three.values(each)).toEqual(values);
  const sizes = apply.mock.calls.flatMap(([entries]) => entries.map(({ data }) => data.length));
  expect(sizes.filter((size) => size > 5_000)).toHaveLength(2 * 2);
  expect(sizes.filter((size) => size === batchOverheadBytes).length).toBeGreaterThanOrEqual(2 * 8);
  three.machines.push(c);
  await three.start();
  expect(await three.values(c)).toEqual(values);
  expect(copiesOf(three)).toEqual([]);
});

test("a member copies a shard whose kept log has rotted at the others", async () => {
  const three = await withAbsent("rot");
  const { a, b, c, clock } = three;
  await clock.advance(500);
  for (const { disk } of [a, b]) {
    for (const { name } of await clock.complete(disk.list("data/log"))) {
      const offset = disk.peek(`data/log/${name}`).indexOf("<2>x");
      if (offset >= 0) disk.flipBit(`data/log/${name}`, 8 * offset);
    }
  }
  await three.start();
  await clock.advance(10_000);
  expect(await three.values(c)).toEqual(values);
  expect(copiesOf(three)).toHaveLength(1);
  expect([...a.events, ...b.events].map(({ event }) => event)).toContain("raft.entry_unreadable");
});
