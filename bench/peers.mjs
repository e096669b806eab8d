// Flagstone beside its peers, on the same disk, in the same run: `npm run bench:peers`.
//
//   --brokers flagstone,mosquitto,nats,aedes   who takes part; peers that are missing are installed
//   --only qos1,store     some scenarios     --runs 3      --seconds 2
//   --cores pinned,free   broker on one core and load on the other, and no pinning; or one of them (--smoke: free)
//   --dir bench-data      a folder on a real disk; tmpfs is refused
//   --save NAME           keeps the lines, a table and a plot under this name in bench/results;
//                         until the end, as NAME-partial
//   --perf                one more run of Flagstone under Linux's perf: its line says where the CPU went
//   --smoke               every scenario once and small, on one start: shows that the bench works, and
//                         judges no target
//
// Brokers take turns run by run, the others frozen: what they do in the background would take the core.
// A line holds the median run, all rates, and what that run cost. A line with lost, doubled,
// reordered or unanswered messages is wrong whatever its rate; one of Flagstone ends the bench with 1.

import { rmSync } from "node:fs";
import { cpus } from "node:os";
import { join } from "node:path";
import { readArguments, refuse, wantedBy, workDir } from "./support/arguments.mjs";
import { brokersOf, installPeers, startBroker } from "./support/brokers.mjs";
import { diskCounters, diskWork, logSyncs } from "./support/disk.mjs";
import { saveLines, say } from "./support/lines.mjs";
import { buildLoad, faultsOf, handledBy, latencyOf, median, runLoad } from "./support/load.mjs";
import {
  conditions,
  has,
  loadNow,
  rested,
  settle,
  watchCore,
  watchStolen,
} from "./support/machine.mjs";
import { peersPlot, peersTable } from "./support/peer-report.mjs";
import { peerScenarios } from "./support/peer-scenarios.mjs";
import { forgetNames, perfNodeArgs, profileOf, recording } from "./support/perf.mjs";

const values = readArguments(import.meta.url, {
  brokers: { type: "string", default: "flagstone,mosquitto,nats,aedes" },
  only: { type: "string" },
  runs: { type: "string", default: "3" },
  seconds: { type: "string", default: "2" },
  cores: { type: "string" },
  dir: { type: "string", default: "bench-data" },
  save: { type: "string" },
  perf: { type: "boolean", default: false },
  smoke: { type: "boolean", default: false },
});
const isSmoke = values.smoke;
const runs = isSmoke ? 1 : Number(values.runs);
const seconds = isSmoke ? 0.1 : Number(values.seconds);
const countMax = 2_000_000;
const smokeCountMax = 2000;
const pinnedCores = { broker: 0, load: 1 };
const wanted = wantedBy(values.only, peerScenarios);
const root = await workDir(values.dir);
const lines = [];
/** Of brokers that run on Node: the compiler shares their core, and a new node writes its ballast. */
const warmMs = 14_000;
/** Runs of Flagstone with faults, also those that warm up. */
const wrongRuns = [];
let runNumber = 0;

function emit(line) {
  lines.push(line);
  say(line);
}

/** Any build of it, also one that is embedded or below Aedes. */
function isFlagstone({ name, metricsPort }) {
  return metricsPort !== undefined || name === "embedded" || name === "aedes-flagstone";
}

function chosen() {
  const behind = new Set(peerScenarios.map(({ next }) => next));
  return peerScenarios.filter(
    ({ name, next }) => !behind.has(name) && (wanted(name) || (next && wanted(next))),
  );
}

function argsOf(scenario, count) {
  // A smoke run would end before its latencies count.
  const early = isSmoke ? ["-u", "0"] : [];
  return [...scenario.args, ...early, scenario.countFlag ?? "-n", String(count)];
}

