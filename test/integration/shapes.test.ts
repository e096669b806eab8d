// Objects that are alike must be alike to V8 too, or each use of one is a miss of its inline caches
// (docs/decisions/053-shapes.md). Time differs from machine to machine, the number of hidden classes does not.

import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { expect, test } from "vitest";
import { levelWordsMax } from "../../src/topic/outlines.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const program = fileURLToPath(new URL("programs/shapes.mjs", import.meta.url));
const clients = 200;

test("no connection and no session has a hidden class of its own", async () => {
  const { stdout } = await promisify(execFile)(process.execPath, [program, String(clients)]);
  const { before, gained } = JSON.parse(stdout) as { before: number; gained: number };
  expect(before).toBeGreaterThan(1_000);
  // Half of the sessions are durable: one class for each of either kind would show.
  expect(gained).toBeLessThan(clients / 2);
});

test("a start asks no built-in table for a text of each session", () =>
  withTemporaryFolder(async (dir) => {
    const asking = fileURLToPath(new URL("programs/asked-texts.mjs", import.meta.url));
    const sessions = 4000;
    const { stdout } = await promisify(execFile)(process.execPath, [asking, dir, String(sessions)]);
    // So many of their filters have a word in the outlines: the sessions were loaded.
    expect(Number(stdout)).toBeGreaterThan(levelWordsMax);
    expect(Number(stdout)).toBeLessThan(sessions / 2);
  }));

test("what passes through a slim table that has grown old dies young", async () => {
  const worn = fileURLToPath(new URL("programs/worn-tables.mjs", import.meta.url));
  const args = ["--expose-gc", "--min-semi-space-size=16", worn];
  const { stdout } = await promisify(execFile)(process.execPath, args);
  const { count, kept } = JSON.parse(stdout) as { count: number; kept: number };
  expect(kept).toBeLessThan(count / 3);
});
