// The files of a LevelDB's folder by their names, how they are read when bytes of them may be
// unreadable, and how they are synced.

import { type Disk, type DiskFile, isCodedError, joinPath, syncFully } from "../../base/index.ts";

export type LevelFiles = {
  readonly hasCurrent: boolean;
  /** Numbers, ascending. */
  readonly manifests: readonly number[];
  readonly logs: readonly number[];
  /** File names by number. */
  readonly tables: ReadonlyMap<number, string>;
};

export const noFiles: LevelFiles = {
  hasCurrent: false,
  manifests: [],
  logs: [],
  tables: new Map(),
};

const digits = 6;
const pageBytes = 4096;

export function manifestName(number: number): string {
  return `MANIFEST-${String(number).padStart(digits, "0")}`;
}

export function logName(number: number): string {
  return `${String(number).padStart(digits, "0")}.log`;
}

export function tableName(number: number): string {
  return `${String(number).padStart(digits, "0")}.ldb`;
}

export async function listLevel(disk: Disk, path: string): Promise<LevelFiles> {
  if (!(await disk.exists(path))) return noFiles;
  const names = (await disk.list(path)).filter((entry) => !entry.isDirectory);
  const numbersOf = (pattern: RegExp): number[] =>
    names
      .flatMap(({ name }) => pattern.exec(name)?.[1] ?? [])
      .map(Number)
      .sort((a, b) => a - b);
  const tables = new Map<number, string>();
  for (const { name } of names) {
    const number = /^(\d+)\.(?:ldb|sst)$/.exec(name)?.[1];
    if (number !== undefined) tables.set(Number(number), name);
  }
  return {
    hasCurrent: names.some(({ name }) => name === "CURRENT"),
    manifests: numbersOf(/^MANIFEST-(\d+)$/),
    logs: numbersOf(/^(\d+)\.log$/),
    tables,
  };
}

/** Gives less at the end of the file. Pages that the medium does not give back are zeros. */
export type ReadPart = (position: number, sizeBytes: number) => Promise<Buffer>;

/** A part that fits `window` is read with what lies behind it, and is valid until the next call. */
export async function withLevelFile<T>(
  disk: Disk,
  path: string,
  use: (read: ReadPart, sizeBytes: number) => Promise<T>,
  window: Buffer = Buffer.alloc(0),
): Promise<T> {
  const file = await disk.open(path, "read");
  try {
    const fileBytes = await file.sizeBytes();
    let held = window.subarray(0, 0);
    let heldAt = 0;
    return await use(async (position, sizeBytes) => {
      const [from, to] = [Math.min(position, fileBytes), Math.min(position + sizeBytes, fileBytes)];
      if (to - from > window.length) return readInto(Buffer.alloc(to - from), file, from);
      if (from < heldAt || to > heldAt + held.length) {
        heldAt = Math.min(from, Math.max(0, fileBytes - window.length));
        held = await readInto(window.subarray(0, fileBytes), file, heldAt);
      }
      return held.subarray(from - heldAt, to - heldAt);
    }, fileBytes);
  } finally {
    await file.close();
  }
}

/** The bytes of a file; pages that the medium does not give back are zeros, and fail checksums. */
export function readLevelFile(disk: Disk, folder: string, name: string): Promise<Buffer> {
  return withLevelFile(disk, joinPath(folder, name), (read, sizeBytes) => read(0, sizeBytes));
}

async function readInto(bytes: Buffer, file: DiskFile, position: number): Promise<Buffer> {
  try {
    return bytes.subarray(0, await file.read(bytes, position));
  } catch (error) {
    if (!isCodedError(error, "DISK_IO_FAILED")) throw error;
  }
  for (let at = 0; at < bytes.length; at += pageBytes) {
    const page = bytes.subarray(at, at + pageBytes);
    try {
      await file.read(page, position + at);
    } catch (error) {
      if (!isCodedError(error, "DISK_IO_FAILED")) throw error;
      page.fill(0);
    }
  }
  return bytes;
}

// A log that vanished since it was listed is part of a table by now, and LevelDB removes logs only
// after table and manifest are synced. The folder goes last: it names files made meanwhile.
export async function syncFiles(disk: Disk, folder: string, names: RegExp): Promise<void> {
  const entries = (await disk.list(folder)).filter((entry) => names.test(entry.name));
  await Promise.all(entries.map((entry) => syncFile(disk, joinPath(folder, entry.name))));
  await disk.syncDir(folder);
}

async function syncFile(disk: Disk, path: string): Promise<void> {
  const file = await openIfThere(disk, path);
  if (file === undefined) return;
  try {
    await syncFully(file);
  } finally {
    await file.close();
  }
}

async function openIfThere(disk: Disk, path: string): Promise<DiskFile | undefined> {
  try {
    return await disk.open(path, "read");
  } catch (error) {
    if (isCodedError(error, "DISK_NOT_FOUND")) return undefined;
    throw error;
  }
}

export type OpenLog = {
  readonly number: number;
  readonly sizeBytes: number;
  readonly file: DiskFile;
};

/** The oldest first. */
export async function openLogs(disk: Disk, folder: string): Promise<OpenLog[]> {
  const logs: OpenLog[] = [];
  try {
    for (const { name } of await disk.list(folder)) {
      if (!/^\d+\.log$/.test(name)) continue;
      const file = await openIfThere(disk, joinPath(folder, name));
      if (file === undefined) continue;
      logs.push({ number: Number.parseInt(name, 10), sizeBytes: await file.sizeBytes(), file });
    }
    // By their names 1000000 would stand before 999999.
    return logs.sort((a, b) => a.number - b.number);
  } catch (error) {
    await closeLogs(logs);
    throw error;
  }
}

export async function closeLogs(logs: readonly OpenLog[]): Promise<void> {
  await Promise.all(logs.map(({ file }) => file.close()));
}
