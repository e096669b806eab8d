// The commands about a cluster, with a node on paper: what each asks of it, and says.

import { readdirSync } from "node:fs";
import { beforeEach, expect, test, vi } from "vitest";
import { systemClock } from "../../../src/base/index.ts";
import { runCli } from "../../../src/cli/program.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { type AdminWorld, adminWorld } from "../../support/admin-world.ts";
import { createFakeIo } from "../../support/fake-io.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

let world: AdminWorld;

beforeEach(async () => {
  world = await adminWorld();
});

async function run(line: string) {
  const { adminKey, app, clock, node } = world;
  const environment = { FLAGSTONE_KEY: adminKey, XDG_CONFIG_HOME: "/nowhere" };
  const paper = createFakeIo({ environment });
  const fetch: typeof paper.fetch = (url, init) => {
    const headers = new Headers(init?.headers);
    headers.set("host", "127.0.0.1:18083");
    const request = new Request(url, { ...init, headers, signal: null });
    return clock.complete(app.fetch(request, { remote: "127.0.0.1" }));
  };
  // Modules are loaded in real time.
  const code = await runCli(line.split(" "), { ...paper, fetch, clock: systemClock });
  const asked = node.calls.splice(0).map(({ args }) => args);
  return { code, said: paper.stdout() + paper.stderr(), asked };
}

test.each([
  ["move 3 --address n3:7500", [3, "n3:7500", undefined], "node 3 is reached at n3:7500\n"],
  ["move 3 --zone b", [3, undefined, "b"], "node 3 is in the zone b\n"],
  ["move 3 --zone b --address n3:1", [3, "n3:1", "b"], "is reached at n3:1, in the zone b\n"],
  ["leave", ["evacuate", 1], "node 1 moves its shards away"],
  ["stay 2", ["stay", 2], "node 2 stays\n"],
  ["forget 3", ["forget", 3], "node 3 is forgotten"],
  ["forget 2 --force", ["forget", 2], "node 2 is forgotten"],
])("cluster %s is passed on, and told", async (line, args, said) => {
  const done = { code: 0, said: expect.stringContaining(said), asked: [args] };
  expect(await run(`cluster ${line}`)).toEqual(done);
});

test.each([
  ["pause move-1", ["move-1", "pause"], "move-1: running\n"],
  ["resume move-1", ["move-1", "resume"], "move-1: running\n"],
  ["cancel move-1", ["move-1", "cancel"], "move-1: running\n"],
  [
    "throttle move-1 --rate 8",
    ["move-1", "throttle", 8 * 2 ** 20],
    "move-1: each shard is copied at 8.0 MiB/s at most\n",
  ],
  [
    "throttle move-1 --rate 0",
    ["move-1", "throttle", 0],
    "move-1: each shard is copied as configured\n",
  ],
])("tasks %s is passed on, and the node's answer is told", async (line, args, said) => {
  expect(await run(`tasks ${line}`)).toEqual({ code: 0, said, asked: [args] });
});

test.each([
  ["throttle move-1", "--rate is missing"],
  ["throttle move-1 --rate fast", "--rate"],
  ["pause", "the task is missing"],
])("tasks %s is refused, and nothing is changed", async (line, said) => {
  const refused = { code: 2, said: expect.stringContaining(said), asked: [] };
  expect(await run(`tasks ${line}`)).toEqual(refused);
});

test.each([
  ["move 3", "--address or --zone is missing"],
  ["forget 2", "node 2 answers: evacuate it, or say --force"],
  [
    "join --set cluster.name=mill --set cluster.node=n4 --data /nowhere/d4",
    "cluster.name is mill, and that node is of the cluster plant: set cluster.name to plant, or",
  ],
])("cluster %s is refused, and nothing is changed", async (line, said) => {
  const refused = { code: 2, said: expect.stringContaining(said), asked: [] };
  expect(await run(`cluster ${line}`)).toEqual(refused);
});

test("cluster forget at a member that waits for a majority names the recovery", async () => {
  world.node.state.node = "starting";
  const said = expect.stringMatching(/the node is starting.*`flagstone cluster recover`/);
  expect(await run("cluster forget 2")).toEqual({ code: 1, said, asked: [] });
});

