// A member is its directory: what of its configuration may change, and what may not
// (docs/decisions/092-roster.md).

import { expect, test } from "vitest";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf, portOf } from "../support/cluster-three.ts";

async function started(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  await three.start();
  return three;
}

async function restart(three: ClusterThree, machines = three.machines): Promise<void> {
  for (const each of machines) each.end("kill");
  await three.start();
}

/** All hear from all, and what is written there is acked. */
async function expectWhole(three: ClusterThree, at: ClusterMachine): Promise<void> {
  for (const each of three.machines) {
    const answering = await three.clock.complete(nodeOf(each).roster.answering());
    expect(answering, each.name).toHaveLength(three.machines.length);
  }
  await three.append(at, "t", `at ${three.clock.elapsedMs()}`);
}

async function refusalOf(three: ClusterThree, machine: ClusterMachine): Promise<unknown> {
  machine.end("kill");
  machine.start();
  await three.clock.runUntil(() => (machine.node ?? machine.failure) !== undefined, 60_000);
  return machine.failure;
}

test("a first member is found where the seeds say now, also when it was given a zone", async () => {
  const three = await started("seeds");
  const { a, c, clock, world } = three;
  await clock.complete(portOf(a, clock).move(3, undefined, "rack"));
  c.configured.port = 7500;
  const members = world.founding.members.with(2, { name: "c", address: { host: "c", port: 7500 } });
  for (const each of three.machines) each.founding = { cluster: "sim", members };
  await restart(three);
  await expectWhole(three, c);
  expect(nodeOf(c).roster.roster.sites.get(3)?.zone).toBe("rack");
});

test("the address that the seeds gave a first member is taken, and the one that it left is free", async () => {
  const three = await started("taken");
  const { a, c, clock, world } = three;
  c.configured.port = 7500;
  const members = world.founding.members.with(2, { name: "c", address: { host: "c", port: 7500 } });
  for (const each of three.machines) each.founding = { cluster: "sim", members };
  await restart(three);
  const move = (address: string) => clock.complete(portOf(a, clock).move(2, address, undefined));
  await expect(move("c:7500")).rejects.toThrow("node 3 is reached at c:7500: move that one first");
  await move("c:7400");
});

test("no site joins at the address of a member that answers; at that of a dead one it does", async () => {
  const { a, c, clock } = await started("address taken");
  const site = { siteId: "d1".repeat(16), diskId: "d2".repeat(16), name: "d", zone: "" };
  const join = () =>
    clock.complete(
      portOf(a, clock).join({ ...site, address: "c:7400", speaks: { min: 1, max: 99 } }),
    );
  await expect(join()).rejects.toThrow("node 3 is reached at c:7400");
  c.end("kill");
  await clock.advance(10_000);
  await join();
});

test("a member is found where `cluster move` says, whatever the seeds say at later starts", async () => {
  const three = await started("move");
  const { a, c, clock } = three;
  c.end("kill");
  c.configured.port = 7500;
  await clock.complete(portOf(a, clock).move(3, "c:7500", undefined));
  await three.start();
  await expectWhole(three, c);
  await restart(three);
  await expectWhole(three, c);
});

const told = ({ events }: ClusterMachine, name: string) =>
  events.filter(({ event }) => event === name).map(({ fields }) => fields);

test("a member that starts at another address is found there, and the log says how to keep that", async () => {
  const three = await started("unannounced");
  const { a, c } = three;
  c.configured.port = 7500;
  await restart(three, [c]);
  await expectWhole(three, c);
  expect(told(a, "raft.peer_elsewhere")).toMatchObject([
    { advice: expect.stringContaining("cluster move 3 --address c:7500") },
  ]);
});

test("two members that have moved without a word hear of each other from the one that stayed", async () => {
  const three = await started("one after the other");
  for (const each of [three.c, three.b]) {
    each.configured.port = 7500;
    await restart(three, [each]);
  }
  await expectWhole(three, three.b);
});

test("no member is at a wildcard", async () => {
  const { a, clock } = await started("wildcard");
  const moving = clock.complete(portOf(a, clock).move(2, "0.0.0.0:7400", undefined));
  await expect(moving).rejects.toThrow("cluster.address");
});

test("a member that was down while the others moved finds them", async () => {
  const three = await started("left out");
  const { a, b, c, clock } = three;
  c.end("kill");
  three.machines = [a, b];
  for (const [at, each] of three.machines.entries()) {
    await clock.complete(portOf(a, clock).move(at + 1, `${each.name}:7500`, undefined));
    each.configured.port = 7500;
    await restart(three, [each]);
  }
  three.machines = [a, b, c];
  await three.start();
  await expectWhole(three, c);
});

test("members that have all moved meet by their lists of peers, and need none behind `move`", async () => {
  const three = await started("all moved");
  const { a, clock } = three;
  for (const each of three.machines) {
    each.founding = undefined;
    each.configured.port = 7500;
    each.peers = new Map(["a", "b", "c", "x"].map((host) => [host, { host, port: 7500 }]));
  }
  await restart(three);
  await expectWhole(three, a);
  expect(told(a, "cluster.peer_unknown")).toMatchObject([{ peer: "x" }]);
  for (const [at, each] of three.machines.entries()) {
    await clock.complete(portOf(a, clock).move(at + 1, `${each.name}:7500`, undefined));
    each.peers = undefined;
  }
  await clock.advance(1_000);
  await restart(three);
  await expectWhole(three, a);
});

