// The disk port: the few file operations that durable code needs, with their durability spelled
// out. `node-disk.ts` is the real one, `sim-disk.ts` the twin with a page cache that can lose
// power.
//
// Durability: written bytes are durable after `fdatasync` of the file; a created, renamed or
// removed name is durable after `syncDir` of its folder. Nothing else promises anything.
// Errors are CodedErrors of `diskErrors`, with the path in `details.path`.

import { defineErrors, isCodedError } from "./errors.ts";

export const diskErrors = defineErrors({
  full: {
    code: "DISK_FULL",
    kind: "retry",
    message: "no space left on the volume of {path}",
    help: "Free space or raise the quota; writing resumes by itself.",
  },
  noDescriptor: {
    code: "DISK_NO_DESCRIPTOR",
    kind: "retry",
    message: "cannot open {path}: too many open files; raise the limit (ulimit -n)",
    help: "Raise the limit of open files (`ulimit -n`, LimitNOFILE), or allow fewer connections.",
  },
  failed: {
    code: "DISK_IO_FAILED",
    kind: "internal",
    message: "{operation} of {path} failed: {reason}",
    help: "The volume reported an IO error. Check the device; then start again.",
  },
  exists: {
    code: "DISK_EXISTS",
    kind: "invalid",
    message: "{path} exists already",
    help: "Choose another path, or remove what is there.",
  },
  missing: {
    code: "DISK_NOT_FOUND",
    kind: "invalid",
    message: "{path} does not exist",
    help: "Check the path.",
  },
  denied: {
    code: "DISK_ACCESS_DENIED",
    kind: "invalid",
    message: "{operation} of {path} is not permitted for this user",
    help: "Check owner and mode of the folder.",
  },
});

export type Done = (error: Error | undefined) => void;

/**
 * `create` (DISK_EXISTS when the file exists) and `write` (DISK_NOT_FOUND when it does not) give a
 * file that can be read and written, `read` (DISK_NOT_FOUND) one that can only be read.
 */
export type OpenMode = "create" | "write" | "read";

/** Says of a write that it ends a log. REQUIRES: nothing else changes the file meanwhile. */
export type Appending = {
  /** From the end of the write up to here the bytes are nobody's: they may become zeros. */
  readonly spareEnd: number;
  /** Somebody waits for the write alone, and should not wait for the device. */
  readonly isAckedEarly: boolean;
};

export type DirectState = {
  /** The last write went past the page cache. It needs `fdatasync` all the same. */
  readonly wasUsed: boolean;
  /** The errno with which the system has refused that, for good. */
  readonly refusal: string | undefined;
};

/**
 * An open file. The hot calls take callbacks: promises cost a fifth of the throughput there.
 * Bytes handed to `write` belong to the file until `done` runs.
 */
export interface DiskFile {
  readonly path: string;
  /** Where it was opened `direct`, on a volume that should be able to. */
  readonly direct?: DirectState | undefined;
  /** Writes all bytes at `position` (short writes are completed by the driver). */
  write(bytes: Uint8Array, position: number, done: Done, appending?: Appending): void;
  /** Makes all finished writes of this file durable. The first error is final: never retried. */
  fdatasync(done: Done): void;
  /** Fills `into` from `position`; resolves with the bytes read, fewer only at the end of file. */
  read(into: Uint8Array, position: number): Promise<number>;
  sizeBytes(): Promise<number>;
  /** Durable after the next `fdatasync`; bytes added read as zeros. */
  truncate(sizeBytes: number): Promise<void>;
  /** Waits for the calls under way; later calls fail with DISK_IO_FAILED (EBADF). Idempotent. */
  close(): Promise<void>;
}

export type DiskSpace = {
  readonly freeBytes: number;
  readonly totalBytes: number;
  /** Name of the file system when known: `ext4`, `nfs`, `tmpfs`. */
  readonly type: string | undefined;
};

export type DirEntry = { readonly name: string; readonly isDirectory: boolean };

