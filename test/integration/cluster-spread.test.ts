// Four store nodes, real processes, with a shard of messages on three: the fourth gives its files back,
// and reads and writes on when the replica that it follows is killed.

import { execFile } from "node:child_process";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { expect, test } from "vitest";
import { launcherPath } from "../support/broker-process.ts";
import { type LaunchedMember, spawnNode } from "../support/cluster-launch.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const names = ["n1", "n2", "n3", "n4"];
const base = 30_100 + (process.pid % 600) * 4;

type Group = { database?: string; state: string; leader: number; placed?: number[] };

/** A node may be removing it meanwhile. */
function bytesIn(path: string): number {
  try {
    const found = statSync(path);
    if (!found.isDirectory()) return found.size;
    return readdirSync(path).reduce((sum, name) => sum + bytesIn(join(path, name)), 0);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "ENOENT") throw error;
    return 0;
  }
}

async function shardAt(node: LaunchedMember): Promise<Group> {
  const { groups } = await node.call("GET", "/cluster");
  return groups.find(({ database }: Group) => database === "messages");
}

test("a node without a replica has no files of it, and serves it when its leader is killed", () =>
  withTemporaryFolder(async (folder) => {
    const seeds = names.map((name, at) => `${name}=127.0.0.1:${base + at}`);
    const databases = { messages: { shards: 1 }, state: { shards: 1 } };
    const start = (name: string, at: number) => {
      const keys = {
        name: "plant",
        storeOnly: true,
        node: name,
        expect: 4,
        seeds,
        port: base + at,
      };
      return spawnNode(folder, name, keys, "", { databases });
    };
    const nodes = await Promise.all(names.map(start));
    try {
      await play(folder, nodes);
    } finally {
      for (const node of nodes) await node.kill();
    }
  }));

async function play(folder: string, nodes: readonly LaunchedMember[]): Promise<void> {
  const first = nodes[0]!;
  const payload = Array.from({ length: 5_000 }, (_, at) => Math.sin(at)).join();
  await first.call("POST", "/publish", { topic: "before", payload });
  await first.call("POST", "/databases/messages/rotate");
  const flagstone = async (...args: string[]): Promise<string> => {
    const argv = [launcherPath(), ...args, "--url", first.url, "--key", first.key];
    return (await promisify(execFile)(process.execPath, argv, { cwd: folder })).stdout;
  };
  // A first placement is no move.
  await first.until(async () => (await shardAt(first)).placed !== undefined);
  await flagstone("cluster", "replicas", "3", "--placement", "spread");
  expect(await flagstone("cluster", "status", "--wait", "100")).toMatch(/replicas +3, spread/);
  expect(await flagstone("tasks")).toMatch(/move-1 +done +replicas: done +1\/1 shards/);
  await expect(first.call("POST", "/tasks/move-1/pause")).rejects.toThrow("move 1 is done");
  const rate = first.call("PUT", "/tasks/move-1/rate", { bytesPerSecond: 2 ** 20 });
  await expect(rate).rejects.toThrow("nothing to throttle");

  // Who is taken out hears of it from the leader, a moment later.
  const farAt = async (): Promise<number> =>
    (await Promise.all(nodes.map(shardAt))).findIndex(({ state }) => state === "elsewhere");
  await first.until(async () => (await farAt()) >= 0);
  const at = await farAt();
  const far = nodes[at]!;
  const stored = (index: number) => bytesIn(join(folder, names[index]!, "db", "messages"));
  await far.until(() => stored(at) < 20_000);
  expect(stored((at + 1) % 4)).toBeGreaterThan(40_000);

  await far.until(async () => (await shardAt(far)).leader !== 0);
  await nodes[(await shardAt(far)).leader - 1]?.kill();
  await far.call("POST", "/publish", { topic: "after", payload: "x" });
  const { items } = await far.call("GET", "/history?filter=%23");
  expect(items.map(({ topic }: { topic: string }) => topic)).toEqual(["before", "after"]);
}
