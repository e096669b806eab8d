// Databases of a simulated cluster come, change and go while it runs
// (docs/decisions/098-databases-on-a-cluster.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { isCodedError, sleep } from "../../src/base/index.ts";
import { SimProcessDisk } from "../../src/base/sim-process-disk.ts";
import { MapFront } from "../../src/cluster/map-front.ts";
import { groupSettingsDefault, storeErrors } from "../../src/store/index.ts";
import { isLong } from "../support/amount.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const metrics = { name: "metrics", shards: 2, topics: ["m/#"] };
const audit = { name: "audit", shards: 1, topics: ["a/#"] };
const byNumber = (one: number, other: number): number => one - other;
const at = (machine: ClusterMachine) => nodeOf(machine).store.operator;

async function started(seed: string, keepMs?: number): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  if (keepMs !== undefined) three.world.keep = { keepMs, keepBytesMax: 1 };
  await three.start();
  return three;
}

async function foldersOf(machine: ClusterMachine): Promise<number[]> {
  const disk = machine.disk.attach();
  const found: number[] = [];
  for (const database of await disk.list("data/db")) {
    for (const { name } of await disk.list(`data/db/${database.name}`))
      found.push(Number(name.slice(1)));
  }
  return found.sort(byNumber);
}

/** All nodes hold the same, and nothing of any other shard. Resolves with what was made, by name. */
async function alike(three: ClusterThree) {
  const { clock, machines } = three;
  await clock.advance(6_000);
  await three.until(() => true);
  const views = [];
  for (const machine of machines) {
    const { host, roster, log } = nodeOf(machine);
    const databases = at(machine)
      .databases()
      .map(({ name, shards, topics, retention, ttvs }) => ({
        name,
        shards,
        topics,
        retention,
        ttvs,
      }));
    const shards = databases.flatMap((each) => each.shards);
    expect(host.storedGroups().sort(byNumber)).toEqual([0, ...shards]);
    expect([...roster.roster.placements.keys()].sort(byNumber)).toEqual([0, ...shards]);
    expect(await clock.complete(foldersOf(machine))).toEqual(shards);
    for (let shard = 1; shard < 40; shard++) {
      if (!shards.includes(shard)) expect(log.range(shard)).toBeUndefined();
    }
    const hashes = await clock.complete(
      Promise.all(shards.map((each) => at(machine).logicalHash(each))),
    );
    views.push({ databases: databases.slice(3), hashes });
  }
  for (const view of views) expect(view).toEqual(views[0]);
  return Object.fromEntries((views[0]?.databases ?? []).map((each) => [each.name, each]));
}

test("the folder of a dropped database goes, but not with a later one of its name in it", async () => {
  const three = await started("folder");
  const { a, b, clock, machines } = three;
  const { removeDir } = SimProcessDisk.prototype;
  const slow = vi.spyOn(SimProcessDisk.prototype, "removeDir");
  onTestFinished(() => slow.mockRestore());
  slow.mockImplementation(async function (this: SimProcessDisk, path) {
    if (path.endsWith("/metrics")) await sleep(clock, 300);
    return removeDir.call(this, path);
  });
  await clock.complete(at(a).createDatabase(metrics));
  for (const pauseMs of [0, 100]) {
    await clock.complete(at(b).dropDatabase("metrics"));
    await clock.advance(pauseMs);
    await clock.complete(at(a).createDatabase(metrics));
    await alike(three);
  }
  await clock.complete(at(b).dropDatabase("metrics"));
  await alike(three);
  const left = machines.map(({ disk }) => disk.attach().exists("data/db/metrics"));
  expect(await clock.complete(Promise.all(left))).toEqual([false, false, false]);
});

test("the folder of a database goes at the start behind a kill that left it empty", async () => {
  const three = await started("empty folder");
  const { a, c, clock } = three;
  await clock.complete(at(a).createDatabase(audit));
  await alike(three);
  c.disk.inject({ on: "syncDir", path: /db\/audit$/, hangs: true });
  await clock.complete(at(a).dropDatabase("audit"));
  await clock.advance(3_000);
  c.end("kill");
  expect(await clock.complete(c.disk.attach().list("data/db/audit"))).toEqual([]);
  c.start();
  await alike(three);
  expect(await clock.complete(c.disk.attach().exists("data/db/audit"))).toBe(false);
});

