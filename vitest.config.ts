import { dirname, join, relative, resolve } from "node:path";
import { defaultExclude, defineConfig } from "vitest/config";
import { isBuilt } from "./scripts/set-up.mjs";

const isLong = process.env.FLAGSTONE_LONG === "1";
/** Full counts take their time: 3,000 histories in a file about ten minutes on two idle cores. */
const longFactor = isLong ? 6 : 1;
/** Checks of a demo and of test tools: what they show of Flagstone, other files show in CI too. */
const longOnly = ["test/integration/cluster-demo.test.ts", "test/crash/tools.test.ts"];

// With it each Node that a test starts parses all root certificates first, which takes twice as long
// as the rest of its start. Tests trust only certificates of their own.
delete process.env.NODE_EXTRA_CA_CERTS;

const root = import.meta.dirname;
const src = join(root, "src/");
const dist = join(root, "dist/");

// Tests name the sources. While the build is newer than all of these Node loads its modules in their
// place, as it does for users: vitest would compile 600 files anew in each run, hand them to each
// worker, and call a getter wherever one module uses another. Source maps lead back to the sources.
const fromBuild = {
  name: "from-build",
  enforce: "pre" as const,
  resolveId(source: string, importer = "") {
    const path = source.startsWith(".") ? resolve(dirname(importer), source) : "";
    if (!path.startsWith(src) || !path.endsWith(".ts")) return undefined;
    return join(dist, relative(src, path).replace(/\.ts$/, ".js"));
  },
};
// While vitest watches, sources change without a build.
const isRun = process.argv.includes("run");
const plugins = isRun && isBuilt() ? [fromBuild] : [];

// Tests run much code for a short while, and the optimizing compiler took a third of their CPU: it
// begins later and tries less. Each history drops a whole world, and threads that help to collect it
// only compete for the cores.
const v8Flags = [
  "--invocation-count-for-turbofan=12000",
  "--max-inlined-bytecode-size=100",
  "--max-inlined-bytecode-size-cumulative=200",
  "--no-turbo-escape",
  "--no-turbo-loop-peeling",
  "--initial-old-space-size=384",
  "--heap-growing-percent=200",
  "--min-semi-space-size=48",
  "--max-semi-space-size=48",
  "--single-threaded-gc",
];
// A later Node does not start with a flag that its V8 has dropped.
const execArgv = process.versions.node.startsWith("26.") ? v8Flags : [];

// One project a suite; `npm test` runs the quick ones, .ci/run the rest. Files share the modules of
// their worker, which the quick suites spent a third of their time on: nothing in src/ is global.
const project = (name: string, timeoutMs: number) => ({
  plugins,
  test: {
    name,
    isolate: false,
    include: [`test/${name}/**/*.test.ts`],
    exclude: [...defaultExclude, ...(isLong ? [] : longOnly)],
    testTimeout: timeoutMs * longFactor,
    hookTimeout: timeoutMs * longFactor,
    pool: "forks" as const,
    execArgv,
    server: { deps: { external: [/\/dist\/.*\.js$/] } },
  },
});

export default defineConfig({
  test: {
    // The default leaves a core to vitest itself, which on two cores means one file at a time.
    maxWorkers: "100%",
    projects: [
      project("unit", 60_000),
      project("property", 180_000),
      project("conformance", 120_000),
      project("tidy", 60_000),
      // Simulations bound their virtual time themselves; in CI they wait for a core.
      project("sim", 2_400_000),
      project("crash", 900_000),
      project("integration", 600_000),
    ],
  },
});