/** One call, with what the disk and the log did meanwhile. */
async function measuredCall(scenario, broker, core, name, count) {
  const disk = diskCounters(broker.data);
  const syncs = await logSyncs(broker);
  // The gauge would be in the latencies of a paced run.
  const isGauged = core !== undefined && scenario.ratePinned === undefined;
  const gauged = isGauged ? await watchCore(pinnedCores.broker) : undefined;
  const stolen = watchStolen();
  let result;
  let gauge;
  try {
    result = await runLoad(argsOf(scenario, count), { broker, core, name });
  } finally {
    gauge = await gauged?.();
  }
  result.stolenPercent = stolen();
  if (scenario.resumes) result.session_lost = result.connected - result.session_present;
  const faults = faultsOf([result]);
  if (isFlagstone(broker) && Object.keys(faults).length > 0) {
    wrongRuns.push({ scenario, broker, ...faults });
    process.stderr.write(`${scenario.name}, ${broker.name}: ${JSON.stringify(faults)}\n`);
  }
  const syncsAfter = await logSyncs(broker);
  const work = diskWork(disk, diskCounters(broker.data));
  return { ...result, ...work, gauge, syncs: syncs === undefined ? undefined : syncsAfter - syncs };
}

/** The same under perf, which slows it down: only the profile counts. */
async function profiledCall(scenario, broker, core, name, count) {
  const file = join(root, "perf.data");
  await runLoad(argsOf(scenario, count), { broker, core, name, within: recording(file) });
  return profileOf(broker, file);
}

/** A scenario and the one that belongs behind it, once. Results by scenario name. */
async function runOnce(scenario, broker, core, count, call = measuredCall) {
  runNumber++;
  const name = `r${runNumber}`;
  if (!isSmoke) await settle();
  const found = { [scenario.name]: await call(scenario, broker, core, name, count) };
  const behind = peerScenarios.find((one) => one.name === scenario.next);
  if (behind === undefined) return found;
  if (behind.restsFirst && !isSmoke) await rested(broker.pid);
  return { ...found, [behind.name]: await call(behind, broker, core, name, count) };
}

/** Warms the broker up and finds how many messages make a run of the wanted length. */
async function countFor(scenario, broker, core) {
  const { countMin } = scenario;
  if (isSmoke) return Math.min(countMin, smokeCountMax);
  let rate = 0;
  const isSized = scenario.ratePinned === undefined && scenario.countMax !== countMin;
  const countOf = (runS) => {
    if (!isSized) return countMin;
    return Math.min(countMax, Math.max(countMin, Math.round(rate * runS)));
  };
  const warmWith = async (count) => {
    const found = await runOnce(scenario, broker, core, count);
    rate = Math.max(rate, found[scenario.name][scenario.countRate ?? scenario.rate]);
  };
  await warmWith(countMin);
  const isOnNode = broker.name !== "mosquitto" && broker.name !== "nats";
  if (isOnNode) {
    // Short runs never reach a checkpoint or the end of a segment, and leave that code cold.
    const warmAtMs = performance.now() + warmMs;
    while (performance.now() < warmAtMs) await warmWith(countOf(seconds));
  } else if (isSized) {
    await warmWith(countOf(seconds / 3));
  }
  return scenario.ratePinned === undefined ? countOf(seconds) : scenario.ratePinned * (seconds + 1);
}

function report(scenario, broker, place, found, profile) {
  // At a set rate all runs have the same, and the median by it would be any of them.
  const timed = scenario.ratePinned && found.map((one) => ({ ...one, p99: one.latency_us.p99 }));
  const middle = timed ? median(timed, "p99") : median(found, scenario.rate);
  const wrong = wrongRuns.filter((run) => run.scenario === scenario && run.broker === broker);
  const faults = faultsOf(isFlagstone(broker) ? wrong : found);
  const handled = handledBy(middle);
  const each = (value, digits = 2) =>
    value === undefined ? undefined : Number((value / handled).toFixed(digits));
  emit({
    scenario: scenario.name,
    broker: broker.name,
    place,
    rate: middle[scenario.rate],
    rates: found.map((one) => one[scenario.rate]),
    gauges: middle.gauge && found.map(({ gauge }) => gauge),
    p99sUs: timed?.map(({ p99 }) => p99),
    cpuUs: each(middle.broker_cpu_s * 1e6),
    writtenBytes: each(middle.writtenBytes, 0),
    diskFlushes: middle.flushes,
    syncs: middle.syncs,
    acksPerSync:
      middle.syncs && middle.acked ? Number((middle.acked / middle.syncs).toFixed(1)) : undefined,
    brokerBusy: Number((middle.broker_cpu_s / middle.seconds).toFixed(2)),
    loadBusy: Number((middle.load_cpu_s / middle.seconds).toFixed(2)),
    rssMib: Math.round(middle.broker_rss_kb / 1024),
    latencyUs: latencyOf(middle.latency_us),
    ackUs: latencyOf(middle.ack_us),
    ...faults,
    loadAverage: loadNow(),
    stolenPercent: middle.stolenPercent,
    ...middle.gauge,
    profile,
  });
}

