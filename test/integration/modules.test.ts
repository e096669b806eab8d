// What a program waits for that imports `flagstone` and starts a broker: time differs from machine to
// machine, the modules that are loaded and the functions that are compiled do not.

import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { expect, test } from "vitest";
import { startBroker } from "../support/broker-process.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const program = fileURLToPath(new URL("programs/modules.mjs", import.meta.url));
const startWork = fileURLToPath(new URL("programs/start-work.mjs", import.meta.url));
const execute = promisify(execFile);

/** Now 581 and 3.439 million: a room or a package that a start does not need would show. */
const modulesMax = 582;
const bytesMax = 3_447_000;

const rooms = ["base", "broker", "kv", "log", "mqtt", "node", "session", "store", "topic"];
const packages = ["lru-cache", "valibot"];

test("a broker in memory loads no room and no package that it does not need", async () => {
  const { stdout } = await execute(process.execPath, [program]);
  const lines = stdout.trim().split("\n");
  const from = (pattern: RegExp): string[] => {
    const names = lines.map((line) => pattern.exec(line)?.[1]);
    return [...new Set(names.filter((name) => name !== undefined))].sort();
  };
  expect(from(/\/node_modules\/((?:@[^/]+\/)?[^/]+)(?!.*\/node_modules\/)/)).toEqual(packages);
  expect(from(/^(?!.*\/node_modules\/).*\/dist\/([^/]+)\//)).toEqual(rooms);
  const sizeBytes = lines.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  console.log(`${lines.length} modules, ${sizeBytes} bytes`);
  expect(lines.length).toBeLessThan(modulesMax);
  expect(sizeBytes).toBeLessThan(bytesMax);
});

test("a launched node without an admin listener does not load the HTTP interface", () =>
  withTemporaryFolder(async (dataDir) => {
    await using broker = await startBroker({ dataDir, env: { NODE_DEBUG: "esm" } });
    await broker.stop();
    const loaded = new Set(broker.stderr().match(/(?<=\/node_modules\/)[^/]+/g));
    expect(loaded).toContain("pino");
    expect(loaded).not.toContain("hono");
  }));

// Half of a first start is the compiler's: it takes each function when it is first called.
test("the first start in memory runs a bounded number of functions and calls", async () => {
  const { stdout } = await execute(process.execPath, [startWork]);
  console.log(stdout);
  const { functions, calls } = JSON.parse(stdout) as { functions: number; calls: number };
  // Now 1,021 and some 10,300.
  expect(functions).toBeGreaterThan(500);
  expect(functions).toBeLessThan(1025);
  expect(calls).toBeLessThan(10_500);
});
