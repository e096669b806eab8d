// Copies and backups of a member's directory, beside their original and in its place
// (docs/decisions/073-copies-of-a-disk.md).

import { expect, onTestFinished, test } from "vitest";
import { silentLogger, syncFully, writeFully } from "../../src/base/index.ts";
import { exitCodeOf, exitCodes } from "../../src/cli/exit-codes.ts";
import { defaultLogSettings } from "../../src/log/index.ts";
import {
  defaultStreamSettings,
  type RaftHost,
  retireLife,
  StreamTransport,
} from "../../src/raft/index.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf, portOf } from "../support/cluster-three.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const _log = { ...defaultLogSettings, segmentBytes: 64 * 1024, zeroFillBytes: 16 * 1024 };

async function started(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  await three.start();
  await three.append(three.a, "t", "before");
  await three.values(three.a);
  return three;
}

async function copyFolder(from: ClusterMachine, to: ClusterMachine, dir: string): Promise<void> {
  await to.disk.makeDir(dir);
  for (const { name, isDirectory } of await from.disk.list(dir)) {
    const path = `${dir}/${name}`;
    if (isDirectory) await copyFolder(from, to, path);
    else {
      const file = await to.disk.open(path, "create");
      await writeFully(file, from.disk.peek(path), 0);
      await syncFully(file);
      await file.close();
    }
  }
}

/** In the order in which they were made, which is their proof. */
async function copyStores(from: ClusterMachine, to: ClusterMachine): Promise<void> {
  const stores: Array<{ path: string; proof: Buffer }> = [];
  for (const path of from.kv.paths) {
    const kv = await from.kv.open(path);
    stores.push({ path, proof: await kv.sync() });
    await kv.close();
  }
  for (const { path } of stores.sort((one, other) => one.proof.compare(other.proof))) {
    const kv = await to.kv.open(path);
    const batch = kv.batch();
    for (const [key, value] of from.kv.peek(path)) batch.put(key, value);
    await batch.write({ sync: true });
    await kv.close();
  }
}

/** Another machine with its directory and configuration; the original is started again. */
async function copyOf(machine: ClusterMachine, three: ClusterThree): Promise<ClusterMachine> {
  const copy = new ClusterMachine(`${machine.name}2`, three.world);
  copy.configured = machine.configured;
  copy.founding = machine.founding;
  machine.end("kill");
  await three.clock.complete(copyFolder(machine, copy, "data"));
  await three.clock.complete(copyStores(machine, copy));
  await three.start();
  return copy;
}

/** Starts it, and says what has ended it a little later. */
async function endOf(machine: ClusterMachine, { clock }: ClusterThree): Promise<unknown> {
  machine.start();
  await clock.advance(3_000);
  const { failure } = machine;
  machine.end("kill");
  return failure;
}

/** The backup of a, 31 s behind its original, recovered and not yet started. */
async function recoveredBackup(three: ClusterThree): Promise<ClusterMachine> {
  const backup = await copyOf(three.a, three);
  await three.clock.advance(31_000);
  await three.recover(backup);
  return backup;
}

test("a backup that was recovered goes on when a member of before calls it a copy", async () => {
  const three = await started("restored");
  const backup = await recoveredBackup(three);
  for (const each of three.machines) each.end("power");
  three.machines = [backup];
  await three.start();
  await three.append(backup, "t", "alone");
  three.b.start();
  await three.clock.advance(5_000);
  expect(backup.failure).toBeUndefined();
  backup.end("kill");
  await three.start();
  expect(await three.values(backup)).toEqual(["alone", "before"]);
});

test("a recovery that is cut off behind its last group is ended by a repeat", async () => {
  const three = await started("cut off");
  const backup = await copyOf(three.a, three);
  await three.clock.advance(31_000);
  const heal = backup.disk.inject({ on: "write", path: /starts/, fails: "EIO", times: Infinity });
  await expect(three.recover(backup)).rejects.toMatchObject({ code: "DISK_IO_FAILED" });
  heal();
  await three.recover(backup);
  for (const each of three.machines) each.end("power");
  three.machines = [backup];
  await three.start();
  three.b.start();
  await three.clock.advance(5_000);
  expect(backup.failure).toBeUndefined();
});

test("members that a recovery has left behind say so, and the way out, when they are started", async () => {
  const three = await started("left behind");
  const { a, b, c, clock } = three;
  for (const each of three.machines) each.end("kill");
  await three.recover(a);
  for (const each of three.machines) each.start();
  await clock.advance(10_000);
  for (const each of three.machines) each.end("kill");
  for (const each of [b, c]) each.start();
  await clock.advance(1_000);
  for (const { events } of [b, c]) {
    const help = expect.stringContaining("cluster recover");
    expect(events).toContainEqual({
      event: "cluster.left_behind",
      fields: expect.objectContaining({ help }),
    });
  }
  for (const each of [b, c]) each.end("kill");
  await three.recover(b);
  three.machines = [b];
  await three.start();
  expect(await three.values(b)).toEqual(["before"]);
});

