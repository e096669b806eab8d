// The audit log: who changed what, one JSON object a line, kept apart from the node's log. It is
// written before the answer leaves; a failure to write it fails no change, and is told in the log
// and by an alarm.
//
// Four trails, each with two files of bounded size, of which the older goes when the younger is full:
// changes that need an admin, others that admins made, those that operators made, and attempts of keys
// whose role did not suffice. So nobody washes out what higher roles did by doing, or trying, a lot.

import {
  crc32,
  type Disk,
  type DiskFile,
  isCodedError,
  joinPath,
  type Logger,
  readFile,
  syncFully,
  toError,
  writeFully,
} from "../base/index.ts";
import type { Alarm } from "../store/index.ts";
import type { AuditEntry } from "./contract.ts";

export const auditTrails = ["admin", "byAdmin", "operator", "refused"] as const;
export type AuditTrail = (typeof auditTrails)[number];

const fileNames: Readonly<Record<AuditTrail, string>> = {
  admin: "audit",
  byAdmin: "audit-by-admin",
  operator: "audit-operator",
  refused: "audit-refused",
};

export type AuditComponents = { readonly disk: Disk; readonly logger: Logger };

/**
 * What is left of a trail: so many lines from the beginning of a file, and all of an older one. A file
 * is known by the CRC of its first line, which neither new entries nor its new name change.
 */
export type TrailPlace = readonly [file: number, lineCount: number];

/** Where a page begins, in each trail. */
export type AuditPosition = readonly TrailPlace[];

export type AuditPage = {
  readonly entries: readonly AuditEntry[];
  /** Undefined at the end. */
  readonly next: AuditPosition | undefined;
  readonly total: number;
};

export class AuditLog {
  readonly #trails: Readonly<Record<AuditTrail, Trail>>;
  readonly #components: AuditComponents;
  /** Of trails whose last entry was not written, in the order in which they began to fail. */
  readonly #alarms = new Map<AuditTrail, Alarm>();

  constructor(dir: string, bytesMax: number, components: AuditComponents) {
    this.#components = components;
    const fileBytesMax = bytesMax / auditTrails.length / 2;
    const trail = (name: AuditTrail): Trail =>
      new Trail(joinPath(dir, fileNames[name]), { dir, fileBytesMax }, components);
    this.#trails = {
      admin: trail("admin"),
      byAdmin: trail("byAdmin"),
      operator: trail("operator"),
      refused: trail("refused"),
    };
  }

  /** Resolves when the line is durable, or could not be written. */
  async add(entry: AuditEntry, trail: AuditTrail): Promise<void> {
    this.#components.logger.info("admin.change", { ...entry });
    const failure = await this.#trails[trail].add(Buffer.from(`${JSON.stringify(entry)}\n`));
    if (failure === undefined) return void this.#alarms.delete(trail);
    this.#alarms.set(trail, {
      name: "audit_fails",
      subject: "audit log",
      severity: "warning",
      sinceMs: this.#alarms.get(trail)?.sinceMs ?? entry.timeMs,
      message: `the last entry of ${fileNames[trail]}.ndjson was not written (${failure.message}): changes are made all the same`,
      help: "Look at the volume, and at `admin/` in the data directory. What is missing is in the log as `admin.change`.",
    });
  }

  /** One for all trails: that of the one which has failed for longest. */
  alarms(): Alarm[] {
    return this.#alarms.values().take(1).toArray();
  }

  /** Newest first, over all trails. What was added since a first page is on none that follows it. */
  async list(after: AuditPosition | undefined, countMax: number): Promise<AuditPage> {
    const trails = auditTrails.map((name) => this.#trails[name]);
    const files = await Promise.all(trails.map((trail) => trail.read()));
    const lines = files.map(({ older, younger }) => [...older, ...younger].reverse());
    const at = files.map((each, index) => countBefore(each, after?.[index]));
    const heads = lines.map((list, index) => nextEntry(list, at, index));
    const entries: AuditEntry[] = [];
    while (entries.length < countMax) {
      const newest = indexOfNewest(heads);
      const entry = heads[newest];
      if (entry === undefined) break;
      entries.push(entry);
      at[newest] = (at[newest] ?? 0) + 1;
      heads[newest] = nextEntry(lines[newest] ?? [], at, newest);
    }
    const hasMore = heads.some((head) => head !== undefined);
    const total = lines.reduce((sum, list) => sum + list.length, 0);
    const next = files.map((each, index) => placeBehind(each, at[index] ?? 0));
    return { entries, next: hasMore ? next : undefined, total };
  }

  async close(): Promise<void> {
    for (const name of auditTrails) await this.#trails[name].close();
  }
}

/** The lines of a trail, in the order in which they were written. */
type TrailFiles = { readonly older: readonly string[]; readonly younger: readonly string[] };

