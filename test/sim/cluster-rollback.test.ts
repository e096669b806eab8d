// A member whose log alone was rolled back (docs/decisions/073-copies-of-a-disk.md).

import { expect, test } from "vitest";
import { readFile, replaceFile } from "../../src/base/index.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

async function copyFiles({ disk }: ClusterMachine, from: string, to: string): Promise<void> {
  await disk.removeDir(to);
  await disk.makeDir(to);
  for (const { name } of await disk.list(from)) {
    await replaceFile(disk, `${to}/${name}`, await readFile(disk, `${from}/${name}`));
  }
}

const told = ({ events }: ClusterMachine, name: string): number =>
  events.filter(({ event }) => event === name).length;

test("a log that was rolled back makes no majority with a member that was away", async () => {
  const three = new ClusterThree("rolled back");
  const { a, b, c, clock } = three;
  // As on real nodes: what is committed is noted late.
  for (const each of three.machines)
    each.store = { checkpoint: { bytesMax: 2 ** 30, ageMsMax: 1e6 } };
  await three.start();
  await three.append(a, "t", "1");
  c.end("kill");
  await clock.complete(copyFiles(c, "data/log", "old"));
  await three.start();
  b.end("kill");
  await three.append(a, "t", "2");
  await clock.advance(12_000);
  for (const each of [a, c]) each.end("kill");
  await clock.complete(copyFiles(c, "old", "data/log"));
  const look = (shards?: number[]) => three.survey(c, shards);
  expect((await look()).confirmation).toContain("without the end of its log");
  expect((await look([3])).fault).toContain("its log has lost its end");
  for (const each of [b, c]) each.start();
  await clock.advance(20_000);
  expect(b.node?.host.status().filter(({ leader }) => leader !== 0) ?? []).toEqual([]);
  await three.start();
  for (const each of three.machines) expect(await three.values(each)).toEqual(["1", "2"]);
  c.end("kill");
  await three.start();
  expect(told(c, "raft.log_behind")).toBe(1);
});

test.each(["as late", "older"])(
  "a member whose stores are later than its log is shown and refused, their copies %s",
  async (copies) => {
    const three = new ClusterThree("later stores");
    const { a, c, clock } = three;
    await three.start();
    await three.append(a, "t", "1");
    await three.values(c);
    await clock.complete(nodeOf(c).store.checkpoint());
    c.end("kill");
    await clock.complete(copyFiles(c, "data/log", "old log"));
    const meta = await clock.complete(readFile(c.disk, "data/raft/meta"));
    const paths = ["s0003", "s0004"].map((name) => `data/db/messages/${name}/store.copy`);
    const files = await clock.complete(Promise.all(paths.map((path) => readFile(c.disk, path))));
    await three.start();
    for (const value of ["2", "3", "4", "5", "6"]) await three.append(c, "t", value, "one");
    await three.values(c);
    await clock.complete(nodeOf(c).store.checkpoint());
    for (const each of three.machines) each.end("kill");
    await clock.complete(copyFiles(c, "old log", "data/log"));
    await clock.complete(replaceFile(c.disk, "data/raft/meta", meta));
    for (const [at, path] of copies === "older" ? paths.entries() : []) {
      await clock.complete(replaceFile(c.disk, path, files[at]!));
    }
    const before = await three.survey(c);
    expect(before.replicas.map(({ damage }) => damage)).toContainEqual(
      expect.stringMatching(/^its state goes up to \d+, and its log ends at \d+$/),
    );
    await expect(three.recover(c)).rejects.toMatchObject({
      code: "CLUSTER_RECOVERY_REFUSED",
      message: expect.stringContaining("would not start"),
    });
    expect(await three.survey(c)).toEqual(before);
  },
);
