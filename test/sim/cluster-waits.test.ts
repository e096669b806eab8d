// What a simulated cluster tells its operator while it waits: for a majority, and for a node that joins.

import { expect, test } from "vitest";
import { LeaderWatch } from "../../src/node/admin/leader-watch.ts";
import { movesPort } from "../../src/node/cluster/move-tasks.ts";
import { stalledGroups } from "../../src/node/cluster/store-node.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf, portOf } from "../support/cluster-three.ts";

async function started(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  await three.start();
  return three;
}

function watchOf(machine: ClusterMachine, { clock }: ClusterThree): LeaderWatch {
  const member = nodeOf(machine);
  return new LeaderWatch({ stalled: () => stalledGroups(member) }, clock);
}

async function expectQuiet(watch: LeaderWatch, { clock }: ClusterThree): Promise<void> {
  for (let look = 0; look < 16; look++) {
    await clock.advance(500);
    expect(watch.alarms()).toEqual([]);
  }
}

test("a lost majority is an alarm until it is back, and an election is none", async () => {
  const three = await started("alarm");
  const { a, b, c, clock } = three;
  const watch = watchOf(a, three);
  b.end("power");
  await expectQuiet(watch, three);
  c.end("power");
  await clock.advance(8_000);
  const message = expect.stringContaining("no leader of groups 0 1 2 3 4");
  expect(watch.alarms()).toMatchObject([{ name: "no_majority", severity: "critical", message }]);
  await three.start();
  expect(watch.alarms()).toEqual([]);
});

test("elections that follow each other in different groups are no alarm", async () => {
  const three = new ClusterThree("in turn");
  const stalled = () => [Math.floor(three.clock.elapsedMs() / 4_000)];
  await expectQuiet(new LeaderWatch({ stalled }, three.clock), three);
});

test("a node that was evacuated has no alarm for a majority, also if it never hears that it has left", async () => {
  const three = await started("let go");
  const { a, c, clock } = three;
  const watch = watchOf(c, three);
  await clock.complete(portOf(a, clock).setReplicas(1, undefined));
  await clock.complete(portOf(a, clock).steer("evacuate", 3));
  await three.until(() => nodeOf(c).roster.roster.sites.get(3)?.state === "evacuating");
  for (const name of ["a", "b"]) three.world.network.silence(name, "c");
  await three.until(() => nodeOf(a).roster.roster.sites.get(3)?.state === "left");
  await expectQuiet(watch, three);
});

test("a join whose node never starts is a task; its cancel lets the one behind it in", async () => {
  const three = await started("never starts");
  const { a, b, clock, world } = three;
  const [d, e] = [new ClusterMachine("d", world), new ClusterMachine("e", world)];
  await clock.complete(d.join(() => a.node));
  await clock.advance(2_000);
  await clock.complete(e.join(() => a.node));
  e.start();
  await clock.advance(2_000);
  const moves = movesPort(nodeOf(b), clock);
  expect(moves.list()).toMatchObject([
    { id: "join-5", state: "running", phase: "join of node 5: waits behind join-4" },
    { id: "join-4", phase: expect.stringContaining("waits for d to start at d:7400") },
  ]);
  expect(moves.get("join-4")).toEqual(moves.list()[1]);
  await expect(clock.complete(moves.steer("join-4", "pause"))).rejects.toThrow("or cancel join-4");
  expect(await clock.complete(moves.steer("join-4", "cancel"))).toMatchObject({
    state: "cancelled",
  });
  await three.until(() => moves.list().every(({ state }) => state === "done"));
  const states = [...nodeOf(b).roster.roster.sites.values()].map(({ state }) => state);
  expect(states.slice(3)).toEqual(["left", "active"]);
});

test("a second join with another address or zone is refused, until `move` has said them", async () => {
  const { a, clock } = await started("again");
  const port = portOf(a, clock);
  const site = { siteId: "d1".repeat(16), diskId: "d2".repeat(16), name: "d" };
  const join = (address: string, zone = "") =>
    clock.complete(port.join({ ...site, address, zone, speaks: { min: 1, max: 99 } }));
  await join("d:7400");
  await expect(join("d:7500")).rejects.toThrow(
    "node 4 already, at d:7400: say `flagstone cluster move 4 --address d:7500`",
  );
  await expect(join("d:7400", "rack")).rejects.toThrow('cluster move 4 --zone "rack"');
  await clock.complete(port.move(4, "d:7500", "rack"));
  for (const zone of ["rack", ""]) expect(await join("d:7500", zone)).toMatchObject({ node: 4 });
});

test("a member is ready when it has started, not when it answers", async () => {
  const three = new ClusterThree("ready");
  const { a, b, c, clock } = three;
  const look = async () => (await clock.complete(portOf(a, clock).look())).sites[2];
  await three.start();
  expect(await look()).toMatchObject({ answers: true, isReady: true });
  for (const each of [b, c]) each.end("kill");
  await clock.complete(c.disk.removeDir("data/log"));
  c.start();
  await clock.advance(10_000);
  expect(await look()).toMatchObject({ answers: true, isReady: false });
  await three.start();
  await clock.advance(10_000);
  expect(await look()).toMatchObject({ answers: true, isReady: true });
});
