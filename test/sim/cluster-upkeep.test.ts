// What the leader of a state shard clears away keeps up with what clients leave.

import { afterEach, expect, test, vi } from "vitest";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { SimClient } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

async function start() {
  cluster = new MqttCluster("upkeep");
  await cluster.start();
  return { clock: cluster.clock, a: cluster.machine("a") };
}

test("sessions that are late to expire go more at a time", async () => {
  const { clock, a } = await start();
  const clients: SimClient[] = [];
  for (let n = 0; n < 600; n++) {
    clients.push(await SimClient.connect(a, `c${n}`, { properties: { sessionExpiryS: 2 } }));
  }
  for (const client of clients) client.drop();
  await clock.advance(1_000);
  for (const machine of cluster.machines) machine.crawl(0, 250);
  const expired = () =>
    cluster.machines.reduce((sum, { parts }) => {
      const counters: Readonly<Record<string, number>> = parts!.broker!.sessions.counters;
      return sum + counters.sessionsExpired!;
    }, 0);
  const fromMs = clock.elapsedMs();
  while (expired() < clients.length) await clock.advance(100);
  // Sixteen at a time take 35 s.
  expect(clock.elapsedMs() - fromMs).toBeLessThan(15_000);
});

test("old fences are looked for behind young ones too, and from the first again", async () => {
  const { clock } = await start();
  await clock.advance(5_000);
  const shard = cluster.leaderOf("key")!.parts!.store.state("key");
  const keys = Array.from({ length: 600 }, (_, n) => `fence/${1_000 + n}`);
  await clock.complete(
    shard.transact(async (tx) => {
      for (const key of keys) tx.put(key, Buffer.alloc(1));
    }),
  );
  const list = vi.spyOn(shard, "list");
  await clock.advance(7_000);
  const seen = list.mock.settledResults.flatMap(({ value }) => value ?? []).map(({ key }) => key);
  for (const key of [keys[0], keys.at(-1)]) {
    expect(seen.filter((each) => each === key).length).toBeGreaterThan(1);
  }
});
