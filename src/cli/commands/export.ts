// `flagstone export`: stored messages of a filter as a file of one JSON object a line. The node writes
// them as a task, which can be paused and survives a restart; when it is done they are fetched.

import { randomBytes } from "node:crypto";
import {
  closeSync,
  existsSync,
  fsyncSync,
  openSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { downloadExport, type Task } from "../../admin/client.ts";
import { toError } from "../../base/errors.ts";
import { type AskInput, argument, askCommand, timeUsOf } from "../admin/ask.ts";
import { bytes, grouped, missedLine } from "../admin/output.ts";
import { targetOf } from "../admin/target.ts";
import type { Command } from "../command.ts";
import { cliErrors } from "../errors.ts";
import { beforeSignalEnds } from "../stop-signal.ts";
import { syncName } from "../sync-name.ts";
import { finished } from "./tasks.ts";

export const exportCommand: Command = askCommand({
  name: "export",
  summary: "stored messages as a file, one JSON object a line",
  arguments: [{ name: "[filter]", doc: "topic filter" }],
  options: [
    { flags: "--from <time>", doc: "1h, 7d or 2026-01-31T12:00:00Z" },
    { flags: "--to <time>", doc: "the same; now, when it is not given" },
    { flags: "--database <name>", doc: "only this database" },
    { flags: "--out <file>", doc: "a new file; needed without --background" },
    { flags: "--task <id>", doc: "fetch what an export has written, instead of a new one" },
    { flags: "--background", doc: "do not wait; fetch it later with --task" },
  ],
  examples: [
    "export 'orders/#' --from 1d --out orders.ndjson",
    "export '#' --database messages --background",
  ],
  show: async (input) => {
    const { admin, options } = input;
    const known = options.text("task");
    const out = options.text("out");
    checkChoice(input);
    if (options.isOn("background")) {
      const begun = await admin.startTask({ body: bodyOf(input) });
      const hint = `export --task ${begun.id} --out FILE`;
      return {
        value: begun,
        table: () => `${begun.id} is running; when it is done: \`${hint}\`\n`,
      };
    }
    if (out === undefined) throw cliErrors.usage({ reason: "--out is missing" });
    // Before the work is begun that would be in vain.
    checkFree(out);
    const { part, file } = createPart(out);
    closeSync(file);
    rmSync(part);
    const begun =
      known === undefined
        ? await admin.startTask({ body: bodyOf(input) })
        : await admin.getTask({ params: { task: known } });
    if (begun.kind !== "export") throw cliErrors.usage({ reason: `${begun.id} is no export` });
    const ended = await finished(admin, begun, input.io);
    const sizeBytes = await fetchTo(out, ended, input);
    await admin.removeTask({ params: { task: ended.id } }).catch((error: unknown) => {
      const help = `\`tasks forget ${ended.id}\` removes it`;
      input.io.error(`the node may still have its copy (${toError(error).message}): ${help}\n`);
    });
    const messages = Number(ended.report?.messages ?? 0);
    const gone = Number(ended.report?.gone ?? 0);
    const missed = Number(ended.report?.missed ?? 0);
    const gaps = missed === 0 ? "" : missedLine({ count: missed, estimated: true });
    const value = { file: out, messages, gone, missed, bytes: sizeBytes };
    const lack = gone === 0 ? "" : `; ${grouped(gone)} more were dropped or expired while it ran`;
    return {
      value,
      table: () => `${grouped(messages)} messages, ${bytes(sizeBytes)}, in ${out}${lack}\n${gaps}`,
    };
  },
});

/** What would be passed over is refused: the file would not be the one that was asked for. */
function checkChoice(input: AskInput): void {
  const { options } = input;
  const isGiven = (name: string): boolean => options.text(name) !== undefined;
  if (options.isOn("background") && ["out", "task"].some(isGiven)) {
    throw cliErrors.usage({ reason: "--background fetches nothing: it takes no --out or --task" });
  }
  if (
    isGiven("task") &&
    (input.arguments[0] !== undefined || ["from", "to", "database"].some(isGiven))
  ) {
    const reason =
      "--task fetches all that it wrote: it takes no filter, --from, --to or --database";
    throw cliErrors.usage({ reason });
  }
}

function bodyOf(input: AskInput) {
  const { options, io } = input;
  const filter = argument(input, 0, "the topic filter");
  const timeOf = (name: string): number | undefined => {
    const text = options.text(name);
    return text === undefined ? undefined : timeUsOf(text, `--${name}`, io.clock.wallUs());
  };
  const [fromUs, toUs, database] = [timeOf("from"), timeOf("to"), options.text("database")];
  return {
    kind: "export" as const,
    filter,
    ...(fromUs === undefined ? {} : { fromUs }),
    ...(toUs === undefined ? {} : { toUs }),
    ...(database === undefined ? {} : { database }),
  };
}

function checkFree(path: string): void {
  if (existsSync(path)) throw cliErrors.unwritableFile({ path, reason: "it is there already" });
}

/** Messages may be private: the file is its owner's alone. `part`: its name until it is whole. */
function createPart(path: string): { part: string; file: number } {
  // Drawn: in a container a later try has the pid of one that was killed.
  const part = `${path}.${randomBytes(4).toString("hex")}.partial`;
  return { part, file: writing(path, () => openSync(part, "wx", 0o600)) };
}

/** @throws CLI_FILE_UNWRITABLE. */
function writing<T>(path: string, call: () => T): T {
  try {
    return call();
  } catch (error) {
    throw cliErrors.unwritableFile({ path, reason: toError(error).message }, error);
  }
}

/** Durable when it resolves: the node's copy goes next. A part of an export is no export. */
async function fetchTo(path: string, { id }: Task, input: AskInput): Promise<number> {
  const { part, file } = createPart(path);
  const remove = (): void => rmSync(part, { force: true });
  using _signals = beforeSignalEnds(input.io, remove);
  let sizeBytes = 0;
  try {
    for await (const chunk of await downloadExport(targetOf(input), id)) {
      // Unlike `writeSync` it does not take a part for the whole where the volume fills up.
      writing(path, () => writeFileSync(file, chunk));
      sizeBytes += chunk.length;
    }
    writing(path, () => fsyncSync(file));
    // Not by a link, which would refuse by itself: some file systems have none.
    checkFree(path);
    writing(path, () => renameSync(part, path));
  } catch (error) {
    remove();
    input.io.error(`the export was not fetched: \`export --task ${id} --out FILE\` tries again\n`);
    throw error;
  } finally {
    closeSync(file);
  }
  await syncName(path);
  return sizeBytes;
}
