// `flagstone doctor`: looks at the machine a node runs on, with advice. Works on a data directory that
// nobody has open as well. Facts name no client, topic, address or secret: they may be sent to others.

import { readFileSync } from "node:fs";
import { arch, availableParallelism, freemem, platform, release, totalmem } from "node:os";
import type { Check, Doctor } from "../../admin/index.ts";
import {
  type Clock,
  type DiskFile,
  type DiskSpace,
  describeSize,
  isCodedError,
  joinPath,
  nodeDisk,
  syncFully,
  writeFully,
} from "../../base/index.ts";
import type { BoundListener } from "../assemble.ts";
import { ballastName } from "../ballast.ts";
import type { Settings } from "../config/keys.ts";
import { isLoopback } from "../config/security-rules.ts";
import { dataFormat } from "../data-dir.ts";
import { version } from "../version.ts";
import { certificateCheck } from "./certificates.ts";
import { clockCheck, diskCheck } from "./checks.ts";
import { portCheck } from "./doctor-ports.ts";
import { type Stored, storedCheck } from "./doctor-stored.ts";
import {
  createDoctorVolumes,
  type DoctorVolume,
  type DoctorVolumes,
  silenceMsMax,
} from "./doctor-volume.ts";

export type Patient = Stored & {
  readonly clock: Clock;
  readonly settings: Settings;
  /** Checks of the running node; of one that is not, those of its machine. */
  readonly checks: (space: DiskSpace | undefined) => Promise<readonly Check[]>;
  /** Where the running node listens; undefined of one that is not: then the ports have to be free. */
  readonly listeners: readonly BoundListener[] | undefined;
};

type Advice = Doctor["checks"][number];

/** Of a directory that this process has not opened. */
export function examineDirectory(settings: Settings, clock: Clock): Promise<Doctor> {
  const dir = settings.data.dir;
  const checks: Patient["checks"] = async (space) => [diskCheck(space), clockCheck(clock)];
  return examine({ dir, disk: nodeDisk, clock, settings, checks, listeners: undefined });
}

/** The fact `hangs` says that a call was given up: it still holds its thread. */
export async function examine(
  patient: Patient,
  { data, certificates }: DoctorVolumes = createDoctorVolumes(patient.clock),
): Promise<Doctor> {
  const { dir, disk, clock, settings } = patient;
  const space = await data.ask(() => disk.space(dir));
  const sync = await data.ask((answered) => syncTimes(patient, answered));
  const times = sync === undefined || "fault" in sync ? undefined : sync;
  const checks: Advice[] = [
    ...(await patient.checks(space)),
    (await data.ask((answered) => storedCheck(patient, answered))) ?? unanswered("stored"),
    descriptorCheck(settings),
    sync === undefined ? unanswered("sync") : syncCheck(sync),
    listenerCheck(settings),
    await portCheck(patient),
    nodeVersionCheck(),
    await ballastCheck(patient, data),
    (await certificates.ask(() => certificateCheck(settings, clock.wallUs() / 1000))) ??
      unanswered("certificates", "the listeners' certificates"),
  ];
  return {
    version,
    checks,
    facts: {
      dataFormat,
      node: process.versions.node,
      platform: `${platform()} ${release()} ${arch()}`,
      cpus: availableParallelism(),
      memoryTotalBytes: totalmem(),
      memoryFreeBytes: freemem(),
      descriptorsMax: descriptorsMax() ?? "unknown",
      threads: process.env.UV_THREADPOOL_SIZE ?? "4",
      fileSystem: space?.type ?? "unknown",
      freeBytes: space?.freeBytes ?? -1,
      totalBytes: space?.totalBytes ?? -1,
      syncMsMedian: round(times?.median ?? -1),
      syncMsP99: round(times?.p99 ?? -1),
      hangs: data.hangs || certificates.hangs,
    },
  };
}

/** A volume is named by what lies on it: a path may name somebody. */
function unanswered(name: string, what = "data.dir"): Advice {
  return {
    name,
    state: "failed",
    message: `the volume of ${what} does not answer within ${silenceMsMax / 1000} s`,
    help: "Look at the device or the mount (dmesg). It is asked no more until that call ends.",
  };
}

// ---------------------------------------------------------------- descriptors

/** Files, slabs and the like, beside connections. */
const descriptorsSpare = 1000;

function descriptorsMax(): number | undefined {
  try {
    const limits = readFileSync("/proc/self/limits", "utf8");
    const soft = /^Max open files\s+(\d+)/m.exec(limits)?.[1];
    return soft === undefined ? undefined : Number(soft);
  } catch {
    // Not on this system.
    return undefined;
  }
}

function descriptorCheck(settings: Settings): Advice {
  const name = "descriptors";
  const max = descriptorsMax();
  const wanted = settings.mqtt.connectionsMax + descriptorsSpare;
  if (max === undefined) return { name, state: "ok", message: "the limit is not known here" };
  const message = `${max} may be open; mqtt.connectionsMax and files want ${wanted}`;
  if (max >= wanted) return { name, state: "ok", message };
  return {
    name,
    state: "warning",
    message,
    help: "Raise the limit (ulimit -n, LimitNOFILE=) or lower mqtt.connectionsMax.",
  };
}

