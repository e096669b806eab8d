// The log that all Raft groups of a node share goes from its oldest end: a group at rest, such as the
// roster, must not keep it.

import { expect, onTestFinished, test } from "vitest";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";

const mib = 2 ** 20;

test("the log of a member stays within an eighth of the quota; who was away, and a start, lack nothing", async () => {
  const cluster = new MqttCluster("log", { groups: { default: { quota: "32MiB" } } });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock, machines } = cluster;
  const [a, b, away] = machines as [MqttMachine, MqttMachine, MqttMachine];
  const mapOf = ({ parts }: MqttMachine) => parts!.store.state("owner");
  const put = (machine: MqttMachine, n: number) =>
    clock.complete(mapOf(machine).transact(async (tx) => tx.put("row", Buffer.alloc(mib / 4, n))));
  const expectRow = async (n: number): Promise<void> => {
    for (const machine of machines) {
      expect((await clock.complete(mapOf(machine).get("row")))?.value[0], machine.name).toBe(n);
    }
  };
  await put(a, 0);
  away.die("power");
  await clock.advance(6_000);
  for (let n = 1; n <= 32; n++) {
    await put(a, n);
    await clock.advance(200);
  }
  await clock.advance(4_000);
  for (const { parts } of [a, b])
    expect(parts!.log.pinnedBy()?.bytes ?? 0).toBeLessThanOrEqual(4 * mib);
  for (const machine of [a, b]) machine.die("power");
  await cluster.start();
  await clock.advance(10_000);
  await expectRow(32);
  await put(away, 33);
  await clock.advance(1_000);
  await expectRow(33);
});
