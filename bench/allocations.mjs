// What the hot paths allocate: `npm run bench -- allocations`.
//
// Bytes of JavaScript heap allocated by message handled, summed up from the garbage collector's trace of
// the launched broker. A count and not a time: it says the same on a busy machine. Each scenario has a
// bound, which a path without an object for each message keeps; above it the exit code is 1.
// Where objects are made, a second bound is on what outlives minor collections
// (docs/decisions/053-shapes.md). Below a million messages nothing is held to a bound: `isJudged` is false.
//
//   --messages 1000000   by scenario      --dir bench-data      --only qos1,fanout

import { EventEmitter, once } from "node:events";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { readArguments, wantedBy, workDir } from "./support/arguments.mjs";
import { brokerOf, startBroker } from "./support/brokers.mjs";
import { buildLoad, faultsOf, handledBy, runLoad } from "./support/load.mjs";

const values = readArguments(import.meta.url, {
  messages: { type: "string", default: "1000000" },
  dir: { type: "string", default: "bench-data" },
  only: { type: "string" },
});
const messages = Number(values.messages);
/** With fewer, the connections of a run and the compiler would break a bound. */
const messagesMin = 1_000_000;
const isJudged = messages >= messagesMin;
const collector = fileURLToPath(new URL("support/collect-on-signal.cjs", import.meta.url));

const pairs = ["-P", "4", "-S", "4", "-w", "100"];
const away = ["-q", "1", "-P", "4", "-S", "3", "-w", "100", "-f", "%RUN/#"];
const random = ["-t", "%RUN/%i/%r", "-R", "1000"];
const four = [...pairs, "-t", "%RUN/%i", "-f", "%RUN/%i"];
const fourRandom = [...pairs, ...random, "-f", "%RUN/%i/#"];
const kept = [...away, "-t", "%RUN/%i"];
const keptRandom = [...away, ...random];
const fanout = ["fanout", "-q", "1", "-S", "100", "-w", "20", "-t", "%RUN/x", "-f", "%RUN/#"];
const sessionAway = ["connect", "-c", "0", "-S", "1", "-f", "+/x"];

const expiring = ["--version", "5", "--msgexpiry", "600"];
/**
 * `bytesMax` by message: less than a small object, 32 B, above what is usual at a million. Those of
 * `store` and `durable` leave room for four, since a flush makes 20 KB and takes what a disk lets it.
 */
const scenarios = [
  { name: "qos0", args: ["pubsub", "-q", "0", ...four], bytesMax: 36 },
  { name: "qos1", args: ["pubsub", "-q", "1", ...four], bytesMax: 40 },
  { name: "expiry", args: ["pubsub", "-q", "1", ...expiring, ...four], bytesMax: 88 },
  { name: "embedded", broker: "embedded", args: ["pubsub", "-q", "1", ...four], bytesMax: 44 },
  { name: "fanout", args: fanout, fan: 100, bytesMax: 52 },
  { name: "fanout-stored", before: sessionAway, args: fanout, fan: 100, bytesMax: 64 },
  { name: "store", args: ["store", ...kept], next: ["replay", ...kept], bytesMax: 280 },
  { name: "durable", args: ["pubsub", "-q", "1", "-c", "0", ...four], bytesMax: 300 },
  { name: "replay", of: "store", fan: 3, bytesMax: 58 },
  { name: "qos1-random", args: ["pubsub", "-q", "1", ...fourRandom], bytesMax: 40 },
  {
    name: "store-random",
    args: ["store", ...keptRandom],
    next: ["replay", ...keptRandom],
    bytesMax: 320,
  },
  { name: "durable-random", args: ["pubsub", "-q", "1", "-c", "0", ...fourRandom], bytesMax: 360 },
  { name: "replay-random", of: "store-random", fan: 3, bytesMax: 80 },
  {
    name: "qos2",
    args: ["pubsub", "-q", "2", "-c", "0", ...four],
    fan: 4,
    bytesMax: 3600,
    survivingMax: 200,
  },
  {
    name: "qos2-both",
    args: ["pubsub", "-q", "2", "-c", "0", "--pubclean", "0", ...four],
    fan: 4,
    bytesMax: 4600,
    survivingMax: 200,
  },
  // By connection, from its accept to its close.
  { name: "connect", args: ["connect"], countFlag: "-S", fan: 333, bytesMax: 24_000 },
];

