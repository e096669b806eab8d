// What keeps nodes from forming one cluster, or from being started in it: lists of first members that
// differ, and nodes of two kinds (docs/decisions/095-store-nodes.md).

import { expect, test } from "vitest";
import { syncFully, writeFully } from "../../src/base/index.ts";
import { ClusterMachine, ClusterWorld } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const another = "this is another cluster";
const limitMs = 120_000;

function threeOf(seed: string): { world: ClusterWorld; machines: ClusterMachine[] } {
  const names = ["a", "b", "c"];
  const world = new ClusterWorld(seed, names);
  return { world, machines: names.map((name) => new ClusterMachine(name, world)) };
}

function refusals(machines: readonly ClusterMachine[]): Array<string | undefined> {
  return machines.map(({ failure }) => failure?.message);
}

test("of nodes of two kinds the fewer are refused, and start when they are of the kind of the others", async () => {
  const { world, machines } = threeOf("kinds");
  const [a, b, c] = machines as [ClusterMachine, ClusterMachine, ClusterMachine];
  for (const machine of machines) machine.kind = machine === b ? "store" : "mqtt";
  for (const machine of machines) machine.start();
  await world.clock.runUntil(() => [a, c].every(({ node }) => node) && !!b.failure, limitMs);
  const [none, why, noneEither] = refusals(machines);
  expect([none, noneEither]).toEqual([undefined, undefined]);
  expect(why).toMatch(
    /^this node only stores, and node [13], [ac], of the cluster sim serves MQTT$/,
  );
  b.end("kill");
  b.kind = "mqtt";
  b.start();
  await world.clock.runUntil(() => b.node !== undefined || b.failure !== undefined, limitMs);
  expect(b.failure).toBeUndefined();

  // One that is started anew is not stopped by one that is wrong.
  for (const machine of [a, b]) machine.end("kill");
  b.kind = "store";
  for (const machine of [a, b]) machine.start();
  await world.clock.runUntil(() => a.node !== undefined && b.failure !== undefined, limitMs);
  expect(a.failure).toBeUndefined();
});

test("a copy that was made of a running member is refused, also by peers that were started since", async () => {
  const { world, machines } = threeOf("copy");
  const { clock } = world;
  const [a, b, c] = machines as [ClusterMachine, ClusterMachine, ClusterMachine];
  for (const machine of machines) machine.start();
  await clock.runUntil(() => machines.every(({ node }) => node), limitMs);
  // All that peers know a copy by.
  const path = "data/raft/starts";
  const restore = async (bytes: Buffer): Promise<void> => {
    const file = await clock.complete(c.disk.attach().open(path, "write"));
    await clock.complete(writeFully(file, bytes, 0).then(() => syncFully(file)));
  };
  const expectRefused = async (): Promise<void> => {
    await clock.runUntil(() => (c.node ?? c.failure) !== undefined, limitMs);
    expect(c.failure?.message).toMatch(/^"data" is an older copy of the data directory of node 3/);
    c.end("kill");
  };
  const copy = Buffer.from(c.disk.peek(path));
  await clock.advance(21_000);
  c.end("power");
  const own = Buffer.from(c.disk.peek(path));
  await restore(copy);
  for (const _ of [1, 2, 3]) {
    c.start();
    await expectRefused();
  }
  // Nor does it catch up while it waits alone.
  for (const machine of [a, b]) machine.end("power");
  c.start();
  await clock.advance(35_000);
  a.start();
  await expectRefused();
  await restore(own);
  c.start();
  await clock.runUntil(() => c.node !== undefined, limitMs);
});

test("where two answer that differ, the one that starts is refused", async () => {
  const { world, machines } = threeOf("two");
  const [a, b, c] = machines as [ClusterMachine, ClusterMachine, ClusterMachine];
  for (const machine of machines) machine.kind = "store";
  for (const machine of machines) machine.start();
  await world.clock.runUntil(() => machines.every(({ node }) => node), limitMs);
  c.end("kill");
  b.end("kill");
  b.kind = "mqtt";
  b.start();
  await world.clock.runUntil(() => b.node !== undefined || b.failure !== undefined, limitMs);
  expect(b.failure?.message).toBe(
    "this node serves MQTT, and node 1, a, of the cluster sim only stores",
  );
  expect(a.failure).toBeUndefined();
});

test("a list of first members that differs at one of them forms nothing anywhere, and is told", async () => {
  const { world, machines } = threeOf("lists");
  const c = machines[2] as ClusterMachine;
  const other = { name: "d", address: { host: "d", port: 7400 } };
  c.founding = { ...world.founding, members: [...world.founding.members, other] };
  for (const machine of machines) machine.start();
  const told = () => machines.every((each) => JSON.stringify(each.events).includes(another));
  await world.clock.runUntil(told, limitMs);
  await world.clock.advance(60_000);
  expect(machines.map(({ node }) => node)).toEqual([undefined, undefined, undefined]);
  expect(refusals(machines)).toEqual([undefined, undefined, undefined]);
});

for (const who of ["a first member", "a site that joins"] as const) {
  test(`${who} starts, at whichever moment its first start was cut off`, async () => {
    for (let [round, isOpen] = [0, false]; !isOpen; round++) {
      const world = new ClusterWorld(`cut off ${round}`, ["a"]);
      const { clock } = world;
      const first = new ClusterMachine("a", world);
      const victim = who === "a first member" ? first : new ClusterMachine("b", world);
      if (victim !== first) {
        first.start();
        await clock.complete(victim.join(() => first.node));
      }
      victim.start();
      // Its disk is busy in the first milliseconds; later it waits for the others.
      await clock.advance(round < 60 ? round / 2 : 30 * 1.3 ** (round - 60));
      isOpen = victim.node !== undefined;
      victim.end(round % 2 === 0 ? "kill" : "power");
      victim.start();
      await clock.runUntil(() => (victim.node ?? victim.failure) !== undefined, limitMs);
      expect(victim.failure, `round ${round}`).toBeUndefined();
    }
  });
}

test("first members tell their zones; a later one in the configuration changes nothing, and is warned of", async () => {
  const three = new ClusterThree("zones");
  const { a, b, c } = three;
  [a.zone, b.zone] = ["north", "south"];
  await three.start();
  await three.clock.advance(1_000);
  const zones = () => [...nodeOf(c).roster.roster.sites.values()].map(({ zone }) => zone);
  expect(zones()).toEqual(["north", "south", ""]);
  a.end("kill");
  a.zone = "west";
  await three.start();
  expect(zones()).toEqual(["north", "south", ""]);
  const help = expect.stringContaining("cluster move 1 --zone west");
  expect(a.events).toContainEqual({
    event: "cluster.zone_differs",
    fields: { configured: "west", inForce: "north", help },
  });
});
