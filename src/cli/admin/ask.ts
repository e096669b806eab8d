// What commands that ask a node have in common: where it is, how the answer is printed, how often it is
// asked again, and how a list is paged.

import type { AdminClient, CountWish, PageMissed, TotalIs } from "../../admin/client.ts";
import { sleep } from "../../base/clock.ts";
import type { Command, CommandInput, Io, OptionSpec } from "../command.ts";
import { cliErrors } from "../errors.ts";
import { exitCodes } from "../exit-codes.ts";
import {
  type Column,
  formatOf,
  grouped,
  missedLine,
  outputOption,
  printed,
  printedPages,
  tableOf,
} from "./output.ts";
import { clientOf, targetOptions } from "./target.ts";

export const watchOption: OptionSpec = {
  flags: "--watch [seconds]",
  doc: "ask again every so often (default 2), until stopped",
};

export type AskInput = CommandInput & { readonly admin: AdminClient };
/** `value` is printed as JSON or YAML, `table` for people. */
export type Shown = { readonly value: unknown; readonly table: () => string };

type Spec = Omit<Command, "run" | "options"> & {
  readonly options?: readonly OptionSpec[];
  /** Looks only: may be asked again. */
  readonly watches?: true;
  /** What may be longer than memory is given as printed pieces. */
  readonly show: (input: AskInput) => Promise<Shown | AsyncIterable<string>>;
};

export function askCommand({ show, watches, options = [], ...spec }: Spec): Command {
  return {
    ...spec,
    options: [...options, outputOption, ...(watches ? [watchOption] : []), ...targetOptions],
    run: async (input) => {
      const ask = { ...input, admin: clientOf(input) };
      const pieces = async function* (): AsyncIterable<string> {
        const shown = await show(ask);
        if ("value" in shown) yield printed(formatOf(input), shown.value, shown.table);
        else yield* shown;
      };
      const everyMs = watches && watchMsOf(input);
      if (everyMs === undefined) await printPieces(pieces(), input.io);
      else await watch(() => joined(pieces()), everyMs, input.io);
      return exitCodes.ok;
    },
  };
}

async function printPieces(pieces: AsyncIterable<string>, io: Io): Promise<void> {
  for await (const piece of pieces) {
    await io.flushed();
    io.out(piece);
  }
}

async function joined(pieces: AsyncIterable<string>): Promise<string> {
  let text = "";
  for await (const piece of pieces) text += piece;
  return text;
}

/** Once, or with `watchOption` again and again. */
export async function printWatched(input: CommandInput, once: () => Promise<string>) {
  const everyMs = watchMsOf(input);
  if (everyMs === undefined) input.io.out(await once());
  else await watch(once, everyMs, input.io);
}

function watchMsOf({ options }: CommandInput): number | undefined {
  if (options.isOn("watch")) return 2000;
  const seconds = options.whole("watch", "--watch", [1, 86_400]);
  return seconds === undefined ? undefined : seconds * 1000;
}

const clearScreen = "\u001b[H\u001b[2J";

async function watch(once: () => Promise<string>, everyMs: number, io: Io): Promise<void> {
  let isStopped = false;
  const stopped = new Promise<void>((resolve) => {
    for (const signal of ["SIGINT", "SIGTERM"] as const) {
      io.signals.on(signal, () => {
        isStopped = true;
        resolve();
      });
    }
  });
  while (!isStopped) {
    // An exact count may take long.
    const text = await Promise.race([once(), stopped]);
    if (text === undefined) return;
    io.out(io.isScreen ? `${clearScreen}${text}` : text);
    await Promise.race([Promise.all([sleep(io.clock, everyMs), io.flushed()]), stopped]);
  }
}

// ---------------------------------------------------------------- lists

export const allOption: OptionSpec = { flags: "--all", doc: "all of them, page by page" };

export const pageOptions: readonly OptionSpec[] = [
  { flags: "--limit <number>", doc: "so many at most", fallback: "100" },
  allOption,
];

/** Of lists that have to be walked to be counted. */
export const countOption: OptionSpec = {
  flags: "--count",
  doc: "the exact total, however long it takes; without it up to 10,000 are counted, for 2 s",
};

/** Of lists of messages. */
export const payloadOption: OptionSpec = {
  flags: "--payload",
  doc: "payloads as well (role operator); -o json has 64 KiB of each, a table less",
};

type Page<T> = {
  readonly items: readonly T[];
  readonly next?: string | undefined;
  readonly total?: number | undefined;
  readonly totalIs?: TotalIs | undefined;
};
type PageQuery = { readonly limit: number; readonly after?: string };

const pageItemsMax = 1000;

/** What is known of a list behind the pages that were read. */
type ListEnd = Omit<Page<never>, "items">;

function wantedOf({ options }: Pick<CommandInput, "options">): number {
  if (options.isOn("all")) return Number.POSITIVE_INFINITY;
  return options.whole("limit", "--limit", [1, 1_000_000]) ?? 100;
}

/** The items of each page, until `wanted` are read or the list ends. */
class Pager<T> implements AsyncIterable<readonly T[]> {
  end: ListEnd = {};
  readonly #wanted: number;
  readonly #read: (query: PageQuery) => Promise<Page<T>>;

