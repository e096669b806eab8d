// A cluster of three on simulated machines, named by their places around one shared group.

import { onTestFinished } from "vitest";
import type { SessionRegistry } from "../../src/session/index.ts";
import { MqttCluster, type MqttMachine } from "./mqtt-cluster.ts";

export const group = "$share/g/t";

/** It ends with the test. `dealer` leads the shard of `group` at first. */
export async function startGroupCluster(seed: string, restartGrace: string) {
  const cluster = new MqttCluster(seed, { mqtt: { restartGrace } });
  onTestFinished(() => cluster.end());
  await cluster.start();
  // Leaderships are spread.
  await cluster.clock.advance(3_000);
  const dealer = cluster.leaderOf(group)!;
  const others = cluster.machines.filter((one) => one !== dealer);
  const [near, far] = others as [MqttMachine, MqttMachine];
  return { cluster, dealer, near, far };
}

export const sessionsAt = (machine: MqttMachine) =>
  machine.parts!.broker!.sessions as SessionRegistry;