test.each([
  [{}, 0],
  [{ answers: false }, 1],
  [{ isReady: false }, 1],
])("cluster status --wait of a cluster with a node that is %j ends with %d", async (site, code) => {
  const cluster = world.node.parts.cluster!;
  const view = await cluster.look();
  const sites = [{ ...view.sites[0]!, state: "active" as const, answers: true, ...site }];
  vi.spyOn(cluster, "look").mockResolvedValue({ ...view, hasMajority: true, sites, groups: [] });
  expect((await run("cluster status --wait 1")).code).toBe(code);
});

test.each([
  [false, "majority  not known here: this node may have left by now"],
  [true, "majority  NO"],
])(
  "an evacuated node says that there is no majority only if others answer: %s",
  async (answers, said) => {
    const cluster = world.node.parts.cluster!;
    const view = await cluster.look();
    const [own, other] = [view.sites[0]!, view.sites[1]!];
    const sites = [
      { ...own, state: "evacuating" as const },
      { ...other, answers },
    ];
    vi.spyOn(cluster, "look").mockResolvedValue({ ...view, hasMajority: false, sites });
    expect((await run("cluster status")).said).toContain(said);
  },
);

test("a move to nowhere is refused over HTTP too", async () => {
  const answer = await world.ask("/api/v1/cluster/sites/3/address", { method: "PUT", body: {} });
  expect([answer.status, world.node.calls]).toEqual([400, []]);
});

test("a change of unknown fate is 503, not 404; a zone has no control characters", async () => {
  const move = (zone: string) =>
    world.ask("/api/v1/cluster/sites/3/address", { method: "PUT", body: { zone } });
  expect((await move("a\nb")).status).toBe(400);
  const unknown = storeErrors.fateUnknown({ shard: 1 });
  vi.spyOn(world.node.parts.cluster!, "move").mockRejectedValue(unknown);
  expect((await move("a")).status).toBe(503);
});

test("shards --hash shows none of a shard that went on while it was read, or lies elsewhere", async () => {
  const { operator } = world.node.parts;
  const [, busy, away] = operator.shards();
  Object.assign(away!, { isElsewhere: true });
  let busyIndex = 9;
  const shards = operator.shards();
  const now = () => shards.with(1, { ...busy!, appliedIndex: busyIndex });
  const all = vi.spyOn(operator, "shards").mockImplementation(now);
  vi.spyOn(operator, "shard").mockImplementation((n) => now().find(({ number }) => number === n));
  vi.spyOn(operator, "logicalHash").mockImplementation(async (shard) => {
    if (shard === busy?.number) busyIndex++;
    return `hash-${shard}`;
  });
  const { said } = await run("shards --hash");
  expect(said.split("\n").map((line) => line.trim().split(/ +/).join(" "))).toEqual([
    ...["SHARD DATABASE APPLIED HASH", "1 messages 9 hash-1", "2 messages 10 -", "3 messages 9 -"],
    "",
  ]);
  // For the list: a hash looks at its own shard alone, between any two reads.
  expect(all).toHaveBeenCalledTimes(1);
});

test.each(["recover", "adopt"])("cluster %s at a path that is not there makes nothing", (verb) =>
  withTemporaryFolder(async (folder) => {
    const keys = "--set cluster.name=plant --set cluster.node=n1";
    const { code, said } = await run(`cluster ${verb} --data ${folder}/typo ${keys}`);
    expect([code, said, readdirSync(folder)]).toEqual([
      4,
      expect.stringContaining("it does not exist"),
      [],
    ]);
  }),
);

test.each(["recover", "adopt"])("cluster %s leaves an empty directory empty", (verb) =>
  withTemporaryFolder(async (folder) => {
    const keys = "--set cluster.name=plant --set cluster.node=n1";
    const { said } = await run(`cluster ${verb} --data ${folder} ${keys}`);
    expect([said, readdirSync(folder)]).toEqual([expect.stringContaining("of no member"), []]);
  }),
);
