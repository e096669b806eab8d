// A simulated cluster whose disks or links are slow, and work: Raft has the timers of real nodes.

import { expect, test, vi } from "vitest";
import { type RosterCommand, raiseVersion } from "../../src/cluster/index.ts";
import { defaultHostSettings } from "../../src/raft/index.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

type Slowing = (three: ClusterThree) => void;

const slowDisks: Slowing = ({ machines }) => {
  const rule = { on: "fdatasync", delayMs: 1_200, times: Number.POSITIVE_INFINITY } as const;
  for (const { disk } of machines) disk.inject(rule);
};
/** What is sent meanwhile goes along with what waits: a way takes up to so long. */
const slowLinks: Slowing = ({ world }) => void world.delayMs.fill(1_100);

function threeOf(seed: string): ClusterThree {
  const three = new ClusterThree(seed);
  three.world.raft = defaultHostSettings;
  return three;
}

/** With time for the leaders to become even. */
async function settled(three: ClusterThree): Promise<ClusterThree> {
  await three.start();
  await three.clock.advance(5_000);
  return three;
}

function followerOf({ machines }: ClusterThree): ClusterMachine {
  return machines.find((each) => nodeOf(each).roster.group.role === "follower")!;
}

function change(three: ClusterThree, command: RosterCommand) {
  return three.clock.complete(nodeOf(followerOf(three)).roster.change(command));
}

test.each([
  ["disks", slowDisks],
  ["links", slowLinks],
])("sites join, leave and are forgotten by word of a follower with slow %s", async (_, slow) => {
  const three = await settled(threeOf("slow commands"));
  slow(three);
  await change(three, { kind: "replicas", count: 1 });
  const d = new ClusterMachine("d", three.world);
  await three.clock.complete(d.join(() => followerOf(three).node));
  await change(three, { kind: "forget", node: 4 });
  await change(three, { kind: "evacuate", node: 3 });
  await three.until(() => nodeOf(three.a).roster.roster.sites.get(3)?.state === "left");
});

test("two members with slow disks elect leaders when the third dies", async () => {
  const three = await settled(threeOf("slow election"));
  const { a, b, c } = three;
  slowDisks(three);
  c.end("kill");
  const heirs = [nodeOf(a).node, nodeOf(b).node];
  const groups = () => nodeOf(a).host.status();
  await three.until(() => groups().every(({ leader }) => heirs.includes(leader)));
});

test("on slow disks a member that returns is handed its share of leaders, and no more", async () => {
  const three = await settled(threeOf("slow leaders"));
  const { a, c, clock } = three;
  c.end("kill");
  await clock.advance(10_000);
  const groups = () => nodeOf(a).host.status();
  const terms = () => groups().reduce((sum, { term }) => sum + term, 0);
  const before = terms();
  slowDisks(three);
  await three.start();
  await clock.advance(40_000);
  const leads = [1, 2, 3].map((node) => groups().filter(({ leader }) => leader === node).length);
  expect(terms() - before).toBeLessThanOrEqual(3);
  expect(leads.sort()).toEqual([1, 2, 2]);
  await three.append(c, "t", "in time");
  expect(await three.values(a)).toEqual(["in time"]);
});

test("a command that is sent again while its commit lasts is one entry", async () => {
  const three = await settled(threeOf("one entry"));
  const { group } = nodeOf(three.a).roster;
  const before = group.appliedIndex;
  slowDisks(three);
  await change(three, { kind: "replicas", count: 1 });
  await three.clock.advance(10_000);
  expect(group.appliedIndex).toBe(before + 1);
});

test("a member starts where all that the others tell it takes more than a second", async () => {
  const three = await settled(threeOf("slow start"));
  three.c.end("kill");
  for (const { host } of [nodeOf(three.a), nodeOf(three.b)]) {
    const tell = host.tell.bind(host);
    vi.spyOn(host, "tell").mockImplementation((...note) => {
      three.clock.schedule(1_500, () => void tell(...note));
      return true;
    });
  }
  await three.start();
  await three.append(three.c, "t", "from afar");
  expect(await three.values(three.c)).toEqual(["from afar"]);
});

test("a member of the other kind is refused over slow links, too", async () => {
  const three = threeOf("slow kinds");
  for (const each of three.machines) each.kind = "store";
  await settled(three);
  three.c.end("kill");
  three.c.kind = "mqtt";
  slowLinks(three);
  await expect(three.start()).rejects.toMatchObject({ code: "CLUSTER_KIND_MIXED" });
});

test("the version is raised over slow links", async () => {
  const three = threeOf("slow raise");
  const { c, clock } = three;
  const { versions } = c;
  c.versions = { min: 1, max: 1 };
  await three.start();
  c.end("kill");
  c.versions = versions;
  await settled(three);
  slowLinks(three);
  expect(nodeOf(c).roster.roster.version).toBe(1);
  expect(await clock.complete(raiseVersion(nodeOf(followerOf(three)).roster))).toBe(versions.max);
});

test("where every sync takes four seconds leaders stay, and writes are acked", async () => {
  const three = await settled(threeOf("very slow disks"));
  const { a, clock } = three;
  const rule = { on: "fdatasync", delayMs: 4_000, times: Number.POSITIVE_INFINITY } as const;
  for (const { disk } of three.machines) disk.inject(rule);
  const append = (value: string) => three.append(a, "t", value).catch(() => undefined);
  // The first ones show how slow they are.
  for (const endMs = clock.elapsedMs() + 90_000; clock.elapsedMs() < endMs;) await append("p");
  const groups = () => nodeOf(a).host.status();
  const terms = groups().map(({ term }) => term);
  for (let count = 0; count < 10; count++) await three.append(a, "t", "p");
  expect(groups().map(({ term }) => term)).toEqual(terms);
});