export interface Disk {
  /** `direct`: for a file that is appended to, synced at once and seldom read. A wish only. */
  open(path: string, mode: OpenMode, manner?: "direct"): Promise<DiskFile>;
  /** Entries sorted by name. */
  list(path: string): Promise<DirEntry[]>;
  exists(path: string): Promise<boolean>;
  /**
   * Creates the folder and its parents (mode 0700); no error when it exists. Unlike files, folders
   * are durable when this resolves: only the call knows which parents it had to make. Call it for
   * one that exists too: a kill may have come between its making and its sync.
   */
  makeDir(path: string): Promise<void>;
  /** Atomic within a volume; replaces `to`. */
  rename(from: string, to: string): Promise<void>;
  /**
   * Removes a file; no error when it is gone already. `in steps`: for a large one that nobody has open.
   * Its room comes back bit by bit, so that syncs beside it do not wait for all of that.
   */
  remove(path: string, manner?: "in steps"): Promise<void>;
  /** Removes a folder with all that is in it; no error when it is gone already. */
  removeDir(path: string): Promise<void>;
  /** Makes creations, renames and removals of names in this folder durable. */
  syncDir(path: string): Promise<void>;
  space(path: string): Promise<DiskSpace>;
  /**
   * Bytes that a file, or a folder with all that is in it, takes on its volume; 0 when it is gone.
   * What appears or goes meanwhile may count or not.
   */
  usedBytes(path: string): Promise<number>;
  /**
   * When a file or folder was made, in milliseconds since 1970; undefined when it is not there, or the
   * volume does not say. It stays through writes, renames and snapshots of the volume; a copy has its
   * own. To find out whether the volume says, the mode may be set to what it is.
   */
  birthMs(path: string): Promise<number | undefined>;
}

/** The process, or the system, had none left. */
export function lacksDescriptor(error: unknown): boolean {
  return isCodedError(error, "DISK_NO_DESCRIPTOR");
}

/** Of space or of descriptors: it passes, and says nothing of bytes that are written already. */
export function isShortage(error: unknown): boolean {
  return isCodedError(error, "DISK_FULL") || lacksDescriptor(error);
}

export function writeFully(
  file: DiskFile,
  bytes: Uint8Array,
  position: number,
  appending?: Appending,
): Promise<void> {
  return new Promise((resolve, reject) => {
    file.write(
      bytes,
      position,
      (error) => (error === undefined ? resolve() : reject(error)),
      appending,
    );
  });
}

export function syncFully(file: DiskFile): Promise<void> {
  return new Promise((resolve, reject) => {
    file.fdatasync((error) => (error === undefined ? resolve() : reject(error)));
  });
}

/** The whole content of a file of at most a few MiB. */
export async function readFile(disk: Disk, path: string): Promise<Buffer> {
  const file = await disk.open(path, "read");
  try {
    const bytes = Buffer.alloc(await file.sizeBytes());
    const count = await file.read(bytes, 0);
    return bytes.subarray(0, count);
  } finally {
    await file.close();
  }
}

/** Writes a small file so that after a power cut either the old or the new content is there. */
export async function replaceFile(disk: Disk, path: string, bytes: Uint8Array): Promise<void> {
  const temporary = `${path}.new`;
  await disk.remove(temporary);
  const file = await disk.open(temporary, "create");
  try {
    try {
      await writeFully(file, bytes, 0);
      await syncFully(file);
    } finally {
      await file.close();
    }
    await disk.rename(temporary, path);
  } catch (error) {
    // It may have taken the last room.
    await disk.remove(temporary).catch(() => undefined); // else the next attempt removes it
    throw error;
  }
  await disk.syncDir(parentDir(path));
}

export function joinPath(...parts: string[]): string {
  const path = parts.join("/");
  return path.includes("//") ? path.replace(/\/{2,}/g, "/") : path;
}

export function parentDir(path: string): string {
  const at = path.lastIndexOf("/");
  if (at < 0) return ".";
  return at === 0 ? "/" : path.slice(0, at);
}
