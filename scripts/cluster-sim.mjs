// npm run cluster:sim -- replicas|takeovers|changes [--from S] [--seeds K] [--jobs J] [--twice]
//                        [--weight rich|light|slow] [--coverage] [--json] [--portion P]
// npm run cluster:sim -- replicas|takeovers|changes --sum FILE...
// Plays K histories of simulated clusters from seed S on (docs/testing.md). `--json` prints a tally a
// portion as a line, and `--sum` adds such lines up. Exit codes: 0 all well, 1 a promise was broken, a
// hash differed or (from 500 seeds on) a coverage counter is zero, 2 usage.

import { rmSync } from "node:fs";
import { availableParallelism } from "node:os";
import { isAbsolute, join } from "node:path";
import { pathToFileURL } from "node:url";
import { isMainThread, workerData } from "node:worker_threads";
import { addCounts, parseWords, runSeeds, runSlice } from "./raft-seeds.mjs";
import { root } from "./set-up.mjs";

/** Fewer seeds need not reach every state. */
const coverageSeedsMin = 500;

if (isMainThread) await main();
else await runOwnSlice(workerData);

function usage(problem) {
  console.error(`${problem}\nusage: npm run cluster:sim -- replicas|takeovers|changes [--from S]`);
  console.error("       [--seeds K] [--jobs J] [--weight rich|light|slow] [--twice]");
  console.error("       [--coverage] [--json] [--portion P]");
  console.error("       npm run cluster:sim -- replicas|takeovers|changes --sum FILE...");
  process.exit(2);
}

async function main() {
  const [name, ...words] = process.argv.slice(2);
  if (!["replicas", "takeovers", "changes"].includes(name)) usage("which histories?");
  const options = parseWords(words, {
    numbers: { seed: 1, seeds: 100, jobs: availableParallelism(), portion: 0 },
    texts: { weight: undefined },
    switches: ["twice", "coverage", "json"],
    usage,
  });
  const { weight } = options;
  if (![undefined, "rich", "light", "slow"].includes(weight)) usage(`unknown weight ${weight}`);
  const histories = await bundle();
  const { kinds, play } = await import(histories);
  const { help } = kinds[name];
  const report = async ({ kind }, { seed, message }) => {
    const [, weight] = kind.split(" ");
    const { failure } = await play(name, seed, weight);
    console.log(`seed ${seed}:`, failure ?? message);
    const more = weight === undefined ? "" : ` --weight ${weight}`;
    console.log(`  repeat: npm run cluster:sim -- ${name} --from ${seed} --seeds 1${more}`);
  };
  const kind = weight === undefined ? name : `${name} ${weight}`;
  const judged = { help, coverageSeedsMin, report };
  await runSeeds(import.meta.url, { ...options, kind, name, histories }, judged);
}

/** The histories and the sources as they are now, in files of this process alone. */
async function bundle() {
  const { build } = await import("rolldown");
  // As deep as src/node: version.ts finds package.json from there.
  const dir = join(root, ".cache", `cluster-sim-${process.pid}`);
  process.on("exit", () => rmSync(dir, { recursive: true, force: true }));
  for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
  await build({
    input: join(root, "test/support/cluster-histories.ts"),
    platform: "node",
    external: (name) => !name.startsWith(".") && !isAbsolute(name),
    checks: { pluginTimings: false },
    output: { dir },
  });
  return pathToFileURL(join(dir, "cluster-histories.js")).href;
}

async function runOwnSlice(slice) {
  const { play } = await import(slice.histories);
  // Refusals are made by the thousand; a seed that fails is played again, with stacks.
  Error.stackTraceLimit = 0;
  // Many nodes share it, and none of their buffers outlives its history.
  Buffer.poolSize = 128 * 1024;
  let stray;
  process.on("unhandledRejection", (error) => {
    stray ??= new Error(`nobody handles ${error}`);
  });
  const simulate = async (seed) => {
    stray = undefined;
    const played = await play(slice.name, seed, slice.weight);
    const failure = played.failure ?? stray;
    if (failure === undefined) return played;
    const [message] = failure.message.split("\n");
    console.error(`seed ${seed} fails: ${message}`);
    return { ...played, failure: { message } };
  };
  await runSlice(slice, { coverage: {}, add: addCounts, simulate });
}
