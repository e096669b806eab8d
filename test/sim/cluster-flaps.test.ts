// A node whose links come and go, beside two that are well (src/cluster/core/flaps.ts).

import { afterEach, expect, test } from "vitest";
import { steadyMs } from "../../src/cluster/core/flaps.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

async function start(): Promise<readonly MqttMachine[]> {
  cluster = new MqttCluster("flaps");
  await cluster.start();
  await cluster.clock.advance(5_000);
  return cluster.machines;
}

function leads({ parts, groups }: MqttMachine): number {
  return groups.filter((number) => parts!.member!.host.group(number)!.role === "leader").length;
}

function flapsTold({ events }: MqttMachine): unknown[] {
  return events.filter(({ event }) => event === "cluster.link_flaps").map(({ fields }) => fields);
}

/** Long enough for elections, and then for hand-overs. */
async function flap(machine: MqttMachine): Promise<void> {
  const mend = cluster.cut(machine);
  await cluster.clock.advance(5_000);
  mend();
  await cluster.clock.advance(3_000);
}

test("a node whose link flaps is handed no leadership until it is steady", async () => {
  const [a, b] = await start();
  await flap(b!);
  expect([leads(b!) > 0, flapsTold(a!)]).toEqual([true, []]);
  for (let round = 0; round < 2; round++) {
    await flap(b!);
    expect(leads(b!)).toBe(0);
  }
  expect(flapsTold(a!)).toMatchObject([{ peer: "b" }]);
  await cluster.clock.advance(steadyMs);
  expect(cluster.machines.map(leads)).toEqual([2, 2, 2]);
});

test("a node that drains hands over to one that flaps only where no other is there", async () => {
  const [a, b, c] = await start();
  await flap(b!);
  await flap(b!);
  await a!.stop();
  await cluster.clock.advance(500);
  expect([b!, c!].map(leads)).toEqual([0, 6]);
  await c!.stop();
  expect(leads(b!)).toBeGreaterThan(0);
});

test("a node that starts again and again is not taken for one that flaps", async () => {
  const [a, b] = await start();
  for (let round = 0; round < 2; round++) {
    await b!.stop();
    await cluster.start();
  }
  await cluster.clock.advance(5_000);
  expect([leads(b!), flapsTold(a!)]).toEqual([2, []]);
});
