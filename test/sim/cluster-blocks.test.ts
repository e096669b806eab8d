// What is damaged in the stores of one replica and whole at another (docs/decisions/109-damaged-blocks.md).

import { expect, test, vi } from "vitest";
import type { RaftLog } from "../../src/cluster/raft-log.ts";
import { RaftLogs } from "../../src/cluster/raft-logs.ts";
import { defaultCopySettings } from "../../src/cluster/remote-copy.ts";
import { StoreReader } from "../../src/contracts/store-reader.ts";
import { kvErrors } from "../../src/kv/index.ts";
import type { CopySource } from "../../src/store/index.ts";
import { SlabStores } from "../../src/store/slab/slab-stores.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const values = ["1", "2", "3", "4", "5", "6"];

/** One publisher's six messages. Each node ends its blocks elsewhere; c has two in memory. */
async function filled(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  const { a, b, c, clock } = three;
  await three.start();
  const ends = [[b], [], [a, c], [b, c], [], [a, b]];
  for (const [at, value] of values.entries()) {
    await three.append(a, "t", value, "one");
    await clock.advance(500);
    for (const each of ends[at] ?? []) await clock.complete(nodeOf(each).store.checkpoint());
  }
  return three;
}

const blocksOf = ({ kv }: ClusterMachine): string[] =>
  kv.paths.filter((path) => path.endsWith("/blocks") && kv.peek(path).length > 0);

/** Of all its blocks; returns how many. */
function rot(machine: ClusterMachine): number {
  for (const path of blocksOf(machine)) {
    for (const [key] of machine.kv.peek(path)) machine.kv.flipBit(path, key, 200);
  }
  return blocksOf(machine).flatMap((path) => machine.kv.peek(path)).length;
}

