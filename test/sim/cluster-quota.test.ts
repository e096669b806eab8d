// The log that all Raft groups of a node share goes from its oldest end: a group at rest, such as the
// roster, must not keep it.

import { expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { RemoteCopy } from "../../src/cluster/remote-copy.ts";
import type { Group } from "../../src/raft/host/group.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { append, appendRequest } from "../support/store-calls.ts";

const mib = 2 ** 20;

test("the log of a member stays within an eighth of the quota; who was away, and a start, lack nothing", async () => {
  const cluster = new MqttCluster("log", { groups: { default: { quota: "32MiB" } } });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock, machines } = cluster;
  const [a, b, away] = machines as [MqttMachine, MqttMachine, MqttMachine];
  const mapOf = ({ parts }: MqttMachine) => parts!.store.state("owner");
  const put = (machine: MqttMachine, n: number) =>
    clock.complete(mapOf(machine).transact(async (tx) => tx.put("row", Buffer.alloc(mib / 4, n))));
  const expectRow = async (n: number): Promise<void> => {
    for (const machine of machines) {
      expect((await clock.complete(mapOf(machine).get("row")))?.value[0], machine.name).toBe(n);
    }
  };
  await put(a, 0);
  away.die("power");
  await clock.advance(6_000);
  for (let n = 1; n <= 32; n++) {
    await put(a, n);
    await clock.advance(200);
  }
  await clock.advance(4_000);
  for (const { parts } of [a, b])
    expect(parts!.log.pinnedBy()?.bytes ?? 0).toBeLessThanOrEqual(4 * mib);
  for (const machine of [a, b]) machine.die("power");
  await cluster.start();
  await clock.advance(10_000);
  await expectRow(32);
  await put(away, 33);
  await clock.advance(1_000);
  await expectRow(33);
});

test.each(["goes on", "is cut off"])(
  "a copy that takes long does not keep the log of the other groups, where it %s",
  async (how) => {
    const cluster = new MqttCluster(3, {
      groups: { default: { quota: "32MiB" } },
      databases: { messages: { shards: 1 }, state: { shards: 1 } },
    });
    onTestFinished(() => cluster.end());
    await cluster.start();
    const { clock, machines } = cluster;
    const [{ parts }, , behind] = machines as [MqttMachine, MqttMachine, MqttMachine];
    const { store } = parts!;
    const shard = store.logShards[0]!;
    const put = () => clock.complete(append(store, appendRequest("a", "x".repeat(100_000))));
    await clock.advance(20_000);
    const statusAt = (machine: MqttMachine) => machine.parts!.member!.host.group(shard)!.status();
    for (let n = 0; n < 20; n++) await put();
    await clock.advance(1_000);
    // It takes one more entry, and no leader hears of that: none can tell it that it is committed.
    const known = statusAt(behind).lastIndex;
    const silences = ["a", "b"].map((to) => cluster.network.silence(behind.name, to));
    const stored = append(store, appendRequest("a", "x"));
    await clock.runUntil(() => statusAt(behind).lastIndex > known, 1_000);
    behind.deafen(shard);
    await clock.complete(stored);
    await clock.advance(100);
    behind.die("power");
    for (const end of silences) end();
    await clock.advance(6_000);
    for (let n = 0; n < 70; n++) await put().then(() => clock.advance(100));

    let isSlow = true;
    const { slab } = RemoteCopy.prototype;
    using _slow = vi.spyOn(RemoteCopy.prototype, "slab").mockImplementation(async function (
      this: RemoteCopy,
      ...question
    ) {
      while (isSlow) await sleep(clock, 500);
      return slab.apply(this, question);
    });
    behind.begin();
    await clock.advance(20_000);
    const { lastIndex, commit } = statusAt(behind);
    expect(lastIndex).toBe(known + 1);
    expect(commit).toBeLessThan(lastIndex);
    for (let n = 1; n <= 80; n++) {
      const row = Buffer.alloc(mib / 4, n);
      await clock.complete(store.state("owner").transact(async (tx) => tx.put("row", row)));
      await clock.advance(200);
    }
    expect(behind.parts!.log.pinnedBy()?.bytes ?? 0).toBeLessThanOrEqual(5 * mib);
    if (how === "is cut off") {
      behind.die("power");
      behind.begin();
      await clock.advance(20_000);
      expect(statusAt(behind)).toMatchObject({ lastIndex, state: "up" });
    }
    isSlow = false;
    await clock.advance(30_000);
    expect(statusAt(behind).applied).toBe(statusAt(machines[0]!).applied);
  },
);

