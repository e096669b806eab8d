// A simulated cluster that lost its majority for good grows again (docs/operating/cluster.md).

import { expect, test, vi } from "vitest";
import { replaceFile } from "../../src/base/index.ts";
import { recoverMember } from "../../src/cluster/index.ts";
import { defaultLogSettings } from "../../src/log/index.ts";
import { withCommands } from "../../src/node/cluster/dir-advice.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, commandAt, nodeOf, portOf } from "../support/cluster-three.ts";

const made = { name: "m", shards: 1, topics: ["m"] };

const log = { ...defaultLogSettings, segmentBytes: 64 * 1024, zeroFillBytes: 16 * 1024 };
const settings = { dir: "data", cluster: "sim", log };

async function recoverFirst(three: ClusterThree): Promise<void> {
  const { a } = three;
  for (const each of three.machines) each.end("kill");
  await three.recover(a);
  three.machines = [a];
  await three.start();
}

/** All three have stored "before", and are dead; `look` surveys the first. */
async function killedThree(seed: string) {
  const three = new ClusterThree(seed);
  const { a } = three;
  await three.start();
  await three.append(a, "t", "before");
  await three.values(a);
  for (const each of three.machines) each.end("kill");
  return { three, look: () => three.survey(a) };
}

test("a site that joins after a forced recovery gets every shard in its epoch, and can lead it", async () => {
  const three = new ClusterThree("regrowth");
  const { a, clock, world } = three;
  await three.start();
  await three.append(a, "t", "1 of three");
  await recoverFirst(three);
  const { roster, store } = nodeOf(a);
  await clock.complete(store.operator.createDatabase(made));
  await three.append(a, "m", "2 alone");
  await clock.complete(roster.change({ kind: "replicas", count: 1 }));
  for (const node of [2, 3]) await clock.complete(portOf(a, clock).steer("forget", node));

  const d = new ClusterMachine("d", world);
  await clock.complete(d.join(() => a.node));
  three.machines.push(d);
  await three.start();
  await clock.complete(roster.change({ kind: "evacuate", node: 1 }));
  await three.until(() => nodeOf(d).roster.roster.sites.get(1)?.state === "left");
  a.end("kill");
  three.machines = [d];
  await three.append(d, "t", "3 of the heir");
  d.end("power");
  await three.start();
  expect(await three.values(d)).toEqual(["1 of three", "2 alone", "3 of the heir"]);
});

test("a database of which the survivor has only the record goes on with it alone", async () => {
  const three = new ClusterThree("only the record");
  const { a, b, clock } = three;
  await three.start();
  vi.spyOn(nodeOf(a).host, "ensureGroup").mockReturnValue(new Promise(() => undefined));
  await clock.complete(nodeOf(b).store.operator.createDatabase(made));
  await three.append(b, "m", "lost with the majority");
  await recoverFirst(three);
  await three.append(a, "m", "alone");
  await clock.complete(nodeOf(a).store.checkpoint());
  expect(nodeOf(a).store.operator.databases().at(-1)).toMatchObject({ name: "m", ttvs: 1 });
  expect(await three.values(a)).toEqual(["alone"]);
});

test("nodes that were taken for lost do not lead a later shard that has the number of one of theirs", async () => {
  const three = new ClusterThree("same number");
  const { a, b, c, clock } = three;
  await three.start();
  a.end("kill");
  await clock.advance(3_000);
  await clock.complete(nodeOf(b).store.operator.createDatabase(made));
  for (const n of [1, 2, 3, 4]) await three.append(b, "m", `theirs ${n}`);
  await recoverFirst(three);
  await clock.complete(nodeOf(a).store.operator.createDatabase(made));
  await three.append(a, "m", "ours 1");
  a.end("kill");
  three.machines = [b, c];
  await three.start();
  three.machines = [a];
  await three.start();
  await clock.advance(5_000);
  expect(await three.values(a)).toEqual(["ours 1"]);
  await three.append(a, "m", "ours 2");
  expect(await three.values(a)).toEqual(["ours 1", "ours 2"]);
});

test("at version 1 a database of the configuration does not wait for first members that are lost", async () => {
  const three = new ClusterThree("first members");
  three.c.versions = { min: 1, max: 1 };
  await three.start();
  three.a.databases = [made];
  await recoverFirst(three);
  await three.append(three.a, "m", "alone");
  expect(await three.values(three.a)).toEqual(["alone"]);
});