function supplyOf(machine: ClusterMachine): CopySource {
  const shard = Number(/\/s(\d+)\//.exec(blocksOf(machine)[0] ?? "")?.[1]);
  return (nodeOf(machine).host.group(shard)!.machine as RaftLog).supply!;
}

const told = ({ events }: ClusterMachine, name: string): number =>
  events.filter(({ event }) => event === name).length;

test.each(["b", "c"] as const)(
  "damaged blocks come from %s, however its own are cut",
  async (name) => {
    const three = await filled(`blocks ${name}`);
    three[name === "b" ? "c" : "b"].end("kill");
    await three.clock.advance(5_000);
    const count = rot(three.a);
    expect(await three.values(three.a)).toEqual(values);
    expect(told(three.a, "store.block_fetched")).toBe(count);
  },
);

test("what was fetched is whole here from then on", async () => {
  const three = await filled("mended");
  rot(three.a);
  await three.values(three.a);
  await three.clock.complete(nodeOf(three.c).store.checkpoint());
  for (const other of [three.b, three.c]) rot(other);
  expect(await three.values(three.b)).toEqual(values);
});

/** Node a is down, and these stores of its one slab with messages, sealed or not, have lost all rows. */
async function withLostStores(names: readonly string[], state: "current" | "sealed") {
  const three = await filled(`lost ${names} ${state}`);
  const { a, clock } = three;
  if (state === "sealed") {
    await clock.complete(nodeOf(a).store.rotate());
    await clock.advance(500);
    await clock.complete(nodeOf(a).store.checkpoint());
  }
  const [path = ""] = blocksOf(a);
  a.end("power");
  for (const name of names) a.kv.damage(path.replace(/blocks$/, name));
  return three;
}

test.each([
  ["blocks", "current"],
  ["blocks", "sealed"],
  ["index", "sealed"],
] as const)("a replica that has lost the %s of a %s slab misses nothing", async (name, state) => {
  const three = await withLostStores([name], state);
  await three.start();
  await three.append(three.a, "u/v", "7", "one");
  for (const each of three.machines) expect(await three.values(each)).toEqual([...values, "7"]);
});

async function expectRefused({ a, clock }: ClusterThree): Promise<void> {
  for (let tries = 0; tries < 3; tries++) {
    a.start();
    await clock.advance(3_000);
    expect(a.failure).toMatchObject({ code: "STORE_REPLICA_DAMAGED" });
    a.end("kill");
  }
}

test("a replica that has lost the topics of its current slab starts only as the one voter", async () => {
  const three = await withLostStores(["index"], "current");
  await expectRefused(three);
  for (const each of [three.b, three.c]) each.end("power");
  three.machines = [three.a];
  await three.recover(three.a);
  await three.start();
  expect(await three.values(three.a)).toEqual(values);
});

test("a replica ends for good before a reader misses what it has lost of a sealed slab", async () => {
  const three = await withLostStores(["blocks", "index"], "sealed");
  const { a, clock } = three;
  await three.start();
  const reader = new StoreReader(nodeOf(a).store, ["#"]);
  await clock.advance(1_000);
  expect(a.failure).toMatchObject({ code: "STORE_REPLICA_DAMAGED" });
  expect([reader.received, told(a, "store.slab_mended")]).toEqual([[], 0]);
  a.end("kill");
  await expectRefused(three);
});

test("a gap from the time when it was the one voter does not end a replica that is mended later", async () => {
  const three = await withLostStores(["blocks", "index"], "sealed");
  const { a, b } = three;
  const hasOthers = vi.spyOn(RaftLogs.prototype, "hasOthers", "get").mockReturnValue(false);
  await three.start();
  expect(await three.values(a)).toEqual([]);
  hasOthers.mockRestore();
  a.end("power");
  a.kv.damage(blocksOf(b)[0]!);
  await three.start();
  await three.append(a, "t", "7", "one");
  expect(await three.values(a)).toEqual(["7"]);
  expect([a.failure, told(a, "store.slab_mended")]).toEqual([undefined, 2]);
});

test("readers wait while the only replica that may have a block is away", async () => {
  const three = await filled("awaited");
  const { a, b, c, clock } = three;
  c.end("kill");
  for (const each of [a, b]) rot(each);
  const readers = [a, b].map((each) => new StoreReader(nodeOf(each).store, ["#"]));
  await clock.advance(40_000);
  expect(readers.map(({ received }) => received)).toEqual([[], []]);
  await three.start();
  await clock.complete(Promise.all(readers.map((reader) => reader.atTail())), 60_000);
  for (const { received } of readers) expect(received.map(({ value }) => value)).toEqual(values);
});

test("a block that is damaged everywhere is lost, and readers go on", async () => {
  const three = await filled("everywhere");
  await three.clock.complete(nodeOf(three.c).store.checkpoint());
  const [count] = three.machines.map(rot);
  await three.append(three.a, "t", "7", "one");
  expect(await three.values(three.a)).toEqual(["7"]);
  expect(told(three.a, "store.block_lost")).toBe(count);
});

test("a page for a copy does not pass rot on", async () => {
  const three = await filled("pages");
  const { a, clock } = three;
  const [path = ""] = blocksOf(a);
  const whole = a.kv.peek(path).map(([, value]) => Buffer.from(value));
  rot(a);
  const { rows } = await clock.complete(
    supplyOf(a).slab({ number: 1, pack: 0 }, "blocks", undefined),
  );
  expect(rows.map(([, value]) => Buffer.from(value))).toEqual(whole);
});

/** Node a is down, and the map of its shard `meta`, which has the databases, has lost its rows. */
async function withLostMap(seed: string): Promise<{ three: ClusterThree; dir: string }> {
  const three = await filled(seed);
  const { a } = three;
  const path = a.kv.paths.find((each) => each.endsWith("/map") && a.kv.peek(each).length > 0) ?? "";
  a.end("power");
  a.kv.damage(path);
  return { three, dir: path.replace(/\/map$/, "") };
}

test("a replica mends a damaged map from the copy of its rows", async () => {
  const { three, dir } = await withLostMap("map");
  await three.start();
  const [own, other] = [three.a, three.b].map(({ kv }) => kv.peek(`${dir}/map`));
  expect(own).toEqual(other);
  expect(await three.values(three.a)).toEqual(values);
});

test("a replica whose map is lost with its copy does not start, however often it is tried", async () => {
  const { three, dir } = await withLostMap("map and copy");
  const { a, clock } = three;
  await clock.complete(a.disk.remove(`${dir}/map.copy`));
  await expectRefused(three);
});

test("a store whose table cannot be read is mended at its next opening", async () => {
  const three = await filled("table");
  const { a } = three;
  const [path = ""] = blocksOf(a);
  const fault = kvErrors.corrupt({ path, reason: "a table is damaged" });
  const reading = vi.spyOn(SlabStores.prototype, "readBlock").mockRejectedValueOnce(fault);
  expect(await three.values(a)).toEqual(values);
  reading.mockRestore();
  await three.clock.advance(100);
  a.end("kill");
  await three.start();
  expect(told(a, "store.kv_mended")).toBe(1);
});

test("a node that is behind gets its pages although a block of the giver is awaited", async () => {
  const three = await filled("awaited page");
  const { a, b, c, clock } = three;
  for (const each of [b, c]) each.end("kill");
  rot(a);
  const page = supplyOf(a).slab({ number: 1, pack: 0 }, "blocks", undefined);
  await clock.complete(page, defaultCopySettings.patienceMs / 2);
  await clock.complete(supplyOf(a).hash(1), 60_000);
});

test("a replica whose shard store has lost rows does not start, until it is the only voter", async () => {
  const three = await filled("shard store");
  const { a, b, c } = three;
  const path = blocksOf(a)[0]!.replace(/g\d+\/blocks$/, "store");
  a.end("power");
  a.kv.damage(path);
  await expectRefused(three);
  expect(a.kv.paths.filter((each) => each.includes("quarantine"))).toHaveLength(1);
  for (const each of [b, c]) each.end("power");
  three.machines = [a];
  await three.recover(a);
  await three.start();
  expect(await three.values(a)).toEqual(values);
});
