// Where the CPU of a broker goes, over all its threads and the kernel: a profile by Linux's `perf`.
//
// Each sample counts for one share. `beyondOurCode` adds up those that no change of our JavaScript would
// lower but by making fewer calls: socket calls of the kernel, fdatasync, and the threads of libuv and
// LevelDB. Other work of the kernel (page faults, waking threads, switches) is not among them.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { rmSync } from "node:fs";
import { createInterface } from "node:readline";

/** Of Node.js: it then writes the names of compiled functions to where `perf` looks for them. */
export const perfNodeArgs = [
  "--perf-basic-prof",
  "--no-logfile-per-isolate",
  "--logfile=/dev/null",
];

/** Not a round number: nothing that is periodic keeps step with it. */
const samplesPerS = 2999;
const topCount = 20;

const socketCall =
  /^(__sys_(accept|shutdown|[gs]etsockopt|getpeername)|_*sock_|inet6?_|tcp_|ep_|do_epoll)/;
const syncCall = /^(do_fsync|vfs_fsync|\w+_sys_f(data)?sync)/;
const collector =
  /^v8::internal::(Heap::(CollectGarbage|PerformGarbage)|Scavenge|\w*Marking|Sweeper)/;

/**
 * What to put before a command, so that all cores are recorded into `file` while that runs. To follow
 * one process would make each switch between its threads twice as dear.
 */
export function recording(file) {
  const sampling = ["-e", "cpu-clock", "-F", String(samplesPerS), "-g", "-a"];
  return ["perf", "record", "--quiet", "--no-buildid", ...sampling, "-o", file, "--"];
}

/** Records all cores into `file`, from when this resolves until its answer is called. */
export async function beginRecording(file) {
  const [program, ...args] = [...recording(file), "cat"];
  const child = spawn(program, args, { stdio: ["pipe", "pipe", "inherit"] });
  const ended = once(child, "close");
  child.stdin.write("\n");
  const isRecording = await Promise.race([once(child.stdout, "data"), ended.then(() => false)]);
  if (!isRecording) throw new Error("perf could not record");
  return () => {
    child.stdin.end();
    return ended;
  };
}

/** Percents of the broker's samples in `file`: by share, and of the functions that had most by themselves. */
export async function profileOf({ pid }, file) {
  const samples = await readSamples(pid, file);
  const runsV8 = ({ frames }) => frames.some(({ name }) => name.startsWith("v8::"));
  const v8Threads = new Set(samples.filter(runsV8).map(({ thread }) => thread));
  const kindOf = (thread) => (thread === pid ? "main" : v8Threads.has(thread) ? "v8" : "pool");
  const shares = percents(samples, (sample) => shareOf(sample, kindOf(sample.thread)));
  const { sockets = 0, fdatasync = 0, libuvAndLevelDb = 0 } = Object.fromEntries(shares);
  const own = percents(samples, ({ frames }) => frames[0]?.name ?? "[unknown]");
  return {
    samples: samples.length,
    beyondOurCode: Number((sockets + fdatasync + libuvAndLevelDb).toFixed(1)),
    shares: Object.fromEntries(shares),
    top: Object.fromEntries(own.slice(0, topCount)),
  };
}

/** Removes the names that a broker has left for `perf`. */
export function forgetNames({ pid }) {
  rmSync(`/tmp/perf-${pid}.map`, { force: true });
}

function shareOf({ frames }, threadKind) {
  const inKernel = (call) => frames.some(({ name, isKernel }) => isKernel && call.test(name));
  if (inKernel(syncCall)) return "fdatasync";
  if (threadKind === "pool") return "libuvAndLevelDb";
  if (inKernel(socketCall)) return "sockets";
  if (frames[0]?.isKernel) return "otherKernel";
  if (frames.some(({ name }) => collector.test(name))) return "garbage";
  return threadKind === "main" ? "mainThread" : "v8Threads";
}

/** `[key, percent]`, the largest first. */
function percents(samples, keyOf) {
  const counts = new Map();
  for (const key of samples.map(keyOf)) counts.set(key, (counts.get(key) ?? 0) + 1);
  return [...counts]
    .sort((a, b) => b[1] - a[1])
    .map(([key, count]) => [key, Number(((100 * count) / samples.length).toFixed(1))]);
}

/** `{ thread, frames }`, the innermost frame first. */
export async function readSamples(pid, file) {
  const args = ["script", "-i", file, "--pid", String(pid), "-F", "tid,ip,sym", "--no-inline"];
  const child = spawn("perf", args, { stdio: ["ignore", "pipe", "inherit"] });
  const ended = once(child, "close");
  const samples = [];
  for await (const line of createInterface({ input: child.stdout })) {
    const [, address, name] = /^\t\s*([0-9a-f]+) (.*)$/.exec(line) ?? [];
    if (name !== undefined) samples.at(-1).frames.push(frameOf(address, name));
    else if (line.trim() !== "") samples.push({ thread: Number(line), frames: [] });
  }
  const [code] = await ended;
  if (code !== 0) throw new Error(`perf could not read ${file}`);
  return samples;
}

/** Of a compiled function neither its tier nor its folder is kept. */
function frameOf(address, name) {
  const isKernel = address.length === 16 && address.startsWith("ffff");
  return { isKernel, name: name.replace(/^JS:[*~^+]?/, "").replace(/ (file:)?\/\S*\//, " ") };
}
