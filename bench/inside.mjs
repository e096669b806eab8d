// What a message costs a program that embeds a broker: `npm run bench -- inside`.
//
//   --count 200000   --runs 5   --dir bench-data
//   --build dist     the folder of a build, to compare another one
//   --save NAME      keeps the lines under this name in bench/results
//
// Microseconds of CPU of the whole process for a message of 100 B, medians behind one run of warming up.
// 400 calls of `publish` are under way. `eachTurn` is how many messages a turn of the event loop brings:
// beside a load a turn takes milliseconds, and that bounds the rate.

import { join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { readArguments, workDir } from "./support/arguments.mjs";
import { saveLines, say } from "./support/lines.mjs";
import { median } from "./support/load.mjs";
import { conditions } from "./support/machine.mjs";

const values = readArguments(import.meta.url, {
  count: { type: "string", default: "200000" },
  runs: { type: "string", default: "5" },
  dir: { type: "string", default: "bench-data" },
  build: { type: "string", default: "dist" },
  save: { type: "string" },
});
const count = Number(values.count);
const callsMax = 400;
const payload = Buffer.alloc(100, "x");

async function publish(broker, branch) {
  let left = count;
  const publishOn = async (_, at) => {
    while (left-- > 0) await broker.publish(`${branch}/${at % 4}`, payload);
  };
  await Promise.all(Array.from({ length: callsMax }, publishOn));
}

async function read(messages) {
  let left = count;
  for await (const _ of messages) {
    if (--left > 0) continue;
    messages.acknowledge?.();
    return;
  }
  throw new Error(`${left} messages did not come`);
}

/** In their order: what one stores the next ones read. */
const scenarios = {
  "publish for nobody": (broker) => publish(broker, "unwanted"),
  "publish, stored": (broker) => publish(broker, "kept"),
  subscribe: async (broker) => read(await broker.subscribe("kept/#", { name: "reader" })),
  history: (broker) => read(broker.history("kept/#")),
};

async function measure(work) {
  let turns = 0;
  // Without a reference it does not keep the event loop from waiting for the disk.
  let ticker = setImmediate(function tick() {
    turns++;
    ticker = setImmediate(tick).unref();
  });
  const before = process.cpuUsage();
  await work();
  const { user, system } = process.cpuUsage(before);
  clearImmediate(ticker);
  return { cpuUs: (user + system) / count, eachTurn: count / Math.max(1, turns) };
}

const { createBroker } = await import(pathToFileURL(resolve(values.build, "node/face.js")).href);
const dir = join(await workDir(values.dir), "node");
say({ bench: "inside", build: values.build, ...(await conditions(values.dir)) });
const broker = await createBroker({ dir, port: 0 });
await (await broker.subscribe("kept/#", { name: "reader" })).close();
const results = [];
for (let run = 0; run <= Number(values.runs); run++) {
  for (const [scenario, work] of Object.entries(scenarios)) {
    const figures = await measure(() => work(broker));
    if (run > 0) results.push({ scenario, ...figures });
  }
}
await broker.close();
for (const scenario of Object.keys(scenarios)) {
  const runs = results.filter((result) => result.scenario === scenario);
  const middle = (field) => Number(median(runs, field)[field].toFixed(1));
  say({ scenario, cpuUs: middle("cpuUs"), eachTurn: middle("eachTurn") });
}
saveLines(values.save);
