// A simulated cluster that lost its majority for good grows again (docs/operating/cluster.md).

import { expect, test, vi } from "vitest";
import { recoverMember, surveyMember } from "../../src/cluster/index.ts";
import { defaultLogSettings } from "../../src/log/index.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const made = { name: "m", shards: 1, topics: ["m"] };

async function recoverFirst(three: ClusterThree): Promise<void> {
  const { a, clock, world } = three;
  for (const each of three.machines) each.end("kill");
  const log = { ...defaultLogSettings, segmentBytes: 64 * 1024, zeroFillBytes: 16 * 1024 };
  const settings = { dir: "data", cluster: "sim", log };
  const parts = { disk: a.disk.attach(), clock, random: world.random, logger: a.logger };
  const { confirmation } = await clock.complete(surveyMember(settings, parts));
  await clock.complete(recoverMember(settings, confirmation, parts));
  three.machines = [a];
  await three.start();
}

test("a site that joins after a forced recovery gets every shard in its epoch, and can lead it", async () => {
  const three = new ClusterThree("regrowth");
  const { a, clock, world } = three;
  await three.start();
  await three.append(a, "t", "1 of three");
  await recoverFirst(three);
  const { roster, store } = nodeOf(a);
  await clock.complete(store.operator.createDatabase(made));
  await three.append(a, "m", "2 alone");
  await clock.complete(roster.change({ kind: "replicas", count: 1 }));
  for (const node of [2, 3]) await clock.complete(roster.change({ kind: "forget", node }));

  const d = new ClusterMachine("d", world);
  await clock.complete(d.join(() => a.node));
  three.machines.push(d);
  await three.start();
  await clock.complete(roster.change({ kind: "evacuate", node: 1 }));
  await three.until(() => nodeOf(d).roster.roster.sites.get(1)?.state === "left");
  a.end("kill");
  three.machines = [d];
  await three.append(d, "t", "3 of the heir");
  d.end("power");
  await three.start();
  expect(await three.values(d)).toEqual(["1 of three", "2 alone", "3 of the heir"]);
});

test("a database of which the survivor has only the record goes on with it alone", async () => {
  const three = new ClusterThree("only the record");
  const { a, b, clock } = three;
  await three.start();
  vi.spyOn(nodeOf(a).host, "ensureGroup").mockReturnValue(new Promise(() => undefined));
  await clock.complete(nodeOf(b).store.operator.createDatabase(made));
  await three.append(b, "m", "lost with the majority");
  await recoverFirst(three);
  await three.append(a, "m", "alone");
  await clock.complete(nodeOf(a).store.checkpoint());
  expect(nodeOf(a).store.operator.databases().at(-1)).toMatchObject({ name: "m", ttvs: 1 });
  expect(await three.values(a)).toEqual(["alone"]);
});

test("nodes that were taken for lost do not lead a later shard that has the number of one of theirs", async () => {
  const three = new ClusterThree("same number");
  const { a, b, c, clock } = three;
  await three.start();
  a.end("kill");
  await clock.advance(3_000);
  await clock.complete(nodeOf(b).store.operator.createDatabase(made));
  for (const n of [1, 2, 3, 4]) await three.append(b, "m", `theirs ${n}`);
  await recoverFirst(three);
  await clock.complete(nodeOf(a).store.operator.createDatabase(made));
  await three.append(a, "m", "ours 1");
  a.end("kill");
  three.machines = [b, c];
  await three.start();
  three.machines = [a];
  await three.start();
  await clock.advance(5_000);
  expect(await three.values(a)).toEqual(["ours 1"]);
  await three.append(a, "m", "ours 2");
  expect(await three.values(a)).toEqual(["ours 1", "ours 2"]);
});

test("at version 1 a database of the configuration does not wait for first members that are lost", async () => {
  const three = new ClusterThree("first members");
  three.c.versions = { min: 1, max: 1 };
  await three.start();
  three.a.databases = [made];
  await recoverFirst(three);
  await three.append(three.a, "m", "alone");
  expect(await three.values(three.a)).toEqual(["alone"]);
});
