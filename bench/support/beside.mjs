// What a load costs a client beside it, in a new process for each scenario: the longest wait of that
// bystander for its PINGRESP and the mean, the most that the event loop computed in one turn, how long
// all of it took, and the highest RSS.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { Worker } from "node:worker_threads";
import { wantedBy, workDir } from "./arguments.mjs";
import { brokerOf, freePort, startBroker } from "./brokers.mjs";
import { saveLines, say } from "./lines.mjs";
import { conditions } from "./machine.mjs";
import { pausesIn, probeArgs } from "./pause-report.mjs";

export const besideOptions = {
  only: { type: "string" },
  dir: { type: "string", default: "bench-data" },
  broker: { type: "string", default: "flagstone" },
  save: { type: "string" },
};

/**
 * Prints a line for each. `prepare(broker, scenario, sizes)` gives a load with `end`, and with `run`,
 * which may resolve with more figures.
 */
export async function measureBeside({ bench, scenarios, sizes, settings = [], prepare }, values) {
  const isWanted = wantedBy(values.only, scenarios);
  const build = brokerOf(values.broker);
  const dir = await workDir(values.dir);
  say({ bench, ...sizes, ...(await conditions(dir)) });
  for (const scenario of scenarios.filter(({ name }) => isWanted(name))) {
    const listenerPort = scenario.listener && (await freePort());
    const extra = listenerPort ? listenerSettings(scenario.listener, listenerPort, dir) : [];
    extra.push(...settings);
    const loadOf = (broker) =>
      prepare({ ...broker, listenerPort, listenerPath: pathIn(dir) }, scenario, sizes);
    const figures = await measure(build, { dir: join(dir, scenario.name), extra }, loadOf);
    say({ scenario: scenario.name, ...figures });
  }
  saveLines(values.save);
}

/** A second listener. The certificate of `tls` is made by openssl. */
function listenerSettings(type, port, dir) {
  const settings = [`type=${type}`, type === "unix" ? `path=${pathIn(dir)}` : `port=${port}`];
  if (type === "tls") {
    const [cert, key] = [resolve(dir, "cert.pem"), resolve(dir, "key.pem")];
    const request = "req -x509 -nodes -subj /CN=bench -newkey rsa:2048".split(" ");
    execFileSync("openssl", [...request, "-out", cert, "-keyout", key], { stdio: "ignore" });
    settings.push(`tls.cert=${cert}`, `tls.key=${key}`);
  }
  return settings.map((setting) => `listeners.second.${setting}`);
}

function pathIn(dir) {
  return resolve(dir, "mqtt.sock");
}

async function measure(build, options, loadOf) {
  let output = "";
  const onOutput = (text) => {
    output += text;
  };
  const broker = await startBroker(build, { ...options, onOutput, nodeArgs: probeArgs });
  try {
    const load = await loadOf(broker);
    const bystander = new Worker(new URL("bystander.mjs", import.meta.url), {
      workerData: broker.port,
    });
    await once(bystander, "message");
    output = "";
    const beganMs = performance.now();
    const own = await load.run();
    const allMs = Math.round(performance.now() - beganMs);
    bystander.postMessage("stop");
    const [pings] = await once(bystander, "message");
    const figures = { ...pings, ...pausesIn(output), allMs, rssMibMax: peakMib(broker.pid) };
    load.end();
    return { ...figures, ...own };
  } finally {
    await broker.stop();
  }
}

function peakMib(pid) {
  return Math.round(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1] / 1024);
}
