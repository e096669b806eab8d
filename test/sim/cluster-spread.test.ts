// Shards of messages on three of five nodes, step by step (docs/decisions/105-placement.md), and moves
// as tasks (docs/decisions/106-moves.md).

import { expect, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { movesPort } from "../../src/node/cluster/move-tasks.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { nodeOf, portOf } from "../support/cluster-three.ts";
import { SpreadFive } from "../support/spread-five.ts";
import { appendRequest, Reader } from "../support/store-calls.ts";

async function spread(seed: string) {
  const five = await (await new SpreadFive(seed).start()).spread();
  const [leader, second] = five.holders() as [ClusterMachine, ClusterMachine];
  const [far, other] = five.strangers() as [ClusterMachine, ClusterMachine];
  return { five, leader, second, far, other };
}

async function readAll(five: SpreadFive, machine: ClusterMachine): Promise<Reader> {
  const { store } = nodeOf(machine);
  await five.complete(Promise.all(store.logShards.map((shard) => store.barrier(shard))));
  const reader = new Reader(store, ["#"], new Map());
  await five.until(() => reader.subscriber.atTail);
  return reader;
}

/** Of its shards of messages, in all stores. */
function storedBytes({ kv }: ClusterMachine): number {
  const rows = kv.paths.filter((path) => path.includes("/messages/")).flatMap((at) => kv.peek(at));
  return rows.reduce((sum, [, value]) => sum + value.length, 0);
}

async function fill(five: SpreadFive, count: number): Promise<void> {
  for (let at = 0; at < count; at++) await five.append(five.machines[0]!, `${at}`.padEnd(8_000));
  await five.complete(Promise.all(five.open.map(({ store }) => store.rotate())));
}

test("a replica that is moved away gives its room back, and its node reads all it had", async () => {
  const five = await new SpreadFive("room").start();
  await fill(five, 40);
  await five.until(() => five.machines.every((each) => storedBytes(each) > 320_000));
  await five.spread();
  expect(five.holders().map((each) => storedBytes(each) > 320_000)).toEqual([true, true, true]);
  expect(five.strangers().map((each) => storedBytes(each) < 1_000)).toEqual([true, true]);
  const [far] = five.strangers() as [ClusterMachine];
  far.end("power");
  await five.start();
  const { store, log } = nodeOf(far);
  const { refs, values } = await readAll(five, far);
  expect(values.map(Number)).toEqual([...Array(40).keys()]);
  const [body] = await five.complete(store.fetch([refs[7]!]));
  expect(Number(body?.frame.toString())).toBe(7);
  expect(log.range(five.shard)).toBeUndefined();
  expect(store.operator.shards("messages")).toMatchObject([{ isElsewhere: true, ttvs: 0 }]);
});

test("a reader whose filters fit no question gets its backlog at a node without a replica", async () => {
  const { five, leader, far } = await spread("many filters");
  const topics = ["t/1", "u/1", "$own/1", "$own/2"];
  for (const topic of topics) await five.append(leader, topic, { topic });
  const { store } = nodeOf(far);
  await five.complete(Promise.resolve(store.barrier(five.shard)));
  const long = Array.from({ length: 1_100 }, (_, at) => `t/${at}`.padEnd(16_000, "x"));
  const reader = new Reader(store, [...long, "t/+", "$own/2"], new Map());
  await five.clock.advance(1_000);
  expect(reader.values).toEqual(["t/1", "$own/2"]);
});

test("a message crosses to a node once, however many read it there", async () => {
  const { five, leader, far } = await spread("one copy");
  const readers = [await readAll(five, far)];
  const { store, logs } = nodeOf(far);
  for (let count = 0; count < 20; count++) readers.push(new Reader(store, ["t/+"], store.tail()));
  await five.clock.advance(3_000);
  const before = logs.counters.replicaBytesTaken;
  for (let count = 0; count < 10; count++) await five.append(leader, "x".repeat(10_000));
  await five.until(() => readers.every(({ received }) => received.length === 10));
  expect(logs.counters.replicaBytesTaken - before).toBeLessThan(105_000);
});

test("a run of a node without a replica is told its times, and crosses to readers there", async () => {
  const { five, far } = await spread("run");
  await five.append(far, "0");
  const reader = await readAll(five, far);
  await five.clock.advance(3_000);
  const { topic } = reader.received[0]!;
  const frames = { bytes: Buffer.from("123"), starts: [0, 1, 2, 3] };
  const run = { publisher: "p", form: "raw", qos: 1, topics: [topic, topic, topic] } as const;
  const done = vi.fn();
  nodeOf(far).store.appendRun({ ...run, ...frames }, done);
  await five.until(() => done.mock.calls.length > 0);
  expect(reader.values).toEqual(["0", "1", "2", "3"]);
  const { timeUs } = reader.received[1]!;
  expect(done.mock.calls).toEqual([[undefined, { from: 0, count: 3, timeUs }]]);
});

test("a reader goes on at another replica, without a gap or a duplicate, when its own dies", async () => {
  const { five, leader, second, far } = await spread("fail-over");
  const reader = await readAll(five, far);
  await five.append(far, "1");
  const heal = five.world.network.silence(leader.name, far.name);
  await five.append(second, "2");
  leader.end("power");
  heal();
  await five.append(second, "3");
  await five.append(far, "4");
  await five.until(() => reader.subscriber.atTail);
  expect(reader.values).toEqual(["1", "2", "3", "4"]);
});

test("a note holds the largest message with its names, and one that no frame holds is logged", async () => {
  const { five, leader, far } = await spread("large");
  const tell = (sizeBytes: number) =>
    nodeOf(leader).host.tell(five.shard, nodeOf(far).node, Buffer.alloc(sizeBytes));
  expect([tell(2 ** 23 + 2 ** 18), tell(2 ** 24)]).toEqual([true, false]);
  expect(leader.events.filter(({ event }) => event === "raft.note_too_large").length).toBe(1);
});

test("a reader that declines a followed message and is woken in the same step gets it", async () => {
  const { five, leader, far } = await spread("woken");
  const [slow, waker] = [await readAll(five, far), await readAll(five, far)];
  await five.clock.advance(3_000);
  slow.room = 0;
  waker.onOffer = () => {
    slow.room = 10;
    slow.subscriber.wake();
  };
  await five.append(leader, "1");
  await five.clock.advance(500);
  expect([waker.values, slow.values]).toEqual([["1"], ["1"]]);
});

test("a node that has turned to a follower goes back to the leader, so a lagging one holds up no ack", async () => {
  const { five, leader, far } = await spread("back");
  const [placed] = nodeOf(leader).store.placedLogs;
  const refusing = vi.spyOn(placed!, "answer").mockResolvedValue(undefined as never);
  await five.clock.advance(3_000);
  refusing.mockRestore();
  await five.clock.advance(8_000);
  const followers = five.holders().slice(1);
  const asked = followers.map((each) => vi.spyOn(nodeOf(each).store.placedLogs[0]!, "answer"));
  await five.append(far, "1");
  expect(asked.flatMap(({ mock }) => mock.calls)).toEqual([]);
});

test("evidence and results of writers count at nodes without a replica", async () => {
  const { five, far, other } = await spread("repeats");
  const evidence = { incarnation: 5, ownerEpoch: 5, packetId: 9 };
  const [{ store }, { store: later }] = [nodeOf(far), nodeOf(other)];
  await five.complete(store.evidence.open("p", evidence));
  await five.append(far, "once", { evidence });
  const claim = { incarnation: 5, ownerEpoch: 6 };
  await five.complete(later.evidence.open("p", claim));
  expect(later.evidence.list("p", claim)).toEqual([9]);
  const writer = { name: "w", epoch: await five.complete(store.openWriter("w", "p")), sequence: 1 };
  const first = await five.append(far, "stamped", { writer });
  expect(await five.append(other, "stamped", { writer })).toEqual(first);
  expect((await readAll(five, far)).values).toEqual(["once", "stamped"]);
});

test("a reader without a replica is told once of what was dropped, and holds count there", async () => {
  const { five, leader, far } = await spread("dropped");
  const { operator } = nodeOf(far).store;
  for (const value of ["1", "2"]) await five.append(leader, value);
  await five.complete(operator.rotate());
  await five.append(leader, "3");
  expect(await five.complete(operator.hold("kept"))).toMatchObject({ name: "kept" });
  expect(await five.complete(operator.dropUntil(Number.MAX_SAFE_INTEGER))).toBe(0);
  await five.complete(operator.releaseHold("kept"));
  expect(await five.complete(operator.dropUntil(Number.MAX_SAFE_INTEGER))).toBe(1);
  const { values, missedReports } = await readAll(five, far);
  expect(values).toEqual(["3"]);
  expect(missedReports).toMatchObject([{ count: 2, reason: "expired" }]);
});

test("a database that is made later is spread, and a hold stops its drop at a node without it", async () => {
  const { five, leader } = await spread("later");
  const { operator } = nodeOf(leader).store;
  const made = { name: "m", shards: 1, topics: ["t/#"] };
  const [shard] = (await five.complete(operator.createDatabase(made))).shards as [number];
  await five.append(leader, "routed");
  await five.until(() => five.holders(shard).length === 3);
  await five.settle();
  const [far] = five.strangers(shard) as [ClusterMachine];
  expect((await readAll(five, far)).values).toEqual(["routed"]);
  await five.complete(operator.hold("kept", { database: "m" }));
  const drop = () => five.complete(nodeOf(far).store.operator.dropDatabase("m"));
  await expect(drop()).rejects.toMatchObject({ code: "STORE_DATABASE_NEEDED" });
  await five.complete(operator.releaseHold("kept", "m"));
  await drop();
  await five.until(() => five.open.every(({ board }) => board.viewOf(shard) === undefined));
});

test.each([1, 2, 3, 4, 5, 6])(
  "a power cut at write %i of a clearing leaves a node that goes on",
  async (at) => {
    const five = await new SpreadFive(`cut ${at}`).start();
    await fill(five, 3);
    await five.order({ kind: "spread", count: 3, isSpread: true });
    await five.until(() => five.strangers().length === 2);
    const [far] = five.strangers() as [ClusterMachine];
    const { host } = nodeOf(far);
    far.disk.inject({ on: "fdatasync", delayMs: 10, times: 1_000 });
    await five.clock.runUntil(() => host.group(five.shard) === undefined);
    await five.clock.advance(10 * at + 5);
    far.end("power");
    await five.start();
    await five.settle();
    await five.order({ kind: "spread", count: 3, isSpread: false });
    await five.settle();
    const hash = ({ store }: typeof five.any) =>
      five.complete(store.operator.logicalHash(five.shard));
    expect((await readAll(five, far)).values.length).toBe(3);
    expect(await hash(nodeOf(far))).toBe(await hash(nodeOf(five.holders()[0]!)));
  },
);

test("a replica that returns gets its vote only when its repair has ended", async () => {
  const { five, leader, far } = await spread("returns");
  const { host, node } = nodeOf(far);
  const stuck = vi.spyOn(host.group(five.shard)!, "snapshotAt").mockReturnValue(false);
  await five.order({ kind: "spread", count: 3, isSpread: false });
  await five.clock.advance(10_000);
  const members = () => nodeOf(leader).board.viewOf(five.shard)?.configuration;
  expect(members()?.learners).toEqual([node]);
  stuck.mockRestore();
  await five.settle();
  expect(members()?.voters.length).toBe(5);
});

test("a reader that was behind reaches the tail while messages keep coming", async () => {
  const { five, leader, far } = await spread("hand-over");
  await five.append(leader, "old");
  await five.clock.advance(11_000);
  const { store } = nodeOf(far);
  const reader = new Reader(store, ["#"], new Map(), { room: 0 });
  five.world.delayMs.fill(20);
  for (let count = 0; count < 300; count++) {
    nodeOf(leader).store.append(appendRequest("t/1", `${count}`), () => undefined);
    if (count === 100) reader.room = 1_000;
    if (count === 100) reader.subscriber.wake();
    await five.clock.advance(5);
  }
  expect(store.counters.realtimeTtvs).toBeGreaterThan(100);
  await five.until(() => reader.values.length === 301);
});

test("retention by bytes counts the shards at other nodes, and what their leaders have dropped", async () => {
  const five = await (await new SpreadFive("bytes", 4).start()).spread();
  const { store } = five.any;
  const publishers = Array.from({ length: 40 }, (_, at) => `p${at}`);
  for (const shard of store.logShards) {
    const publisher = publishers.find((each) => store.shardOf("t/1", each) === shard)!;
    await five.append(five.machines[0]!, "x".repeat(10_000), { publisher });
  }
  await five.complete(store.rotate());
  const holdsAll = ({ store }: typeof five.any) => store.placedLogs.every((log) => !log.summary);
  expect(five.open.filter(holdsAll)).toEqual([]);
  await five.clock.advance(6_000);
  // From here on nobody is told sizes unasked. They ask in turn: at one moment each would drop.
  for (const { node, store } of five.open) {
    for (const placed of store.placedLogs) {
      const refresh = placed.refresh.bind(placed);
      vi.spyOn(placed, "tick").mockReturnValue();
      vi.spyOn(placed, "refresh").mockImplementation(() =>
        sleep(five.clock, 200 * node).then(refresh),
      );
    }
  }
  await five.complete(store.operator.alterDatabase("messages", { retention: { bytes: 35_000 } }));
  await five.until(() => five.open.some(({ store }) => store.counters.generationsExpired > 0));
  await five.clock.advance(6_000);
  expect(five.open.reduce((sum, { store }) => sum + store.counters.generationsExpired, 0)).toBe(1);
});

test("messages are refused at all nodes when two are full, which may be most of a shard", async () => {
  const { five, leader, second, far } = await spread("full");
  const shortage = { space: "low", freeBytes: 1, full: [] } as const;
  for (const each of [leader, second]) {
    vi.spyOn(nodeOf(each).store.room, "shortage", "get").mockReturnValue(shortage);
  }
  await five.clock.advance(1_000);
  await expect(five.append(far, "no")).rejects.toMatchObject({ code: "STORE_VOLUME_LOW" });
});

test("a shard follows the zones of its sites, and leaders are even over those that hold any", async () => {
  const five = await (await new SpreadFive("zones", 5).start()).spread();
  for (const { node, address } of five.any.roster.roster.sites.values()) {
    if (node > 3) await five.order({ kind: "moved", node, address, zone: `rack ${node}` });
  }
  await five.settle();
  const { board, store } = five.any;
  const voters = store.logShards.map((shard) => board.viewOf(shard)?.configuration.voters);
  expect(voters).toEqual(Array(5).fill([expect.any(Number), 4, 5]));
  const leads = (node: number) => board.views().filter(({ leader }) => leader === node).length;
  await five.until(() => [1, 2, 3, 4, 5].every((node) => leads(node) === 1 || leads(node) === 2));
});

// ---------------------------------------------------------------- moves

/** An evacuation that is paused before it has placed anything. */
async function pausedEvacuation(seed: string, count = 0) {
  const { five, leader, second, far } = await spread(seed);
  if (count > 0) await fill(five, count);
  const moves = (at = far) => movesPort(nodeOf(at), five.clock);
  const { node } = nodeOf(second);
  const { roster } = nodeOf(far);
  const pause = { kind: "steer", move: 2, verb: "pause", value: 0 } as const;
  await five.complete(
    Promise.all([roster.change({ kind: "evacuate", node }), roster.change(pause)]),
  );
  await five.clock.advance(5_000);
  const voters = () => nodeOf(leader).board.viewOf(five.shard)?.configuration.voters;
  return { five, moves, node, voters, leader };
}

test("a move that is paused begins no replica, outlives all processes, and goes on when it is resumed", async () => {
  const { five, moves, node, voters, leader } = await pausedEvacuation("paused");
  for (const machine of five.machines) machine.end("power");
  await five.start();
  await five.clock.advance(5_000);
  expect(voters()).toContain(node);
  const options = { cause: "evacuate", node };
  const task = { id: "move-2", kind: "move", state: "paused", options, done: 0, total: 4 };
  expect(moves().list()).toMatchObject([task, { id: "move-1", state: "done" }]);
  await five.complete(moves(leader).steer("move-2", "resume"));
  await five.until(() => moves().get("move-2").state === "done");
  expect(voters()).not.toContain(node);
  expect(moves().get("move-2")).toMatchObject({ done: 4, total: 4 });
});

test("an evacuation that is cancelled is taken back: the node stays, with its shards", async () => {
  const { five, moves, node, voters } = await pausedEvacuation("cancelled");
  expect(await five.complete(moves().steer("move-2", "cancel"))).toMatchObject({
    state: "cancelled",
  });
  await five.until(() => moves().list()[0]?.state === "done");
  expect(five.any.roster.roster.sites.get(node)?.state).toBe("active");
  expect(voters()).toContain(node);
});

test("a move that is throttled copies no faster", async () => {
  const { five, moves } = await pausedEvacuation("throttled", 80);
  await five.complete(moves().steer("move-2", "throttle", 65_536));
  await five.complete(moves().steer("move-2", "resume"));
  await five.clock.advance(7_000);
  expect(moves().get("move-2").phase).toMatch(/^evacuate of node \d: node \d gets shard 3$/);
  await five.until(() => moves().get("move-2").state === "done");
});

test("the same move without a throttle is done by then", async () => {
  const { five, moves } = await pausedEvacuation("throttled", 80);
  await five.complete(moves().steer("move-2", "resume"));
  await five.clock.advance(7_000);
  expect(moves().get("move-2").state).toBe("done");
});

// ---------------------------------------------------------------- a majority is lost

function lose(five: SpreadFive, lost: readonly ClusterMachine[]): number[] {
  return lost.map((machine) => {
    const { node } = nodeOf(machine);
    machine.end("power");
    five.machines.splice(five.machines.indexOf(machine), 1);
    return node;
  });
}

test("a shard that has lost two of its three replicas for good goes on with the third", async () => {
  const { five, far } = await spread("shard lost");
  const { shard } = five;
  await five.append(far, "before");
  const reader = await readAll(five, far);
  await five.clock.advance(1_000);
  const [last, ...lost] = five.holders() as [ClusterMachine, ClusterMachine];
  const nodes = lose(five, lost);
  expect(await five.recover(last, [shard])).toMatch(/^recover shards 3 of sim from node/);
  await five.start();
  for (const node of nodes) await five.complete(portOf(far, five.clock).steer("forget", node));
  await five.settle();
  await five.append(far, "after");
  expect(reader.values).toEqual(["before", "after"]);
  expect(five.any.board.viewOf(shard)?.configuration.voters.length).toBe(3);
});

test("while a shard awaits its recovery the lost are forgotten, and its last replica is not", async () => {
  const { five, far } = await spread("awaits");
  const [last, ...lost] = five.holders() as [ClusterMachine, ClusterMachine];
  const [node] = lose(five, lost) as [number];
  await five.clock.advance(3_000);
  const port = portOf(far, five.clock);
  await five.complete(port.setReplicas(1, "everywhere"));
  await five.complete(port.steer("forget", node));
  await five.until(() => five.any.board.viewOf(1)?.configuration.voters.length === 4);
  for (const verb of ["forget", "evacuate"] as const) {
    await expect(five.complete(port.steer(verb, nodeOf(last).node))).rejects.toThrow(/majority/);
  }
});

test("a node that has followed a tail which a recovery lost reads the rest before anybody writes", async () => {
  const { five, far } = await spread("tail lost");
  const { shard } = five;
  await five.append(far, "kept");
  await five.clock.advance(1_000);
  const [leader, second, last] = five.holders() as [ClusterMachine, ClusterMachine, ClusterMachine];
  last.end("kill");
  await five.append(far, "lost");
  lose(five, [leader, second]);
  await five.recover(last, [shard]);
  await five.start();
  await five.clock.advance(12_000);
  const reader = new Reader(nodeOf(far).store, ["#"], new Map());
  await five.until(() => reader.subscriber.atTail);
  expect(reader.values).toEqual(["kept"]);
});

/** A replica was recovered by mistake, and runs beside the three voters of its shard. */
async function disputed(seed: string) {
  const five = await new SpreadFive(seed).start();
  await five.order({ kind: "spread", count: 3, isSpread: true });
  await five.until(() => five.strangers().length === 2);
  const [stale, far] = five.strangers() as [ClusterMachine, ClusterMachine];
  stale.end("kill");
  await five.settle();
  await five.append(far, "acked");
  await five.recover(stale, [five.shard]);
  await five.start();
  await five.clock.advance(12_000);
  return { five, stale, far };
}

test("the recovery of a stale replica clears none of a shard that has a leader", async () => {
  const { five, far } = await disputed("stale");
  const { shard } = five;
  expect(five.holders().map((each) => nodeOf(each).host.group(shard)?.epoch)).toEqual([1, 1, 1]);
  expect((await readAll(five, far)).values).toEqual(["acked"]);
  const events = five.machines.flatMap((each) => each.events.map(({ event }) => event));
  expect(events).toContain("cluster.recovery_disputed");
});

test("nor does it clear a voter that was cut off, and hears of it before its leader", async () => {
  const { five, stale } = await disputed("stale");
  const { shard, clock, world } = five;
  const groupAt = (machine: ClusterMachine) => nodeOf(machine).host.group(shard);
  const voter = five.holders().find((each) => groupAt(each)?.role === "follower")!;
  const cutOff = ({ name }: ClusterMachine) => world.network.silence(name, voter.name);
  const healStale = cutOff(stale);
  const heals = five.machines.filter((each) => each !== stale && each !== voter).map(cutOff);
  await clock.advance(15_000);
  healStale();
  await five.until(() => nodeOf(voter).board.wordOf(shard)?.epoch === 2);
  await clock.advance(500);
  for (const heal of heals) heal();
  await clock.advance(10_000);
  expect([groupAt(voter)?.epoch, nodeOf(voter).board.viewOf(shard)?.epoch]).toEqual([1, 1]);
});

test("a survivor without a shard goes on alone only on words that say it begins empty", async () => {
  const { five, far } = await spread("all lost");
  await five.append(far, "lost");
  lose(
    five,
    five.machines.filter((each) => each !== far),
  );
  expect(await five.recover(far)).toMatch(/ as epoch 2, shards 3 empty$/);
  await five.start();
  await five.append(far, "anew");
  expect((await readAll(five, far)).values).toEqual(["anew"]);
});
