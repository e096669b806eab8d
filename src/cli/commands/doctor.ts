// `flagstone doctor`: examines a node, or with --data a directory that no node has open, and says
// what to do. `--bundle` writes what somebody else needs to help; no client, topic, address or
// secret is in it.

import { readFile, writeFile } from "node:fs/promises";
import type { AdminClient, Doctor } from "../../admin/client.ts";
import { isCodedError, toError } from "../../base/errors.ts";
import { formatOf, outputOption, printed } from "../admin/output.ts";
import { clientOf, contextsThrough, targetOptions } from "../admin/target.ts";
import type { Command, CommandInput, Io } from "../command.ts";
import { cliErrors } from "../errors.ts";
import { exitCodes } from "../exit-codes.ts";
import { withTimeout } from "../timeout.ts";

/** For each file that the command reads or writes: as long as for the volume of the data. */
const fileWaitMsMax = 10_000;

export const doctor: Command = {
  name: "doctor",
  summary: "examine a node and its machine, with advice",
  options: [
    { flags: "--data <dir>", doc: "a data directory on this machine, without asking a node" },
    { flags: "--config <file>", doc: "with --data: the configuration it will be started with" },
    {
      flags: "--bundle <file>",
      doc: "write a report for others; it holds no secrets, clients, topics or addresses",
    },
    outputOption,
    ...targetOptions,
  ],
  examples: ["doctor", "doctor --bundle report.json"],
  run: async (input) => {
    const dir = input.options.text("data");
    if (dir === undefined && input.options.has("config")) {
      throw cliErrors.usage({ reason: "--config goes with --data" });
    }
    const found = dir === undefined ? await askNode(input) : await askDirectory(input);
    const bundle = input.options.text("bundle");
    let written = "";
    try {
      if (bundle !== undefined) {
        await writeBundle(bundle, found, input.io);
        written = `the report is in ${bundle}\n`;
      }
    } finally {
      // What was found may be why the report cannot be written.
      input.io.out(printed(formatOf(input), found.doctor, () => `${text(found.doctor)}${written}`));
    }
    const isSick = found.doctor.checks.some((check) => check.state === "failed");
    return isSick ? exitCodes.failed : exitCodes.ok;
  },
};

type Found = { readonly doctor: Doctor; readonly more: Readonly<Record<string, unknown>> };

async function askNode(input: CommandInput): Promise<Found> {
  const contexts = await contextsThrough((path) => inTime(readFile(path), input.io), input.io);
  const admin = clientOf({ ...input, contexts });
  const found = await admin.runDoctor();
  return { doctor: found, more: input.options.has("bundle") ? await details(admin) : {} };
}

/** Of status and configuration only what names nobody. */
async function details(admin: AdminClient): Promise<Record<string, unknown>> {
  const [status, configuration, alarms, tasks] = await Promise.all([
    admin.getStatus(),
    admin.getConfig(),
    admin.listAlarms(),
    admin.listTasks(),
  ]);
  const { listeners, dataDir: _dir, siteId: _site, ...counts } = status;
  const shown = await harmlessPaths();
  return {
    status: { ...counts, listeners: listeners.length },
    configuration: configuration.items
      .filter(({ path }) => shown.test(path))
      .map(({ path, value, reload }) => ({ path, value, reload })),
    alarms: alarms.items.map(({ node, name, severity, sinceMs }) => ({
      node,
      name,
      severity,
      sinceMs,
    })),
    tasks: tasks.items.map(({ node, kind, state, startedMs, endedMs }) => ({
      node,
      kind,
      state,
      startedMs,
      endedMs,
    })),
  };
}

/** Texts whose words are ours, or names that stand in paths anyway. */
const harmlessTexts = ["chain", "authentication", "sources", "algorithms", "group", "databases"];

/** Of numbers, switches and choices. Any other text may name somebody, as may an unknown key. */
async function harmlessPaths(): Promise<RegExp> {
  const [{ keyTable }, { fieldsOf }] = await Promise.all([
    import("../../node/config/keys.ts"),
    import("../../node/config/walk.ts"),
  ]);
  const paths = fieldsOf(keyTable)
    .filter(
      ({ key, field }) =>
        !["text", "list", "secret"].includes(field.kind) || harmlessTexts.includes(key),
    )
    .map(({ path }) => path.replaceAll(".", "\\.").replace(/<\w+>/, "[^.]+"));
  return new RegExp(`^(${[...paths].join("|")})$`);
}

async function askDirectory(input: CommandInput): Promise<Found> {
  // Loaded here: they bring the whole node, which asking one does not need.
  const [{ examineDirectory }, { configThrough }] = await Promise.all([
    import("../../node/index.ts"),
    import("../config-options.ts"),
  ]);
  const { settings } = await configThrough((path) => inTime(readFile(path), input.io), input);
  const found = await examineDirectory(settings, input.io.clock);
  if (found.facts.hangs === true) input.io.abandonThreads?.();
  return { doctor: found, more: {} };
}

/** @throws CLI_TIMED_OUT where the call hangs, and keeps its thread. */
function inTime<T>(call: Promise<T>, io: Io): Promise<T> {
  return withTimeout(call, fileWaitMsMax, io.clock).catch((error: unknown) => {
    if (isCodedError(error, "CLI_TIMED_OUT")) io.abandonThreads?.();
    throw error;
  });
}

async function writeBundle(path: string, { doctor: found, more }: Found, io: Io): Promise<void> {
  const report = `${JSON.stringify({ ...found, ...more }, null, 2)}\n`;
  try {
    await inTime(writeFile(path, report, { mode: 0o600 }), io);
  } catch (error) {
    throw cliErrors.unwritableFile({ path, reason: toError(error).message }, error);
  }
}

const marks = { ok: "ok     ", warning: "WARNING", failed: "FAILED " } as const;

function text({ checks }: Doctor): string {
  return checks
    .map(({ name, state, message, help }) => {
      const advice = help === undefined ? "" : `${" ".repeat(9)}${help}\n`;
      return `${marks[state]}  ${name}: ${message}\n${advice}`;
    })
    .join("");
}
