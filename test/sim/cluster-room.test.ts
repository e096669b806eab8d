// Nodes of a simulated cluster run short of quota or volume (docs/decisions/101-room-of-a-majority.md).

import { expect, test, vi } from "vitest";
import { BlockRoom } from "../../src/store/block-room.ts";
import { groupSettingsDefault } from "../../src/store/group.ts";
import type { OnFull } from "../../src/store/operator-api.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

/** With a quota that its log alone is over. */
async function startFull(three: ClusterThree, machine: ClusterMachine, onFull: OnFull = "refuse") {
  machine.end("kill");
  machine.store = { groups: [{ ...groupSettingsDefault, quotaBytes: 1_000, onFull }] };
  machine.start();
  await three.until(() => machine.node?.store.refusal !== undefined);
  if (onFull === "refuse") await three.clock.advance(2_000);
}

test("what no majority has room for is refused at a node that has, until there is room", async () => {
  const three = new ClusterThree("majority");
  const { a, b, c, clock } = three;
  await three.start();
  const { store } = nodeOf(a);
  const map = store.state("owner");
  const put = () => clock.complete(map.transact(async (tx) => tx.put("row", Buffer.of(1))));
  await startFull(three, b);
  await put();
  await startFull(three, c);
  const full = "group default at node 2 has used its quota of 1000 bytes";
  await expect(three.append(a, "t", "refused")).rejects.toThrow(full);
  await expect(put()).rejects.toThrow(full);
  expect(store.growthRefusal?.message).toBe(full);
  await clock.complete(map.transact(async (tx) => tx.delete("row")));

  const writable = vi.fn();
  store.onceWritable(writable);
  c.end("kill");
  c.store = {};
  await three.start();
  await clock.advance(3_000);
  expect(writable).toHaveBeenCalledOnce();
  await put();
  expect(await three.values(a)).toEqual([]);

  await startFull(three, c, "drop_oldest");
  expect(nodeOf(c).store.room.shortage).toBeUndefined();
});

test("volumes that run low at a majority stop messages, and no puts", async () => {
  const three = new ClusterThree("volumes");
  const { a, b, c, clock } = three;
  const critical = { usedShare: 1, freeBytes: 0 };
  const watermarks = { low: { usedShare: 0, freeBytes: 2 ** 26 }, critical };
  for (const each of three.machines) each.store = { watermarks };
  await three.start();
  for (const { disk } of [b, c]) disk.setCapacity(2 ** 26);
  await clock.advance(2_000);
  for (const each of [a, b]) {
    await expect(three.append(each, "t", "no")).rejects.toMatchObject({ code: "STORE_VOLUME_LOW" });
  }
  await clock.complete(nodeOf(a).store.meta.transact(async (tx) => tx.put("row", Buffer.of(1))));
  c.disk.setCapacity(2 ** 30);
  await clock.advance(5_000);
  await three.append(a, "t", "taken");
  expect(await three.values(b)).toEqual(["taken"]);
});

test("a leader that alone is full holds back nothing that other nodes send it", async () => {
  const three = new ClusterThree("full leader");
  const { a, b, machines } = three;
  await three.start();
  await startFull(three, b);
  const shard = nodeOf(a).store.shardOf("t", "taken");
  for (const each of machines) nodeOf(each).controller.close();
  await three.clock.advance(1_000);
  const groups = machines.map((each) => nodeOf(each).host.group(shard));
  groups.find((group) => group?.role === "leader" && group.node !== 2)?.transfer(2);
  await three.until(() => groups.every((group) => group?.leader === 2));
  await three.append(a, "t", "taken");
  await expect(three.append(b, "t", "own")).rejects.toMatchObject({ code: "STORE_QUOTA_EXCEEDED" });
  expect(await three.values(b)).toEqual(["taken"]);
});