test("a recovery that was cut off between two groups is finished by saying it again", async () => {
  const { three, look } = await killedThree("cut off");
  const { a, clock } = three;
  const { confirmation } = await look();
  const parts = commandAt(a, three.world);
  // The file of terms is opened twice for the survey, and then once for each group.
  const [open, seen] = [parts.disk.open.bind(parts.disk), { metas: 0 }];
  vi.spyOn(parts.disk, "open").mockImplementation((path, mode) => {
    if (path.endsWith("raft/meta")) seen.metas++;
    return open(path, mode);
  });
  void recoverMember(settings, confirmation, parts).catch(() => undefined);
  await clock.runUntil(() => seen.metas === 5);
  parts.clock.kill();
  a.end("power");
  const { replicas } = await look();
  expect(replicas.map(({ configuration }) => configuration.voters.length)).toEqual([1, 1, 3, 3, 3]);
  await recoverFirst(three);
  expect(
    nodeOf(a)
      .host.status()
      .map(({ epoch }) => epoch),
  ).toEqual([2, 2, 2, 2, 2]);
  await three.append(a, "t", "behind");
  expect(await three.values(a)).toEqual(["before", "behind"]);
});

test("a member with a damaged replica, or with one that is half copied, does not go on alone", async () => {
  const three = new ClusterThree("unfit");
  const { a, clock, world } = three;
  await three.start();
  const d = new ClusterMachine("d", world);
  await clock.complete(d.join(() => a.node));
  d.start();
  await three.until(() => {
    const groups = d.node?.host.status() ?? [];
    return groups.some(({ configuration }) => configuration.learners.includes(4));
  });
  for (const each of [...three.machines, d]) each.end("kill");
  const refusal = (reason: RegExp) => ({
    code: "CLUSTER_RECOVERY_REFUSED",
    message: expect.stringMatching(reason),
  });
  await expect(three.recover(d)).rejects.toMatchObject(
    refusal(/group \d is old: .* still being copied; say `flagstone cluster recover` at another/),
  );
  await clock.complete(a.disk.removeDir("data/log"));
  a.start();
  await clock.advance(1_000);
  a.end("kill");
  await expect(three.recover(a)).rejects.toMatchObject(
    refusal(/group 0 is damaged; say `flagstone cluster recover` at another/),
  );
});

test("a look while the log is away marks nothing: with the log back the member goes on alone", async () => {
  const { three, look } = await killedThree("mislaid");
  const { a, clock } = three;
  await clock.complete(a.disk.rename("data/log", "away"));
  await expect(look()).rejects.toThrow("there is no log in data/log");
  expect(await clock.complete(a.disk.exists("data/log"))).toBe(false);
  // As a volume that is not mounted.
  await clock.complete(a.disk.makeDir("data/log"));
  await expect(look()).rejects.toThrow("there is no log in data/log");
  expect(await clock.complete(a.disk.list("data/log"))).toEqual([]);
  await clock.complete(a.disk.removeDir("data/log"));
  await clock.complete(a.disk.rename("away", "data/log"));
  await recoverFirst(three);
  expect(await three.values(a)).toEqual(["before"]);
});

test("a damaged directory is told with commands, and an only voter without its starts is recovered", async () => {
  const three = new ClusterThree("starts");
  const { a, clock } = three;
  await three.start();
  await recoverFirst(three);
  await three.append(a, "t", "alone");
  const expectRefused = async (fault: string): Promise<void> => {
    a.start();
    await clock.runUntil(() => a.failure !== undefined, 5_000);
    expect(withCommands(a.failure, "data")).toMatchObject({
      code: "CLUSTER_DIR_DAMAGED",
      message: expect.stringMatching(`${fault}.*cluster join.*cluster forget.*cluster recover`),
    });
    a.end("kill");
  };
  a.end("kill");
  await clock.complete(replaceFile(a.disk, "data/raft/starts", Buffer.alloc(1_024, 7)));
  await expectRefused("data/raft/starts is damaged");
  await recoverFirst(three);
  expect(await three.values(a)).toEqual(["alone"]);
  a.end("kill");
  await expect(three.recover(a)).rejects.toThrow("only voter of all its groups: start it");
  await clock.complete(a.disk.remove("data/raft/meta"));
  await expectRefused("cannot be read in data/raft/meta");
  for (const copy of "ab") await clock.complete(a.disk.remove(`data/raft/identity.${copy}`));
  await expectRefused("data/raft has lost its identity");
});