/** Builds of Flagstone are. */
function isProfiled({ metricsPort }) {
  return values.perf && metricsPort !== undefined;
}

/** It has the machine to itself, and is frozen afterwards. */
async function inTurn(broker, work) {
  if (isSmoke) return work();
  broker.thaw();
  await rested(broker.pid);
  const result = await work();
  await rested(broker.pid);
  broker.freeze();
  return result;
}

async function measure(scenario, running, place, core) {
  const counts = new Map();
  for (const broker of running) {
    counts.set(broker, await inTurn(broker, () => countFor(scenario, broker, core)));
  }
  const once = (broker, call) =>
    inTurn(broker, () => runOnce(scenario, broker, core, counts.get(broker), call));
  const found = new Map(running.map((broker) => [broker, []]));
  for (let run = 0; run < runs; run++) {
    for (const broker of running) found.get(broker).push(await once(broker));
  }
  const profiles = new Map();
  for (const broker of running.filter(isProfiled)) {
    profiles.set(broker, await once(broker, profiledCall));
  }
  for (const name of [scenario.name, scenario.next]) {
    const part = peerScenarios.find((one) => one.name === name);
    if (part === undefined) continue;
    for (const broker of running) {
      const own = found.get(broker).map((one) => one[name]);
      report(part, broker, place, own, profiles.get(broker)?.[name]);
    }
  }
}

/** These scenarios, one after the other, on brokers that are started for them. */
async function measureOnFresh(scenarios, brokers, place) {
  const cores = place === "pinned" ? pinnedCores : {};
  const dir = join(root, scenarios[0].name);
  const nodeArgs = values.perf ? perfNodeArgs : [];
  const running = [];
  try {
    for (const broker of brokers)
      running.push(await startBroker(broker, { dir, core: cores.broker, nodeArgs }));
    for (const scenario of scenarios) await measure(scenario, running, place, cores.load);
  } catch (cause) {
    const ended = running.find((broker) => broker.endedBy() !== null);
    if (ended === undefined) throw cause;
    throw new Error(`${ended.name} has ended in a run, with ${ended.endedBy()}`, { cause });
  } finally {
    for (const broker of running) await broker.stop();
    for (const broker of running.filter(isProfiled)) forgetNames(broker);
    rmSync(dir, { recursive: true, force: true });
  }
}

function save({ isPartial }) {
  if (values.save === undefined) return;
  const others = { ".md": peersTable(lines), ".svg": peersPlot(lines) };
  saveLines(values.save, { others, isPartial });
}

const places = (values.cores ?? (isSmoke ? "free" : "pinned,free")).split(",");
const isPlace = (place) => place === "pinned" || place === "free";
if (!places.every(isPlace)) refuse("--cores takes pinned, free or pinned,free");
if (values.perf && !has("perf")) refuse("--perf needs Linux's perf (Debian: linux-perf)");
buildLoad();
if (!isSmoke) installPeers(values.brokers.split(","));
const brokers = brokersOf(values.brokers);
const facts = await conditions(root);
emit({ scenario: "conditions", ...facts, runs, seconds, isSmoke });
const canPin = cpus().length > 1 && has("taskset");
const turns = isSmoke ? [chosen()] : chosen().map((scenario) => [scenario]);
for (const place of places.filter((one) => one !== "pinned" || canPin)) {
  for (const scenarios of turns) {
    await measureOnFresh(scenarios, brokers, place);
    save({ isPartial: true });
  }
}
if (!isSmoke) process.stdout.write(`\n${peersTable(lines)}`);
save({ isPartial: false });
process.exitCode = wrongRuns.length > 0 ? 1 : 0;
