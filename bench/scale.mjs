// Cost by message against what may grow: `npm run bench:scale`.
//
//   --only backlog,topics   some series      --max 1000000   points up to this
//   --runs 9                the median of so many runs counts
//   --dir bench-data        a folder on a real disk; tmpfs is refused
//   --save NAME             keeps the lines, tables and plots under this name in bench/results
//   --perf                  one more run of each last point under Linux's perf: where its CPU went
//   --smoke                 the first point of each series, once and small: shows that the bench works
//
// Cost is CPU of the broker, all its threads, by message handled. Each point has a broker of its own,
// warmed up by the same load. Those of a series take turns run by run, so that a machine whose speed
// drifts treats them alike. A growth above what a series allows is printed, not an error: machines
// differ. Lost, doubled or reordered messages are an error.

import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { cpus } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { readArguments, refuse, wantedBy, workDir } from "./support/arguments.mjs";
import { brokerOf, startBroker } from "./support/brokers.mjs";
import { buildLoad, faultsOf, handledBy, median, runLoad } from "./support/load.mjs";
import { conditions, has, loadNow, rested, settle } from "./support/machine.mjs";
import { forgetNames, perfNodeArgs, profileOf, recording } from "./support/perf.mjs";
import { linePlot } from "./support/plot.mjs";
import { scaleSeries } from "./support/scale-series.mjs";

const values = readArguments(import.meta.url, {
  only: { type: "string" },
  max: { type: "string", default: "1000000" },
  runs: { type: "string", default: "9" },
  dir: { type: "string", default: "bench-data" },
  perf: { type: "boolean", default: false },
  save: { type: "string" },
  smoke: { type: "boolean", default: false },
});
const isSmoke = values.smoke;
const runs = isSmoke ? 1 : Number(values.runs);
const isPinned = !isSmoke && cpus().length > 1 && has("taskset");
const cores = isPinned ? { broker: 0, load: 1 } : {};
const results = fileURLToPath(new URL("results", import.meta.url));
/** Slow points take their time: a million sessions, ten million messages. */
const timeoutS = 600;
/** A compiler that shares the one core with the broker takes seconds to finish. */
const warmMs = isSmoke ? 0 : 6000;
const smokeCountMax = 2000;
const lines = [];
let isWrong = false;
let runNumber = 0;

function emit(line) {
  lines.push(line);
  process.stdout.write(`${JSON.stringify(line)}\n`);
}

function pointsOf(series) {
  const points = series.points.filter((n) => n <= Number(values.max));
  return isSmoke ? points.slice(0, 1) : points;
}

function shortened(args) {
  const isCount = (at) => args[at - 1] === "-n";
  return args.map((arg, at) => (isCount(at) ? String(Math.min(arg, smokeCountMax)) : arg));
}

async function run(broker, whole, name) {
  const args = isSmoke ? shortened(whole) : whole;
  const result = await runLoad(args, { broker, core: cores.load, name, timeoutS });
  const faults = faultsOf([result]);
  if (Object.keys(faults).length === 0) return result;
  isWrong = true;
  process.stderr.write(`${args.join(" ")}: ${JSON.stringify(faults)}\n`);
  return result;
}

function nextName() {
  runNumber++;
  return `r${runNumber}`;
}

function rssKib({ pid }) {
  return Number(/^VmRSS:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1]);
}

/** Resolves with the run name of its last call. */
async function prepare(broker, series, n) {
  let name;
  for (const args of series.prepare(n)) {
    name = nextName();
    await run(broker, args, name);
  }
  return name;
}

async function warmUp(broker, series) {
  const [n] = series.points;
  for (const untilMs = performance.now() + warmMs; performance.now() < untilMs;) {
    for (const { args, same } of series.costs(n)) {
      await run(broker, args, same ? await prepare(broker, series, n) : nextName());
    }
  }
}

/** A broker that has grown to `n`, and what that took of memory. */
async function pointAt(broker, series, n) {
  await warmUp(broker, series);
  const rssBefore = rssKib(broker);
  const prepared = await prepare(broker, series, n);
  const rss = rssKib(broker);
  const rssBytesEach = series.perUnitRss ? Math.round(((rss - rssBefore) * 1024) / n) : undefined;
  const memory = { rssBytesEach, rssMib: Math.round(rss / 1024) };
  const costs = series.costs(n).map((cost) => ({ ...cost, found: [] }));
  return { n, broker, prepared, memory, costs };
}

/** One run of each of its costs. A replay ends the backlog: the next turn needs another. */
async function takeTurn(series, point, isLast) {
  const { n, broker, costs } = point;
  for (const { args, same, found } of costs) {
    if (!isSmoke) await settle();
    const end = await series.beside?.(broker, n);
    const result = await run(broker, args, same ? point.prepared : nextName()).finally(end);
    found.push({ us: Number(((result.broker_cpu_s * 1e6) / handledBy(result)).toFixed(2)) });
    if (!same || isLast) continue;
    point.prepared = await prepare(broker, series, n);
    await rested(broker.pid, 1000 * timeoutS);
  }
}

