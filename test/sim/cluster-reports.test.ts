// Alarms and `$SYS` of all nodes of a simulated cluster (docs/decisions/104-reports-of-all-nodes.md).

import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { listOfNodes, offerLists } from "../../src/admin/all-nodes.ts";
import { alarm } from "../../src/admin/contract/answers.ts";
import type { AdminHost } from "../../src/admin/index.ts";
import { tableOfNodes } from "../../src/cli/admin/output.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { SimClient, subscribePacket } from "../support/sim-client.ts";

const clean = { cleanStart: true, properties: {} } as const;
let cluster: MqttCluster;
let a: MqttMachine;
let b: MqttMachine;
let c: MqttMachine;

beforeEach(async () => {
  cluster = new MqttCluster("reports", { protection: { sysInterval: "1s" } });
  await cluster.start();
  [a, b, c] = cluster.machines as [MqttMachine, MqttMachine, MqttMachine];
});
afterEach(() => cluster.end());

/** Simulated machines have no HTTP interface. */
function hostWith({ parts }: MqttMachine, name: unknown): AdminHost {
  const rest = { subject: "", severity: "warning", sinceMs: 1, message: "", help: "" };
  const running = () => ({ cluster: parts!.member!.port });
  const host = { running, alarms: () => [{ name, ...rest }] } as unknown as AdminHost;
  offerLists(host, { list: () => [] });
  return host;
}

test("alarms of all nodes are listed within a second, and a node without an answer is named", async () => {
  hostWith(a, "full");
  const host = hostWith(b, "late");
  const shown = async (): Promise<string> => {
    const listing = listOfNodes(host, "alarms", alarm, host.alarms());
    const list = await cluster.clock.complete(listing, 1_010);
    const columns = [{ head: "ALARM", cell: (row: { name: string }) => row.name }];
    return tableOfNodes<{ name: string; nodeName?: string }>("alarms", list, columns);
  };
  const known = "NODE  ALARM\na     full\nb     late\n";
  const missing = `${known}alarms of c are not known:`;
  // As an older release does.
  expect(await shown()).toContain(`${missing} node 3 cannot do what it was asked for`);
  hostWith(c, 7);
  expect(await shown()).toBe(`${missing} its answer cannot be read\n`);
  hostWith(c, "hot");
  expect(await shown()).toBe(`${known}c     hot\n`);
  cluster.cut(c);
  expect(await shown()).toBe(`${missing} node 3 did not answer within 1000 ms\n`);
  await cluster.clock.advance(1_500);
  expect(await shown()).toBe(`${missing} node 3 is not reached\n`);
});

test("$SYS shows each node and whether it answers, and nobody is asked without a subscriber", async () => {
  for (const id of ["one", "two"]) await SimClient.connect(b, id, clean);
  const reader = await SimClient.connect(a, "reader", clean);
  const asked = vi.spyOn(a.parts!.member!.channel, "ask");
  await reader.ask(subscribePacket("$SYS/broker/#", 0), "suback");
  await cluster.clock.advance(1_100);
  expect(asked.mock.calls.map(([, kind]) => kind)).not.toContain("report.sys");
  const last = (name: string) =>
    ["a", "b", "c"].map((node) => reader.payloads(`$SYS/nodes/${node}/${name}`).at(-1));
  await reader.ask(subscribePacket("$SYS/nodes/#", 0), "suback");
  await cluster.clock.advance(10);
  expect(last("clients/connected")).toEqual(["1", "2", "0"]);
  expect(last("answers")).toEqual(["1", "1", "1"]);
  c.die("power");
  await cluster.clock.advance(2_100);
  expect(last("answers")).toEqual(["1", "1", "0"]);
});
