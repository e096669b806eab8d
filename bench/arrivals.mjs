// How fast clients get in while others keep the broker busy: `npm run bench -- arrivals`.
//
//   --brokers flagstone,mosquitto   also old=OTHER/dist/cli/main.cjs
//   --only pairs,fanout   --connections 1000   --runs 3   --dir bench-data
//   --save NAME           keeps the lines under this name in bench/results
//
// Clean sessions connect, 50 at a time, to a broker on one core; they and the load have the other.
// The load is cut off behind them, so its deliveries are not checked. A line is the median run.

import { rmSync } from "node:fs";
import { cpus } from "node:os";
import { setTimeout as pause } from "node:timers/promises";
import { readArguments, wantedBy, workDir } from "./support/arguments.mjs";
import { brokersOf, startBroker } from "./support/brokers.mjs";
import { saveLines, say } from "./support/lines.mjs";
import { buildLoad, faultsOf, latencyOf, median, runLoad } from "./support/load.mjs";
import { conditions, cpuNsOf, has } from "./support/machine.mjs";

const values = readArguments(import.meta.url, {
  brokers: { type: "string", default: "flagstone,mosquitto" },
  only: { type: "string" },
  connections: { type: "string", default: "1000" },
  runs: { type: "string", default: "3" },
  dir: { type: "string", default: "bench-data" },
  save: { type: "string" },
});
const pairs = (count) => `pubsub -P ${count} -S ${count} -t %RUN/%i -f %RUN/%i -n 6000000`;
const loads = [
  { name: "pairs", args: `${pairs(200)} -w 1` },
  { name: "many-pairs", args: `${pairs(2000)} -w 1` },
  { name: "durable-pairs", args: `${pairs(500)} -w 4 -c 0` },
  { name: "fanout", args: "fanout -S 1000 -w 20 -t %RUN -f %RUN -n 1000000" },
  // Its publishers wait for no answer.
  { name: "steady-qos0", args: `${pairs(1000)} -q 0 -W 0 -r 100000` },
];
/** Of the broker's CPU: mqttload computes for seconds before its first connection. */
const warmNs = 3e9;
const cores = cpus().length > 1 && has("taskset") ? { broker: 0, load: 1 } : {};

async function arriveBeside(load, broker) {
  const end = new AbortController();
  const place = { broker, core: cores.load, timeoutS: 600, signal: end.signal };
  const busy = runLoad(load.args.split(" "), { ...place, name: "busy" });
  const warmAtNs = cpuNsOf(broker) + warmNs;
  while (cpuNsOf(broker) < warmAtNs) if (await Promise.race([busy, pause(100)])) break;
  const results = [];
  while (results.length < Number(values.runs)) {
    const name = `r${results.length}`;
    results.push(await runLoad(["connect", "-S", values.connections], { ...place, name }));
  }
  end.abort();
  if ((await busy) !== undefined) throw new Error(`${load.name} has ended before its arrivals`);
  return results;
}

function report(load, broker, results) {
  const { conn_per_s: rate, connect_us } = median(results, "conn_per_s");
  const rates = results.map((one) => one.conn_per_s);
  const faults = faultsOf(results);
  if (broker.metricsPort !== undefined && Object.keys(faults).length > 0) process.exitCode = 1;
  const connectUs = latencyOf(connect_us);
  say({ scenario: load.name, broker: broker.name, rate, rates, connectUs, ...faults });
}

const brokers = brokersOf(values.brokers);
const wanted = wantedBy(values.only, loads);
const dir = await workDir(values.dir);
buildLoad();
say({ bench: "arrivals", ...(await conditions(dir)), connections: Number(values.connections) });
for (const load of loads.filter(({ name }) => wanted(name))) {
  for (const one of brokers) {
    const broker = await startBroker(one, { dir, core: cores.broker });
    try {
      report(load, broker, await arriveBeside(load, broker));
    } finally {
      await broker.stop();
      rmSync(broker.data, { recursive: true, force: true });
    }
  }
}
saveLines(values.save);
