// What a change of the code has brought, on a machine whose speed moves: `npm run bench -- builds`.
//
//   --brokers old=OTHER/dist/cli/main.cjs,flagstone     builds; each is compared with the first
//   --only durable,store     scenarios of bench:peers   --rounds 12   --dir bench-data
//   --smoke                  small, and not warmed up: shows that the bench works
//
// All builds run at once on one core, their loads on the other: what slows the machine slows each
// alike. `ratio` is the median over the rounds of a build's CPU to that of the first. One build
// under two names (`a=X,b=X`) shows the noise. Each is scraped first, as a node in use is.

import { rmSync } from "node:fs";
import { cpus } from "node:os";
import { join } from "node:path";
import { readArguments, refuse, wantedBy, workDir } from "./support/arguments.mjs";
import { brokersOf, startBroker } from "./support/brokers.mjs";
import { logSyncs } from "./support/disk.mjs";
import { say } from "./support/lines.mjs";
import { buildLoad, faultsOf, median, runLoad } from "./support/load.mjs";
import { conditions, cpuNsOf, has, rested } from "./support/machine.mjs";
import { peerScenarios } from "./support/peer-scenarios.mjs";

const values = readArguments(import.meta.url, {
  brokers: { type: "string" },
  only: { type: "string", default: "qos1,qos1-random,durable,store,store-random" },
  rounds: { type: "string", default: "12" },
  dir: { type: "string", default: "bench-data" },
  smoke: { type: "boolean", default: false },
});
const warmRounds = values.smoke ? 0 : 4;
const rounds = Math.ceil(Number(values.rounds));
const cores = cpus().length > 1 && has("taskset") ? { broker: 0, load: 1 } : {};

/** With what the load has left it to do. */
async function cpuOfRun(broker, args, name) {
  const beforeNs = cpuNsOf(broker);
  const faults = faultsOf([await runLoad(args, { broker, core: cores.load, name })]);
  if (Object.keys(faults).length > 0) throw new Error(`${broker.name}: ${JSON.stringify(faults)}`);
  await rested(broker.pid);
  return cpuNsOf(broker) - beforeNs;
}

function report(scenario, running, measured) {
  for (const [at, { name }] of running.entries()) {
    if (at === 0) continue;
    const each = measured.map((cpuNs) => ({ ratio: Number((cpuNs[at] / cpuNs[0]).toFixed(3)) }));
    const ratios = each.map(({ ratio }) => ratio);
    say({ scenario, broker: name, ...median(each, "ratio"), ratios });
  }
}

/** A scenario and the one that belongs behind it. */
async function compare(scenario, running) {
  const parts = peerScenarios.filter(({ name }) => [scenario.name, scenario.next].includes(name));
  const count = values.smoke ? 200 : (scenario.countMax ?? 5 * scenario.countMin);
  const measured = parts.map(() => []);
  for (let round = 0; round < warmRounds + rounds; round++) {
    for (const [at, { args, countFlag = "-n" }] of parts.entries()) {
      const all = [...args, countFlag, String(count)];
      const cpuNs = await Promise.all(running.map((one) => cpuOfRun(one, all, `r${round}`)));
      if (round >= warmRounds) measured[at].push(cpuNs);
    }
  }
  for (const [at, { name }] of parts.entries()) report(name, running, measured[at]);
}

async function compareOnFresh(scenario, builds, dir) {
  const running = [];
  try {
    for (const build of builds) running.push(await startBroker(build, { dir, core: cores.broker }));
    for (const broker of running) await logSyncs(broker);
    await compare(scenario, running);
  } finally {
    for (const broker of running) await broker.stop();
    rmSync(dir, { recursive: true, force: true });
  }
}

const builds = values.brokers === undefined ? [] : brokersOf(values.brokers);
if (builds.length < 2 || builds.some(({ launcher }) => launcher === undefined)) {
  refuse("--brokers takes two builds or more; see --help");
}
const wanted = wantedBy(values.only, peerScenarios);
const root = await workDir(values.dir);
buildLoad();
say({ bench: "builds", ...(await conditions(root)), rounds });
for (const scenario of peerScenarios.filter(({ countMin }) => countMin !== undefined)) {
  if (!wanted(scenario.name) && !wanted(scenario.next)) continue;
  await compareOnFresh(scenario, builds, join(root, scenario.name));
}