test("a group at rest lets the log go, though a start has come between its checkpoint and its snapshot", async () => {
  const cluster = new MqttCluster("log", { groups: { default: { quota: "32MiB" } } });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock, machines } = cluster;
  await clock.advance(20_000);
  const { store } = machines[0]!.parts!;
  const shard = store.logShards[0]!;
  const groupAt = ({ parts }: MqttMachine): Group => parts!.member!.host.group(shard)!;
  const leader = machines.find((machine) => groupAt(machine).role === "leader")!;
  const follower = machines.findLast((machine) => machine !== leader)!;
  const fill = async (): Promise<void> => {
    for (let n = 0; n < 40; n++) {
      const row = Buffer.alloc(mib / 4, n);
      await clock.complete(
        leader.parts!.store.state("o").transact(async (tx) => tx.put("row", row)),
      );
      await clock.advance(200);
    }
  };
  await fill();
  // Entries that are not for the shard.
  await clock.complete(groupAt(leader).changeMembership({ op: "learner", node: 99 }));
  await clock.complete(groupAt(leader).changeMembership({ op: "remove", node: 99 }));
  vi.spyOn(groupAt(follower), "snapshotAt").mockReturnValue(false);
  await fill();
  follower.die("kill");
  follower.begin();
  await clock.advance(10_000);
  await fill();
  expect(follower.parts!.log.pinnedBy()?.bytes ?? 0).toBeLessThanOrEqual(5 * mib);
});

test("a message larger than the queue of the log is stored while others keep writing", async () => {
  const cluster = new MqttCluster(1, {
    log: { pendingBytesMax: "1MiB" },
    store: {},
    databases: { messages: { shards: 1 }, state: { shards: 4 } },
  });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock, machines } = cluster;
  await clock.advance(10_000);
  const rows = [{ key: "cursor", value: Buffer.of(1) }];
  for (const machine of machines) {
    machine.crawl(0, 20);
    for (let n = 0; n < 6; n++) {
      const map = machine.parts!.store.state(`o${n}`);
      const write = (): void => map.write(rows, [], () => clock.schedule(n, write), "admitted");
      write();
    }
  }
  await clock.advance(500);
  const stored = append(machines[0]!.parts!.store, appendRequest("a", "x".repeat(3 * mib)));
  expect(await clock.complete(stored)).toMatchObject({ kind: "stored" });
});

/** Nothing counts as consumed: whatever goes is sacrificed. */
async function startDroppingOldest(shards: number) {
  const cluster = new MqttCluster(3, {
    groups: { default: { quota: "32MiB", onFull: "drop_oldest" } },
    databases: { messages: { shards }, state: { shards: 1 } },
  });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock, machines } = cluster;
  await clock.advance(20_000);
  const nodes = machines.map(({ parts }) => parts!);
  for (const { store } of nodes) store.useConsumed(async () => new Map());
  return { clock, machines, nodes };
}

test("drop_oldest makes room at a member that is full before the leader is", async () => {
  const { clock, nodes } = await startDroppingOldest(1);
  const { store } = nodes.find(
    ({ member, store }) => member!.host.group(store.logShards[0]!)!.role !== "leader",
  )!;
  for (let n = 0; n < 330; n++) {
    if (store.refusal !== undefined) await clock.advance(10_000);
    await clock.complete(
      append(store, appendRequest("a", "x".repeat(100_000), { publisher: "p" })),
    );
    await clock.advance(20);
  }
  const { physicalBytes, logBytes } = store.operator.groups()[0]!;
  expect(physicalBytes - logBytes).toBeGreaterThan(18 * mib);
});