  constructor(wanted: number, read: (query: PageQuery) => Promise<Page<T>>) {
    this.#wanted = wanted;
    this.#read = read;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<readonly T[]> {
    for (let left = this.#wanted; left > 0;) {
      const [limit, after] = [Math.min(pageItemsMax, left), this.end.next];
      const page = await this.#read(after === undefined ? { limit } : { limit, after });
      this.end = { next: page.next, total: page.total ?? this.end.total, totalIs: page.totalIs };
      yield page.items;
      left = page.next === undefined ? 0 : left - page.items.length;
    }
  }
}

/** Pages until the limit is reached, or to the end with `--all`. */
export async function pages<T>(
  input: Pick<CommandInput, "options">,
  read: (query: PageQuery) => Promise<Page<T>>,
): Promise<Page<T>> {
  const pager = new Pager(wantedOf(input), read);
  const items: T[] = [];
  for await (const some of pager) items.push(...some);
  return { items, ...pager.end };
}

/** `pages` of a list with `countOption`. */
export async function countedPages<T>(
  input: Pick<CommandInput, "options">,
  read: (query: PageQuery & { readonly count: CountWish }) => Promise<Page<T>>,
): Promise<Page<T>> {
  const { items, ...end } = await pages(input, (query) => read({ ...query, count: wishOf(input) }));
  return { items, ...counted(items.length, end) };
}

function wishOf({ options }: Pick<CommandInput, "options">): CountWish {
  return options.isOn("all") ? "none" : options.isOn("count") ? "exact" : "bounded";
}

/** What was read tells more than a count that stopped before. */
function counted(count: number, end: ListEnd): ListEnd {
  const { next, total = 0 } = end;
  if (next === undefined) return { total: count, totalIs: "exact" };
  return count > total ? { next, total: count, totalIs: "atLeast" } : end;
}

type MessageList<T> = {
  readonly read: (query: PageQuery & { readonly count: CountWish }) => Promise<Page<T>>;
  readonly columns: readonly Column<T>[];
  readonly what: string;
  /** Asked behind the last page. */
  readonly missed?: () => PageMissed | undefined;
};

/** `countedPages`, shown a page at a time: payloads may be more than memory. */
export function showMessages<T>(
  input: CommandInput,
  { read, columns, what, missed }: MessageList<T>,
): AsyncIterable<string> {
  const pager = new Pager(wantedOf(input), (query) => read({ ...query, count: wishOf(input) }));
  return printedPages(formatOf(input), {
    pages: pager,
    columns,
    end: (count) => {
      const end = counted(count, pager.end);
      const table = lineBelow(count, end, what) + missedLine(missed?.());
      return { value: { ...end, missed: missed?.() }, table };
    },
  });
}

const totalWords = { exact: "", moreThan: "more than ", atLeast: "at least " } as const;

/** A table with what it leaves out below. */
export function pageTable<T>(page: Page<T>, columns: readonly Column<T>[], what: string): string {
  const { items } = page;
  return (items.length === 0 ? "" : tableOf(items, columns)) + lineBelow(items.length, page, what);
}

function lineBelow(count: number, end: ListEnd, what: string): string {
  const { next, total, totalIs = "exact" } = end;
  if (count === 0) return next === undefined ? `no ${what}\n` : "none so far; more with --all\n";
  // A walk may have met the last one before its end.
  if (next === undefined || (totalIs === "exact" && count === total)) return "";
  const of = total === undefined ? "more" : `${totalWords[totalIs]}${grouped(total)}`;
  return `${grouped(count)} of ${of} ${what}; the rest with --all\n`;
}

// ---------------------------------------------------------------- arguments

/** The argument at a place. @throws CLI_USAGE. */
export function argument(input: CommandInput, index: number, name: string): string {
  const text = input.arguments[index];
  if (text === undefined) throw cliErrors.usage({ reason: `${name} is missing` });
  return text;
}

/** `>0`, `0` and the like, as people write whether there is any. @throws CLI_USAGE. */
export function someOrNone(input: CommandInput, name: string, flag: string): boolean | undefined {
  if (input.options.isOn(name)) return true;
  const text = input.options.text(name)?.replaceAll(" ", "");
  if (text === undefined) return undefined;
  if (text === ">0" || text === "yes") return true;
  if (text === "0" || text === "=0" || text === "no") return false;
  throw cliErrors.usage({ reason: `${flag} expects '>0' or 0, got "${text}"` });
}

const unitMs: Readonly<Record<string, number>> = {
  s: 1000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
};

/** `1h` ago, or a time such as 2026-01-31T12:00:00Z, in microseconds. @throws CLI_USAGE. */
export function timeUsOf(text: string, flag: string, nowUs: number): number {
  const ago = /^(\d{1,6})(s|m|h|d)$/.exec(text);
  if (ago !== null) return Math.max(0, nowUs - Number(ago[1]) * (unitMs[ago[2] ?? ""] ?? 0) * 1000);
  const ms = /^\d{4}-\d\d-\d\d/.test(text) ? Date.parse(text) : Number.NaN;
  if (Number.isFinite(ms) && ms >= 0 && isDay(text.slice(0, 10))) return ms * 1000;
  const reason = `${flag} expects 15m, 1h, 7d or 2026-01-31T12:00:00Z, got "${text}"`;
  throw cliErrors.usage({ reason });
}

/** `Date` takes the 31st of February for a day in March. */
function isDay(text: string): boolean {
  return new Date(text).getUTCDate() === Number(text.slice(-2));
}