/** The place behind the newest `count` lines. */
function placeBehind({ older, younger }: TrailFiles, count: number): TrailPlace {
  if (count < younger.length) return [markOf(younger), younger.length - count];
  return [markOf(older), older.length + younger.length - count];
}

/** How many lines are newer than a place: all, where its file has gone. */
function countBefore({ older, younger }: TrailFiles, place: TrailPlace | undefined): number {
  if (place === undefined) return 0;
  const [file, lineCount] = place;
  if (file === markOf(older)) return younger.length + Math.max(0, older.length - lineCount);
  if (file === markOf(younger)) return Math.max(0, younger.length - lineCount);
  return older.length + younger.length;
}

/** Never 0 for a file that has lines: that is the mark of none. */
function markOf([first]: readonly string[]): number {
  return first === undefined ? 0 : crc32(first) + 1;
}

/** The entry at a trail's place, which moves over lines that a power cut tore. */
function nextEntry(lines: readonly string[], at: number[], index: number): AuditEntry | undefined {
  for (let place = at[index] ?? 0; place < lines.length; place++) {
    at[index] = place;
    const entry = parseLine(lines[place] ?? "");
    if (entry !== undefined) return entry;
  }
  return undefined;
}

function indexOfNewest(heads: ReadonlyArray<AuditEntry | undefined>): number {
  let newest = 0;
  for (const [index, head] of heads.entries()) {
    if (head === undefined) continue;
    const best = heads[newest];
    if (best === undefined || head.timeMs > best.timeMs) newest = index;
  }
  return newest;
}

function parseLine(line: string): AuditEntry | undefined {
  try {
    return JSON.parse(line) as AuditEntry;
  } catch {
    // A line that a power cut tore is no entry.
    return undefined;
  }
}

type TrailSettings = { readonly dir: string; readonly fileBytesMax: number };

/** `NAME.ndjson`, and `NAME.1.ndjson` with what is older. */
class Trail {
  readonly #path: string;
  readonly #formerPath: string;
  readonly #settings: TrailSettings;
  readonly #components: AuditComponents;
  #file: DiskFile | undefined;
  #sizeBytes = 0;
  #work: Promise<unknown> = Promise.resolve();

  constructor(name: string, settings: TrailSettings, components: AuditComponents) {
    this.#path = `${name}.ndjson`;
    this.#formerPath = `${name}.1.ndjson`;
    this.#settings = settings;
    this.#components = components;
  }

  /** Resolves with why it was not written, if it was not. */
  add(line: Buffer): Promise<Error | undefined> {
    const added = this.#work
      .then(() => this.#append(line))
      .then(
        () => undefined,
        (error: unknown) => {
          this.#components.logger.error("admin.audit_failed", { error: toError(error) });
          return toError(error);
        },
      );
    this.#work = added;
    return added;
  }

  /** Between two entries: one of them may rename the files. */
  read(): Promise<TrailFiles> {
    const files = this.#work.then(async () => ({
      older: await this.#lines(this.#formerPath),
      younger: await this.#lines(this.#path),
    }));
    const nothing = (): void => undefined;
    this.#work = files.then(nothing, nothing); // a failure is the reader's to tell
    return files;
  }

  async close(): Promise<void> {
    await this.#work;
    await this.#file?.close();
    this.#file = undefined;
  }

  async #append(line: Buffer): Promise<void> {
    const { disk } = this.#components;
    this.#file ??= await this.#open();
    if (this.#sizeBytes > 0 && this.#sizeBytes + line.length > this.#settings.fileBytesMax) {
      await this.#file.close();
      this.#file = undefined;
      await disk.rename(this.#path, this.#formerPath);
      this.#file = await this.#open();
    }
    await writeFully(this.#file, line, this.#sizeBytes);
    await syncFully(this.#file);
    this.#sizeBytes += line.length;
  }

  async #open(): Promise<DiskFile> {
    const { disk } = this.#components;
    const isThere = await disk.exists(this.#path);
    const file = await disk.open(this.#path, isThere ? "write" : "create");
    try {
      // Whoever made it may have been cut off before this.
      await disk.syncDir(this.#settings.dir);
      this.#sizeBytes = await file.sizeBytes();
      const last = Buffer.from("\n");
      if (this.#sizeBytes > 0) await file.read(last, this.#sizeBytes - 1);
      // A torn line would take the next one with it.
      if (last.toString() !== "\n") await writeFully(file, Buffer.from("\n"), this.#sizeBytes++);
    } catch (error) {
      await file.close();
      throw error;
    }
    return file;
  }

  async #lines(path: string): Promise<string[]> {
    try {
      const bytes = await readFile(this.#components.disk, path);
      return bytes
        .toString("utf8")
        .split("\n")
        .filter((line) => line !== "");
    } catch (error) {
      if (isCodedError(error, "DISK_NOT_FOUND")) return [];
      throw error;
    }
  }
}
