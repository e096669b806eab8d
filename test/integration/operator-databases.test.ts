// What the launched broker refuses an operator of its databases. One broker for all of it.

import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import {
  connect,
  leaveSessions,
  type Operated,
  startOperated,
} from "../support/operated-broker.ts";

let at: Operated;
let file: string;

beforeAll(async () => {
  const folder = await mkdtemp(join(tmpdir(), "flagstone-"));
  file = join(folder, "f.yaml");
  await writeFile(file, "logger: {level: info}\n");
  at = await startOperated({ folder, args: ["--config", file] });
});

afterAll(async () => {
  await at.broker.stop();
  await rm(at.folder, { recursive: true });
});

async function done(line: string): Promise<void> {
  expect(await at.run(line.split(" "))).toMatchObject({ code: 0, stderr: "" });
}

async function refusal(line: string): Promise<string> {
  const { code, stderr } = await at.run(line.split(" "));
  expect(code, line).not.toBe(0);
  return stderr;
}

const create = (name: string) => done(`databases create ${name} --shards 1 --topics ${name}/#`);

async function publish(topic: string): Promise<void> {
  const client = await connect(at.broker.port, "writer");
  await client.publishAsync(topic, "m", { qos: 1 });
  await client.endAsync();
}

test("a hold stops a drop until it is released", async () => {
  await create("held");
  await done("holds put audit --database held");
  expect(await refusal("databases drop held --yes")).toContain("needed by hold audit");
  await done("holds release audit --database held");
  await done("databases drop held --yes");
});

test("backlogs stop a drop; a forced one is logged, counted, and told to sessions", async () => {
  const { broker, url } = at;
  await leaveSessions(broker.port, ["away/1"], ["owed/#"]);
  await create("owed");
  await leaveSessions(broker.port, ["member"], ["$share/g/owed/#"]);
  await leaveSessions(broker.port, ["other"], ["other/#"]);
  for (const topic of ["owed/1", "other/1"]) await publish(topic);
  const said = await refusal("databases drop owed --yes");
  for (const part of ["1 sessions and 1 shared groups", "away/1", "$share/g/owed/#"]) {
    expect(said).toContain(part);
  }
  await done("databases drop owed --yes --force");
  await expect
    .poll(() => broker.output())
    .toMatch(/database_drop_forced.*away\/1|away\/1.*database_drop_forced/);
  const metrics = await (await fetch(`${url}/metrics`)).text();
  expect(metrics).toContain("flagstone_store_databases_forced_total 1\n");
  expect(metrics).toContain("flagstone_store_backlogs_forced_total 2\n");
  const { items } = await at.admin.listSessions({ query: { dropped: true } });
  expect(items).toMatchObject([{ clientId: "away/1", dropped: 1 }]);
});

test("a backlog that was read stops no drop, while its client stays", async () => {
  await create("read");
  await leaveSessions(at.broker.port, ["reader"], ["read/#", "$share/g/read/#"]);
  await publish("read/1");
  await refusal("databases drop read --yes");
  const durable = { clean: false, properties: { sessionExpiryInterval: 60 } };
  const reader = await connect(at.broker.port, "reader", durable);
  const drop = () => at.admin.dropDatabase({ params: { database: "read" } });
  await expect.poll(drop, { timeout: 10_000 }).toEqual({ done: true });
  await reader.endAsync();
});

test("a reload with databases that a start would refuse changes nothing", async () => {
  await create("made");
  for (const [databases, reason] of [
    ["messages: {shards: 7}", "has 4 shards; 7 are"],
    ["made: {shards: 2}", "has 1 shards; 2 are"],
    ["made: {shards: 1, layout: map}", "has layout log"],
    ["fresh: {topics: [$share/g/a]}", "without $share"],
  ]) {
    await writeFile(file, `logger: {level: debug}\ndatabases: {${databases}}\n`);
    for (const line of ["reload --dry-run", "reload"])
      expect(await refusal(line)).toContain(reason);
  }
  const { items } = await at.admin.getConfig();
  expect(items.find(({ path }) => path === "logger.level")?.value).toBe("info");
  await writeFile(file, "databases: {made: {shards: 1}, fresh: {shards: 7}}\n");
  await done("reload");
  await writeFile(file, "databases: {made: {retention: {age: 1d}}}\n");
  await done("reload");
});

test.each([
  ["databases alter state --keep 1d", "has layout map"],
  ["databases rotate state", "has layout map"],
  ["holds put audit --database state", "has layout map"],
  ["slabs --database nope", "there is no database nope"],
  ["slabs --database state --shard 6", "has no shard 6"],
  ["databases create shared --topics $share/g/a", "without $share"],
  ["databases alter messages --topics $share/g/a", "without $share"],
  ["databases alter messages --topics a --clear-topics", "not both"],
  ["databases create placed --group nope", "there is no group"],
  ["databases alter messages --group nope", "there is no group"],
])("`%s` is refused", async (line, reason) => {
  expect(await refusal(line)).toContain(reason);
});

test("routes are cleared", async () => {
  await create("routed");
  await done("databases alter routed --clear-topics");
  const { items } = await at.admin.listDatabases();
  expect(items.find(({ name }) => name === "routed")?.topics).toEqual([]);
});

test("an export to a path that cannot be written begins no task", async () => {
  const { stderr } = await at.run(["export", "#", "--out", join(at.folder, "no/file")]);
  expect(stderr).toContain("ENOENT");
  expect((await at.admin.listTasks()).items).toEqual([]);
});
