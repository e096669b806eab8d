import { expect, onTestFinished, test } from "vitest";
import { MqttCluster } from "../support/mqtt-cluster.ts";

test("a body that throws at a follower runs again if it was overtaken, and else keeps its error", async () => {
  const cluster = new MqttCluster(1, {});
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock, machines } = cluster;
  await clock.advance(20_000);
  const leader = cluster.leaderOf("owner")!;
  const follower = machines.find((machine) => machine !== leader)!;
  const map = follower.parts!.store.state("owner");
  const own = new Error("its own");
  const seen: boolean[] = [];
  const refuse = (between: () => unknown) =>
    map.transact(async (tx) => {
      seen.push((await tx.get("a")) !== undefined);
      tx.put("never", Buffer.from("v"));
      await between();
      throw own;
    });
  const put = () =>
    leader.parts!.store.state("owner").transact(async (tx) => tx.put("a", Buffer.from("v")));

  await expect(clock.complete(refuse(() => seen.length === 1 && put()))).rejects.toBe(own);
  expect(seen).toEqual([false, true]);

  const mend = cluster.cut(follower);
  await expect(clock.complete(refuse(() => undefined))).rejects.toBe(own);
  mend();
  await clock.advance(20_000);
  expect(seen).toHaveLength(3);
  expect(await clock.complete(map.get("never"))).toBeUndefined();
});