test("a start behind `move` does not put former addresses back, with no election since", async () => {
  const three = await started("put back");
  const { a, clock } = three;
  for (const each of three.machines) {
    each.configured.port = 7500;
    each.peers = new Map(three.machines.map(({ name }) => [name, { host: name, port: 7500 }]));
  }
  await restart(three);
  // An election, as when leaders are made even, would note how far the roster is committed.
  await clock.advance(3_000);
  for (const [at, each] of three.machines.entries()) {
    await clock.complete(portOf(a, clock).move(at + 1, `${each.name}:7500`, undefined));
    each.peers = undefined;
  }
  await clock.advance(1_000);
  for (const each of three.machines) each.end("kill");
  // One after the other: what a start dials before it has applied its roster reaches nobody.
  for (const each of three.machines) {
    each.start();
    await clock.advance(1_000);
    each.end("kill");
  }
  await three.start();
  await expectWhole(three, a);
});

test("a wrong address among the peers hides no member, and is told once", async () => {
  const three = await started("stale");
  const { a, c, clock } = three;
  a.peers = new Map([["c", { host: "c", port: 1 }]]);
  c.end("kill");
  three.machines = [a, three.b];
  a.events.length = 0;
  await restart(three, [a]);
  await clock.advance(10_000);
  const away = told(a, "raft.peer_away").filter((fields) => fields?.peer === "c");
  expect(away.map((fields) => fields?.address)).toEqual(["c:1", "c:7400"]);
  three.machines.push(c);
  await three.start();
  await expectWhole(three, c);
});

test("a wrong address cuts no connection that stands, and is taken back; another's is refused", async () => {
  const three = await started("wrong");
  const { a, c, clock } = three;
  c.end("kill");
  const move = (address: string) => clock.complete(portOf(a, clock).move(2, address, undefined));
  await expect(move("a:7400")).rejects.toThrow("node 1 is reached at a:7400: move that one first");
  await move("b:7499");
  await clock.advance(5_000);
  await move("b:7400");
  await three.append(a, "t", "a majority");
});

test("a zone alone is refused at a version where it would override the seeds", async () => {
  const three = new ClusterThree("low");
  three.c.versions = { min: 1, max: 3 };
  await three.start();
  const moving = portOf(three.a, three.clock).move(3, undefined, "rack");
  await expect(three.clock.complete(moving)).rejects.toMatchObject({ code: "CLUSTER_VERSION_LOW" });
});

test("a member goes on under another name without seeds, and the cluster keeps the first", async () => {
  const three = await started("names");
  const { a, c, clock, world } = three;
  const d = new ClusterMachine("d", world);
  await clock.complete(d.join(() => a.node));
  three.machines.push(d);
  await three.start();
  for (const each of [c, d]) each.configured.name += "2";
  const { members } = world.founding;
  c.founding = { cluster: "sim", members: members.with(2, { ...members[2]!, name: "c2" }) };
  expect(await refusalOf(three, c)).toMatchObject({ code: "RAFT_IDENTITY_FOREIGN" });
  c.configured.name = "c";
  c.founding = { cluster: "renamed", members };
  expect(await refusalOf(three, c)).toMatchObject({ code: "RAFT_IDENTITY_FOREIGN" });
  c.configured.name = "c2";
  c.founding = undefined;
  await restart(three, [c, d]);
  await expectWhole(three, c);
  const { sites } = nodeOf(d).roster.roster;
  expect([c, d].map((each) => sites.get(nodeOf(each).node)?.name)).toEqual(["c", "d"]);
});

test("a member that has lost the folder of a shard whose log is cut does not start", async () => {
  const three = new ClusterThree("state lost");
  const { c, clock } = three;
  three.world.keep = { keepMs: 0, keepBytesMax: 0 };
  for (const each of three.machines) each.store = { shards: 1 };
  await three.start();
  for (const value of ["1", "2"]) {
    await three.append(c, "t", value);
    await three.values(c);
    await clock.complete(nodeOf(c).store.checkpoint());
    await clock.advance(500);
  }
  c.end("kill");
  const folder = "data/db/messages/s0003";
  const stores = c.kv.paths.filter((path) => path.startsWith(folder));
  for (const path of stores) await clock.complete(c.kv.destroy(path));
  await clock.complete(c.disk.removeDir(folder));
  expect(await refusalOf(three, c)).toMatchObject({ code: "CLUSTER_STATE_LOST" });
});

test("a site that has joined starts again while it is evacuated", async () => {
  const three = await started("joined, and going");
  const { a, clock, world } = three;
  const d = new ClusterMachine("d", world);
  await clock.complete(d.join(() => a.node));
  // Its snapshot behind this says that it is joining.
  await clock.complete(portOf(a, clock).move(4, "d:7500", undefined));
  d.configured.port = 7500;
  d.clockAheadMs = 60_000;
  expect(await refusalOf(three, d)).toMatchObject({ code: "CLUSTER_CLOCK_OFF" });
  d.end("kill");
  d.clockAheadMs = 0;
  three.machines.push(d);
  await three.start();
  d.end("kill");
  await clock.complete(nodeOf(a).roster.change({ kind: "evacuate", node: 4 }));
  expect(await refusalOf(three, d)).toBeUndefined();
});
