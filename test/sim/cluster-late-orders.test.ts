// Orders for databases and holds that land after their caller has heard that their fate is unknown
// (docs/decisions/201-late-orders.md).

import { afterEach, expect, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { ForwardQueue } from "../../src/cluster/core/forward-queue.ts";
import { releaseVersions, versionOf } from "../../src/cluster/index.ts";
import { defaultHostSettings } from "../../src/raft/index.ts";
import { owedReaders } from "../../src/session/index.ts";
import { Databases } from "../../src/store/databases.ts";
import { PlacedLog } from "../../src/store/far/placed-log.ts";
import { LogShard } from "../../src/store/log-shard.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { SimClient, subscribePacket } from "../support/sim-client.ts";
import { append, appendRequest } from "../support/store-calls.ts";

const database = "metrics";
const at = (machine: MqttMachine) => machine.parts!.store.operator;
const newest = releaseVersions.max;
let cluster: MqttCluster;
afterEach(() => {
  vi.restoreAllMocks();
  Object.assign(releaseVersions, { max: newest });
  return cluster.end();
});

/** `other` leads `meta` and the one shard of the database: a cut of `home` begins no election. */
async function start(config: object = {}) {
  cluster = new MqttCluster("late orders", config);
  await cluster.start();
  const { clock, machines } = cluster;
  const [home, other] = [cluster.machine("a"), cluster.machine("b")];
  const spec = { name: database, shards: 1, topics: ["m/#"] };
  const shard = (await clock.complete(at(other).createDatabase(spec))).shards[0]!;
  await clock.advance(10_000);
  for (const { parts } of machines.filter((each) => each !== other)) {
    for (const number of [1, shard]) {
      const group = parts!.member!.host.group(number)!;
      if (group.leader === parts!.member!.channel.node) {
        group.transfer(other.parts!.member!.channel.node);
      }
    }
  }
  await clock.advance(1_000);
  await clock.complete(append(other.parts!.store, appendRequest("m/1", "kept")));
  await clock.complete(other.parts!.store.meta.transact(async (tx) => tx.get("any")));
  return { home, other, clock, shard };
}

/** Cuts the node off as it sends its next request of this kind. Returns what ends that. */
function cutAt(home: MqttMachine, kind: string): () => void {
  const { ask } = ForwardQueue.prototype;
  let mend: (() => void) | undefined;
  const asking = vi.spyOn(ForwardQueue.prototype, "ask");
  asking.mockImplementation(function (this: ForwardQueue, request, ...rest) {
    if (request.kind === kind) {
      mend = cluster.cut(home);
      asking.mockRestore();
    }
    ask.call(this, request, ...rest);
  });
  return () => mend!();
}

/** The cut lasts until the result is called. */
async function giveUp(home: MqttMachine, kind: string, order: () => Promise<unknown>) {
  const mend = cutAt(home, kind);
  await expect(cluster.clock.complete(order())).rejects.toMatchObject({
    code: "STORE_FATE_UNKNOWN",
  });
  return async () => {
    mend();
    await cluster.clock.advance(15_000);
  };
}

/** Unforced, as the admin API asks for it. */
function drop(machine: MqttMachine): Promise<void> {
  const owedIn = (shards: readonly number[]) => owedReaders(machine.parts!.store, shards);
  return at(machine).dropDatabase(database, { owedIn });
}

async function leaveSession(machine: MqttMachine): Promise<void> {
  const reader = await SimClient.connect(machine, "reader");
  await reader.ask(subscribePacket("m/#", 1), "suback");
  machine.parts!.broker!.clients.kick("reader");
  await cluster.clock.advance(1_000);
}

test("a late drop gives way to a hold that was set since", async () => {
  const { home, other, clock } = await start();
  const heal = await giveUp(home, "commit", () => drop(home));
  await clock.complete(at(other).hold("h", { database }));
  await heal();
  expect(at(home).databases().at(-1)).toMatchObject({ name: database, ttvs: 1 });
});

test.each([
  { cutMs: 8_000, code: "STORE_DATABASE_NEEDED" },
  { cutMs: 30_000, code: "STORE_FATE_UNKNOWN" },
])("a drop that a cut holds up for $cutMs ms takes no backlog of that time", async (row) => {
  const { home, other, clock } = await start();
  await leaveSession(other);
  const mend = cutAt(home, "commit");
  const heard = drop(home).catch((error) => error.code);
  await clock.advance(2_000);
  await clock.complete(append(other.parts!.store, appendRequest("m/1", "owed")));
  await clock.advance(row.cutMs - 2_000);
  mend();
  await clock.advance(15_000);
  const again = await SimClient.connect(other, "reader");
  await clock.advance(1_000);
  expect([await heard, again.payloads("m/1")]).toEqual([row.code, ["owed"]]);
});

test("a drop that looks again takes no backlog that came to its node by a copy", async () => {
  const { home, other, clock } = await start({ log: { segmentBytes: "256KiB", keepTime: "1s" } });
  const { store } = other.parts!;
  await leaveSession(other);
  const staging = vi.spyOn(LogShard.prototype, "stage");
  const mend = cutAt(home, "commit");
  const heard = drop(home).catch((error) => error.code);
  await clock.advance(3_000);
  const owe = () => clock.complete(append(store, appendRequest("m/1", "owed")));
  for (let left = defaultHostSettings.keptEntries; left > 0; left--) await owe();
  for (let left = 3; left > 0; left--) {
    await clock.advance(1_100);
    await owe();
    await clock.complete(store.checkpoint());
  }
  cluster.network.reset(({ from, to }) => [from, to].includes(home.name));
  mend();
  await clock.advance(15_000);
  expect([await heard, staging.mock.calls.length]).toEqual(["STORE_DATABASE_NEEDED", 1]);
});

test("a drop comes through where nothing was written to `meta` for long", async () => {
  const { home, clock } = await start();
  await clock.advance(60_000);
  await clock.complete(drop(home));
  expect(at(home).databases()).not.toContainEqual(expect.objectContaining({ name: database }));
});

test("a drop that is held up behind its last look is refused by a hold of that time", async () => {
  const { home, other, clock } = await start();
  const { ask } = ForwardQueue.prototype;
  vi.spyOn(ForwardQueue.prototype, "ask").mockImplementationOnce(function (
    this: ForwardQueue,
    ...all
  ) {
    expect(all[0].kind).toBe("commit");
    const held = at(other).hold("h", { database });
    void held.then(() => ask.apply(this, all));
  });
  await expect(clock.complete(at(home).dropDatabase(database))).rejects.toMatchObject({
    code: "STORE_DATABASE_NEEDED",
  });
});

test("a hold that a drop passes before it is answered is refused", async () => {
  const { home, other, clock } = await start();
  const { ask } = ForwardQueue.prototype;
  const asking = vi.spyOn(ForwardQueue.prototype, "ask");
  asking.mockImplementation(function (this: ForwardQueue, ...all) {
    if (all[0].kind !== "commit") return ask.apply(this, all);
    asking.mockRestore();
    const dropped = at(other).dropDatabase(database, { force: true });
    void dropped.then(() => ask.apply(this, all));
  });
  await expect(clock.complete(at(home).hold("h", { database }))).rejects.toMatchObject({
    code: "STORE_DATABASE_NOT_FOUND",
  });
});

test("a late hold does not bring back one that was released since", async () => {
  const { home, other, clock } = await start();
  await clock.complete(at(other).hold("first", { database }));
  const heal = await giveUp(home, "hold", () => at(home).hold("h", { database }));
  await clock.complete(at(other).hold("h", { database }));
  await clock.complete(at(other).releaseHold("h", database));
  await heal();
  expect(at(other).holds()).toMatchObject([{ name: "first" }]);
});

test.each([false, true])(
  "a late release does not take a hold that was set anew; all who knew have restarted: %s",
  async (restarts) => {
    const { home, other, clock } = await start();
    await clock.complete(at(home).hold("h", { database }));
    const heal = await giveUp(home, "release_hold", () => at(home).releaseHold("h", database));
    await clock.complete(at(other).hold("h", { database }));
    for (const each of restarts ? [other, cluster.machine("c")] : []) {
      await clock.advance(1_000);
      await clock.complete(each.parts!.store.checkpoint());
      each.die("kill");
      each.begin();
    }
    await heal();
    await clock.advance(15_000);
    expect(at(home).holds()).toMatchObject([{ name: "h" }]);
  },
);

test("orders for holds at all nodes at once all come through", async () => {
  const { home, clock } = await start();
  const names = Array.from({ length: 40 }, (_, place) => `h${place % 2}`);
  const holds = cluster.machines.flatMap((each) =>
    names.map((name) => at(each).hold(name, { database })),
  );
  await clock.complete(Promise.all(holds));
  expect(at(home).holds()).toHaveLength(2);
});

test("orders of one node for one hold count in their order", async () => {
  const { home, clock, shard } = await start();
  const move = (afterUs: number) =>
    at(home).hold("h", { database, afterUs: new Map([[shard, afterUs]]) });
  await clock.complete(Promise.all(Array.from({ length: 20 }, (_, place) => move(place + 1))));
  expect(at(home).holds()[0]!.afterUs.get(shard)).toBe(20);
});

test("an order for a hold that nobody else has touched is asked once", async () => {
  const { home, other, clock } = await start();
  const mend = cluster.cut(home);
  await clock.complete(append(other.parts!.store, appendRequest("m/1", "unseen")));
  const asking = vi.spyOn(ForwardQueue.prototype, "ask");
  const held = at(home).hold("h", { database });
  mend();
  await clock.complete(held);
  expect(asking.mock.calls.filter(([{ kind }]) => kind === "hold")).toHaveLength(1);
});

test("orders for one hold do not add their waits up at a node without a majority", async () => {
  const { home, other, clock } = await start();
  const mend = cluster.cut(home);
  const orders = Array.from({ length: 10 }, () => at(home).hold("h", { database }));
  const ended = vi.fn();
  for (const order of orders) order.catch(ended);
  await clock.advance(31_000);
  expect(ended).toHaveBeenCalledTimes(10);
  await clock.complete(at(other).hold("h", { database }));
  await clock.complete(at(other).releaseHold("h", database));
  mend();
  await clock.advance(15_000);
  expect(at(other).holds()).toEqual([]);
});

test.each(["alter", "forced drop"])("a hold that moves and moves stops no %s", async (what) => {
  const { home, other, clock } = await start();
  // As from a node that is 20 ms away.
  const { ask } = ForwardQueue.prototype;
  vi.spyOn(ForwardQueue.prototype, "ask").mockImplementation(function (this: ForwardQueue, ...all) {
    if (all[0].kind === "commit") clock.schedule(20, () => ask.apply(this, all));
    else ask.apply(this, all);
  });
  const move = async () => {
    for (let count = 0; count < 100; count++) await at(other).hold("h", { database });
  };
  const moving = Promise.allSettled([move()]);
  const change = { retention: { bytes: 1e9 } };
  if (what === "alter") await clock.complete(at(home).alterDatabase(database, change));
  else await clock.complete(at(home).dropDatabase(database, { force: true }));
  await clock.complete(moving);
});

test("a drop whose looks at evidence are slow comes through while `meta` is written", async () => {
  const { home, other, clock } = await start();
  vi.spyOn(PlacedLog.prototype, "unreleased").mockImplementation(async () => {
    for (let second = 0; second < 8; second++) {
      await other.parts!.store.meta.transact(async (tx) => tx.put("any", Buffer.from("v")));
      await sleep(clock, 1_000);
    }
    return 0;
  });
  await clock.complete(at(home).dropDatabase(database), 120_000);
});

test("a drop whose every look is too old says that nothing was dropped", async () => {
  const { home, clock } = await start();
  const slow = vi.spyOn(PlacedLog.prototype, "refresh");
  slow.mockImplementation(() => sleep(clock, 6_000));
  await expect(clock.complete(drop(home), 120_000)).rejects.toMatchObject({
    code: "STORE_DATABASE_DROP_LATE",
    message: expect.stringContaining("database metrics was not dropped"),
  });
  expect(at(home).databases().at(-1)).toMatchObject({ name: database, ttvs: 1 });
  await clock.complete(at(home).dropDatabase(database, { force: true }));
});

test("a hold has no node look at its catalogue and its folders", async () => {
  const { home, clock } = await start();
  const sweep = vi.spyOn(Databases.prototype, "sweep");
  await clock.complete(at(home).hold("h", { database }));
  await clock.advance(1_000);
  expect(sweep).not.toHaveBeenCalled();
});

test("below its version no order for a hold names a time, and a hold stops a late drop", async () => {
  Object.assign(releaseVersions, { max: versionOf.guardedHolds - 1 });
  const { home, other, clock } = await start();
  const heal = await giveUp(home, "commit", () => at(home).dropDatabase(database));
  const asking = vi.spyOn(ForwardQueue.prototype, "ask");
  await clock.complete(at(other).hold("h", { database }));
  expect(asking.mock.calls[0]![0]).toEqual({ kind: "hold", name: "h", afterUs: 0 });
  await heal();
  expect(at(home).holds()).toMatchObject([{ name: "h" }]);
});

test.each(["late", "in time"])("new patterns that come %s end one generation", async (when) => {
  const { home, other, clock, shard } = await start();
  const layoutOptions = { patterns: ["m/+/cpu"] };
  const alter = () => at(home).alterDatabase(database, { layoutOptions });
  if (when === "late") await (await giveUp(home, "commit", alter))();
  else await clock.complete(alter());
  await clock.complete(at(other).alterDatabase(database, { retention: { bytes: 1e9 } }));
  await clock.advance(5_000);
  expect(at(other).databases().at(-1)).toMatchObject({ layoutOptions });
  expect(at(other).generations(shard)).toHaveLength(2);
});
