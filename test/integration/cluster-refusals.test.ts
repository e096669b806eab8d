// Starts of members that are refused, or never get ready: what they say, and what they leave.

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { cpSync, existsSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { nodeDisk, SeededRandom } from "../../src/base/index.ts";
import { beginLife, retireLife } from "../../src/raft/host/life.ts";
import { launcherPath, startBroker, startRefused } from "../support/broker-process.ts";
import { authority, node1Certificate, node2Key } from "../support/raft-certificates.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const port = 19_000 + (process.pid % 300) * 3;
const set = (...keys: string[]): string[] => keys.flatMap((key) => ["--set", `cluster.${key}`]);
const member = set("name=plant", "node=n1", `port=${port}`);

function firstOf(count: number): string[] {
  const seeds = Array.from({ length: count }, (_, at) => `n${at + 1}=127.0.0.1:${port + at}`);
  return [...member, ...set(`expect=${count}`, `seeds=${JSON.stringify(seeds)}`)];
}

/** The first of three, of which no other comes. */
function stopWhileWaiting(dataDir: string): Promise<string> {
  return stopWhenSaid(dataDir, firstOf(3), "cluster.starting");
}

/** Resolves with its log. */
async function stopWhenSaid(dataDir: string, keys: string[], event: string): Promise<string> {
  const args = ["start", "--data", dataDir, "--port", "0", "--admin-port", "0", ...keys];
  const child = spawn(process.execPath, [launcherPath(), ...args]);
  onTestFinished(() => void child.kill("SIGKILL"));
  let said = "";
  await new Promise<void>((resolve) => {
    child.stderr.on("data", (chunk) => {
      said += chunk;
      if (said.includes(event)) resolve();
    });
  });
  child.kill("SIGTERM");
  await once(child, "exit");
  return said;
}

test("a member that is stopped while it waits for the others has made no key that nobody saw", () =>
  withTemporaryFolder(async (dataDir) => {
    await stopWhileWaiting(dataDir);
    expect(existsSync(join(dataDir, "admin"))).toBe(true);
    expect(existsSync(join(dataDir, "admin/keys.json"))).toBe(false);
  }));

const joinThenForget = /`flagstone cluster join`.* new name .*`flagstone cluster forget`/;

test("an empty directory is told to join under a new name, and to forget the lost node then", () =>
  withTemporaryFolder(async (dataDir) => {
    const { stderr } = await startRefused({ dataDir, args: member });
    expect(stderr).toMatch(joinThenForget);
  }));

test("a directory that was called a copy is told the commands at every later start", () =>
  withTemporaryFolder(async (dataDir) => {
    const place = { dataDir, args: firstOf(1) };
    await (await startBroker(place)).stop();
    const dir = join(dataDir, "raft");
    await retireLife(nodeDisk, dir, (await beginLife(nodeDisk, dir, new SeededRandom(1)))!);
    const { exit, stderr } = await startRefused(place);
    expect(exit.code).toBe(4);
    expect(stderr).toContain("was called a copy");
    expect(stderr).toMatch(joinThenForget);
  }));

function adopt(dataDir: string): string {
  const args = [launcherPath(), "cluster", "adopt", "--data", dataDir, ...firstOf(1)];
  const { stdout, stderr } = spawnSync(process.execPath, args, { encoding: "utf8" });
  return stdout + stderr;
}

test("a copy of a member is refused though no peer could tell, until it is adopted", () =>
  withTemporaryFolder(async (folder) => {
    const [dataDir, backup] = [join(folder, "data"), join(folder, "backup")];
    const place = { dataDir, args: firstOf(1) };
    await (await startBroker(place)).stop();
    cpSync(dataDir, backup, { recursive: true, preserveTimestamps: true });
    rmSync(dataDir, { recursive: true });
    renameSync(backup, dataDir);
    for (const _ of ["first", "second"]) {
      const { exit, stderr } = await startRefused(place);
      expect(exit.code).toBe(4);
      expect(stderr).toContain("is a copy of the data directory of a member");
      expect(stderr).toContain("`flagstone cluster adopt`");
      expect(stderr).toMatch(joinThenForget);
    }
    expect(adopt(dataDir)).toContain("is the member now");
    expect(adopt(dataDir)).toContain("nothing was changed");
    await (await startBroker(place)).stop();
  }));

test("a copy of the log alone is refused too", () =>
  withTemporaryFolder(async (dataDir) => {
    const place = { dataDir, args: firstOf(1) };
    for (const _ of ["makes the log", "notes it"]) await (await startBroker(place)).stop();
    const log = join(dataDir, "log");
    renameSync(log, `${log}.before`);
    cpSync(`${log}.before`, log, { recursive: true });
    expect((await startRefused(place)).stderr).toContain("or its log/ is a copy");
    expect(adopt(dataDir)).toContain("is the member now");
    await (await startBroker(place)).stop();
  }));

test("a first member that was moved while it waited for the others can be adopted", () =>
  withTemporaryFolder(async (folder) => {
    const [before, after] = [join(folder, "before"), join(folder, "after")];
    await stopWhileWaiting(before);
    cpSync(before, after, { recursive: true });
    expect(adopt(after)).toContain("is the member now");
  }));

test("a member goes on under another path, and without its list under other names", () =>
  withTemporaryFolder(async (folder) => {
    const [before, dataDir] = [join(folder, "before"), join(folder, "after")];
    await (await startBroker({ dataDir: before, args: firstOf(1) })).stop();
    renameSync(before, dataDir);
    const renamed = set("name=works", "node=m1", `port=${port}`);
    const list = set("expect=1", `seeds=["m1=127.0.0.1:${port}"]`);
    const { stderr } = await startRefused({ dataDir, args: [...renamed, ...list] });
    expect(stderr).toMatch(
      /formed under other names .* leave out cluster.seeds and cluster.expect/,
    );
    expect(stderr).toContain("`flagstone cluster status` at any member shows the names");
    const broker = await startBroker({ dataDir, args: renamed });
    await broker.stop();
    expect(broker.stderr()).toMatch(/"m1 of works".*"n1 of plant".*cluster.names_differ/);
  }));

test("an empty directory whose list names a member of a formed cluster is told to join", () =>
  withTemporaryFolder(async (folder) => {
    await using formed = await startBroker({ dataDir: join(folder, "n1"), args: firstOf(1) });
    const second = [...firstOf(2), ...set("node=n2", `port=${port + 1}`)];
    const said = await stopWhenSaid(join(folder, "n2"), second, "raft.peer_away");
    expect(said).toMatch(/of another cluster: .* by a join, under a new name/);
    expect(formed.stderr()).not.toContain("cluster.names_differ");
  }));

test("a key that is not that of the member's certificate is told in a sentence", () =>
  withTemporaryFolder(async (folder) => {
    const files = Object.entries({ cert: node1Certificate, key: node2Key, ca: authority });
    for (const [name, text] of files) writeFileSync(join(folder, name), text);
    const tls = set(...files.map(([name]) => `tls.${name}=${join(folder, name)}`));
    const place = { dataDir: join(folder, "data"), args: [...firstOf(1), ...tls] };
    expect((await startRefused(place)).stderr).toMatch(
      /^cannot use the file .*: it is not the key of/,
    );
  }));