/** By the names of its costs. Connecting and leaving are in them. */
async function profilesAt(series, { n, broker, costs }, file) {
  const profiles = {};
  for (const cost of costs) {
    const name = cost.same ? await prepare(broker, series, n) : nextName();
    await rested(broker.pid, 1000 * timeoutS);
    await runLoad(cost.args, { broker, core: cores.load, name, timeoutS, within: recording(file) });
    profiles[cost.name] = await profileOf(broker, file);
  }
  return profiles;
}

async function measure(series, dir) {
  const [brokers, points] = [[], []];
  try {
    for (const n of pointsOf(series)) {
      const place = {
        dir: join(dir, String(n)),
        core: cores.broker,
        extra: series.settings?.(n, dir),
        nodeArgs: values.perf ? perfNodeArgs : [],
      };
      brokers.push(await startBroker(brokerOf("flagstone"), place));
      points.push(await pointAt(brokers.at(-1), series, n));
    }
    if (!isSmoke) await sleep(series.restMs ?? 0);
    for (let left = runs; left > 0; left--)
      for (const point of points) await takeTurn(series, point, left === 1);
    const last = points.at(-1);
    if (values.perf) last.profiles = await profilesAt(series, last, join(dir, "perf.data"));
  } finally {
    for (const broker of brokers) await broker.stop();
    if (values.perf) brokers.forEach(forgetNames);
    rmSync(dir, { recursive: true, force: true });
  }
  for (const { n, costs, memory, profiles } of points) {
    const byName = (of) => Object.fromEntries(costs.map(({ name, found }) => [name, of(found)]));
    const costUs = byName((found) => median(found, "us").us);
    const runsUs = byName((found) => found.map(({ us }) => us));
    emit({ series: series.name, n, costUs, runsUs, ...memory, profiles });
  }
}

/** Of a cost along the points: the dearest over the cheapest before it. */
function growthOf(costs) {
  let least = Number.POSITIVE_INFINITY;
  let growth = 1;
  for (const cost of costs) {
    least = Math.min(least, cost);
    growth = Math.max(growth, cost / least);
  }
  return growth;
}

function seriesLines({ name }) {
  return lines.filter((line) => line.series === name);
}

function tableOf(series) {
  const own = seriesLines(series);
  const names = Object.keys(own[0].costUs);
  const hasRss = own[0].rssBytesEach !== undefined;
  const head = [series.name, ...names.map((name) => `${name}, us`), ...(hasRss ? ["B each"] : [])];
  const rows = own.map((line) => [
    line.n.toLocaleString("en"),
    ...names.map((name) => line.costUs[name]),
    ...(hasRss ? [line.rssBytesEach] : []),
  ]);
  const bound = series.growthMax === undefined ? "" : ` (asked: <= ${series.growthMax})`;
  const growth = names.map((name) => growthOf(own.map((line) => line.costUs[name])));
  const last = growth.map((value) => `x ${value.toFixed(2)}`);
  const all = [head, head.map(() => "---"), ...rows, [`growth${bound}`, ...last]];
  const text = all.map((cells) => `| ${cells.join(" | ")} |`).join("\n");
  return `${series.about}\n\n${text}\n`;
}

function plotOf(series) {
  const own = seriesLines(series);
  const names = Object.keys(own[0].costUs);
  const plotted = names.map((name) => ({
    name,
    points: own.map((line) => [line.n, line.costUs[name]]),
  }));
  const title = `Cost against ${series.name}`;
  return linePlot({ title, xLabel: series.name, yLabel: "CPU us/message", series: plotted });
}

function save(name, done) {
  mkdirSync(results, { recursive: true });
  const text = lines.map((line) => JSON.stringify(line)).join("\n");
  writeFileSync(join(results, `${name}.json`), `${text}\n`);
  writeFileSync(join(results, `${name}.md`), done.map(tableOf).join("\n"));
  for (const series of done) {
    writeFileSync(join(results, `${name}-${series.name}.svg`), plotOf(series));
  }
}

const wanted = wantedBy(values.only, scaleSeries);
const done = scaleSeries.filter((series) => wanted(series.name) && pointsOf(series).length > 0);
if (done.length === 0) refuse("--max is below the first point of each series");
if (values.perf && !has("perf")) refuse("--perf needs Linux's perf (Debian: linux-perf)");
const root = await workDir(values.dir);
buildLoad();
const facts = await conditions(root);
emit({ scenario: "conditions", ...facts, pinned: isPinned, runs, loadAverage: loadNow() });
for (const series of done) await measure(series, join(root, series.name));
if (!isSmoke) process.stdout.write(`\n${done.map(tableOf).join("\n")}`);
if (values.save !== undefined) save(values.save, done);
process.exitCode = isWrong ? 1 : 0;
