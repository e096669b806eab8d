// The package of an earlier commit, for the old side of an upgrade: its sources come out of the history
// of this repository, and are built by their own compiler settings and bundler, on today's packages.

import { execFile } from "node:child_process";
import { mkdirSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

const root = fileURLToPath(new URL("../..", import.meta.url));
const needed = ["package.json", "tsconfig.json", "scripts/bundle.mjs", "src", "config"];

async function run(cwd: string, program: string, ...words: string[]): Promise<string> {
  return (await promisify(execFile)(program, words, { cwd })).stdout.trim();
}

/** Builds it in a new folder, and resolves with its launcher. */
export async function buildRelease(commit: string, folder: string): Promise<string> {
  mkdirSync(folder);
  const archive = join(folder, "sources.tar");
  const pack = (cwd: string) => run(cwd, "git", "archive", "-o", archive, commit, ...needed);
  await pack(root).catch(async () => pack(await fetchCommit(commit, join(folder, "fetched"))));
  await run(folder, "tar", "-xf", archive);
  symlinkSync(join(root, "node_modules"), join(folder, "node_modules"));
  // Its types were checked in its day, and change nothing of what runs.
  const less = ["declaration", "declarationMap", "sourceMap", "incremental"];
  const flags = ["--noCheck", ...less.flatMap((name) => [`--${name}`, "false"])];
  await run(folder, process.execPath, "node_modules/typescript/bin/tsc", ...flags);
  await run(folder, process.execPath, "scripts/bundle.mjs");
  return join(folder, "dist/cli/main.cjs");
}

/** A shallow clone lacks it: from where that was cloned, into a repository of its own. */
async function fetchCommit(commit: string, folder: string): Promise<string> {
  try {
    const origin = await run(root, "git", "remote", "get-url", "origin");
    await run(root, "git", "init", "--bare", folder);
    await run(root, "git", `--git-dir=${folder}`, "fetch", "--depth=1", origin, commit);
    return folder;
  } catch (cause) {
    const told = `commit ${commit} is neither in this checkout nor at its origin`;
    throw new Error(`${told}: this test needs a clone with its history`, { cause });
  }
}
