// The benches work: small, on any machine, and without a look at a clock. What they bound by a count is
// held to it: hot paths that allocate for each message would show here.

import { spawn } from "node:child_process";
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { expect, test } from "vitest";
import { smallFiles } from "../support/small-files.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));

type Line = Record<string, unknown> & { scenario?: string; series?: string };

type Result = { readonly code: number; readonly lines: Line[] };

async function bench(name: string, args: readonly string[]): Promise<Result> {
  // In the checkout: benches refuse a memory file system, which a temporary folder may be on.
  const all = [`bench/${name}.mjs`, "--dir", `bench-data/smoke-${name}`, ...args];
  const child = spawn(process.execPath, all, {
    cwd: root,
    env: { ...process.env, ...smallFiles },
    stdio: ["ignore", "pipe", "inherit"],
  });
  let text = "";
  child.stdout.setEncoding("utf8").on("data", (part: string) => {
    text += part;
  });
  const code = await new Promise<number>((resolve) => child.once("close", resolve));
  const lines = text.split("\n").filter((line) => line.startsWith("{"));
  return { code, lines: lines.map((line) => JSON.parse(line) as Line) };
}

test("bench:peers runs every scenario without a fault", { timeout: 300_000 }, async () => {
  const { code, lines } = await bench("peers", ["--smoke", "--brokers", "flagstone"]);
  expect(code).toBe(0);
  expect(lines.length).toBeGreaterThan(18);
  for (const line of lines.slice(1)) expect(line.rate, line.scenario).toBeGreaterThan(0);
});

test("a bench leaves what is in its --dir, and nothing of its own", async () => {
  const dir = join(root, "bench-data/smoke-allocations-kept");
  mkdirSync(dir, { recursive: true });
  writeFileSync(join(dir, "mine"), "");
  const small = ["--dir", dir, "--messages", "100", "--only"];
  expect((await bench("allocations", [...small, "qos0"])).lines).toHaveLength(1);
  expect(await bench("allocations", [...small, "nosuch"])).toEqual({ code: 2, lines: [] });
  expect(readdirSync(dir)).toEqual(["mine"]);
});

test("bench:scale runs the first point of every series", { timeout: 300_000 }, async () => {
  const { code, lines } = await bench("scale", ["--smoke"]);
  expect(code).toBe(0);
  expect(lines.slice(1).map(({ series }) => series)).toEqual([
    "backlog",
    "sessions",
    "topics",
    "subscribers",
    "connections",
    "shards",
    "rules",
    "changes",
  ]);
});

test("no object is made for a plain message", { timeout: 300_000 }, async () => {
  const names = ["qos0", "qos1", "expiry", "embedded", "fanout", "fanout-stored"];
  const { code, lines } = await bench("allocations", [
    "--messages",
    "200000",
    "--only",
    `${names}`,
  ]);
  expect(lines.map(({ scenario }) => scenario)).toEqual(names);
  expect(code, JSON.stringify(lines)).toBe(0);
});

test("what is made for a message at QoS 2 dies young", { timeout: 300_000 }, async () => {
  const { code, lines } = await bench("allocations", ["--messages", "400000", "--only", "qos2"]);
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 1]);
});

test("a connection that only logs in makes little", { timeout: 300_000 }, async () => {
  const { code, lines } = await bench("allocations", ["--messages", "300000", "--only", "connect"]);
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 1]);
});

test("a paced client loses nothing beside a drain, a compaction, a drop and checkpoints", async () => {
  const { code, lines } = await bench("pauses", [
    "--backlog",
    "2000",
    "--rate",
    "100",
    "--stretch",
    "0.5",
    "--sessions",
    "300",
  ]);
  expect(code).toBe(0);
  expect(lines).toHaveLength(6);
});

test("bench cluster measures three nodes, and one that comes back", async () => {
  const short = ["--seconds", "0.3", "--away", "0.5"];
  const { code, lines } = await bench("cluster", ["--parts", "store", "--nodes", "3", ...short]);
  expect(code).toBe(0);
  expect(lines.slice(1)).toMatchObject([
    { scenario: "appends", nodes: 3 },
    { scenario: "comes back" },
    { scenario: "judged", doubled: 0 },
  ]);
});
