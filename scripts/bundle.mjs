// Joins the compiled modules of the command line into few files (docs/decisions/043-bundled-command.md).
// What is loaded lazily stays a file of its own, and packages stay where npm has put them.

import { isAbsolute } from "node:path";
import { build } from "rolldown";

/** What nearly every command needs, with all that it imports: a file costs more than its bytes. */
const shell = /cli[\\/](?:program\.js|admin[\\/])/;

await build({
  input: "./dist/cli/entry.js",
  platform: "node",
  external: (name) => !name.startsWith(".") && !isAbsolute(name),
  // The global one is a getter, which the compiler calls at each use.
  transform: { inject: { Buffer: ["node:buffer", "Buffer"] } },
  checks: { pluginTimings: false },
  output: {
    // As deep as dist/node: src/node/version.ts finds package.json from there.
    dir: "dist/command",
    cleanDir: true,
    comments: false,
    codeSplitting: { groups: [{ name: "shell", test: shell }] },
  },
});
