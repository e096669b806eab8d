// What commands tell an operator, or hand to others, against what holds at the node.

import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { runCli } from "../../../src/cli/program.ts";
import { readConfig } from "../../../src/node/config/config.ts";
import { createFakeIo } from "../../support/fake-io.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

type Node = { readonly set?: readonly string[]; readonly environment?: Record<string, string> };

/** A command line beside a node that has these settings and agrees to everything. */
async function run(argv: readonly string[], folder: string, { set = [], environment }: Node = {}) {
  const items = [...readConfig({ set }).effective.values()].map(({ path, field, value }) => ({
    path,
    value: field.format(value),
    reload: field.reload,
  }));
  const io = createFakeIo({ environment: { XDG_CONFIG_HOME: folder, ...environment } });
  const asked: string[] = [];
  const fetch = async (url: string) => {
    asked.push(url);
    const other = { items: [], checks: [], listeners: [] };
    return Response.json(url.endsWith("/config") ? { items } : other);
  };
  const code = await runCli(argv, { ...io, fetch });
  return { code, out: io.stdout(), error: io.stderr(), asked };
}

test("a bundle has no address, client id or topic of the configuration", () =>
  withTemporaryFolder(async (folder) => {
    const set = [
      ...["cluster.name=telling", "cluster.node=n1", "cluster.address=telling.example:7400"],
      ...["cluster.expect=1", "cluster.seeds=n1=telling.example:7400"],
      ...["listeners.tcp.publicAddress=telling:1883", "listeners.tcp.proxyFrom=10.77.0.0/16"],
      ...["authentication.chain=http", "authentication.http.url=https://a.example/?key=telling"],
      ...["devices.old.clientIds=telling", "databases.m.layoutOptions.rootThresholds=telling=5"],
    ];
    const bundle = join(folder, "report.json");
    expect((await run(["doctor", "--bundle", bundle], folder, { set })).error).toBe("");
    const report = readFileSync(bundle, "utf8");
    expect(report).not.toMatch(/telling|10\.77/);
    for (const [path, value] of [
      ["authentication.chain", "[http]"],
      ["groups.default.fsync", "always"],
      ["databases.m.retention.age", "7d"],
    ]) {
      expect(JSON.parse(report).configuration).toContainEqual({ path, value, reload: "restart" });
    }
  }));

test("rules that the node does not ask are not told as holding", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "rules.acl");
    writeFileSync(path, "everyone\ntopic deny #\n");
    const unused = await run(["acl", "apply", path], folder);
    expect(unused.out).not.toContain("hold now");
    expect(unused.error).toContain("authorization.sources");
    const set = ["authorization.sources=[login, rules]"];
    const used = await run(["acl", "apply", path], folder, { set });
    expect(used).toMatchObject({ code: 0, out: "the rules hold now\n", error: "" });
  }));

test.each([
  ["subscribe", "$share/g/news/#", 0],
  ["subscribe", "$share/g/safe/#", 1],
  ["subscribe", "$SYS/#", 0],
  ["publish", "$SYS/broker/uptime", 1],
  ["publish", "news/#", 2],
  ["subscribe", "news/#/x", 2],
])("acl check answers %s %s as a broker does", (action, topic, code) =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "rules.acl");
    writeFileSync(path, "topic news/#\ntopic $SYS/#\n");
    expect((await run(["acl", "check", path, action, topic], folder)).code).toBe(code);
  }),
);

test("a rule file that a start would refuse is not told as good", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "rules.acl");
    writeFileSync(path, "topic news/#");
    const { code, error } = await run(["acl", "check", path], folder);
    expect([code, error]).toEqual([2, expect.stringContaining("its last line does not end")]);
  }));

test("a command that names a context does not go to another node of the environment", () =>
  withTemporaryFolder(async (folder) => {
    await run(["context", "add", "trial", "--url", "http://trial.example"], folder);
    const line = ["databases", "drop", "orders", "--yes", "--context", "trial"];
    const environment = { FLAGSTONE_URL: "http://plant.example" };
    expect(await run(line, folder, { environment })).toMatchObject({ code: 2, asked: [] });
    const same = { FLAGSTONE_URL: "http://trial.example/" };
    expect((await run(line, folder, { environment: same })).code).toBe(0);
  }));
