// Releases of a simulated cluster are changed, and its version is raised
// (docs/decisions/097-cluster-versions.md). Another release is this one with another range.

import { expect, test } from "vitest";
import { raiseVersion } from "../../src/cluster/index.ts";
import { clusterPort } from "../../src/node/cluster/member-port.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const [old, next, far] = [
  { min: 1, max: 1 },
  { min: 1, max: 2 },
  { min: 2, max: 3 },
];
const tooOld =
  "the cluster is at version 2, and this release speaks version 1: start the release that the other nodes run";

/** At version 1, since `c` is old. */
async function mixed(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  for (const each of three.machines) each.versions = each === three.c ? old : next;
  await three.start();
  return three;
}

async function allNew(seed: string): Promise<ClusterThree> {
  const three = await mixed(seed);
  three.c.end("kill");
  three.c.versions = next;
  await three.start();
  return three;
}

function raise(three: ClusterThree): Promise<number> {
  return three.clock.complete(raiseVersion(nodeOf(three.a).roster));
}

test("the version is not raised while a node is old or away, nor by itself", async () => {
  const three = await mixed("waits");
  const { c, machines } = three;
  await expect(raise(three)).rejects.toThrow("node 3, c, speaks version 1, not 2: start it with");
  c.end("kill");
  await expect(raise(three)).rejects.toThrow("node 3, c, does not say that it speaks version 2");
  for (const versions of [next, old]) {
    c.end("kill");
    c.versions = versions;
    await three.start();
    await three.append(c, "t", `by ${versions.max}`);
    expect(machines.map((each) => nodeOf(each).roster.roster.version)).toEqual([1, 1, 1]);
  }
});

test("databases are changed only from the version on at which all nodes follow", async () => {
  const three = await allNew("behaviour");
  const { operator } = nodeOf(three.b).store;
  const create = () => three.clock.complete(operator.createDatabase({ name: "m", shards: 1 }));
  await expect(create()).rejects.toThrow(
    "databases are changed from version 2 of a cluster on, and this one is at 1: say",
  );
  await raise(three);
  expect(await create()).toMatchObject({ name: "m" });
});

test("a raise holds from one index on at all nodes, whenever the power goes", async () => {
  const outcomes = new Set<number>();
  for (const afterMs of [0, 4, 8, 16, 200]) {
    const three = await allNew(`cut ${afterMs}`);
    const { a, clock, machines } = three;
    await three.append(a, "t", "before");
    let acked = 1;
    void raiseVersion(nodeOf(a).roster).then((version) => {
      acked = version;
    });
    await clock.advance(afterMs);
    for (const each of machines) each.end("power");
    await three.start();
    await clock.complete(nodeOf(a).roster.catchUp());
    const { version } = nodeOf(a).roster.roster;
    expect(version).toBeGreaterThanOrEqual(acked);
    outcomes.add(version);
    expect(await raise(three)).toBe(2);
    await clock.runUntil(() => machines.every((each) => nodeOf(each).roster.roster.version === 2));
    const indexes = machines
      .flatMap(({ events }) => events)
      .filter(({ event, fields }) => event === "cluster.version_in_force" && fields?.version === 2)
      .map(({ fields }) => fields?.index);
    expect(new Set(indexes).size).toBe(1);
    for (const each of machines) expect(await three.values(each)).toEqual(["before"]);
  }
  expect([...outcomes].sort()).toEqual([1, 2]);
});

test.each(["log", "snapshot"])(
  "an old release is refused by the raise in its %s, and harms nothing",
  async (where) => {
    const three = await allNew(where);
    const { a, c, clock } = three;
    await three.append(a, "t", "before");
    await raise(three);
    await clock.complete(nodeOf(c).roster.catchUp());
    if (where === "snapshot") await clock.complete(nodeOf(c).roster.group.checkpoint());
    c.end("power");
    c.versions = old;
    await expect(three.start()).rejects.toThrow(tooOld);
    expect(c.node).toBeUndefined();
    c.end("kill");
    await three.append(a, "t", "after");
    c.versions = next;
    await three.start();
    expect(await three.values(c)).toEqual(["after", "before"]);
  },
);

test("a node that went back to its old release after its word ends at the raise", async () => {
  const { a, c, clock } = await mixed("went back");
  await clock.complete(nodeOf(a).roster.change({ kind: "raise", version: 2, nodes: [1, 2, 3] }));
  await clock.advance(2_000);
  expect(c.failure?.message).toBe(tooOld);
  expect(
    nodeOf(c)
      .host.status()
      .filter(({ state }) => state !== "failed"),
  ).toEqual([]);
});

test("a release that is too new is refused until the cluster is raised", async () => {
  const three = await allNew("too new");
  const startWith = (versions: typeof far): Promise<void> => {
    three.c.end("power");
    three.c.versions = versions;
    return three.start();
  };
  await expect(startWith(far)).rejects.toThrow(
    "the cluster is at version 1, and this release speaks versions 2 to 3: raise it to 2 with",
  );
  await startWith(next);
  await raise(three);
  await startWith(far);
});

test("a site that does not speak the version is not taken in", async () => {
  const three = await allNew("join");
  const port = clusterPort(nodeOf(three.b), {
    kind: "store",
    clock: three.clock,
    clients: undefined,
  });
  const ids = { siteId: "1".repeat(32), diskId: "2".repeat(32) };
  const join = (speaks: typeof far) =>
    three.clock.complete(port.join({ ...ids, name: "d", address: "d:7400", zone: "", speaks }));
  await expect(join(far)).rejects.toMatchObject({ code: "CLUSTER_RELEASE_TOO_NEW" });
  await raise(three);
  await expect(join(old)).rejects.toThrow(tooOld);
  const { version, sites } = await three.clock.complete(port.look());
  expect([version, ...sites.map(({ speaks }) => speaks)]).toEqual([2, next, next, next]);
  expect(await join(far)).toMatchObject({ node: 4 });
});
