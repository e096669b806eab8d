// What a copy that came to nothing leaves on the disk of the node that was taking it, and what a
// session leaves that has ended.

import { expect, onTestFinished, test, vi } from "vitest";
import { RemoteCopy } from "../../src/cluster/remote-copy.ts";
import { storeErrors } from "../../src/store/errors.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { appendRequest } from "../support/store-calls.ts";

/** The leader has cut its log, the second node has not, and the third one lacks what was written. */
async function behind(kind: "slab" | "map") {
  const three = new ClusterThree(`left ${kind}`);
  const { a, b, c, clock, world } = three;
  for (const each of three.machines) each.store = { shards: 1 };
  world.keep = { keepMs: 0, keepBytesMax: 0 };
  a.start();
  world.keep = undefined;
  await three.start();
  const { store } = nodeOf(a);
  const shard = kind === "slab" ? store.logShards[0]! : store.state("o").number;
  const lead = async (machine: typeof a): Promise<void> => {
    const groups = [a, b, c].flatMap(({ node }) => node?.host.group(shard) ?? []);
    const own = nodeOf(machine).host.group(shard)!;
    if (own.role !== "leader") groups.find(({ role }) => role === "leader")!.transfer(own.node);
    await three.until(() => own.role === "leader");
  };
  c.end("kill");
  await clock.advance(5_000);
  for (const each of [a, b]) nodeOf(each).controller.close();
  await lead(a);
  for (let n = 0; n < 1_100; n++) {
    if (kind === "slab") await three.append(a, "t", `${n}`.padEnd(500), "p");
    else
      await clock.complete(
        store.state("o").transact(async (tx) => tx.put(`${n}`, Buffer.alloc(500))),
      );
  }
  await clock.complete(store.checkpoint());
  await clock.advance(1_000);
  return { three, lead };
}

test.each(["slab", "map"] as const)(
  "half a copy of a %s goes when the log of another leader brings the rest",
  async (kind) => {
    const { three, lead } = await behind(kind);
    const { b, c, clock } = three;
    const ask = RemoteCopy.prototype[kind] as (...given: unknown[]) => Promise<never>;
    const asking = vi.spyOn(RemoteCopy.prototype, kind);
    onTestFinished(() => asking.mockRestore());
    asking
      .mockRejectedValue(storeErrors.copyGone({ what: "the rest" }))
      .mockImplementationOnce(ask);
    await three.start();
    await three.until(() => nodeOf(c).logs.counters.copiesFailed > 0);
    await lead(b);
    await clock.advance(30_000);
    expect(nodeOf(c).logs.counters.copiesAdopted).toBe(0);
    expect(c.kv.paths.filter((path) => /p1000|map-1/.test(path))).toEqual([]);
    expect(await three.values(c)).toEqual(await three.values(b));
  },
);

test("evidence that is taken while the end of its incarnation is on its way goes too", async () => {
  const cluster = new MqttCluster("late evidence");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock, machines } = cluster;
  const [owner, ender] = machines.map(({ parts }) => parts!.store);
  const claim = { incarnation: 1, ownerEpoch: 1 };
  await clock.complete(owner!.evidence.open("p", claim));
  for (const machine of machines) machine.crawl(0, 200);
  const ending = ender!.evidence.end("p", claim.incarnation);
  await clock.advance(50);
  owner!.append(appendRequest("t", "m", { evidence: { ...claim, packetId: 7 } }), () => undefined);
  await clock.complete(ending);
  await clock.advance(2_000);
  await clock.complete(ender!.evidence.open("p", claim));
  expect(ender!.evidence.list("p", claim)).toEqual([]);
});