// ---------------------------------------------------------------- syncs

const syncProbes = 50;
/** No probe begins later: who asks a node waits for 30 s. */
const probingMsMax = 5000;
const syncBytes = 4096;
const syncMsSlow = 20;
const probeName = "doctor.tmp";

type SyncTimes = {
  readonly median: number;
  readonly p99: number;
  /** The slow ones were mostly waits for the event loop or for a thread. */
  readonly isNodeBusy: boolean;
};
/** The code of what keeps it from writing. */
type SyncFault = { readonly fault: string };

async function syncTimes(
  { dir, disk, clock }: Patient,
  answered: () => void,
): Promise<SyncTimes | SyncFault> {
  const path = joinPath(dir, probeName);
  try {
    await disk.remove(path);
    const file = await disk.open(path, "create");
    try {
      return await timeSyncs(file, clock, answered);
    } finally {
      await file.close();
      await disk.remove(path);
    }
  } catch (error) {
    if (!isCodedError(error)) throw error;
    return { fault: error.code };
  }
}

async function timeSyncs(file: DiskFile, clock: Clock, answered: () => void): Promise<SyncTimes> {
  const bytes = Buffer.alloc(syncBytes, 1);
  const timed = async (call: () => Promise<unknown>): Promise<number> => {
    const startMs = clock.elapsedMs();
    await call();
    answered();
    return clock.elapsedMs() - startMs;
  };
  const times: number[] = [];
  let slowMs = 0;
  let waitsMs = 0;
  const untilMs = clock.elapsedMs() + probingMsMax;
  while (times.length < syncProbes && clock.elapsedMs() < untilMs) {
    const tookMs = await timed(() => writeFully(file, bytes, 0).then(() => syncFully(file)));
    times.push(tookMs);
    if (tookMs <= syncMsSlow) continue;
    slowMs += tookMs;
    // This goes the way that write and sync each go, but not to the device.
    waitsMs += 2 * (await timed(() => file.sizeBytes()));
  }
  times.sort((a, b) => a - b);
  const part = (share: number): number => times[Math.floor((times.length - 1) * share)] ?? 0;
  // Where time ran out, the longest may be the one that took it all.
  const p99 = part(times.length < syncProbes ? 1 : 0.99);
  return { median: part(0.5), p99, isNodeBusy: waitsMs > slowMs / 2 };
}

/** A full volume passes; a disk that fails does not, and no node runs on it. */
function syncCheck(sync: SyncTimes | SyncFault): Advice {
  const name = "sync";
  if ("fault" in sync) {
    const message = `could not write to the data directory (${sync.fault})`;
    const help = `Acks need it. \`flagstone explain ${sync.fault}\` says more.`;
    return { name, state: sync.fault === "DISK_FULL" ? "warning" : "failed", message, help };
  }
  const message = `fdatasync takes ${round(sync.median)} ms, ${round(sync.p99)} ms at the 99th percentile`;
  if (sync.p99 <= syncMsSlow) return { name, state: "ok", message };
  const cure = sync.isNodeBusy
    ? "Most of that is a wait for the busy node, not for the disk: spread clients, lower rates."
    : "Use a faster disk, or one with a protected write cache.";
  return { name, state: "warning", message, help: `Every ack waits for one. ${cure}` };
}

// ---------------------------------------------------------------- the rest

function listenerCheck({ listeners, admin }: Settings): Advice {
  const open = Object.entries(listeners).filter(([, { host }]) => !isLoopback(host));
  const names = open.map(([name]) => `listeners.${name}`);
  if (admin.enabled && !isLoopback(admin.host)) names.push("admin");
  if (names.length === 0) {
    return { name: "exposure", state: "ok", message: "only this machine reaches the listeners" };
  }
  return {
    name: "exposure",
    state: "warning",
    message: `other machines reach ${names.join(", ")}`,
    help: "See that clients are authenticated and that the way there is encrypted.",
  };
}

/** One that is too old does not get here. */
function nodeVersionCheck(): Advice {
  const message = `Flagstone ${version} on Node.js ${process.versions.node}`;
  return { name: "versions", state: "ok", message };
}

async function ballastCheck(
  { dir, disk, settings }: Patient,
  volume: DoctorVolume,
): Promise<Advice> {
  const name = "ballast";
  if (settings.data.ballastBytes === 0) return { name, state: "ok", message: "none is wanted" };
  const isThere = await volume.ask(() => disk.exists(joinPath(dir, ballastName)));
  if (isThere === undefined) return unanswered(name);
  if (isThere) {
    return { name, state: "ok", message: `${describeSize(settings.data.ballastBytes)} at most` };
  }
  return {
    name,
    state: "warning",
    message: "none is there: the next full volume may keep the node from starting",
    help: "A running node makes it some time after its start, when the volume has room.",
  };
}

function round(value: number): number {
  return Math.round(value * 100) / 100;
}