test("a database is made, altered and dropped at any node, and all follow", async () => {
  const three = await started("any node");
  const { a, b, c, clock } = three;
  await clock.complete(at(a).createDatabase(metrics));
  await clock.complete(at(b).alterDatabase("metrics", { topics: ["n/#"] }));
  await alike(three);
  for (const each of [a, b, c]) await three.append(each, "n/1", each.name);
  await three.append(c, "m/1", "stays");
  expect((await alike(three)).metrics).toMatchObject({ topics: ["n/#"], ttvs: 3 });
  await clock.complete(at(c).dropDatabase("metrics"));
  expect(await alike(three)).toEqual({});
  expect(await three.values(a)).toEqual(["stays"]);
});

test("each node takes an altered group while it runs, and keeps it, if it has that group", async () => {
  const three = new ClusterThree("groups");
  const { a, b, c, clock, machines } = three;
  for (const each of [a, b]) each.store = { groups: [{ ...groupSettingsDefault, name: "own" }] };
  await three.start();
  await clock.complete(at(c).createDatabase(metrics));
  await three.append(c, "m/1", "before");
  await clock.complete(at(a).alterDatabase("metrics", { group: "own" }));
  await alike(three);
  const groups = () => machines.map((each) => at(each).databases()[3]!.group);
  expect(groups()).toEqual(["own", "own", "default"]);
  for (const each of [b, c]) each.end("kill");
  await three.start();
  await three.append(b, "m/1", "after");
  expect((await alike(three)).metrics).toMatchObject({ ttvs: 2 });
  expect(groups()).toEqual(["own", "own", "default"]);
});

test("of changes at several nodes at once none undoes another", async () => {
  const three = await started("at once");
  const { a, b, clock, machines } = three;
  const all = (changes: Promise<unknown>[]) => clock.complete(Promise.allSettled(changes));
  const made = await all(machines.map((each) => at(each).createDatabase(metrics)));
  const refused = made.flatMap((each) => (each.status === "rejected" ? [each.reason.code] : []));
  expect(refused).toEqual(["STORE_DATABASE_EXISTS", "STORE_DATABASE_EXISTS"]);
  const [topics, retention] = [["n/#"], { bytes: 1e9 }];
  await all([
    at(a).alterDatabase("metrics", { topics }),
    at(b).alterDatabase("metrics", { retention }),
  ]);
  expect((await alike(three)).metrics).toMatchObject({ topics, retention });
  await all([at(a).dropDatabase("metrics"), at(b).alterDatabase("metrics", { topics: [] })]);
  expect(await alike(three)).toEqual({});
});

test.each(["the log", "a copy"])(
  "a node that was away learns of all changes from %s",
  async (from) => {
    const three = await started(from, from === "a copy" ? 0 : undefined);
    const { a, b, c, clock } = three;
    await clock.complete(at(c).createDatabase(metrics));
    await three.append(c, "m/1", "of the first");
    await clock.advance(3_000);
    c.end("power");
    await clock.advance(3_000);
    await clock.complete(at(a).dropDatabase("metrics"));
    await clock.complete(at(b).createDatabase(metrics));
    await three.append(b, "m/1", "of the second");
    for (let bytes = 1e9; bytes < 1e9 + 10; bytes++) {
      await clock.complete(at(a).alterDatabase("metrics", { retention: { bytes } }));
      for (const each of [a, b]) await clock.complete(nodeOf(each).store.checkpoint());
    }
    await three.start();
    expect((await alike(three)).metrics).toMatchObject({ shards: [7, 8], ttvs: 1 });
    expect(await three.values(c)).toEqual(["of the second"]);
    expect(nodeOf(c).logs.counters.copiesAdopted > 0).toBe(from === "a copy");
  },
);

test("sites that join get all databases, and make new ones when most first members have left", async () => {
  const three = await started("later sites");
  const { a, b, c, clock, world } = three;
  for (const spec of [metrics, audit]) await clock.complete(at(a).createDatabase(spec));
  await three.append(a, "m/1", "early");
  await clock.advance(2_000);
  await clock.complete(at(a).dropDatabase("audit"));
  const [d, e] = [new ClusterMachine("d", world), new ClusterMachine("e", world)];
  for (const each of [d, e]) await clock.complete(each.join(() => c.node));
  three.machines = [c, d, e];
  await three.start();
  const { roster } = nodeOf(c);
  for (const [place, machine] of [a, b].entries()) {
    await clock.complete(roster.change({ kind: "evacuate", node: place + 1 }));
    await three.until(() => roster.roster.sites.get(place + 1)?.state === "left");
    machine.end("kill");
  }
  await clock.complete(at(d).createDatabase(audit));
  await three.append(d, "a/1", "late");
  expect(await alike(three)).toMatchObject({ metrics: { ttvs: 1 }, audit: { ttvs: 1 } });
});

