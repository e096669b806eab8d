// Resident memory by idle connection and by session that is away: `npm run bench -- memory`.
//
//   --connections 15000   --sessions 100000   --dir bench-data
//
// Connections are counted from a broker that has served some before, so that its young generation has
// its full size. Sessions, each with a filter of its own, are counted behind a restart: what their making
// has left in caches, which are bounded, is not theirs. Garbage that is not collected yet counts.
// A start leaves about as much of that whatever it has read: so the last line is of further ones.
// `startMs` is how long that start took, by the node's own `ready` line.

import { mkdirSync, rmSync } from "node:fs";
import { parseArgs } from "node:util";
import { brokerOf, startBroker } from "./support/brokers.mjs";
import { buildLoad, faultsOf, runLoad } from "./support/load.mjs";

const { values } = parseArgs({
  options: {
    connections: { type: "string", default: "15000" },
    sessions: { type: "string", default: "100000" },
    dir: { type: "string", default: "bench-data" },
  },
});
/** Made by one call: each is a connection for a moment. */
const sessionsEach = 5000;
let runNumber = 0;
/** Of the last start. */
let banner = "";

/** Resident bytes of the broker while so many are connected. */
async function rssWith(broker, count, args = []) {
  runNumber++;
  const all = ["connect", "-S", String(count), ...args];
  const result = await runLoad(all, { broker, name: `r${runNumber}` });
  if (Object.keys(faultsOf([result])).length > 0) process.exitCode = 1;
  return result.broker_rss_kb * 1024;
}

async function withBroker(use) {
  banner = "";
  const broker = await startBroker(brokerOf("flagstone"), {
    dir: values.dir,
    onOutput: (text) => {
      banner += text;
    },
    extra: ["sessions.perUserMax=0"],
  });
  try {
    return await use(broker);
  } finally {
    await broker.stop();
  }
}

function tell(scenario, count, { before, after, startMs }, bytesAsked) {
  const figures = { bytesEach: Math.round((after - before) / count), bytesAsked };
  const rssMib = Math.round(after / 2 ** 20);
  process.stdout.write(`${JSON.stringify({ scenario, count, ...figures, rssMib, startMs })}\n`);
}

async function idleConnections(scenario, count, args) {
  await withBroker(async (broker) => {
    await rssWith(broker, 1000, args);
    const before = await rssWith(broker, 1000, args);
    const after = await rssWith(broker, 1000 + count, args);
    tell(scenario, count, { before, after }, 12_000);
  });
}

/** Resident bytes behind a start without these, and behind one with them. */
async function sessionsAway(scenario, count) {
  const before = await withBroker(async (broker) => {
    const without = await rssWith(broker, 1);
    for (let left = count; left > 0; left -= sessionsEach) {
      await rssWith(broker, Math.min(left, sessionsEach), ["-c", "0", "-f", "%RUN/%i"]);
    }
    return without;
  });
  const after = await withBroker((broker) => rssWith(broker, 1));
  const startMs = Number(/^ready .* ms=(\d+)/m.exec(banner)?.[1]);
  tell(scenario, count, { before, after, startMs }, 300);
}

buildLoad();
mkdirSync(values.dir, { recursive: true });
try {
  const count = Number(values.connections);
  await idleConnections("idle connections", count, []);
  await idleConnections("the same with durable sessions", count, ["-c", "0", "-f", "%RUN/%i"]);
  rmSync(values.dir, { recursive: true, force: true });
  await sessionsAway("sessions that are away", Number(values.sessions));
  await sessionsAway("further ones", 3 * Number(values.sessions));
} finally {
  rmSync(values.dir, { recursive: true, force: true });
}
