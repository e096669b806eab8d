import { expect, onTestFinished, test, vi } from "vitest";
import { MapShard } from "../../src/store/map/map-shard.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";

test("rows that a copy has replaced count against the quota no more", async () => {
  const cluster = new MqttCluster(1, { groups: { default: { quota: "32MiB" } }, store: {} });
  const stage = vi.spyOn(MapShard.prototype, "stage");
  onTestFinished(() => {
    stage.mockRestore();
    cluster.end();
  });
  await cluster.start();
  const { clock, machines } = cluster;
  await clock.advance(20_000);
  const leader = cluster.leaderOf("owner")!;
  const map = leader.parts!.store.state("owner");
  const put = async () => {
    await clock.complete(map.transact(async (tx) => tx.put("row", Buffer.alloc(250_000))));
    await clock.advance(200);
  };
  await put();
  const mend = cluster.cut(machines.find((machine) => machine !== leader)!);
  for (let n = 0; n < 70; n++) await put();
  await clock.complete(leader.parts!.store.checkpoint());
  mend();
  await clock.advance(120_000);
  const copied = (stage.mock.contexts as MapShard[]).find(({ number }) => number === map.number);
  expect(copied?.room.uncopiedBytes).toBe(0);
});
