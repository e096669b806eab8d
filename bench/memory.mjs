// Resident memory by idle connection and by session that is away: `npm run bench -- memory`.
//
//   --connections 15000   --sessions 100000,400000   --dir bench-data
//   --rest 60             seconds that a node with sessions is left alone before it is counted again
//   --save NAME           keeps the lines under this name in bench/results
//
// Connections are counted from a broker that has served some before, so that its young generation has
// its full size. Sessions, each with a filter of its own, are counted behind a restart: what their making
// has left in caches, which are bounded, is not theirs. Each shard of messages has rows for their filters,
// as it has in use, and nothing is replayed. Garbage that is not collected yet counts. A start leaves about
// as much of that whatever it has read: so `furtherBytesEach` is of those made since the line before.
// `startMs` is how long that start took, by the node's own `ready` line. `atRest` is beside an empty
// node that has rested as long: V8 has then given its young generation back. Its `anonymousBytesEach`
// leave out the files that are mapped, which are Node's own code and LevelDB's tables.

import { readFileSync, rmSync } from "node:fs";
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
  rest: { type: "string", default: "60", takesZero: true },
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
  saveLines(values.save, { isPartial: true });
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

/** Resident bytes right behind a start, and behind a rest. */
function memoryOfStart() {
  return withBroker(async (broker) => {
    const started = await rssWith(broker, 1);
    await pause(1000 * values.rest);
    const status = readFileSync(`/proc/${broker.pid}/status`, "utf8");
    const bytesOf = (name) => 1024 * new RegExp(`^${name}:\\s+(\\d+)`, "m").exec(status)[1];
    return { started, rested: bytesOf("VmRSS"), anonymous: bytesOf("RssAnon") };
  });
}

/** Behind a start with each of these numbers of sessions. */
async function sessionsAway(counts) {
  // Not the start that makes the folder.
  await withBroker(catchUp);
  const empty = await memoryOfStart();
  const before = empty.started;
  let last = { count: 0, after: before };
  for (const count of counts) {
    await withBroker((broker) => makeSessions(broker, count - last.count));
    await withBroker(catchUp);
    const memory = await memoryOfStart();
    const after = memory.started;
    const each = (kind) => Math.round((memory[kind] - empty[kind]) / count);
    const atRest = { bytesEach: each("rested"), anonymousBytesEach: each("anonymous") };
    const furtherBytesEach = Math.round((after - last.after) / (count - last.count));
    const startMs = Number(/^ready .* ms=(\d+)/m.exec(banner)?.[1]);
    tell(
      "sessions that are away",
      count,
      { before, after, furtherBytesEach, atRest, startMs },
      300,
    );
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
