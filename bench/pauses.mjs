// What a paced client feels of heavy work beside it: `npm run bench -- pauses`.
//
//   --backlog 1000000   messages that are drained, compacted and dropped      --rate 5000
//   --sessions 100000   that are away during the checkpoints, which follow a new start
//   --stretch 3         seconds that are judged together
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --perf              says where the CPU went during each work; the latencies are then not to be trusted
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each kind of work: the latency of QoS 1 through a durable session meanwhile, of the worst
// stretch; how often the broker's event loop was away for more than 50 ms, the longest such time, and
// the most that it computed in one; the flushes of its log, which an ack cannot be faster than.

import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { createAdminClient } from "flagstone/admin";
import { readArguments, refuse, workDir } from "./support/arguments.mjs";
import { brokerOf, startBroker } from "./support/brokers.mjs";
import { watchFlushes } from "./support/disk.mjs";
import { saveLines, say } from "./support/lines.mjs";
import { buildLoad, faultsOf, latencyOf, runLoad } from "./support/load.mjs";
import { conditions, has, settle, watchStolen } from "./support/machine.mjs";
import { pausesIn, probeArgs } from "./support/pause-report.mjs";
import { beginRecording, forgetNames, perfNodeArgs, profileOf } from "./support/perf.mjs";

const values = readArguments(import.meta.url, {
  backlog: { type: "string", default: "1000000" },
  sessions: { type: "string", default: "100000", takesZero: true },
  rate: { type: "string", default: "5000" },
  stretch: { type: "string", default: "3" },
  dir: { type: "string", default: "bench-data" },
  broker: { type: "string", default: "flagstone" },
  perf: { type: "boolean", default: false },
  save: { type: "string" },
});
const topics = ["-q", "1", "-t", "%RUN/%i", "-f", "%RUN/#"];
const backlog = [...topics, "-P", "4", "-w", "1000", "--fill", "json", "-n", values.backlog];
const paced = [
  "paced",
  ...topics,
  "-w",
  "1000",
  "-r",
  values.rate,
  "-n",
  String(Math.ceil(values.rate * values.stretch)),
];
/** Made by one call: each is a connection for a moment. */
const sessionsEach = 5000;
const results = [];

async function load(args, name = `r${results.length}`) {
  const result = await runLoad(args, { broker, name, timeoutS: 600 });
  results.push(result);
  return result;
}

async function beside(scenario, work) {
  const flushes = await watchFlushes(broker);
  await settle();
  await pause(100); // until the probe has told of the scrape
  const toldBefore = output.length;
  const stolen = watchStolen();
  let isOver = false;
  const stretches = [];
  const pace = async () => {
    while (!isOver) stretches.push(latencyOf((await load(paced)).latency_us));
  };
  const timed = async () => {
    await pause(300); // until the paced client is connected
    let endRecording;
    try {
      if (values.perf) endRecording = await beginRecording(perfFile);
      const beganMs = performance.now();
      await work();
      return Math.round(performance.now() - beganMs);
    } finally {
      isOver = true;
      await endRecording?.();
    }
  };
  const [workMs] = await Promise.all([timed(), pace()]);
  const [latencyUs] = stretches.sort((a, b) => b.p99 - a.p99);
  const pauses = pausesIn(output.slice(toldBefore));
  say({
    scenario,
    workMs,
    latencyUs,
    ...pauses,
    flushes: await flushes(),
    stolenPercent: stolen(),
    profile: values.perf ? await profileOf(broker, perfFile) : undefined,
  });
}

async function compact(admin) {
  let task = await admin.startTask({ body: { kind: "compact" } });
  while (task.state !== "done") {
    if (task.state === "failed") throw new Error(JSON.stringify(task));
    await pause(100);
    task = await admin.getTask({ params: { task: task.id } });
  }
}

async function drop(admin) {
  const params = { database: "messages" };
  await admin.rotateDatabase({ params });
  const { generations } = await admin.dropGenerations({
    params,
    body: { untilUs: (Date.now() + 1000) * 1000 },
  });
  if (generations === 0) throw new Error("no generation was dropped");
}

async function stop() {
  await broker.stop();
  forgetNames(broker);
}

if (values.perf && !has("perf")) refuse("--perf needs Linux's perf (Debian: linux-perf)");
const build = brokerOf(values.broker);
buildLoad();
const dir = await workDir(values.dir);
const perfFile = join(dir, "perf.data");
say({ bench: "pauses", ...(await conditions(dir)) });
let output = "";
const onOutput = (text) => {
  output += text;
};
const nodeArgs = [...probeArgs, ...(values.perf ? perfNodeArgs : [])];
const start = (extra) => startBroker(build, { dir, onOutput, extra, nodeArgs });
let broker = await start(["sessions.perUserMax=0"]);
const adminUrl = () => `http://127.0.0.1:${broker.metricsPort}`;
try {
  await load(["store", ...backlog], "backlog");
  const admin = createAdminClient({ url: adminUrl(), key: /fs_\w{8}_[\w-]{43}/.exec(output)[0] });
  await load(paced);
  await beside("nothing", () => pause(500 * values.stretch));
  await beside("drain", () => load(["replay", ...backlog], "backlog"));
  await beside("compaction", () => compact(admin));
  await beside("rotation and drop", () => drop(admin));
  for (let left = Number(values.sessions); left > 0; left -= sessionsEach) {
    await load(["connect", "-c", "0", "-f", "%RUN/%i", "-S", String(Math.min(left, sessionsEach))]);
  }
  await stop();
  const ageS = Math.ceil(2 * values.stretch);
  broker = await start(["sessions.perUserMax=0", `store.checkpointAge=${ageS}s`]);
  await load(paced);
  await beside("checkpoints", () => pause(3000 * ageS));
} finally {
  await stop();
}
const faults = faultsOf(results);
if (Object.keys(faults).length > 0) throw new Error(`wrong: ${JSON.stringify(faults)}`);
saveLines(values.save);
