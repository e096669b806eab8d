// What a folder's disk did between two moments, as its block device counts it: bytes written and
// flushes. `write_bytes` of a process is no measure: preallocated files make it count pages.

import { readFileSync, readlinkSync, statSync } from "node:fs";
import { join } from "node:path";

const sectorBytes = 512;
const writtenSectors = 6;
const flushes = 15;
/** Bounds of the broker's histogram. */
const slowFlushesMs = [5, 25, 100];

/** Counters of the disk under `path` so far; undefined where the system does not say. */
export function diskCounters(path) {
  const { dev } = statSync(path);
  const number = `${dev >> 8}:${dev & 0xff}`;
  try {
    const device = readlinkSync(join("/sys/dev/block", number));
    const text = readFileSync(join("/sys/dev/block", device, "stat"), "utf8");
    const fields = text.trim().split(/\s+/).map(Number);
    return { writtenBytes: fields[writtenSectors] * sectorBytes, flushes: fields[flushes] };
  } catch {
    return undefined;
  }
}

export function diskWork(before, after) {
  if (before === undefined || after === undefined) return undefined;
  return {
    writtenBytes: after.writtenBytes - before.writtenBytes,
    flushes: after.flushes - before.flushes,
  };
}

/** Calls of fdatasync that Flagstone's log has made; undefined for other brokers. */
export function logSyncs(broker) {
  return counterOf(broker, "flagstone_log_syncs_total");
}

/** A metric of Flagstone without labels; undefined for other brokers. */
export async function counterOf(broker, name) {
  if (broker.metricsPort === undefined) return undefined;
  const found = new RegExp(`^${name} (\\d+)`, "m").exec(await metricsOf(broker));
  return found === null ? undefined : Number(found[1]);
}

/** Gives what tells of the log's flushes from now on: how many, and how many of them were slow. */
export async function watchFlushes(broker) {
  const before = await metricsOf(broker);
  return async () => {
    const after = await metricsOf(broker);
    const within = (seconds) => flushesWithin(after, seconds) - flushesWithin(before, seconds);
    const count = within("+Inf");
    const over = slowFlushesMs.map((ms) => [`over${ms}Ms`, count - within(ms / 1000)]);
    return { count, ...Object.fromEntries(over) };
  };
}

function flushesWithin(metrics, seconds) {
  const name = `flagstone_log_sync_duration_seconds_bucket{le="${seconds}"} `;
  return Number.parseInt(metrics.split(name)[1], 10);
}

async function metricsOf({ metricsPort }) {
  return (await fetch(`http://127.0.0.1:${metricsPort}/metrics`)).text();
}
