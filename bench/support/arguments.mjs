// What benches do alike with their arguments: a folder to work in, names to choose by, and the answer
// to what cannot be meant.

import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { join } from "node:path";
import { nodeDisk } from "../../dist/base/index.js";

/** Ends the bench with 2, as for any wrong use. */
export function refuse(reason) {
  process.stderr.write(`${reason}\n`);
  process.exit(2);
}

/** A new folder in `parent`, which goes with the process. Whatever else is in `parent` stays. */
export async function workDir(parent) {
  mkdirSync(parent, { recursive: true });
  const { type } = await nodeDisk.space(parent);
  if (type === "tmpfs") refuse(`${parent} is on tmpfs, which syncs nothing; give another --dir`);
  const dir = mkdtempSync(join(parent, "bench-"));
  process.on("exit", () => rmSync(dir, { recursive: true, force: true, maxRetries: 3 }));
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit(1));
  return dir;
}

/** Tells whether `--only` names it; without that all are wanted. `known` have the names it may hold. */
export function wantedBy(only, known) {
  const [names, all] = [only?.split(","), known.map(({ name }) => name)];
  const unknown = names?.find((name) => !all.includes(name));
  if (unknown !== undefined) refuse(`--only has no "${unknown}": ${all.join(", ")}`);
  return (name) => names === undefined || names.includes(name);
}
