// Sites of a simulated cluster are let go by an operator, and not below a majority
// (docs/decisions/092-roster.md).

import { expect, test, vi } from "vitest";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf, portOf } from "../support/cluster-three.ts";

/** Shards need one replica: the roster itself lets all go but the last. */
async function started(seed: string) {
  const three = new ClusterThree(seed);
  const { a, clock } = three;
  await three.start();
  const port = portOf(a, clock);
  await clock.complete(port.setReplicas(1));
  const steer = (...order: Parameters<typeof port.steer>) => clock.complete(port.steer(...order));
  const untilVoters = (voters: string) =>
    three.until(() => {
      const views = nodeOf(a).board.views();
      return views.every(({ configuration }) => configuration.voters.join(" ") === voters);
    });
  const kill = async (machine: ClusterMachine): Promise<void> => {
    machine.end("kill");
    await clock.advance(3_000);
  };
  return { three, port, steer, untilVoters, kill };
}

const refused = (message: string) => ({ code: "CLUSTER_CHANGE_REFUSED", message });

test("while one of three is dead no other is let go, and both are once that one is forgotten", async () => {
  const { three, steer, untilVoters, kill } = await started("one dead");
  await kill(three.c);
  const way = "start node 3 first, or forget what is lost for good";
  await expect(steer("forget", 2)).rejects.toMatchObject(
    refused(`without node 2 the roster has no majority of its voters (1 2 3): ${way}`),
  );
  await expect(steer("evacuate", 2)).rejects.toMatchObject(
    refused(`without node 2 the roster has no majority of those that stay (1 3): ${way}`),
  );
  // Each is said twice: whoever does not know repeats it.
  for (const _ of [1, 2]) await steer("forget", 3);
  for (const _ of [1, 2]) await steer("evacuate", 2);
  await untilVoters("1");
  await three.append(three.a, "t", "alone");
});

test("a node that is evacuated stays in the roster while it votes in a shard", async () => {
  const { three, steer, untilVoters } = await started("roster last");
  await steer("evacuate", 2);
  await steer("evacuate", 3);
  await three.until(() => {
    const [roster, ...shards] = nodeOf(three.a).host.status();
    const voters = shards.flatMap(({ configuration }) => configuration.voters);
    expect(roster?.configuration.voters).toEqual(expect.arrayContaining(voters));
    return voters.length === shards.length;
  });
  await untilVoters("1");
});

test("what a former leader of the roster has decided is not passed on to the next", async () => {
  const { three } = await started("deposed");
  const { roster } = three.machines
    .map(nodeOf)
    .find((each) => each.roster.group.role !== "leader")!;
  const placing = roster.decree({ kind: "place", shard: 1, nodes: [1] });
  await expect(three.clock.complete(placing)).rejects.toMatchObject({ code: "RAFT_NOT_LEADER" });
  expect(roster.roster.placements.get(1)).toEqual([1, 2, 3]);
});

test("a voter that was forgotten goes before one that is evacuated, however lately it was heard", async () => {
  const { three, steer, untilVoters } = await started("lately");
  three.c.end("kill");
  await steer("forget", 3);
  await steer("evacuate", 2);
  await untilVoters("1");
  await three.append(three.a, "t", "alone");
});

test("one of two is not forgotten, whether it answers or is dead", async () => {
  const { three, steer, untilVoters, kill } = await started("two");
  await steer("forget", 3);
  await untilVoters("1 2");
  await expect(steer("forget", 2)).rejects.toMatchObject(
    refused("without node 2 the roster has no majority of its voters (1 2): evacuate it instead"),
  );
  await three.append(three.a, "t", "still two");
  await kill(three.b);
  const way = "start node 2, or see `flagstone cluster recover` if that cannot be";
  for (const verb of ["forget", "evacuate"] as const) {
    await expect(steer(verb, 2)).rejects.toMatchObject(
      refused(`the roster has no majority of its voters (1 2): ${way}`),
    );
  }
});

test("a forgetting that finds no majority names the recovery, also where too few sites would be left", async () => {
  const three = new ClusterThree("too few");
  await three.start();
  for (const each of [three.b, three.c]) each.end("kill");
  const forgetting = three.clock.complete(portOf(three.a, three.clock).steer("forget", 2));
  await expect(forgetting).rejects.toThrow("`flagstone cluster recover`");
});

test("a voter that is being evacuated is no part of the majority that a forgetting leaves", async () => {
  const { three, steer } = await started("both");
  await steer("evacuate", 3);
  await expect(steer("forget", 2)).rejects.toThrow("(1 2 3): evacuate it instead");
  await steer("stay", 3);
  await three.append(three.a, "t", "all three");
});

test("no node is evacuated while one that has joined is not started: that would never end", async () => {
  const { three, steer } = await started("unstarted");
  const ids = { siteId: "4".repeat(32), diskId: "d".repeat(32) };
  const site = { ...ids, name: "d", address: { host: "d", port: 7400 }, zone: "" };
  await three.clock.complete(nodeOf(three.a).roster.change({ kind: "join", site }));
  await expect(steer("evacuate", 2)).rejects.toThrow(
    "the roster goes to a node that does not answer: start node 4 first",
  );
});

test("a move is not cancelled by an evacuation that would be refused", async () => {
  const { three, port, steer, kill } = await started("cancel");
  const { a, clock } = three;
  await kill(three.c);
  await clock.complete(nodeOf(a).roster.change({ kind: "evacuate", node: 2 }));
  await steer("stay", 2);
  const cancel = port.moves!.steer("move-2", "cancel");
  await expect(clock.complete(cancel)).rejects.toThrow("no majority of those that stay (1 3)");
});

