// How answers are printed: a table for people, JSON or YAML for programs. Texts from outside cannot
// steer a terminal.

import type { PageMissed } from "../../admin/client.ts";
import type { CommandInput, OptionSpec } from "../command.ts";

export const outputOption: OptionSpec = {
  flags: "-o, --output <format>",
  doc: "how to print",
  fallback: "table",
  choices: ["table", "json", "yaml"],
};

export type Column<T> = {
  readonly head: string;
  readonly cell: (row: T) => string | number | boolean | undefined;
  readonly isRight?: true;
};

export type Format = "table" | "json" | "yaml";

export function formatOf({ options }: Pick<CommandInput, "options">): Format {
  return (options.text("output") ?? "table") as Format;
}

/** `table` is what a person gets, `value` what a program does. */
export function printed(format: Format, value: unknown, table: () => string): string {
  if (format === "json") return `${JSON.stringify(value, null, 2)}\n`;
  if (format === "yaml") return `${yamlOf(value, 0)}\n`;
  return table();
}

type LongList<T> = {
  readonly pages: AsyncIterable<readonly T[]>;
  readonly columns: readonly Column<T>[];
  /** Behind the last page: the fields behind `items`, one at least, and the lines below a table. */
  readonly end: (count: number) => { readonly value: object; readonly table: string };
};

/** As `printed`, a page at a time. Columns may grow wider on the way. */
export async function* printedPages<T>(format: Format, { pages, columns, end }: LongList<T>) {
  const widths: number[] = [];
  let count = 0;
  for await (const items of pages) {
    if (items.length === 0) continue;
    if (format === "json") {
      const lines = JSON.stringify(items, null, 2).slice(1, -2).replaceAll("\n", "\n  ");
      yield `${count === 0 ? '{\n  "items": [' : ","}${lines}`;
    } else if (format === "yaml") yield `${count === 0 ? "items:\n" : ""}${yamlOf(items, 0)}\n`;
    else yield tableOf(items, columns, widths);
    count += items.length;
  }
  const { value, table } = end(count);
  if (count === 0) yield printed(format, { items: [], ...value }, () => table);
  else if (format === "json") yield `\n  ],${JSON.stringify(value, null, 2).slice(1)}\n`;
  else yield printed(format, value, () => table);
}

/** With the `widths` that an earlier call has filled, the rows go on below its own, without a head. */
export function tableOf<T>(
  rows: readonly T[],
  columns: readonly Column<T>[],
  widths: number[] = [],
): string {
  const cells = rows.map((row) => columns.map(({ cell }) => safe(cell(row))));
  if (widths.length === 0) cells.unshift(columns.map(({ head }) => head));
  for (const texts of cells) {
    for (const [at, text] of texts.entries()) widths[at] = Math.max(widths[at] ?? 0, text.length);
  }
  const line = (texts: readonly string[]): string =>
    texts
      .map((text, index) =>
        columns[index]?.isRight
          ? text.padStart(widths[index] ?? 0)
          : text.padEnd(widths[index] ?? 0),
      )
      .join("  ")
      .trimEnd();
  return `${cells.map(line).join("\n")}\n`;
}

type OfNodes<T> = {
  readonly items: readonly T[];
  readonly unanswered?: ReadonlyArray<{ nodeName: string; reason: string }> | undefined;
};

/** On a cluster with the node of each row, and a line for each node whose rows are missing. */
export function tableOfNodes<T extends { nodeName?: string | undefined }>(
  what: string,
  { items, unanswered }: OfNodes<T>,
  columns: readonly Column<NoInfer<T>>[],
): string {
  const node: Column<T> = { head: "NODE", cell: (row) => row.nodeName };
  const missing = (unanswered ?? [])
    .map(({ nodeName, reason }) => `${what} of ${safe(nodeName)} are not known: ${safe(reason)}\n`)
    .join("");
  if (items.length > 0) return tableOf(items, unanswered ? [node, ...columns] : columns) + missing;
  return missing === "" ? `no ${what}\n` : `no ${what} at the nodes that answer\n${missing}`;
}

