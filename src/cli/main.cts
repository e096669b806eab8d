#!/usr/bin/env node
// The launcher's first file. CommonJS on purpose, and it may import nothing: libuv sizes its thread
// pool at the first use, and loading any ES module uses it. LevelDB and fdatasync share that pool;
// with Node's four threads a few slow syncs would hold up every read.
// Whoever asks for more threads gets them.

const threadsMin = 8;
const nodeMajorMin = 26;

if (Number.parseInt(process.versions.node, 10) < nodeMajorMin) {
  console.error(`Flagstone needs Node.js ${nodeMajorMin} or newer; this is ${process.version}.`);
  process.exit(4);
}

if (!(Number(process.env.UV_THREADPOOL_SIZE) >= threadsMin)) {
  process.env.UV_THREADPOOL_SIZE = String(threadsMin);
}

// A reload that comes before anything is read has nothing to do, but its signal would end the process.
if (process.argv[2] === "start") process.on("SIGHUP", () => undefined);

/** entry.ts and all behind it, as the build has joined it (docs/decisions/043-bundled-command.md). */
const bundledEntry = "../command/entry.js";

void import(bundledEntry);