test("no database is made while an evacuation does not get on, and that is said", async () => {
  const { three, kill } = await started("stuck");
  const { roster, store } = nodeOf(three.a);
  await kill(three.c);
  await three.clock.complete(roster.change({ kind: "evacuate", node: 2 }));
  const making = store.operator.createDatabase({ name: "m", shards: 1, topics: ["m"] });
  await expect(three.clock.complete(making)).rejects.toMatchObject({
    code: "CLUSTER_VOTER_LEAVING",
    details: { node: 2 },
  });
});

test("a node that knows that it was forgotten does not start", async () => {
  const { three } = await started("left");
  const { clock } = three;
  // The leader applies it before the others stop listening.
  const gone = three.machines.find((each) => nodeOf(each).roster.group.role === "leader")!;
  const { node, roster } = nodeOf(gone);
  await clock.complete(roster.change({ kind: "forget", node }));
  // How far its log is committed is not kept, its snapshot is.
  await clock.advance(100);
  expect(roster.group.snapshotAt(roster.group.appliedIndex)).toBe(true);
  await clock.advance(2_000);
  gone.end("kill");
  gone.start();
  await clock.runUntil(() => (gone.node ?? gone.failure) !== undefined, 60_000);
  expect(gone.failure).toMatchObject({ code: "CLUSTER_NODE_LEFT" });
});

test("an order without an answer says that its outcome is not known, if a leader may have it", async () => {
  const three = new ClusterThree("not known");
  await three.start();
  await three.clock.advance(5_000);
  const leader = three.machines.find((each) => nodeOf(each).roster.group.role === "leader")!;
  for (const each of three.machines) if (each !== leader) each.end("kill");
  const order = () =>
    three.clock.complete(nodeOf(leader).roster.change({ kind: "replicas", count: 1 }));
  await expect(order()).rejects.toThrow("it is not known whether the change was made");
  // By now it leads no more, and knows nobody to ask.
  await expect(order()).rejects.toThrow("ms: start the nodes that are down, and ask again");
});

test.each(["stay", "cancel"])(
  "a site that has never started does not become active by a %s behind its evacuation",
  async (order) => {
    const { three, port, steer } = await started("never started");
    const { roster } = nodeOf(three.a);
    const ids = { siteId: "4".repeat(32), diskId: "d".repeat(32) };
    const site = { ...ids, name: "d", address: { host: "d", port: 7400 }, zone: "" };
    await three.clock.complete(roster.change({ kind: "join", site }));
    await steer("evacuate", 4);
    // Or it has left before anybody asks.
    for (const each of three.machines) nodeOf(each).controller.close();
    const back = order === "stay" ? port.steer("stay", 4) : port.moves!.steer("move-1", "cancel");
    await expect(three.clock.complete<unknown>(back)).rejects.toThrow("node 4 holds nothing");
    expect(roster.roster.sites.get(4)?.state).toBe("evacuating");
  },
);

test("the log of a node that is replaced stays short while the new one waits for a shard", async () => {
  const three = new ClusterThree("replaced");
  const { a, b, clock, world } = three;
  const logBytesMax = 256 * 1024;
  world.raft = { ...world.raft, logBytesMax };
  await three.start();
  const { store, log } = nodeOf(a);
  await clock.complete(store.operator.createDatabase({ name: "m", shards: 1, topics: ["m"] }));
  await three.append(b, "t", "first");
  const slow = store.logShards.at(-1)!;
  const holds = three.machines.map((each) =>
    vi.spyOn(nodeOf(each).host.group(slow)!, "changeMembership").mockResolvedValue(),
  );
  const d = new ClusterMachine("d", world);
  await clock.complete(d.join(() => a.node));
  three.machines.push(d);
  await three.start();
  const port = portOf(b, clock);
  await clock.complete(port.steer("evacuate", 1));
  await clock.advance(10_000);
  for (let at = 0; at < 100; at++) {
    await three.append(b, "m", String(at).padEnd(32 * 1024));
    await clock.advance(100);
  }
  expect(log.pinnedBy()?.bytes ?? 0).toBeLessThan(4 * logBytesMax);
  expect(port.moves!.get("move-2").report).toMatchObject({ left: [slow] });
  for (const hold of holds) hold.mockRestore();
  await three.until(() => nodeOf(b).roster.roster.sites.get(1)?.state === "left");
});

/** Node 3 has left by an evacuation, and still runs. */
async function evacuated(seed: string) {
  const { three, steer } = await started(seed);
  await steer("evacuate", 3);
  await three.until(() => nodeOf(three.a).roster.roster.sites.get(3)?.state === "left");
  return three;
}

test("a node that has left unawares sends an operator to the others, not to a recovery", async () => {
  const { c, clock } = await evacuated("unawares");
  const port = portOf(c, clock);
  expect(await clock.complete(port.steer("stay", 3)).catch(port.explain)).toMatchObject({
    code: "CLUSTER_ROSTER_UNREACHED",
    message: expect.stringContaining("may have left: ask another node"),
  });
});

test("a first member that has left joins again with an empty directory and its seeds", async () => {
  const three = await evacuated("same seeds");
  const { a, b, c, clock, world } = three;
  await three.append(a, "t", "before");
  c.end("kill");
  const again = new ClusterMachine("c", world);
  await clock.complete(again.join(() => a.node));
  three.machines = [a, b, again];
  await three.start();
  expect(await three.values(again)).toEqual(["before"]);
  // As the directory of another member it is still refused.
  again.end("kill");
  again.configured.name = "b";
  await expect(three.start()).rejects.toMatchObject({ code: "RAFT_IDENTITY_FOREIGN" });
});
