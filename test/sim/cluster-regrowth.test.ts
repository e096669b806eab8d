// A simulated cluster that lost its majority for good grows again (docs/operating/cluster.md).

import { expect, test } from "vitest";
import { recoverMember, surveyMember } from "../../src/cluster/index.ts";
import { defaultLogSettings } from "../../src/log/index.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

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
  // Its group is of epoch 1, beside those of epoch 2.
  await clock.complete(store.operator.createDatabase({ name: "m", shards: 1, topics: ["m"] }));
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
