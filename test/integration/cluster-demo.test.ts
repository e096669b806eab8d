// What the README shows of a cluster: the demo, as somebody runs it, with nodes killed under load; and
// beside it its load alone, as the compose file runs it, against the same nodes.
// Only the long suite runs this file.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { expect, test } from "vitest";
import { waitUntil } from "../support/numbered-run.ts";
import { smallFiles } from "../support/small-files.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const script = fileURLToPath(new URL("../../scripts/cluster-demo.mjs", import.meta.url));
const waitMs = 90_000;
const flawless = "acked (\\d+) {3}delivered \\d+ {3}lost 0 {3}doubled 0 {3}reordered 0\\n$";

function startDemo(...args: string[]) {
  const env = { ...process.env, ...smallFiles };
  const child = spawn(process.execPath, [script, ...args], { env });
  const closed = once(child, "close");
  let said = "";
  let complaints = "";
  child.stdout.on("data", (bytes) => {
    said += bytes;
  });
  child.stderr.on("data", (bytes) => {
    complaints += bytes;
  });
  const stop = async () => {
    child.kill("SIGTERM");
    await closed;
  };
  return {
    said: () => said,
    type: (line: string) => child.stdin.write(`${line}\n`),
    /** Until so many lines from now on begin so; it prints one a second. */
    shows(start: string, count = 1): Promise<void> {
      const from = said.length;
      const isShown = () => said.slice(from - 1).split(`\n${start}`).length > count;
      return waitUntil(isShown, waitMs, () => `no "${start}" in\n${said}${complaints}`);
    },
    /** Resolves with how many were acked. */
    async endsWell(start: string): Promise<number> {
      const [code] = await closed;
      const last = new RegExp(`\\n${start}${flawless}`);
      expect(said, complaints).toMatch(last);
      expect(code).toBe(0);
      return Number(last.exec(said)?.[1]);
    },
    stop,
    [Symbol.asyncDispose]: stop,
  };
}

test("the demo loses, doubles and reorders nothing at QoS 2 while each of its nodes is killed", () =>
  withTemporaryFolder(async (folder) => {
    await using demo = startDemo("--data", join(folder, "demo"), "--kill-every", "4");
    await waitUntil(() => demo.said().includes("type kill N"), waitMs, demo.said);
    const addresses = [...demo.said().matchAll(/mqtt (\S+)/g)].map(([, address]) => address);
    // Nobody is at the address that its subscriber tries first.
    const nodes = addresses.toSpliced(1, 0, "127.0.0.1:1").join();
    await using load = startDemo("--nodes", nodes, "--subscribers", "1", "--rate", "5");
    await demo.shows("up - 2 3");
    await demo.shows("up 1 - 3");
    // Who types takes over: from here on it neither kills nor starts node 3 by itself.
    demo.type("start 2");
    await demo.shows("up 1 2 3", 5);
    demo.type("kill 3");
    await demo.shows("up 1 2 -", 5);
    demo.type("start 3");
    await demo.shows("up 1 2 3", 3);
    await load.shows("acked");
    await load.stop();
    expect(await load.endsWell("")).toBeGreaterThan(20);
    demo.type("quit");
    expect(await demo.endsWell("up 1 2 3 {3}")).toBeGreaterThan(20);
    expect(demo.said().match(/(?<=kill -9 of node )\d/g)).toEqual(["1", "2", "3"]);
  }));