test.each([
  { why: "a generation that is dropped already", hasRoom: true, keptMibMin: 16 },
  { why: "a log that it cannot shorten", hasRoom: false, keptMibMin: 12 },
  { why: "such a log while it leads", hasRoom: false, keptMibMin: 12, isLeader: true },
])("a member has nothing dropped for $why", async ({ hasRoom, keptMibMin, isLeader = false }) => {
  const { clock, machines } = await startDroppingOldest(1);
  const leads = ({ parts }: MqttMachine) =>
    parts!.member!.host.group(parts!.store.logShards[0]!)!.role === "leader";
  const { store } = machines.find((machine) => leads(machine) !== isLeader)!.parts!;
  const { disk } = machines.find((machine) => leads(machine) === isLeader)!;
  for (let n = 0; n < 450; n++) {
    if (n === 220 && !hasRoom) {
      disk.inject({ on: "write", path: /messages/, fails: "ENOSPC", times: Infinity });
    }
    if (store.refusal !== undefined) await clock.advance(2_000);
    const request = appendRequest("a", "x".repeat(100_000), { publisher: `p${n % 17}` });
    await clock.complete(append(store, request));
    await clock.advance(20);
    const { physicalBytes, logBytes } = store.operator.groups()[0]!;
    if (n > 220) expect((physicalBytes - logBytes) / mib).toBeGreaterThan(keptMibMin);
  }
});

test("drop_oldest goes on beside a shard that has no majority", async () => {
  const { clock, nodes } = await startDroppingOldest(2);
  const request = appendRequest("a", "x".repeat(250_000), { publisher: "p" });
  const first = nodes[0]!.store;
  for (const publisher of "abcdefgh") {
    await clock.complete(append(first, appendRequest("a", "x", { publisher })));
  }
  await clock.complete(first.rotate());
  await clock.advance(1_000);
  await clock.complete(append(first, request));
  const [lost, used] = [...first.tail()].sort((a, b) => a[1] - b[1]).map(([shard]) => shard);
  const leader = nodes.find(({ member }) => member!.host.group(used!)!.role === "leader")!;
  for (const { member } of nodes.filter((node) => node !== leader)) {
    vi.spyOn(member!.host.group(lost!) as Group, "turn").mockReturnValue();
  }
  await clock.advance(10_000);
  for (let n = 0; n < 200; n++) {
    for (let s = 0; s < 120 && leader.store.refusal !== undefined; s++) await clock.advance(1_000);
    expect(leader.store.refusal).toBeUndefined();
    await clock.complete(append(leader.store, request));
    await clock.advance(100);
  }
});

test.each(["refuse", "drop_oldest"])(
  "segments that were made for a larger quota go, and no message for them: %s",
  async (onFull) => {
    const configOf = (group: object) => ({
      databases: { messages: { shards: 1 }, state: { shards: 1 } },
      log: { segmentBytes: "32MiB" },
      store: {},
      groups: { default: group },
    });
    const cluster = new MqttCluster(1, configOf({ quota: "1GiB" }));
    onTestFinished(() => cluster.end());
    await cluster.start();
    const { clock, machines } = cluster;
    const stores = () => machines.map(({ parts }) => parts!.store);
    await clock.advance(20_000);
    // The first segment is a small one.
    for (let n = 0; n < 18; n++) {
      await clock.complete(append(stores()[0]!, appendRequest("a", "x".repeat(250_000))));
    }
    await clock.complete(stores()[0]!.rotate());
    for (let n = 0; n < 8; n++) {
      await clock.complete(append(stores()[0]!, appendRequest("a", "x", { publisher: `p${n}` })));
    }
    cluster.end();

    const lowered = new MqttCluster(1, configOf({ quota: "32MiB", onFull }));
    for (const each of machines) each.settings = lowered.machine(each.name).settings;
    await cluster.start();
    for (const store of stores()) store.useConsumed(async () => new Map());
    await clock.advance(20_000);
    for (const { counters, refusal } of stores()) {
      expect([counters.generationsSacrificed, refusal]).toEqual([0, undefined]);
    }
  },
);
