// The replica of a node that waits for its copy, or was taken out, says nothing of today.

import { expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { runningPartsOf } from "../../src/node/admin/running.ts";
import type { StoreMember } from "../../src/node/assemble.ts";
import { decodeMessage } from "../../src/raft/codec.ts";
import { Group } from "../../src/raft/host/group.ts";
import { storeErrors } from "../../src/store/errors.ts";
import { Shard } from "../../src/store/shard.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf, portOf } from "../support/cluster-three.ts";

/** Nodes 4 and 5 have joined node 1, and get nothing of one shard but its leader, until `release`. */
async function growing(seed: string) {
  const three = new ClusterThree(seed);
  const { a, clock, world } = three;
  await three.start();
  await three.append(a, "t", "only here");
  for (const each of three.machines) each.end("kill");
  await three.recover(a);
  three.machines = [a];
  await three.start();
  await clock.complete(portOf(a, clock).setReplicas(1));
  for (const node of [2, 3]) await clock.complete(portOf(a, clock).steer("forget", node));
  const [shard] = nodeOf(a).store.logShards;
  const { receive } = Group.prototype;
  const held = vi.spyOn(Group.prototype, "receive").mockImplementation(function (
    this: Group,
    ...args
  ) {
    const { type } = decodeMessage(args[0]);
    if (this.id !== shard || this.node === 1 || type === "heartbeat") receive.apply(this, args);
  });
  const release = () => held.mockRestore();
  onTestFinished(release);
  const [d, e] = [new ClusterMachine("d", world), new ClusterMachine("e", world)];
  for (const each of [d, e]) {
    await clock.complete(each.join(() => a.node));
    three.machines.push(each);
    await three.start();
  }
  await clock.advance(10_000);
  return { three, d, e, shard, release };
}

test("the only holder of a shard is not forgotten by word of a node that has no copy yet", async () => {
  const { three, d, shard } = await growing("forgotten");
  const { a, clock } = three;
  expect(nodeOf(d).board.viewOf(shard!)).toMatchObject({
    leader: 1,
    configuration: { voters: [] },
  });
  a.end("kill");
  await clock.advance(10_000);
  await expect(clock.complete(portOf(d, clock).steer("forget", 1))).rejects.toThrow(
    `this node has no current copy of shard ${shard}, which may need node 1`,
  );
  expect(await clock.complete(portOf(d, clock).look())).toMatchObject({ hasMajority: false });
});

test("a node that has yet to hear of a shard shows the majority that the others have", async () => {
  const { three, d, shard } = await growing("joining");
  const { clock } = three;
  // Its turn has not come: no leader speaks to it.
  const own = nodeOf(d).host.group(shard!)!;
  const unled = { ...own.status(), leader: 0 };
  vi.spyOn(own, "status").mockReturnValue(unled);
  const { hasMajority, groups } = await clock.complete(portOf(d, clock).look());
  expect(hasMajority).toBe(true);
  expect(groups.find(({ group }) => group === shard)).toMatchObject({ leader: 1 });
});

test("a drop at a node that waits for its copy names the node to ask", async () => {
  const { three, d, shard } = await growing("drop");
  const { clock } = three;
  const failure = nodeOf(d).store.barrier(shard!)?.catch(portOf(d, clock).explain);
  expect(await clock.complete(failure!)).toMatchObject({
    code: "ADMIN_NO_COPY",
    message: `this node has no current copy of shard ${shard}: ask node 1, or later`,
  });
});

test("nobody is forgotten by word of a node that was taken out of a shard", async () => {
  const { three, e, shard, release } = await growing("taken out");
  const { a, clock } = three;
  release();
  await clock.advance(20_000);
  // It stays in the maps as long as a shard of messages has it.
  for (const each of three.machines) {
    vi.spyOn(nodeOf(each).host.group(shard!)!, "changeMembership").mockResolvedValue();
  }
  await clock.complete(portOf(a, clock).steer("evacuate", 1));
  await clock.advance(20_000);
  e.end("kill");
  await clock.advance(5_000);
  await expect(clock.complete(portOf(a, clock).steer("forget", 5))).rejects.toThrow(
    "no current copy of shard",
  );
});

test("history is refused where a copy has yet to come, and is not told to be empty", async () => {
  const { three, d, release } = await growing("history");
  const { store, board } = nodeOf(d);
  const outOfDate = () => store.logShards.filter((shard) => board.isOutOfDate(shard));
  const member = { outOfDate } as Partial<StoreMember> as StoreMember;
  const running = runningPartsOf({ store, member, clock: three.clock });
  expect(() => running.store.tail()).toThrow("this node has no current copy of shard");
  release();
  await three.until(() => outOfDate().length === 0);
  expect(running.store.tail()).toEqual(store.tail());
});

test("the only holder of a shard starts again while it is evacuated, and hands the shard on", async () => {
  const { three, d, release } = await growing("evacuated");
  const { a, clock } = three;
  await clock.complete(portOf(a, clock).steer("evacuate", 1));
  await clock.advance(20_000);
  for (const { configuration } of nodeOf(d).host.status().slice(0, 2)) {
    expect(configuration.voters, "the roster and meta").toContain(1);
  }
  a.end("kill");
  await three.start();
  release();
  await three.until(() => nodeOf(d).roster.roster.sites.get(1)?.state === "left");
  a.end("kill");
  expect(await three.values(d)).toEqual(["only here"]);
});

test("a database is made while an evacuation waits for a copy, without the node that leaves", async () => {
  const { three, d, release } = await growing("database");
  const { a, clock } = three;
  const { store, host, roster } = nodeOf(d);
  await clock.complete(portOf(a, clock).steer("evacuate", 1));
  await clock.complete(store.operator.createDatabase({ name: "m", shards: 1, topics: ["m"] }));
  const [made] = store.operator.shards("m");
  expect(host.group(made!.number)?.status().configuration.voters).toEqual([4, 5]);
  await three.append(d, "m", "meanwhile");
  release();
  await three.until(() => roster.roster.sites.get(1)?.state === "left");
  expect(await three.values(d)).toEqual(["meanwhile", "only here"]);
});

/** Ten messages, behind which a and b cut their logs. */
async function writeOn(three: ClusterThree): Promise<void> {
  const { a, b, clock } = three;
  for (let round = 0; round < 10; round++) {
    await three.append(a, "t", `${round}`, "one");
    await clock.advance(500);
    for (const each of [a, b]) await clock.complete(nodeOf(each).store.checkpoint());
  }
}

async function leftBehind(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  three.world.keep = { keepMs: 0, keepBytesMax: 0 };
  await three.start();
  three.c.end("kill");
  await writeOn(three);
  return three;
}

test("a node that comes back is out of date until it has its copy, also between two tries", async () => {
  const three = await leftBehind("returning");
  const { c } = three;
  const failing = vi.spyOn(Shard.prototype, "adopt");
  failing.mockRejectedValue(storeErrors.copyGone({ what: "its state" }));
  onTestFinished(() => failing.mockRestore());
  await three.start();
  const { store, board } = nodeOf(c);
  const outOfDate = () => store.logShards.filter((shard) => board.isOutOfDate(shard));
  expect(outOfDate()).toHaveLength(1);
  failing.mockRestore();
  await three.until(() => outOfDate().length === 0);
  expect(await three.values(c)).toHaveLength(10);
});

test("a copy that the log has overtaken is told of, with the way out", async () => {
  const three = await leftBehind("overtaken");
  const { a, b, c, clock } = three;
  const { adopt } = Shard.prototype;
  const slow = vi.spyOn(Shard.prototype, "adopt");
  onTestFinished(() => slow.mockRestore());
  slow.mockImplementationOnce(async function (this: Shard, ...given) {
    await adopt.apply(this, given);
    await sleep(clock, 30_000);
  });
  await three.start();
  const heals = [a, b].map(({ name }) => three.world.network.silence(c.name, name));
  await writeOn(three);
  for (const heal of heals) heal();
  const help = expect.stringContaining("cluster.copyRate");
  await clock.advance(60_000);
  expect(c.events).toContainEqual({
    event: "cluster.copy_overtaken",
    fields: expect.objectContaining({ help }),
  });
  expect(await three.values(c)).toHaveLength(20);
});
