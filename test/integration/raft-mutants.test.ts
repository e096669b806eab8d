// Mutants are run by hand, and those made by hand name their places by text, which changes.

import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { expect, test } from "vitest";

const script = fileURLToPath(new URL("../../scripts/raft-mutants.mjs", import.meta.url));

test("every mutant of Raft finds its place", async () => {
  const { stdout } = await promisify(execFile)(process.execPath, [script, "--list"]);
  expect(stdout).toMatch(/\n\d{3,} mutants\n$/);
});