test("a log that is gone is not forgotten by a start that ends right behind its first segment", async () => {
  const three = await started("log gone");
  const { a, clock } = three;
  for (const each of three.machines) each.end("power");
  for (const { name } of await clock.complete(a.disk.list("data/log"))) {
    await clock.complete(a.disk.remove(`data/log/${name}`));
  }
  a.start();
  const isBegun = async () => (await a.disk.list("data/log")).some(({ name }) => /wal$/.test(name));
  while (!(await clock.complete(isBegun())));
  a.end("kill");
  await expect(three.recover(a)).rejects.toThrow("is damaged");
});

test("a backup that is recovered beside its living cluster takes nothing from it", async () => {
  const three = await started("rehearsal");
  const backup = await recoveredBackup(three);
  backup.start();
  await three.clock.advance(25_000);
  const removals = three.machines.flatMap(({ events }) =>
    events.filter(({ event }) => event === "raft.removed"),
  );
  expect(removals).toEqual([]);
  expect(three.machines.map(({ failure }) => failure)).toEqual([undefined, undefined, undefined]);
  await three.append(three.a, "t", "living");
  expect(await three.values(three.b)).toEqual(["before", "living"]);
});

test("a recovered node that is called a copy by a later member ends, and can be recovered again", async () => {
  const three = await started("later member");
  const { a, clock, world } = three;
  for (const each of three.machines) each.end("kill");
  await three.recover(a);
  three.machines = [a];
  await three.start();
  await clock.complete(nodeOf(a).roster.change({ kind: "replicas", count: 1 }));
  for (const node of [2, 3]) await clock.complete(portOf(a, clock).steer("forget", node));
  const d = new ClusterMachine("d", world);
  await clock.complete(d.join(() => a.node));
  three.machines.push(d);
  await three.start();
  const copy = await copyOf(a, three);
  expect(await endOf(copy, three)).toMatchObject({ code: "CLUSTER_DIR_COPIED" });
  for (const each of three.machines) each.end("kill");
  await three.recover(copy);
  three.machines = [copy];
  await three.start();
  expect(await three.values(copy)).toEqual(["before"]);
});

test("an only voter whose directory is retired is not told to start, but recovered", async () => {
  const three = await started("only voter");
  const { a, clock } = three;
  for (const each of three.machines) each.end("kill");
  await three.recover(a);
  await expect(three.recover(a)).rejects.toThrow("start it");
  await clock.complete(retireLife(a.disk, "data/raft", { start: 9, mark: "ab".repeat(16) }));
  await three.recover(a);
  three.machines = [a];
  await three.start();
  expect(await three.values(a)).toEqual(["before"]);
});

test("a fresh copy that was refused does not overtake its original by being started again", async () => {
  const three = await started("turns");
  const copy = await copyOf(three.c, three);
  expect(await endOf(copy, three)).toMatchObject({ code: "CLUSTER_DIR_COPIED" });
  for (const _ of [1, 2, 3]) {
    expect(await endOf(copy, three)).toMatchObject({ code: "RAFT_DIR_COPIED" });
  }
  expect(three.c.failure).toBeUndefined();
  await three.append(three.c, "t", "the original");
});

test("a member that has lost its count is told so, and goes on only by a whole recovery", async () => {
  const three = await started("count lost");
  const { a, clock } = three;
  a.end("kill");
  await clock.complete(a.disk.remove("data/raft/starts"));
  expect(await endOf(a, three)).toMatchObject({ message: expect.stringContaining("raft/starts") });
  for (const each of three.machines) each.end("kill");
  await expect(three.recover(a, [3])).rejects.toThrow("it was called a copy");
  await three.recover(a);
  three.machines = [a];
  await three.start();
  expect(await three.values(a)).toEqual(["before"]);
});

test("a running node that a copy overtakes ends under that name, and is retired once it is closed", async () => {
  const cluster = new MqttCluster("overtaken");
  onTestFinished(() => cluster.end());
  const { clock, network } = cluster;
  await cluster.start();
  const c = cluster.machine("c");
  const host = c.parts!.member!.host as RaftHost;
  const { identity } = host;
  const copy = new StreamTransport(
    { ...defaultStreamSettings, listen: { host: "c2", port: 7400 } },
    {
      ...{ network: network.host("c2"), clock, logger: silentLogger, identity },
      life: { start: 2_000_000, mark: "ab".repeat(16) },
    },
  );
  c.disk.inject({ on: "fdatasync", delayMs: 200, times: Number.POSITIVE_INFINITY });
  // What fails with the node must not be taken for the reason.
  const writer = await SimClient.connect(c, "writer");
  await writer.ask(subscribePacket("t", 1), "suback");
  for (const text of ["1", "2"]) writer.say(publishPacket("t", text, 1));
  void c
    .parts!.store.state("owner")
    .transact(async (tx) => tx.put("row", Buffer.alloc(1)))
    .catch(() => undefined);
  copy.setPeers(host.members().filter(({ name }) => name === "a"));
  await clock.runUntil(() => c.failure !== undefined, 10_000);
  expect(c.failure).toMatchObject({ code: "CLUSTER_DIR_COPIED" });
  expect(exitCodeOf(c.failure)).toBe(exitCodes.cannotStartOrReach);
  await clock.complete(c.node!.close().catch(() => undefined));
  c.die("power");
  c.begin();
  await clock.runUntil(() => c.failure !== undefined, 10_000);
  expect(c.failure).toMatchObject({ code: "CLUSTER_DIR_RETIRED" });
});