/** Adds up what lies between the end of a collection and the begin of the next. */
class HeapTrace extends EventEmitter {
  allocatedMib = 0;
  /** What minor collections have left more than the collection before them. */
  survivingMib = 0;
  #afterMib;
  #rest = "";

  take(text) {
    const lines = (this.#rest + text).split("\n");
    this.#rest = lines.pop();
    for (const line of lines) {
      if (line === "collected") this.emit("collected");
      const found = /(\d+(?:\.\d+)?) \([\d.]+\) -> (\d+(?:\.\d+)?) \(/.exec(line);
      if (found === null) continue;
      const [before, after] = [Number(found[1]), Number(found[2])];
      const leftMib = this.#afterMib ?? before;
      this.allocatedMib += Math.max(0, before - leftMib);
      if (line.includes("Scavenge")) this.survivingMib += Math.max(0, after - leftMib);
      this.#afterMib = after;
    }
  }
}

/** The trace counts by collections, of many MiB each: so a run begins and ends with one. */
async function collect(broker, trace) {
  process.kill(broker.pid, "SIGURG");
  await once(trace, "collected", { signal: AbortSignal.timeout(60_000) });
}

async function measured(broker, trace, run) {
  await collect(broker, trace);
  const { allocatedMib, survivingMib } = trace;
  const result = await run();
  await collect(broker, trace);
  const each = (mib) => Number(((mib * 2 ** 20) / handledBy(result)).toFixed(1));
  const surviving = each(trace.survivingMib - survivingMib);
  return { bytes: each(trace.allocatedMib - allocatedMib), surviving, result };
}

function tell({ name, bytesMax, survivingMax }, { bytes, surviving, result }) {
  const faults = faultsOf([result]);
  const isAbove = bytes > bytesMax || surviving > (survivingMax ?? bytesMax);
  if ((isJudged && isAbove) || Object.keys(faults).length > 0) process.exitCode = 1;
  const line = { scenario: name, bytesPerMessage: bytes, bytesMax, handled: handledBy(result) };
  process.stdout.write(
    `${JSON.stringify({ ...line, surviving, survivingMax, isJudged, ...faults })}\n`,
  );
}

async function measure(scenario) {
  const { name, before, args, next, countFlag = "-n", fan = 1 } = scenario;
  const trace = new HeapTrace();
  const broker = await startBroker(brokerOf(scenario.broker ?? "flagstone"), {
    dir: dir,
    nodeArgs: ["--trace-gc", "--expose-gc", "--require", collector],
    onOutput: (text) => trace.take(text),
  });
  try {
    const count = String(Math.ceil(messages / fan));
    const warm = String(Math.ceil(messages / fan / 4));
    if (before !== undefined) await runLoad(before, { broker, name: "before" });
    await runLoad([...args, countFlag, warm], { broker, name: "warm" });
    if (next !== undefined) await runLoad([...next, countFlag, warm], { broker, name: "warm" });
    const run = (given) => () => runLoad([...given, countFlag, count], { broker, name: "run" });
    tell(scenario, await measured(broker, trace, run(args)));
    if (next === undefined) return;
    const behind = scenarios.find(({ of }) => of === name);
    tell(behind, await measured(broker, trace, run(next)));
  } finally {
    await broker.stop();
    rmSync(dir, { recursive: true, force: true });
  }
}

const wanted = wantedBy(values.only, scenarios);
const dir = join(await workDir(values.dir), "scenario");
buildLoad();
for (const scenario of scenarios) {
  if (scenario.args === undefined) continue;
  const behind = scenarios.find(({ of }) => of === scenario.name);
  if (wanted(scenario.name) || (behind && wanted(behind.name))) await measure(scenario);
}
