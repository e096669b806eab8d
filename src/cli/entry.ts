// The process of the command line: its streams, signals and exit code. Everything else is a
// function of the `Io` made here.

import { fstatSync, writeFileSync } from "node:fs";
import { basename, relative } from "node:path";
import { systemClock } from "../base/clock.ts";
import type { Io } from "./command.ts";
import { exitCodes } from "./exit-codes.ts";
import { runCli } from "./program.ts";
import { reportError } from "./report.ts";

// Secrets may stand in flags, and everybody on a machine sees the command lines of all.
process.title = ["flagstone", ...(process.argv[2]?.match(/^[a-z]+$/) ?? [])].join(" ");
// Not all that LevelDB makes asks for a mode: what is stored is nobody else's business.
process.umask(0o077);

let needsReader = true;
let hasStuckThreads = false;
/** Of the command, once it has ended: its output may still wait for a reader then. */
let exitCode: number = exitCodes.ok;
const isToFile = fstatSync(1).isFile();

const io: Io = {
  environment: process.env,
  // Node opens it at the first look.
  get stdin() {
    return process.stdin;
  },
  isTerminal: process.stderr.isTTY === true,
  isScreen: process.stdout.isTTY === true,
  command: commandName(process.argv[1] ?? ""),
  clock: systemClock,
  fetch: async (url, request) => (await import("./admin/http.ts")).plainFetch(url, request),
  signals: process,
  out: (text) => {
    if (isToFile) writeWhole(text);
    else process.stdout.write(text);
  },
  atExit: (last) => void process.once("exit", last),
  abandonThreads: () => {
    hasStuckThreads = true;
  },
  flushed: () => {
    if (process.stdout.writableLength === 0) return undefined;
    // After an error nothing has left, and the process ends.
    return new Promise((resolve) => process.stdout.write("", (error) => error ?? resolve()));
  },
  outliveReader: () => {
    needsReader = false;
  },
  error: (text) => {
    process.stderr.write(text);
  },
  endBy: (signal) => {
    process.removeAllListeners(signal);
    process.kill(process.pid, signal);
  },
  killNow: () => {
    process.kill(process.pid, "SIGKILL");
  },
};

process.stdout.on("error", onOutputError);
// With standard error gone there is nobody left to tell.
process.stderr.on("error", () => undefined);

process.on("uncaughtException", (error) => exit(reportError(error, io)));

// Behind the start: Node compiles its own modules anew once a flag of V8 has changed.
const isHeapSet = process.execArgv.some((flag) => /^--heap[-_]growing/.test(flag));
if (process.argv[2] === "start") {
  // Loaded now: by then clients that come back may have taken the last descriptor.
  const heap = await import("./heap-room.ts");
  heap.shrinkBufferPool();
  io.collectGarbage = heap.collectGarbage;
  io.lowerCompaction = (await import("./compaction-priority.ts")).lowerCompaction;
  if (!isHeapSet) {
    systemClock.schedule(1000, () => heap.keepHeapRoom(systemClock));
    // What V8 decides at the first clients would stay.
    io.serving = heap.stopPretenuring;
  }
}

// Timers do not keep a process alive here (a node lives by its listeners), but a command that waits,
// for a reconnect say, is not done.
const whileRunning = setInterval(() => undefined, 2 ** 30);
exitCode = await runCli(process.argv.slice(2), io);
clearInterval(whileRunning);
// From here on a signal ends the process, also where a write blocks its exit.
for (const signal of ["SIGINT", "SIGTERM"]) process.removeAllListeners(signal);
if (needsReader) await readerHasAll();
exit(exitCode);

/**
 * Node's exit waits for each thread of its pool, and a signal has no exit code. A program that takes
 * the place of this one has none of its threads.
 */
function exit(code: number): never {
  if (hasStuckThreads) {
    try {
      process.execve?.(process.execPath, ["flagstone", "-e", `process.exitCode = ${code}`]);
    } finally {
      io.killNow();
    }
  }
  process.exit(code);
}

/** Node's own stream takes a part for the whole where the volume fills up. */
function writeWhole(text: string | Uint8Array): void {
  try {
    writeFileSync(1, text);
  } catch (error) {
    onOutputError(error as NodeJS.ErrnoException);
  }
}

/** A reader that has seen enough (`| head -1`) is no fault, and no reason for a node to stop. */
function onOutputError(error: NodeJS.ErrnoException): void {
  if (!needsReader) return;
  if (error.code === "EPIPE") exit(exitCode);
  io.error(`cannot write to standard output: ${error.message}\n`);
  exit(exitCodes.failed);
}

/** A pipe takes so much at once; what waits for a slow reader would be lost. */
async function readerHasAll(): Promise<void> {
  for (const stream of [process.stdout, process.stderr]) {
    if (stream.writableLength === 0) continue;
    await new Promise<void>((resolve) => stream.write("", () => resolve()));
  }
}

/** `flagstone` when called by that name, else the line that called it, to copy. */
function commandName(script: string): string {
  if (basename(script) === "flagstone") return "flagstone";
  const near = relative(process.cwd(), script);
  return `node ${near.startsWith("..") ? script : near}`;
}
