// `flagstone tasks`, `verify`, `compact`, `repack`: long work, with a bar in a terminal. Leaving the
// command does not end the task.

import type { AdminClient, Task } from "../../admin/client.ts";
import { sleep } from "../../base/clock.ts";
import { isCodedError } from "../../base/errors.ts";
import { type AskInput, argument, askCommand, type Shown } from "../admin/ask.ts";
import {
  bytes,
  type Column,
  factsOf,
  formatOf,
  grouped,
  printed,
  span,
  tableOfNodes,
} from "../admin/output.ts";
import type { Command, CommandFamily, Io } from "../command.ts";
import { cliErrors } from "../errors.ts";

const percent = ({ done, total }: Task): string =>
  total === 0 ? "-" : `${Math.floor((done / total) * 100)} %`;

const doneOf = ({ done, total, unit }: Task): string =>
  unit === "bytes"
    ? `${bytes(done)}/${bytes(total)}`
    : `${grouped(done)}/${grouped(total)} ${unit}`;

function rateOf({ ratePerS, unit }: Task): string | undefined {
  if (ratePerS === 0) return undefined;
  if (unit === "bytes") return `${bytes(ratePerS)}/s`;
  return `${ratePerS < 10 ? ratePerS : grouped(Math.round(ratePerS))}/s`;
}

const columns: readonly Column<Task>[] = [
  { head: "TASK", cell: (row) => row.id },
  { head: "STATE", cell: (row) => row.state },
  { head: "PHASE", cell: (row) => row.phase },
  { head: "DONE", cell: doneOf, isRight: true },
  { head: "PART", cell: percent, isRight: true },
  { head: "RATE", cell: rateOf, isRight: true },
  { head: "LEFT", cell: (row) => span(row.etaMs), isRight: true },
  { head: "ERROR", cell: (row) => row.error },
];

const list = askCommand({
  name: "list",
  summary: "long work: running, paused, ended lately",
  watches: true,
  examples: ["tasks", "tasks --watch 1"],
  show: async ({ admin }) => {
    const value = await admin.listTasks();
    return {
      value,
      table: () => tableOfNodes("tasks", value, columns),
    };
  },
});

const show = askCommand({
  name: "show",
  summary: "one task with what it found",
  watches: true,
  arguments: [{ name: "[task]", doc: "its id" }],
  examples: ["tasks show verify-1a2b3c4d", "tasks show verify-1a2b3c4d -o json"],
  show: async (input) => {
    const task = argument(input, 0, "the task");
    const value = await input.admin.getTask({ params: { task } });
    return { value, table: () => taskText(value) };
  },
});

function taskText(task: Task): string {
  const facts = columns.map(({ head, cell }) => [head.toLowerCase(), cell(task)] as const);
  const report = Object.entries(task.report ?? {}).map(
    ([key, value]) => [key, Array.isArray(value) ? JSON.stringify(value) : String(value)] as const,
  );
  return factsOf([...facts, ...report]);
}

const steer = (verb: "pause" | "resume" | "cancel", summary: string): Command =>
  askCommand({
    name: verb,
    summary,
    arguments: [{ name: "[task]", doc: "its id" }],
    examples: [`tasks ${verb} verify-1a2b3c4d`, `tasks ${verb} compact-1a2b3c4d -o json`],
    show: async (input) => {
      const task = argument(input, 0, "the task");
      const value = await input.admin.steerTask({ params: { task, verb } });
      return { value, table: () => `${value.id}: ${value.state}\n` };
    },
  });

const throttle = askCommand({
  name: "throttle",
  summary: "how fast each shard of a move of the cluster is copied",
  arguments: [{ name: "[task]", doc: "its id" }],
  options: [{ flags: "--rate <MiB>", doc: "a second; 0: as cluster.copyRate says" }],
  examples: ["tasks throttle move-1 --rate 8", "tasks throttle move-1 --rate 0"],
  show: async (input) => {
    const task = argument(input, 0, "the task");
    input.options.needed("rate", "--rate");
    const bytesPerSecond = (input.options.whole("rate", "--rate", [0, 1_000_000]) ?? 0) * 2 ** 20;
    const value = await input.admin.throttleTask({ params: { task }, body: { bytesPerSecond } });
    const told = bytesPerSecond === 0 ? "as configured" : `at ${bytes(bytesPerSecond)}/s at most`;
    return { value, table: () => `${value.id}: each shard is copied ${told}\n` };
  },
});

