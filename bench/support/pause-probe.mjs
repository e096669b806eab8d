// Loaded into a broker (`node --import`): prints each time that its event loop was away for long, and
// how much of that its thread computed. The rest it waited: for a core, a lock, a page or the host.
//
// The broker's own metric cannot say this: it looks every 20 ms, and so misses up to 20 of a pause.

import { existsSync, openSync, readSync } from "node:fs";
import { isMainThread } from "node:worker_threads";

const periodMs = 2;
const toldMsMin = 10;
/** Linux's; its first number is the nanoseconds that this thread has run. */
const statPath = "/proc/thread-self/schedstat";

const stat = existsSync(statPath) ? openSync(statPath, "r") : undefined;
const text = Buffer.alloc(32);

/** Elsewhere that of all threads. */
function cpuMs() {
  if (stat === undefined) {
    const { user, system } = process.cpuUsage();
    return (user + system) / 1000;
  }
  const length = readSync(stat, text, 0, text.length, 0);
  return Number.parseInt(text.toString("latin1", 0, length), 10) / 1e6;
}

let before = { atMs: performance.now(), cpuMs: cpuMs() };

function look() {
  const now = { atMs: performance.now(), cpuMs: cpuMs() };
  const ms = now.atMs - before.atMs;
  if (ms >= toldMsMin)
    console.log(`pause ${Math.round(ms)} ${Math.round(now.cpuMs - before.cpuMs)}`);
  before = now;
}

if (isMainThread) setInterval(look, periodMs).unref();