test("a database does not begin with a voter that leaves before it hears of it", async () => {
  const three = await started("leaving voter");
  const { a, clock } = three;
  const { roster, store, host } = nodeOf(a);
  const hasLeft = (node: number) => () => roster.roster.sites.get(node)?.state === "left";
  await clock.complete(roster.change({ kind: "replicas", count: 1 }));
  await clock.complete(roster.change({ kind: "evacuate", node: 3 }));
  three.machines = [a];
  await three.until(hasLeft(3));
  await clock.complete(roster.change({ kind: "evacuate", node: 2 }));
  const transact = store.meta.transact.bind(store.meta);
  vi.spyOn(store.meta, "transact").mockImplementationOnce(async (...given) => {
    while (host.group(1)?.status().configuration.voters.includes(2)) await sleep(clock, 1);
    return transact(...given);
  });
  await clock.complete(at(a).createDatabase(audit));
  await three.append(a, "a/1", "led");
  await three.until(hasLeft(2));
  expect((await alike(three)).audit).toMatchObject({ ttvs: 1 });
});

test("a configuration makes what is missing, and undoes no change", async () => {
  const three = await started("configured");
  const { a, c, clock } = three;
  await clock.complete(at(a).createDatabase({ ...metrics, topics: ["n/#"] }));
  c.end("kill");
  c.databases = [metrics, audit];
  await three.start();
  expect(await alike(three)).toMatchObject({
    metrics: { topics: ["n/#"] },
    audit: { topics: ["a/#"] },
  });
  const told = c.events.filter(({ event }) => event === "store.database_unlike_configured");
  expect(told.map(({ fields }) => fields)).toEqual([{ database: "metrics" }]);
});

test("the replay of a drop does not take a later database of that name", async () => {
  const three = await started("replay");
  const { a, clock, machines } = three;
  await clock.complete(at(a).createDatabase(metrics));
  await three.append(a, "m/1", "kept");
  const { meta } = nodeOf(a).store;
  const key = "database/metrics";
  const row = await clock.complete(meta.get(key));
  for (const each of machines) each.end("kill");
  // As between the two entries of a replay: the row is gone, and no barrier passes yet.
  const held = holdBarriers();
  try {
    await three.start();
    const { store } = nodeOf(a);
    await clock.complete(store.meta.transact(async (tx) => tx.delete(key)));
    await clock.advance(1_000);
    await clock.complete(store.meta.transact(async (tx) => tx.put(key, row!.value)));
  } finally {
    held.mockRestore();
  }
  expect((await alike(three)).metrics).toMatchObject({ ttvs: 1 });
});

function holdBarriers() {
  const late = storeErrors.notLeader({ shard: 1, leader: "none known" });
  return vi.spyOn(MapFront.prototype, "barrier").mockRejectedValue(late);
}

const count = Number(process.env.FLAGSTONE_SIM_SEEDS ?? (isLong ? 100 : 2));
const seeds = Array.from({ length: count }, (_, place) => place + 1);

test.each(seeds)("a change is whole or not at all, whoever dies in it: seed %i", async (seed) => {
  const three = await started(`deaths ${seed}`, seed % 2 === 0 ? 0 : undefined);
  const { clock, machines } = three;
  const random = three.world.random.split("deaths");
  let [isThere, appends] = [false, 0];
  for (let round = 1; round <= 6; round++) {
    const asked = random.pick(machines);
    const verb = isThere ? random.pick(["alter", "drop", "drop"] as const) : "create";
    const retention = { bytes: 1e9 + round };
    const changes = {
      create: () => at(asked).createDatabase({ ...metrics, retention }),
      alter: () => at(asked).alterDatabase("metrics", { retention }),
      drop: () => at(asked).dropDatabase("metrics"),
    };
    let outcome: unknown;
    changes[verb]().then(
      () => {
        outcome = "acked";
      },
      (error: unknown) => {
        outcome = error;
      },
    );
    await clock.advance(random.between(0, random.pick([20, 60, 300])));
    const dying = random.chance(0.4) ? machines : [random.pick(machines)];
    for (const each of dying) each.end(random.pick(["kill", "power"] as const));
    await three.start();
    const { metrics: found } = await alike(three);
    if (outcome === "acked") {
      expect(found?.retention.bytes).toBe(verb === "drop" ? undefined : retention.bytes);
    } else if (outcome !== undefined && !(isCodedError(outcome) && outcome.kind === "retry")) {
      throw outcome;
    }
    isThere = found !== undefined;
    if (!isThere && verb === "drop") appends = 0;
    expect(found?.ttvs ?? 0).toBe(appends);
    if (isThere) await three.append(random.pick(machines), "m/1", `number ${++appends}`);
  }
});