const forget = askCommand({
  name: "forget",
  summary: "forget a task that has ended, with the file of an export",
  arguments: [{ name: "[task]", doc: "its id" }],
  examples: ["tasks forget verify-1a2b3c4d", "tasks forget compact-1a2b3c4d -o json"],
  show: async (input) => {
    const task = argument(input, 0, "the task");
    const value = await input.admin.removeTask({ params: { task } });
    return { value, table: () => `${task} was forgotten\n` };
  },
});

export const tasks: CommandFamily = {
  name: "tasks",
  summary: "long work: list, show, pause, resume, throttle, cancel, forget",
  commands: [
    list,
    show,
    steer("pause", "pause a task between two steps"),
    steer("resume", "go on with a paused task"),
    throttle,
    steer("cancel", "end a task; what it did stays, but for an export and a move"),
    forget,
  ],
  hasDefault: true,
};

// ---------------------------------------------------------------- starting

const startCommand = (kind: "verify" | "compact" | "repack", summary: string): Command =>
  askCommand({
    name: kind,
    summary,
    options: [
      { flags: "--database <name>", doc: "only this database" },
      { flags: "--shard <number>", doc: "only this shard" },
      { flags: "--background", doc: "do not wait for the end" },
    ],
    examples: [kind, `${kind} --shard 6 --background`],
    show: (input) => runTask(input, kind),
  });

export const verify: Command = startCommand("verify", "read every stored block and check it");
export const compact: Command = startCommand("compact", "give back the room of what was deleted");
export const repack: Command = startCommand(
  "repack",
  "pack sealed slabs anew: full blocks, nothing that expired",
);

async function runTask(input: AskInput, kind: "verify" | "compact" | "repack"): Promise<Shown> {
  const { admin, options, io } = input;
  const database = options.text("database");
  const shard = options.whole("shard", "--shard", [0, 2 ** 32 - 1]);
  const body = {
    kind,
    ...(database === undefined ? {} : { database }),
    ...(shard === undefined ? {} : { shard }),
  };
  const begun = await admin.startTask({ body });
  if (options.isOn("background")) {
    return {
      value: begun,
      table: () => `${begun.id} is running; see \`tasks show ${begun.id}\`\n`,
    };
  }
  const ended = await finished(admin, begun, io);
  const findings = ended.report?.findings;
  if (Array.isArray(findings) && findings.length > 0) {
    const format = formatOf(input);
    const text = printed(format, ended, () => taskText(ended));
    if (format === "table") io.error(text);
    else io.out(text);
    throw cliErrors.taskFailed({ task: ended.id, reason: `${findings.length} findings` });
  }
  return { value: ended, table: () => taskText(ended) };
}

/** Waits with a bar in a terminal. @throws CLI_TASK_FAILED. */
export async function finished(admin: AdminClient, begun: Task, io: Io): Promise<Task> {
  const ended = await untilEnded(admin, begun, io).catch((error: unknown) => {
    // It survives the node's restart, and only its id leads back to it.
    if (!isCodedError(error, "ADMIN_CALL_FAILED")) throw error;
    const fetch =
      begun.kind === "export" ? `, \`export --task ${begun.id} --out FILE\` fetches it` : "";
    io.error(
      `the task was not seen to end: \`tasks show ${begun.id}\` tells how it stands${fetch}\n`,
    );
    throw error;
  });
  if (ended.state === "failed") {
    throw cliErrors.taskFailed({ task: ended.id, reason: ended.error ?? "see the node's log" });
  }
  if (ended.state === "cancelled") {
    throw cliErrors.taskFailed({ task: ended.id, reason: "it was cancelled" });
  }
  return ended;
}

const lookMs = 300;
const barWidth = 30;

async function untilEnded(admin: AdminClient, begun: Task, io: Io): Promise<Task> {
  let task = begun;
  try {
    while (task.state === "running" || task.state === "paused") {
      if (io.isTerminal) io.error(`\r${bar(task)}`);
      await sleep(io.clock, lookMs);
      task = await admin.getTask({ params: { task: task.id } });
    }
  } finally {
    if (io.isTerminal) io.error(`\r${" ".repeat(barWidth + 50)}\r`);
  }
  return task;
}

function bar(task: Task): string {
  const share = task.total === 0 ? 0 : task.done / task.total;
  const filled = Math.round(share * barWidth);
  const left = span(task.etaMs);
  const drawn = "#".repeat(filled).padEnd(barWidth, ".");
  return `[${drawn}] ${task.phase}${left === undefined ? "" : `, ${left} left`}`.padEnd(
    barWidth + 50,
  );
}
