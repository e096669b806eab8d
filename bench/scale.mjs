// Cost by message against what may grow: `npm run bench:scale`.
//
//   --only backlog,topics   some series      --max 1000000   points up to this
//   --runs 9                the median of so many runs counts
//   --dir bench-data        a folder on a real disk; tmpfs is refused
//   --save NAME             keeps the lines, tables and plots under this name in bench/results;
//                           until the end, as NAME-partial
//   --perf                  one more run of each last point under Linux's perf: where its CPU went
//   --smoke                 the first point of each series, once and small: shows that the bench works
//
// Cost is CPU of the broker, all its threads, by message handled. Each point has a broker of its own.
// Those of a series take turns, so that a machine whose speed drifts treats them alike, and each turn
// begins with the same load, uncounted: a broker that has waited is slow at first. A growth above what
// a series allows is only printed: machines differ. Lost, doubled or reordered messages are errors.

import { readFileSync, rmSync } from "node:fs";
import { cpus } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { readArguments, refuse, wantedBy, workDir } from "./support/arguments.mjs";
import { brokerOf, startBroker } from "./support/brokers.mjs";
import { saveLines, say } from "./support/lines.mjs";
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
/** Slow points take their time: a million sessions, ten million messages. */
const timeoutS = 600;
/** A compiler that shares the one core with the broker takes seconds to finish. */
const warmMs = isSmoke ? 0 : 6000;
/** V8 makes the young generation of an idle process small; it grows back within this. */
const leadInMs = isSmoke ? 0 : 700;
/** Of a run that is not counted. */
const warmCountMax = 200_000;
const smokeCountMax = 2000;
const lines = [];
let isWrong = false;
let runNumber = 0;

function emit(line) {
  lines.push(line);
  say(line);
}

function pointsOf(series) {
  const points = series.points.filter((n) => n <= Number(values.max));
  return isSmoke ? points.slice(0, 1) : points;
}

function shortened(args, countMax) {
  const isCount = (at) => args[at - 1] === "-n";
  return args.map((arg, at) => (isCount(at) ? String(Math.min(arg, countMax)) : arg));
}

async function run(broker, whole, name) {
  const args = isSmoke ? shortened(whole, smokeCountMax) : whole;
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

/** One run of each, in their order; `call` is told its run name. */
async function inOrder(costs, call) {
  let name;
  for (const cost of costs) {
    if (!cost.same) name = nextName();
    await call(cost, name);
  }
}

async function warmUp(broker, series, forMs) {
  const costs = series.costs(series.points[0]);
  for (const untilMs = performance.now() + forMs; performance.now() < untilMs;) {
    await inOrder(costs, ({ args }, name) => run(broker, shortened(args, warmCountMax), name));
  }
}

/** A broker that has grown to `n`, and what that took of memory. */
async function pointAt(broker, series, n) {
  await warmUp(broker, series, warmMs);
  const rssBefore = rssKib(broker);
  for (const args of series.prepare?.(n) ?? []) await run(broker, args, nextName());
  const grownBytes = (rssKib(broker) - rssBefore) * 1024;
  const rssBytesEach = series.perUnitRss ? Math.round(grownBytes / n) : undefined;
  const costs = series.costs(n).map((cost) => ({ ...cost, found: [] }));
  return { n, broker, rssBytesEach, costs };
}

/** One figure for each of its costs. Ends when the broker rests: the next one has the same core. */
async function takeTurn(series, point) {
  const { n, broker, costs } = point;
  const repeats = isSmoke ? 1 : (series.repeats?.(n) ?? 1);
  const sums = new Map(costs.map((cost) => [cost, { cpuS: 0, count: 0 }]));
  await warmUp(broker, series, leadInMs);
  for (let left = repeats; left > 0; left--) {
    await inOrder(costs, async (cost, name) => {
      if (!isSmoke) await settle();
      const end = await series.beside?.(broker, n);
      const result = await run(broker, cost.args, name).finally(end);
      sums.get(cost).cpuS += result.broker_cpu_s;
      sums.get(cost).count += handledBy(result);
    });
  }
  for (const [{ found }, { cpuS, count }] of sums) {
    found.push({ us: Number(((cpuS * 1e6) / count).toFixed(2)) });
  }
  point.rssMib = Math.round(rssKib(broker) / 1024);
  if (!isSmoke) await rested(broker.pid, 1000 * timeoutS);
}

/** By the names of its costs. Connecting and leaving are in them. */
async function profilesAt({ broker, costs }, file) {
  const profiles = {};
  await inOrder(costs, async (cost, name) => {
    await rested(broker.pid, 1000 * timeoutS);
    await runLoad(cost.args, { broker, core: cores.load, name, timeoutS, within: recording(file) });
    profiles[cost.name] = await profileOf(broker, file);
  });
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
    for (let left = runs; left > 0; left--) {
      for (const point of points) await takeTurn(series, point);
    }
    const last = points.at(-1);
    if (values.perf) last.profiles = await profilesAt(last, join(dir, "perf.data"));
  } finally {
    for (const broker of brokers) await broker.stop();
    if (values.perf) brokers.forEach(forgetNames);
    rmSync(dir, { recursive: true, force: true });
  }
  for (const { n, costs, rssBytesEach, rssMib, profiles } of points) {
    const byName = (of) => Object.fromEntries(costs.map(({ name, found }) => [name, of(found)]));
    const costUs = byName((found) => median(found, "us").us);
    const runsUs = byName((found) => found.map(({ us }) => us));
    emit({ series: series.name, n, costUs, runsUs, rssBytesEach, rssMib, profiles });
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

function save(done) {
  if (values.save === undefined) return;
  const others = { ".md": done.map(tableOf).join("\n") };
  for (const series of done) others[`-${series.name}.svg`] = plotOf(series);
  saveLines(values.save, { others, isPartial: done.length < chosen.length });
}

const wanted = wantedBy(values.only, scaleSeries);
const chosen = scaleSeries.filter((series) => wanted(series.name) && pointsOf(series).length > 0);
if (chosen.length === 0) refuse("--max is below the first point of each series");
if (values.perf && !has("perf")) refuse("--perf needs Linux's perf (Debian: linux-perf)");
const root = await workDir(values.dir);
buildLoad();
const facts = await conditions(root);
emit({ scenario: "conditions", ...facts, pinned: isPinned, runs, loadAverage: loadNow() });
for (const [at, series] of chosen.entries()) {
  await measure(series, join(root, series.name));
  save(chosen.slice(0, at + 1));
}
if (!isSmoke) process.stdout.write(`\n${chosen.map(tableOf).join("\n")}`);
process.exitCode = isWrong ? 1 : 0;
