// Resident memory by idle connection and by session that is away: `npm run bench -- memory`.
//
//   --connections 15000   --sessions 100000,400000   --dir bench-data
//   --save NAME           keeps the lines under this name in bench/results
//
// Connections are counted from a broker that has served some before, so that its young generation has
// its full size. Sessions, each with a filter of its own, are counted behind a restart: what their making
// has left in caches, which are bounded, is not theirs. Each shard of messages has rows for their filters,
// as it has in use, and nothing is replayed. Garbage that is not collected yet counts. A start leaves about
// as much of that whatever it has read: so `furtherBytesEach` is of those made since the line before.
// `startMs` is how long that start took, by the node's own `ready` line.

import { rmSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { readArguments, workDir } from "./support/arguments.mjs";
import { brokerOf, startBroker } from "./support/brokers.mjs";
import { saveLines, say } from "./support/lines.mjs";
import { buildLoad, faultsOf, runLoad } from "./support/load.mjs";
import { conditions, rested } from "./support/machine.mjs";

const values = readArguments(import.meta.url, {
  connections: { type: "string", default: "15000" },
  sessions: { type: "string", default: "100000,400000" },
  dir: { type: "string", default: "bench-data" },
  save: { type: "string" },
});
/** Made by one call: each is a connection for a moment. */
const sessionsEach = 5000;
let runNumber = 0;
/** Of the last start. */
let banner = "";

async function load(broker, args) {
  runNumber++;
  const result = await runLoad(args, { broker, name: `r${runNumber}` });
  if (Object.keys(faultsOf([result])).length > 0) process.exitCode = 1;
  return result;
}

/** Resident bytes of the broker while so many are connected. */
async function rssWith(broker, count, args = []) {
  const result = await load(broker, ["connect", "-S", String(count), ...args]);
  return result.broker_rss_kb * 1024;
}

async function withBroker(use) {
  banner = "";
  const broker = await startBroker(brokerOf("flagstone"), {
    dir: dir,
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

function tell(scenario, count, { before, after, ...more }, bytesAsked) {
  const figures = { bytesEach: Math.round((after - before) / count), bytesAsked };
  const rssMib = Math.round(after / 2 ** 20);
  say({ scenario, count, ...figures, rssMib, ...more });
}

async function idleConnections(scenario, count, args) {
  await withBroker(async (broker) => {
    await rssWith(broker, 1000, args);
    const before = await rssWith(broker, 1000, args);
    const after = await rssWith(broker, 1000 + count, args);
    tell(scenario, count, { before, after }, 12_000);
  });
}

async function makeSessions(broker, count) {
  for (let left = count; left > 0; left -= sessionsEach) {
    await rssWith(broker, Math.min(left, sessionsEach), ["-c", "0", "-f", "%RUN/%i"]);
  }
  // Enough publishers to meet each shard.
  await load(broker, ["store", "-P", "64", "-S", "1", "-t", "%RUN/%i", "-f", "%RUN/#", "-n", "64"]);
}

/** A stop does not wait for the checkpoint of very many: the next start takes it, within a second. */
async function catchUp(broker) {
  await pause(2000);
  await rested(broker.pid, 300_000);
}

/** Behind a start with each of these numbers of sessions. */
async function sessionsAway(counts) {
  const rssAtStart = () => withBroker((broker) => rssWith(broker, 1));
  const before = await rssAtStart();
  let last = { count: 0, after: before };
  for (const count of counts) {
    await withBroker((broker) => makeSessions(broker, count - last.count));
    await withBroker(catchUp);
    const after = await rssAtStart();
    const furtherBytesEach = Math.round((after - last.after) / (count - last.count));
    const startMs = Number(/^ready .* ms=(\d+)/m.exec(banner)?.[1]);
    tell("sessions that are away", count, { before, after, furtherBytesEach, startMs }, 300);
    last = { count, after };
  }
}

const dir = join(await workDir(values.dir), "nodes");
buildLoad();
say({ bench: "memory", ...(await conditions(values.dir)) });
const count = Number(values.connections);
await idleConnections("idle connections", count, []);
await idleConnections("the same with durable sessions", count, ["-c", "0", "-f", "%RUN/%i"]);
rmSync(dir, { recursive: true, force: true });
await sessionsAway(values.sessions.split(",").map(Number));
saveLines(values.save);
