// What an operator hears at a node of a simulated cluster that cannot do, or does not know, what is asked.

import { afterEach, expect, test, vi } from "vitest";
import { runningPartsOf } from "../../src/node/admin/running.ts";
import type { SecurityFace } from "../../src/node/assemble.ts";
import { raftErrors } from "../../src/raft/index.ts";
import { adminWorld } from "../support/admin-world.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const metrics = { name: "metrics", shards: 1, topics: ["m/#"] };

let cluster: MqttCluster;
afterEach(() => cluster.end());

async function start(seed: string, names?: string[]) {
  cluster = new MqttCluster(seed, {}, names);
  await cluster.start();
  const [a, b, c] = cluster.machines as [MqttMachine, MqttMachine, MqttMachine];
  await cluster.clock.complete(a.parts!.store.operator.createDatabase(metrics));
  await cluster.clock.advance(8_000);
  return { a, b, c, clock: cluster.clock, shard: a.parts!.store.logShards.at(-1)! };
}

/** Simulated machines have no HTTP interface: one on paper stands before this one. */
async function askAt({ parts, clock }: MqttMachine, method: string, path: string, body?: object) {
  const world = await adminWorld();
  const running = runningPartsOf({ ...parts!, security: {} as SecurityFace, clock });
  vi.spyOn(world.node.host, "running").mockReturnValue(running);
  const request = new Request(`http://127.0.0.1:18083/api/v1${path}`, {
    method,
    headers: {
      ...{ host: "127.0.0.1:18083", "content-type": "application/json" },
      authorization: `Bearer ${world.adminKey}`,
    },
    ...(body && { body: JSON.stringify(body) }),
  });
  let response: Response | undefined;
  void world.app.fetch(request, { remote: "127.0.0.1" }).then((answer) => (response = answer));
  while (response === undefined) for (const each of [world.clock, clock]) await each.advance(50);
  return (await response.json()) as { detail?: string };
}

test.each([
  ["POST", "/databases", { name: "more" }],
  ["PATCH", "/databases/metrics", { topics: [] }],
  ["DELETE", "/databases/metrics", undefined],
  ["DELETE", "/databases/metrics?force=true", undefined],
])("without a majority %s %s is refused with the way out", async (method, path, body) => {
  const { a, b, c, clock } = await start("no majority");
  for (const each of [b, c]) each.die("kill");
  await clock.advance(5_000);
  expect(await askAt(a, method, path, body)).toMatchObject({
    code: "ADMIN_NO_MAJORITY",
    detail: expect.stringContaining("start the nodes that are down"),
  });
});

test("a node that has its copy and only does not reach the leader is not said to lack one", async () => {
  const { shard } = await start("behind");
  const { member } = cluster.machines
    .map(({ parts }) => parts!)
    .find((parts) => parts.member!.host.group(shard)!.status().role !== "leader")!;
  const timeout = raftErrors.readTimeout({ group: shard });
  expect(member!.port.explain(timeout)).toMatchObject({
    code: "ADMIN_BEHIND",
    message: expect.stringContaining(`is behind in shard ${shard}, or does not reach its leader`),
  });
});

test("a drop at a node that was taken out of the database's shard says where to ask", async () => {
  const { a, shard, clock } = await start("taken out", ["a", "b", "c", "d"]);
  const { port, host } = a.parts!.member!;
  // It stays in the maps as long as a shard of messages has it.
  const first = a.parts!.store.logShards[0]!;
  for (const { parts } of cluster.machines) {
    vi.spyOn(parts!.member!.host.group(first)!, "changeMembership").mockResolvedValue();
  }
  await clock.complete(port.steer("evacuate", 1));
  await clock.advance(20_000);
  expect(host.group(1)?.status().configuration.voters).toContain(1);
  expect(await askAt(a, "DELETE", "/databases/metrics")).toMatchObject({
    code: "ADMIN_NO_COPY",
    detail: expect.stringContaining(`no current copy of shard ${shard}: ask another node`),
  });
  const view = await clock.complete(port.look());
  expect(view.hasMajority, "while it is evacuated").toBe(true);
  const leader = cluster.machine("b").parts!.member!.host.group(shard)!.leader;
  expect(view.groups.find((each) => each.group === shard)).toMatchObject({ leader });
});

test("a node without the shard refuses a drop only for those who have a backlog there", async () => {
  const { a, shard, clock } = await start("backlog", ["a", "b", "c", "d"]);
  await clock.complete(a.parts!.member!.port.setReplicas(3, "spread"));
  await clock.advance(20_000);
  const isFar = ({ parts }: MqttMachine) => parts!.store.operator.shard(shard)?.isElsewhere;
  const far = cluster.machines.find(isFar)!;
  const near = cluster.machines.find((each) => each !== far)!;
  for (const [name, filter] of [
    ["away", "m/#"],
    ["other", "n/#"],
    ["member", "$share/g/n/#"],
  ] as const) {
    const client = await SimClient.connect(near, name);
    await client.ask(subscribePacket(filter, 1), "suback");
    near.parts!.broker!.clients.kick(name);
  }
  await clock.advance(500);
  await far.stop();
  await (await SimClient.connect(near, "writer")).ask(publishPacket("m/1", "unread", 1), "puback");
  await cluster.start();
  await clock.advance(5_000);
  expect((await askAt(far, "DELETE", "/databases/metrics")).detail).toContain(
    "1 sessions and 0 shared groups with a backlog (away)",
  );
  await SimClient.connect(near, "away");
  await clock.advance(10_000);
  expect(await askAt(far, "DELETE", "/databases/metrics")).toEqual({ done: true });
});

test("two nodes that stop at once beside a dead one hand nothing back and forth", async () => {
  const { a, b, c, clock } = await start("two stop");
  c.die("kill");
  await clock.advance(10_000);
  const groups = [a, b].flatMap(({ parts }) => {
    const numbers = [0, ...parts!.store.operator.shards().map(({ number }) => number)];
    const own = numbers.map((number) => parts!.member!.host.group(number)!);
    return own.map((group) => ({ group, term: group.status().term }));
  });
  const sinceMs = clock.elapsedMs();
  await clock.complete(Promise.all([a.node!.close(), b.node!.close()]));
  const rises = groups.map(({ group, term }) => group.status().term - term);
  expect(Math.max(...rises)).toBeLessThanOrEqual(2);
  expect(clock.elapsedMs() - sinceMs).toBeLessThan(2_000);
});
