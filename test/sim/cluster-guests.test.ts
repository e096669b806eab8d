// A member that was away while others joined (docs/decisions/112-guests.md).

import { expect, onTestFinished, test, vi } from "vitest";
import type { ByteConnection } from "../../src/base/index.ts";
import { rosterGroup } from "../../src/cluster/index.ts";
import { encodeFrame } from "../../src/raft/host/frames.ts";
import { Group } from "../../src/raft/host/group.ts";
import { encodeHello } from "../../src/raft/host/hello.ts";
import { copyRefusal } from "../../src/raft/host/life.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf, portOf } from "../support/cluster-three.ts";

const votersAt = (machine: ClusterMachine): string[] =>
  nodeOf(machine)
    .host.status()
    .map(({ configuration }) => configuration.voters.join(""));

/** Node c is down; these have joined meanwhile, and vote everywhere. */
async function grown(seed: string, names: readonly string[]) {
  const three = new ClusterThree(seed);
  const { a, b, c, clock, world } = three;
  await three.start();
  await three.append(a, "t", "before");
  c.end("kill");
  const added = names.map((name) => new ClusterMachine(name, world));
  three.machines = [a, b];
  for (const each of added) {
    await clock.complete(each.join(() => a.node));
    three.machines.push(each);
    await three.start();
  }
  await three.until(() => votersAt(a).every((voters) => voters.length === 3 + names.length));
  return { three, added };
}

async function evacuate(three: ClusterThree, machine: ClusterMachine, at: ClusterMachine) {
  const { node } = nodeOf(machine);
  await three.clock.complete(portOf(at, three.clock).steer("evacuate", node));
  await three.until(() => nodeOf(at).roster.roster.sites.get(node)?.state === "left");
  machine.end("kill");
  three.machines = three.machines.filter((each) => each !== machine);
}

test("it comes back while the newcomer leads the roster, and takes that out of no shard", async () => {
  const { three, added } = await grown("newcomer leads", ["d"]);
  const { a, c, clock } = three;
  const d = added[0]!;
  await three.until(() => {
    const leading = three.machines.find((each) => nodeOf(each).roster.group.role === "leader");
    if (leading !== undefined && leading !== d) leadOver(leading);
    return leading === d;
  });
  three.machines.push(c);
  await three.start();
  await clock.advance(20_000);
  expect(nodeOf(c).roster.roster.sites.size).toBe(4);
  expect(c.events.filter(({ event }) => event === "cluster.shard_moved")).toEqual([]);
  expect(new Set(votersAt(a))).toEqual(new Set(["1234"]));
});

function leadOver(machine: ClusterMachine): void {
  const group = nodeOf(machine).host.group(rosterGroup)!;
  if (group.status().transferTo === 0) group.transfer(4);
}

test("it makes a majority with a newcomer when nobody that it knows is left", async () => {
  const { three, added } = await grown("nobody known", ["d"]);
  const { a, b, c } = three;
  const d = added[0]!;
  await evacuate(three, a, d);
  await three.append(d, "t", "without c");
  b.end("kill");
  three.machines = [c, d];
  await three.start();
  await three.append(c, "t", "with c");
  expect(await three.values(c)).toEqual(["before", "with c", "without c"]);
});

/** From now on node c hears only of these groups. */
function narrowHearing(hears: (group: number) => boolean): void {
  const { receive } = Group.prototype;
  const deaf = vi.spyOn(Group.prototype, "receive").mockImplementation(function (
    this: Group,
    ...args
  ) {
    if (this.node !== 3 || hears(this.id)) receive.apply(this, args);
  });
  onTestFinished(() => deaf.mockRestore());
}

const leadsAny = ({ node }: ClusterMachine) =>
  node?.host.status().some(({ role }) => role === "leader");

test("a leader whose roster is out of date takes no newcomer out of its shard", async () => {
  const { three } = await grown("stale leader", ["d"]);
  const { a, c, clock } = three;
  narrowHearing((group) => group !== rosterGroup);
  c.start();
  await clock.advance(30_000);
  expect(leadsAny(c)).toBe(true);
  expect(new Set(votersAt(a))).toEqual(new Set(["1234"]));
});

/** Node c runs, and hears nothing while a is evacuated; then of the groups that `hear` is told. */
async function replacedUnheard(seed: string) {
  const { three } = await grown(seed, ["d"]);
  three.machines.push(three.c);
  await three.start();
  let hears = (_group: number) => false;
  narrowHearing((group) => hears(group));
  await evacuate(three, three.a, three.b);
  const hear = (groups: typeof hears): void => {
    hears = groups;
  };
  return { three, hear };
}

test("a leader whose roster is out of date takes no node back in that has left", async () => {
  const { three, hear } = await replacedUnheard("stale welcome");
  const { c, clock } = three;
  hear((group) => group !== rosterGroup);
  await clock.advance(30_000);
  expect(leadsAny(c)).toBe(true);
  const moved = c.events.filter(({ event }) => event === "cluster.shard_moved");
  expect(moved.filter(({ fields }) => fields?.op === "learner")).toEqual([]);
});

test("clocks are compared with a majority of the voters that are learned of meanwhile", async () => {
  const { three, hear } = await replacedUnheard("new voters");
  three.b.end("kill");
  const comparing = nodeOf(three.c).roster.clockOffsets();
  hear(() => true);
  expect(await three.clock.complete(comparing)).toMatchObject([{ node: 4 }]);
});

/** Node c is alone, and a stranger says that it is node 9; dialled, it answers with `refusal`. */
async function visited(seed: string, refusal: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  const { a, b, c, clock, world } = three;
  await three.start();
  for (const each of [a, b]) each.end("kill");
  await clock.advance(10_000);
  const { identity: own } = nodeOf(c);
  const identity = { ...own, siteId: "e1".repeat(16), diskId: "e2".repeat(16) };
  const self = { node: 9, name: "e", address: { host: "e", port: 7400 } };
  const life = { start: 1, mark: "e3".repeat(16) };
  const greet = (said: string) => (connection: ByteConnection) => {
    const hello = encodeHello(said, life, own.siteId, { self, places: new Map() });
    connection.write(encodeFrame(identity, "hello", hello));
    return { onData: () => undefined, onDrain: () => undefined, onClose: () => undefined };
  };
  const network = world.network.host("e");
  await clock.complete(network.listen(self.address, greet(refusal)));
  await clock.complete(network.connect({ host: "c", port: 7400 }, greet("")));
  await clock.advance(20_000);
  return three;
}

test("a guest that the roster does not have is sent away when that is current", async () => {
  const three = await visited("impostor", "");
  expect(nodeOf(three.c).host.isGuest(9)).toBe(true);
  await three.start();
  await three.clock.advance(5_000);
  expect(nodeOf(three.c).host.isGuest(9)).toBe(false);
});

test("a guest that calls this directory a copy does not end the node", async () => {
  const { c } = await visited("slanderer", copyRefusal);
  expect(c.failure).toBeUndefined();
  expect(c.events).toContainEqual({
    event: "raft.peer_away",
    fields: expect.objectContaining({ peer: "e", reason: `it refuses us: ${copyRefusal}` }),
  });
});
