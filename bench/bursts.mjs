// What a burst to many subscribers costs all other clients: `npm run bench -- bursts`.
//
//   --subscribers 500   --messages 2000   in one write, or one for each of its publishers
//   --only alias,qos2   some of the scenarios
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each way that messages take, in a new process each: the longest wait of a bystander for
// its PINGRESP, the most that the event loop computed in one turn, how long all of it took, and the
// highest RSS. `crowd` has sixteen times the subscribers for as many deliveries; in `fleet` ten times as
// many publish half of the messages each.

import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Worker } from "node:worker_threads";
import { readArguments, wantedBy, workDir } from "./support/arguments.mjs";
import { brokerOf, startBroker } from "./support/brokers.mjs";
import { burstScenarios, prepareBurst } from "./support/burst-scenarios.mjs";
import { conditions } from "./support/machine.mjs";
import { pausesIn, probeArgs } from "./support/pause-report.mjs";

const values = readArguments(import.meta.url, {
  subscribers: { type: "string", default: "500" },
  messages: { type: "string", default: "2000" },
  only: { type: "string" },
  dir: { type: "string", default: "bench-data" },
  broker: { type: "string", default: "flagstone" },
  save: { type: "string" },
});
const isWanted = wantedBy(values.only, burstScenarios);
const sizes = { subscribers: Number(values.subscribers), messages: Number(values.messages) };
const lines = [];

function say(line) {
  lines.push(JSON.stringify(line));
  console.log(lines.at(-1));
}

function peakMib(pid) {
  return Math.round(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1] / 1024);
}

async function measure(scenario) {
  let output = "";
  const onOutput = (text) => {
    output += text;
  };
  const options = { dir: join(dir, scenario.name), onOutput, nodeArgs: probeArgs };
  const broker = await startBroker(build, options);
  try {
    const burst = await prepareBurst(broker, scenario, sizes);
    const bystander = new Worker(new URL("support/bystander.mjs", import.meta.url), {
      workerData: broker.port,
    });
    await once(bystander, "message");
    output = "";
    const beganMs = performance.now();
    await burst.run();
    const allMs = Math.round(performance.now() - beganMs);
    bystander.postMessage("stop");
    const [pingMsMax] = await once(bystander, "message");
    say({
      scenario: scenario.name,
      pingMsMax,
      ...pausesIn(output),
      allMs,
      rssMibMax: peakMib(broker.pid),
    });
    burst.end();
  } finally {
    await broker.stop();
  }
}

const build = brokerOf(values.broker);
const dir = await workDir(values.dir);
say({ bench: "bursts", ...sizes, ...(await conditions(dir)) });
for (const scenario of burstScenarios) if (isWanted(scenario.name)) await measure(scenario);
if (values.save !== undefined) {
  writeFileSync(new URL(`results/${values.save}.json`, import.meta.url), `${lines.join("\n")}\n`);
}
