// The machine: what it is, which cores it has, what its disk is, and how busy it is with others.

import { execFileSync, spawn, spawnSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { cpus, loadavg, release, totalmem } from "node:os";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { nodeDisk } from "../../dist/base/index.js";

export async function conditions(dir) {
  const { type } = await nodeDisk.space(dir);
  return {
    date: new Date().toISOString(),
    commit: textOf("git", ["rev-parse", "--short", "HEAD"]),
    node: process.version,
    cpu: cpus()[0]?.model ?? "unknown",
    cores: cpus().length,
    memoryGib: Math.round(totalmem() / 2 ** 30),
    kernel: release().split(".").slice(0, 2).join("."),
    fileSystem: type,
    loadBefore: loadNow(),
  };
}

/** Average number of processes that wanted to run in the last minute. */
export function loadNow() {
  return Number(loadavg()[0].toFixed(1));
}

/**
 * Begins to watch a virtual machine's host. The answer gives the percent of all cores' time since then
 * in which they had work and the host ran something else; undefined where the system does not say.
 */
export function watchStolen() {
  const before = cpuTicks();
  return () => {
    const after = cpuTicks();
    if (before === undefined || after === undefined || after.all === before.all) return undefined;
    return Math.round((100 * (after.stolen - before.stolen)) / (after.all - before.all));
  };
}

function cpuTicks() {
  try {
    const ticks = readFileSync("/proc/stat", "utf8").split(/\s+/, 9).slice(1).map(Number);
    return { all: ticks.reduce((sum, one) => sum + one), stolen: ticks[7] };
  } catch {
    return undefined;
  }
}

/**
 * Begins to watch what the neighbours on the host leave of a core, which no stolen time shows. The
 * answer gives `{ opsPerNs, loadNs }` since then (../gauge.c); neither where that was under 20 ms.
 */
export async function watchCore(core) {
  const gauge = fileURLToPath(new URL("../gauge", import.meta.url));
  compile(gauge);
  const [command, ...args] = pinned(core, [gauge]);
  const child = spawn(command, args, { stdio: ["pipe", "pipe", "inherit"] });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  if ((await lines.next()).done) throw new Error(`the gauge does not run on core ${core}`);
  return async () => {
    child.stdin.end();
    return JSON.parse((await lines.next()).value);
  };
}

/** Makes `program` of `program.c` when it is missing or older than that. */
export function compile(program) {
  const source = `${program}.c`;
  if (existsSync(program) && statSync(program).mtimeMs > statSync(source).mtimeMs) return;
  execFileSync("gcc", ["-O2", "-Wall", "-Wextra", "-o", program, source], { stdio: "inherit" });
}

/** What earlier runs wrote should be on disk before the next is measured. */
export async function settle(withinMs = 5000) {
  const until = performance.now() + withinMs;
  while (dirtyKib() > 32 * 1024 && performance.now() < until) {
    await new Promise((resolve) => {
      setTimeout(resolve, 100);
    });
  }
}

/** Waits until a process has done what a run has left it to do, or long enough. */
export async function rested(pid, withinMs = 3000) {
  for (const until = performance.now() + withinMs; performance.now() < until;) {
    const before = ticksOf(pid);
    await new Promise((resolve) => {
      setTimeout(resolve, 150);
    });
    if (ticksOf(pid) - before <= 1) return;
  }
}

function ticksOf(pid) {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ");
  return Number(fields[11]) + Number(fields[12]);
}

function dirtyKib() {
  try {
    const found = /^Dirty:\s+(\d+)/m.exec(readFileSync("/proc/meminfo", "utf8"));
    return Number(found?.[1] ?? 0);
  } catch {
    return 0;
  }
}

export function has(program) {
  return spawnSync("sh", ["-c", `command -v ${program}`]).status === 0;
}

/** The command, kept on one core where that is possible. */
export function pinned(core, command) {
  return core === undefined ? command : ["taskset", "-c", String(core), ...command];
}

function textOf(command, args) {
  return spawnSync(command, args, { encoding: "utf8" }).stdout?.trim() || undefined;
}

/** Of all its threads; mqttload stops counting when its load ends. */
export function cpuNsOf({ pid }) {
  const nsOf = (thread) => parseInt(readFileSync(`/proc/${pid}/task/${thread}/schedstat`), 10);
  return readdirSync(`/proc/${pid}/task`).reduce((sum, thread) => sum + nsOf(thread), 0);
}
