// The salt of a user is the same wherever and whenever it is asked for. So is that of a name that
// nobody has, or the two could be told apart.

import { expect, test } from "vitest";
import type { RunningNode } from "../../src/node/node.ts";
import type { Security } from "../../src/node/security/security.ts";
import { loginRequest } from "../support/login-request.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { NodeMachine } from "../support/node-machine.ts";

const config = { authentication: { chain: ["users"] } };

async function saltAt(node: RunningNode | undefined, listener = "tcp"): Promise<string> {
  const { auth } = (node!.security as Security).termsOf(listener);
  const exchange = auth.begin("SCRAM-SHA-256", loginRequest({}));
  const step = await exchange!.step(Buffer.from("n,,n=nobody,r=abc"));
  return /,s=([^,]+)/.exec(step.kind === "continue" ? step.data.toString() : "")![1]!;
}

test("an unknown name has one salt at all listeners, and keeps it over a power cut", async () => {
  const machine = new NodeMachine();
  const two = { ...config, listeners: { tcp: { port: 1883 }, other: { type: "tcp", port: 1884 } } };
  const node = await machine.boot(two);
  const salts = [await saltAt(node), await saltAt(node, "other")];
  machine.crash();
  salts.push(await saltAt(await machine.boot(two)));
  expect(new Set(salts).size).toBe(1);
});

test.each([1, 2, 3])(
  "it has one salt at all nodes, and another in other clusters (%i)",
  async (seed) => {
    const salts: string[] = [];
    for (const cluster of [seed, -seed].map((each) => new MqttCluster(each, config))) {
      await cluster.start();
      for (const { node } of cluster.machines) salts.push(await saltAt(node));
      cluster.end();
    }
    expect([salts.slice(0, 3), salts.slice(3), salts].map((some) => new Set(some).size)).toEqual([
      1, 1, 2,
    ]);
  },
);

test("a node without room for the key starts, and says so", async () => {
  const machine = new NodeMachine();
  await machine.boot();
  machine.crash();
  // The recovery of the log writes three times.
  machine.disk.inject({ on: "write", path: "log/", skip: 3, fails: "ENOSPC", times: Infinity });
  expect(await saltAt(await machine.boot(config))).toHaveLength(24);
  expect(machine.events.map(({ event }) => event)).toContain("node.scram_key_not_stored");
});