/** Facts of one thing, a line each; what is not there is left out. */
export function factsOf(
  facts: ReadonlyArray<readonly [name: string, value: string | number | boolean | undefined]>,
): string {
  const shown = facts.filter(([, value]) => value !== undefined);
  const width = Math.max(...shown.map(([name]) => name.length));
  return shown.map(([name, value]) => `${name.padEnd(width)}  ${safe(value)}\n`).join("");
}

function safe(value: string | number | boolean | undefined): string {
  if (value === undefined) return "-";
  if (value === true) return "yes";
  if (value === false) return "no";
  return printable(String(value));
}

/** A text from outside that cannot steer a terminal. */
export function printable(text: string): string {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: those are what is taken out
  return text.replace(/[\u0000-\u001f\u007f-\u009f]/g, "\u00b7");
}

const payloadShown = 120;

/** A payload as a cell: its beginning, of bytes that are no text in base64. */
export function payloadText(message: {
  readonly payload?: string | undefined;
  readonly payloadBase64?: string | undefined;
}): string | undefined {
  const { payload, payloadBase64 } = message;
  const text = payload ?? (payloadBase64 === undefined ? undefined : `base64:${payloadBase64}`);
  if (text === undefined || text.length <= payloadShown) return text;
  return `${text.slice(0, payloadShown)}...`;
}

const units = ["B", "KiB", "MiB", "GiB", "TiB"] as const;

export function bytes(count: number | undefined): string | undefined {
  if (count === undefined) return undefined;
  let value = count;
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit++;
  }
  return `${unit === 0 || value >= 100 ? Math.round(value) : value.toFixed(1)} ${units[unit]}`;
}

/** `2d 3h`, `45s`: the two largest parts. */
export function span(ms: number | undefined): string | undefined {
  if (ms === undefined) return undefined;
  if (ms < 1000) return `${Math.round(ms)}ms`;
  const seconds = Math.floor(ms / 1000);
  const parts: ReadonlyArray<readonly [number, string]> = [
    [Math.floor(seconds / 86_400), "d"],
    [Math.floor(seconds / 3600) % 24, "h"],
    [Math.floor(seconds / 60) % 60, "m"],
    [seconds % 60, "s"],
  ];
  const first = parts.findIndex(([count]) => count > 0);
  return parts
    .slice(first, first + 2)
    .filter(([count]) => count > 0)
    .map(([count, unit]) => `${count}${unit}`)
    .join(" ");
}

/** What begins with the count of time itself has no beginning: a first generation. */
const epochUs = 1;

export function time(us: number | undefined): string | undefined {
  if (us === undefined || us <= epochUs) return undefined;
  const ms = us / 1000;
  return ms > 8.64e15 ? "never" : `${new Date(ms).toISOString().slice(0, 19).replace("T", " ")}Z`;
}

export function grouped(count: number): string {
  return String(count).replace(/\B(?=(\d{3})+$)/g, ",");
}

/** Block style, with every text quoted as JSON quotes it, which YAML takes as it is. */
function yamlOf(value: unknown, depth: number): string {
  const indent = "  ".repeat(depth);
  if (Array.isArray(value)) {
    if (value.length === 0) return "[]";
    return value.map((item) => `${indent}- ${yamlOf(item, depth + 1).trimStart()}`).join("\n");
  }
  if (typeof value !== "object" || value === null) return JSON.stringify(value ?? null);
  const entries = Object.entries(value).filter(([, item]) => item !== undefined);
  if (entries.length === 0) return "{}";
  return entries
    .map(([key, item]) => {
      const name = /^[A-Za-z_][A-Za-z0-9_]*$/.test(key) ? key : JSON.stringify(key);
      const isBlock = typeof item === "object" && item !== null && Object.keys(item).length > 0;
      const text = yamlOf(item, isBlock && !Array.isArray(item) ? depth + 1 : depth);
      return `${indent}${name}:${isBlock ? `\n${text}` : ` ${text}`}`;
    })
    .join("\n");
}

/** What a reader of the past is told of a gap; nothing where there is none. */
export function missedLine(missed: PageMissed | undefined): string {
  if (missed === undefined) return "";
  const { count, estimated } = missed;
  const what =
    count === undefined
      ? "messages of this range may be gone"
      : `${estimated ? "up to " : ""}${grouped(count)} messages of this range are gone`;
  return `${what}: retention, expiry, a quota, an operator or damage took them before they were read\n`;
}
