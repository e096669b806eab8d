// A node that starts needs a writer at each shard, also where others have filled the table.
// A table that is over-full so is the same on all replicas, whatever way they came by it.

import { expect, test, vi } from "vitest";
import { ForwardQueue } from "../../src/cluster/core/forward-queue.ts";
import type { KeepSettings } from "../../src/cluster/index.ts";
import { WriterTable, writerIdleUsMax, writersMax } from "../../src/store/writers.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";
import { append, appendRequest } from "../support/store-calls.ts";

async function started(seed: string, keep?: KeepSettings): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  three.world.keep = keep;
  for (const each of three.machines) each.store = { shards: 1 };
  await three.start();
  return three;
}

async function restart(three: ClusterThree, machine: ClusterMachine): Promise<void> {
  machine.end("kill");
  machine.start();
  await three.until(() => machine.node !== undefined);
}

test("a node that starts writes to a shard whose writers are all taken by wills", async () => {
  const three = await started("wills");
  const { a, c, clock } = three;
  const open = (n: number) => nodeOf(a).store.openWriter(`will ${n}`, "p", "t");
  for (let from = 0; from < writersMax; from += 500) {
    await clock.complete(Promise.allSettled(Array.from({ length: 500 }, (_, n) => open(from + n))));
  }
  await restart(three, c);
  await three.append(c, "t", "behind the start", "p");
  await expect(clock.complete(open(writersMax))).rejects.toThrow();
});

test("a node writes to a map behind as many starts in a day as a table has writers", async () => {
  const three = await started("starts");
  const { c, clock } = three;
  const write = () => {
    const state = nodeOf(c).store.state("o");
    return clock.complete(state.transact(async (tx) => tx.put("k", Buffer.from("v"))));
  };
  using opens = vi.spyOn(WriterTable.prototype, "applyOpen");
  await write();
  await clock.advance(1_000);
  const [tables, epoch] = [new Set(opens.mock.contexts), opens.mock.calls[0]![1]];
  opens.mockRestore();
  expect(tables.size).toBe(3);
  for (const table of tables as Set<WriterTable>) {
    for (let n = 1; n < writersMax; n++) table.applyOpen(`node 3.${n}`, epoch);
  }
  await restart(three, c);
  await write();
});

/** More rows than a page of a copy has. */
const overfullCount = writersMax + 2_000;

/** Names of former starts, put past the log into the tables of the two nodes that run. */
async function overfill(three: ClusterThree, unopened: ClusterMachine): Promise<void> {
  using opens = vi.spyOn(WriterTable.prototype, "applyOpen");
  await writeBoth(three, unopened);
  await three.clock.advance(1_000);
  const [tables, epoch] = [new Set(opens.mock.contexts), opens.mock.calls[0]![1]];
  opens.mockRestore();
  expect(tables.size).toBe(4);
  for (const table of tables as Set<WriterTable>) {
    for (let n = 0; n < overfullCount; n++) table.applyOpen(`node 9.${n}`, epoch);
  }
}

async function writeBoth(three: ClusterThree, machine: ClusterMachine): Promise<void> {
  await three.append(machine, "t", "v", "p");
  const state = nodeOf(machine).store.state("o");
  await three.clock.complete(state.transact(async (tx) => tx.put("k", Buffer.from("v"))));
}

/** Of the log shard and of the map, at rest; they cover the writers. */
async function hashesAt({ clock }: ClusterThree, machine: ClusterMachine): Promise<string[]> {
  await clock.advance(1_000);
  const { store } = nodeOf(machine);
  const shards = [store.logShards[0]!, store.state("o").number];
  return clock.complete(Promise.all(shards.map((shard) => store.operator.logicalHash(shard))));
}

test("over-full tables are copied whole to who was away, and outlast a loss of power", async () => {
  const three = await started("over-full", { keepMs: 0, keepBytesMax: 0 });
  const { a, b, c, clock } = three;
  await writeBoth(three, c);
  await clock.advance(1_000);
  c.end("kill");
  await clock.advance(5_000);
  await overfill(three, a);
  for (let n = 0; n < 5; n++) {
    await writeBoth(three, a);
    await clock.advance(3_000);
  }
  const before = await hashesAt(three, a);
  await three.start();
  await clock.advance(10_000);
  const full = c.kv.paths.filter((path) => c.kv.peek(path).length > overfullCount);
  expect(full).toHaveLength(2);
  expect(await hashesAt(three, c)).toEqual(before);
  for (const each of [a, b, c]) each.end("power");
  await three.start();
  for (const each of [a, b, c]) expect(await hashesAt(three, each), each.name).toEqual(before);
  await writeBoth(three, c);
  expect(await hashesAt(three, c)).toEqual(await hashesAt(three, a));
  expect(await clock.complete(nodeOf(c).store.operator.verify())).toMatchObject({ findings: [] });
});

test("a node that has run for a day keeps its writer at a full table while another is opened", async () => {
  const three = await started("busy");
  const { a, b, c, clock } = three;
  await writeBoth(three, c);
  for (const each of [a, b, c]) each.clockAheadMs = writerIdleUsMax / 1_000 + 60_000;
  await clock.advance(20_000);
  await writeBoth(three, c);
  const open = (n: number) => nodeOf(c).store.openWriter(`will ${n}`, "p", "t");
  for (let from = 0; from < writersMax; from += 500) {
    await clock.complete(Promise.allSettled(Array.from({ length: 500 }, (_, n) => open(from + n))));
  }
  const appended = Promise.all([open(0), append(nodeOf(c).store, appendRequest("t", "once"))]);
  await clock.complete(appended);
  const hashes = await hashesAt(three, a);
  for (const each of [b, c]) expect(await hashesAt(three, each), each.name).toEqual(hashes);
  expect((await three.values(a)).filter((value) => value === "once")).toHaveLength(1);
});

test("a node that was idle for a day writes on, though a full table has dropped its writer", async () => {
  const three = await started("idle");
  const { a, b, c, clock } = three;
  await three.append(c, "t", "before", "p");
  const dayMs = writerIdleUsMax / 1_000 + 60_000;
  for (const each of [a, b, c]) each.clockAheadMs = dayMs;
  await clock.advance(20_000);
  const open = (n: number) => nodeOf(a).store.openWriter(`will ${n}`, "p", "t");
  for (let from = 0; from < writersMax; from += 500) {
    await clock.complete(Promise.allSettled(Array.from({ length: 500 }, (_, n) => open(from + n))));
  }
  // A day of ticks would take too long.
  const { ask } = ForwardQueue.prototype;
  using asking = vi.spyOn(ForwardQueue.prototype, "ask");
  asking.mockImplementation(function (this: ForwardQueue, request, nowMs, done) {
    ask.call(this, request, nowMs + dayMs, done);
  });
  await three.append(c, "t", "behind", "p");
  expect(await three.values(c)).toEqual(["before", "behind"]);
});
