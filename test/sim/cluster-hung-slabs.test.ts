// Nodes whose slabs hang while their log is written (docs/decisions/159-slabs-that-hang.md).

import { expect, test } from "vitest";
import { defaultHostSettings } from "../../src/raft/index.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const groupsAt = (machine: ClusterMachine) => nodeOf(machine).host.status();
const ledBy = (machine: ClusterMachine) => groupsAt(machine).filter((g) => g.role === "leader");
const termsAt = (machine: ClusterMachine) => groupsAt(machine).map(({ term }) => term);
const alarmsAt = (machine: ClusterMachine) => nodeOf(machine).store.operator.alarms();

async function started(): Promise<ClusterThree> {
  const three = new ClusterThree("hung slabs");
  three.world.raft = defaultHostSettings;
  await three.start();
  await three.clock.advance(10_000);
  return three;
}

/** Each replica has something to open, to write, to sync and to read. */
async function work(three: ClusterThree): Promise<void> {
  const { b, machines } = three;
  await three.append(b, "t", "before");
  const reads = machines.map((each) => nodeOf(each).store.state("k").get("k"));
  void Promise.allSettled([...reads, nodeOf(b).store.operator.rotate("messages")]);
}

test.each(["open", "read", "write", "sync"] as const)(
  "a node whose slabs hang has an alarm, and leads nothing until they go on: %s",
  async (on) => {
    const three = await started();
    const { a, b, clock } = three;
    a.kv.inject({ on, hangs: true, times: Number.POSITIVE_INFINITY });
    await work(three);
    await clock.advance(9_000);
    expect(alarmsAt(a)).toEqual([]);
    expect(ledBy(a)).not.toEqual([]);
    await clock.advance(11_000);
    expect.soft(alarmsAt(a)).toMatchObject([{ name: "slab_hangs", severity: "critical" }]);
    expect(ledBy(a)).toEqual([]);
    const terms = termsAt(b);
    for (let n = 0; n < 8; n++) await three.append(b, "t", `meanwhile ${n}`);
    await clock.advance(20_000);
    expect(termsAt(b)).toEqual(terms);
    expect(a.events.filter(({ event }) => event === "store.slab_hangs")).toHaveLength(1);
    expect(nodeOf(a).store.slabCounters).toMatchObject({ hangs: 1 });
    a.kv.heal();
    await three.until(() => ledBy(a).length > 0);
    expect(alarmsAt(a)).toEqual([]);
    expect(await three.values(a)).toHaveLength(9);
  },
);

test("where the slabs of all hang, leaders do not go round", async () => {
  const three = await started();
  const { a, clock, machines } = three;
  for (const { kv } of machines) kv.inject({ on: "write", hangs: true });
  await work(three);
  await clock.advance(20_000);
  for (const each of machines) expect(alarmsAt(each)).toHaveLength(1);
  const terms = termsAt(a);
  await clock.advance(20_000);
  expect(termsAt(a)).toEqual(terms);
});

test("a leader that is deposed while it opens a slab applies the rotation of the next", async () => {
  const three = await started();
  const { b, clock, machines } = three;
  const { store, host } = nodeOf(b);
  const shard = store.logShards[0]!;
  const former = machines.find((each) => nodeOf(each).node === host.group(shard)!.leader)!;
  const heir = nodeOf(machines.find((each) => each !== former)!);
  former.kv.inject({ on: "open", delayMs: 2_000, times: Number.POSITIVE_INFINITY });
  const first = nodeOf(former).store.operator.rotate("messages");
  await clock.advance(100);
  nodeOf(former).host.group(shard)!.transfer(heir.node);
  await three.until(() => heir.host.group(shard)!.role === "leader");
  await clock.complete(Promise.allSettled([first, heir.store.operator.rotate("messages")]));
  await clock.advance(20_000);
  expect(former.failure).toBeUndefined();
});