test("a change of members waits for room at a node whose volume is full, and then holds there", async () => {
  const three = new ClusterThree("members without room");
  const { a, b, clock } = three;
  await three.start();
  const times = Number.POSITIVE_INFINITY;
  const free = b.disk.inject({ on: "write", path: /members/, fails: "ENOSPC", times });
  const address = { host: "elsewhere", port: 7400 };
  const addressAt = (machine: ClusterMachine) =>
    nodeOf(machine).roster.roster.sites.get(3)?.address;
  nodeOf(a)
    .roster.change({ kind: "moved", node: 3, address, zone: "" })
    .catch(() => undefined); // b may lead
  await clock.advance(5_000);
  expect(addressAt(b)).not.toEqual(address);
  free();
  await clock.advance(1_000);
  expect([addressAt(b), b.failure]).toEqual([address, undefined]);
});

test("a leader of the roster that waits for room hands over, and orders go on", async () => {
  const three = new ClusterThree("leader without room");
  await three.start();
  const full = three.machines.find((each) => nodeOf(each).roster.group.role === "leader")!;
  const other = three.machines.find((each) => each !== full)!;
  const times = Number.POSITIVE_INFINITY;
  full.disk.inject({ on: "write", path: /members/, fails: "ENOSPC", times });
  const { node, roster } = nodeOf(other);
  for (const port of [7401, 7402]) {
    const address = { host: "elsewhere", port };
    await three.clock.complete(roster.change({ kind: "moved", node, address, zone: "" }));
  }
});

test("a node whose roster has failed ends", async () => {
  const three = new ClusterThree("roster fails");
  await three.start();
  nodeOf(three.b).roster.group.fail(new Error("broken"));
  expect(three.b.failure).toMatchObject({ code: "RAFT_GROUP_FAILED" });
});

test("a replica without room for the slab of a rotation waits, and leaves the shard to the others", async () => {
  const three = new ClusterThree("rotation");
  await three.start();
  const { a, c, clock } = three;
  await clock.advance(10_000);
  const groupsAt = (machine: ClusterMachine) =>
    nodeOf(a).store.logShards.map((shard) => nodeOf(machine).host.group(shard)!);
  const handOver = (from: ClusterMachine[], to: number): void => {
    for (const group of from.flatMap(groupsAt)) if (group.role === "leader") group.transfer(to);
  };
  handOver([c], 1);
  await clock.advance(100);
  const free = c.kv.inject({ on: "open", fails: "ENOSPC", times: Number.POSITIVE_INFINITY });
  await clock.complete(nodeOf(a).store.rotate());
  await clock.advance(1_000);
  expect(c.events.map(({ event }) => event)).toContain("store.replica_waits");
  handOver([a, three.b], 3);
  await clock.advance(3_000);
  const beganMs = clock.elapsedMs();
  for (let at = 0; at < 300; at++) {
    await three.append(a, "t", `${at}`, `p${at % 5}`);
    await clock.advance(200);
  }
  expect(clock.elapsedMs() - beganMs).toBeLessThan(70_000);
  free();
  await clock.advance(2_000);
  expect(await three.values(c)).toHaveLength(300);
});

test("a replica whose blocks wait for room keeps what is dropped until its checkpoint", async () => {
  const three = new ClusterThree("short");
  const { a, b, c, clock } = three;
  await three.start();
  const { store } = nodeOf(a);
  await three.append(a, "t", "old");
  await clock.complete(store.rotate());
  await clock.advance(1_000);
  const firsts = () =>
    [a, b, c].flatMap(({ kv }) => kv.paths.filter((path) => /g0+1\//.test(path)));
  const before = firsts();
  using short = vi.spyOn(BlockRoom.prototype, "isShort", "get").mockReturnValue(true);
  using alone = vi.spyOn(BlockRoom.prototype, "mayWriteAlone").mockReturnValue(false);
  for (let at = 0; at < 20; at++) await three.append(a, "t", "new", `p${at}`);
  const dropped = store.dropUntil(Number.MAX_SAFE_INTEGER);
  await clock.advance(2_000);
  expect(alone).toHaveBeenCalled();
  expect(firsts()).toEqual(before);
  short.mockRestore();
  await clock.complete(dropped);
  expect(firsts().length).toBeLessThan(before.length);
});
