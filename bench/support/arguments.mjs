// What benches do alike with their arguments: reading them, a folder to work in, names to choose by,
// and the answer to what cannot be meant.

import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmdirSync, rmSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { nodeDisk } from "../../dist/base/index.js";

const wrongUse = 2;

/** Ends the bench, as for any wrong use. */
export function refuse(reason) {
  process.stderr.write(`${reason}\n`);
  process.exit(wrongUse);
}

/**
 * The values of `options`, which are those of `parseArgs`. One whose default is a number, or a list of
 * them, takes only such, above 0 unless it `takesZero`; `isNumber` says so of one without a default.
 * `--help` prints the comment that opens the bench at `url`, and ends it.
 */
export function readArguments(url, options) {
  const { values } = orRefuse("see --help", () =>
    parseArgs({ options: { ...options, help: { type: "boolean", short: "h" } } }),
  );
  if (values.help) {
    process.stdout.write(usageOf(url, options));
    process.exit(0);
  }
  for (const [name, text] of Object.entries(values)) checkNumbers(name, text, options[name]);
  if (!/^[\w.-]+$/.test(values.save ?? "none")) refuse("--save takes a name, without a folder");
  if (values.smoke && values.save !== undefined && isKept(values.save)) {
    refuse(`--smoke replaces no results: give --save another name than ${values.save}`);
  }
  if (values.dir !== undefined) {
    orRefuse("give another --dir", () => makeDir(values.dir));
  }
  return values;
}

function isKept(name) {
  const files = readdirSync(new URL("../results", import.meta.url));
  return files.some((file) => file.startsWith(`${name}.`));
}

/** The folders that were not there go again if the bench is refused, as far as they are empty. */
function makeDir(path) {
  const first = mkdirSync(resolve(path), { recursive: true });
  if (first === undefined) return;
  process.on("exit", (code) => {
    if (code !== wrongUse) return;
    try {
      for (let dir = resolve(path); dir !== dirname(first); dir = dirname(dir)) rmdirSync(dir);
    } catch {
      // Somebody else has put something there: it stays.
    }
  });
}

function orRefuse(advice, work) {
  try {
    return work();
  } catch (error) {
    return refuse(`${error.message.split("\n")[0].replace(/\.$/, "")}; ${advice}`);
  }
}

function checkNumbers(
  name,
  text,
  { default: usual, isNumber = /^[\d,.]+$/.test(usual), takesZero },
) {
  if (!isNumber) return;
  const isList = usual?.includes(",") === true;
  const fits = (part) => Number.isFinite(Number(part)) && (part > 0 || (takesZero && part === "0"));
  if ((isList ? text.split(",") : [text]).every(fits)) return;
  refuse(`--${name} takes ${isList ? "numbers" : "a number"} above 0, not ${JSON.stringify(text)}`);
}

function usageOf(url, options) {
  const [comment] = readFileSync(new URL(url), "utf8").split("\n\n");
  const all = Object.entries(options).map(([name, { type, default: usual = "..." }]) =>
    type === "boolean" ? `--${name}` : `--${name} ${usual}`,
  );
  return `${comment.replace(/^\/\/ ?/gm, "")}\n\nOptions: ${all.join("  ")}\n`;
}

/** A new folder in `parent`, which goes with the process. Whatever else is in `parent` stays. */
export async function workDir(parent) {
  makeDir(parent);
  const { type } = await nodeDisk.space(parent);
  if (type === "tmpfs") refuse(`${parent} is on tmpfs, which syncs nothing; give another --dir`);
  const dir = mkdtempSync(join(parent, "bench-"));
  // Before the folders above it.
  process.prependListener("exit", () =>
    rmSync(dir, { recursive: true, force: true, maxRetries: 3 }),
  );
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit(1));
  return dir;
}

/** Tells whether `--only` names it; without that all are wanted. `known` have the names it may hold. */
export function wantedBy(only, known) {
  const [names, all] = [only?.split(","), known.map(({ name }) => name)];
  const unknown = names?.find((name) => !all.includes(name));
  if (unknown !== undefined) refuse(`--only has no "${unknown}": ${all.join(", ")}`);
  return (name) => names === undefined || names.includes(name);
}
