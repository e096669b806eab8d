// A cluster of one grows, and a shard is still only at its first node: new replicas know no members.

import { expect, onTestFinished, test, vi } from "vitest";
import { decodeMessage } from "../../src/raft/codec.ts";
import { Group } from "../../src/raft/host/group.ts";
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
  return { three, d, shard, release };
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
    `this node has no copy of shard ${shard} yet, which node 1 may hold alone`,
  );
  expect(await clock.complete(portOf(d, clock).look())).toMatchObject({ hasMajority: false });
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
