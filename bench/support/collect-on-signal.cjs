// Loaded into a broker by bench/allocations.mjs, with `--expose-gc`: SIGURG collects the young
// generation, so that the collector's trace accounts for all that was allocated until then.

const { writeSync } = require("node:fs");

process.on("SIGURG", () => {
  globalThis.gc({ type: "minor" });
  writeSync(1, "collected\n");
});
