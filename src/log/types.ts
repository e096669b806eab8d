// What the write-ahead log takes and gives: records of many shards in one stream of flushes.
// One `fdatasync` makes a whole flush durable (docs/formats/log.md).

import type { Clock, Counters, Disk, Histogram, Logger, Random } from "../base/index.ts";
import type { LogCounterHelp } from "./counters.ts";

/** Smallest unit of the log: one entry of one shard. */
export type LogRecord = {
  /** Number of the shard in this data directory, u32, given once and never reused. */
  readonly shard: number;
  /** Epoch of the shard when the record was written, u32. */
  readonly epoch: number;
  /** Position in the shard's own sequence, from 1, without gaps. */
  readonly index: number;
  /** Raft term, 1 in local mode. */
  readonly term: number;
  /** What the payload is; the log does not look inside. u8. */
  readonly kind: number;
  /** Version of the command in the payload, u16. */
  readonly version: number;
  readonly payload: Uint8Array;
};

/**
 * A range of one shard's records that could not be read although it had been synced. Reported at
 * every open until the segment is released; the owner drops what lies at or below its checkpoint.
 */
export type LogGap = {
  readonly shard: number;
  /** First and last lost index; `to` is undefined when it is not known. */
  readonly fromIndex: number;
  readonly toIndex: number | undefined;
  /** A later flush, which is whole, has discarded all from this index on; at most `toIndex`. */
  readonly replacedFromIndex?: number;
  /** Copy of the damaged bytes; undefined when nothing was left, or no room, to copy. */
  readonly quarantinePath: string | undefined;
};

/** Bytes of the log that were synced and are not what was written. */
export type LogDamage = {
  readonly path: string;
  readonly offset: number;
  readonly sizeBytes: number;
  readonly reason: string;
  readonly quarantinePath: string | undefined;
};

export type LogSettings = {
  /** Size of a segment file. A flush that is larger gets a segment of its own size. */
  readonly segmentBytes: number;
  /** Cap of one flush; a larger record makes a flush of its own. */
  readonly flushBytesMax: number;
  readonly flushRecordsMax: number;
  /** Delay before a flush that has something to write. 0: the sync under way, and `gather`. */
  readonly flushIntervalMs: number;
  /** Delay before a flush when the log was idle. 0: the end of the turn. */
  readonly idleFlushIntervalMs: number;
  /**
   * A flush waits for the writers that the last has answered, where that is found to be faster.
   * REQUIRES: the clock runs, and something keeps the process alive, since its timers do not.
   */
  readonly gather: boolean;
  /** An empty flush proves the last one synced after this long without appends. */
  readonly idleProofMs: number;
  /** What to do with damage at open: set aside and go on, or refuse to start. */
  readonly onDamage: "quarantine" | "refuse";
  /** Free segments kept for reuse. */
  readonly spareSegmentsMax: number;
  /** Largest payload plus header of a record taken. */
  readonly recordBytesMax: number;
  /** Bytes queued and not yet synced, above which appends are refused. */
  readonly pendingBytesMax: number;
  /** Step in which a new segment is filled with zeros, in the background. */
  readonly zeroFillBytes: number;
  /** Segments are written past the page cache, where the disk can do that. */
  readonly direct: boolean;
  /** When a new log makes its first segment. `append`: for a disk that cannot be full at the start. */
  readonly firstSegmentAt: "open" | "append";
  /** Lost flushes are reported at every open until the owner calls `gapsRecorded`. Default false. */
  readonly keepsLoss?: boolean;
};

export const defaultLogSettings: LogSettings = {
  segmentBytes: 64 * 1024 * 1024,
  flushBytesMax: 1024 * 1024,
  flushRecordsMax: 4096,
  flushIntervalMs: 0,
  idleFlushIntervalMs: 0,
  gather: false,
  idleProofMs: 1000,
  onDamage: "quarantine",
  spareSegmentsMax: 4,
  recordBytesMax: 8 * 1024 * 1024 + 64 * 1024,
  pendingBytesMax: 64 * 1024 * 1024,
  zeroFillBytes: 1024 * 1024,
  direct: true,
  firstSegmentAt: "open",
};

export type LogComponents = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  /** Where the time of every flush, write and sync, is noted. */
  readonly syncTimes?: Histogram;
  /** Told once, before any `done` gets the error. */
  readonly onFailure?: (error: Error) => void;
  /** Told whenever `full` changes. */
  readonly onFull?: (full: boolean) => void;
  /** No segment is there. Awaited before the first is made, behind which no start can tell. */
  readonly beforeFirst?: () => Promise<unknown>;
  /** The last flush is damaged, or may be. Awaited before the log goes on without it, likewise. */
  readonly beforeCut?: (flush: CutFlush) => Promise<unknown>;
};

/** Torn by a power cut; or synced, acknowledged and rotten: nothing on this disk tells which. */
export type CutFlush = {
  /** What it held; undefined where its header is damaged too, or more may be lost. */
  readonly spans: readonly CutSpan[] | undefined;
};
type CutSpan = { readonly shard: number; readonly lastIndex: number; readonly lastTerm: number };

export type LogRange = { readonly firstIndex: number; readonly lastIndex: number };

export type LogPin = {
  /** The shard that keeps the oldest segment. */
  readonly shard: number;
  /** Log bytes from the start of that segment to the end of the log. */
  readonly bytes: number;
  /** What is empty in those of its segments that were made under a larger `segmentBytes`. */
  readonly oversizeBytes: number;
  /** That segment is the one that is written to. */
  readonly isCurrent: boolean;
};

export type VisitRecord = (record: LogRecord) => void | Promise<void>;
/** A visit that says "enough" is the last. */
export type VisitSome = (record: LogRecord) => ReturnType<VisitRecord> | "enough";

/**
 * The face of the log (implemented by `log.ts`).
 *
 * Records of one shard are appended with consecutive indexes by one owner. An index at or below the
 * last one replaces the suffix from there on (Raft); local mode never does that.
 */
export interface WriteAheadLog {
  /**
   * Queues a record for the next flush. The payload belongs to the log until `done`, which runs
   * once, in append order over all shards, after the record is on stable storage, or with an error.
   * `written` runs once before it, in the same order, when the operating system has the record: an
   * end of the process loses nothing from then on, an end of the machine at most this one flush.
   * It makes the flush dearer: that goes through the page cache.
   *
   * @throws when the record is not taken, and then `done` never runs: LOG_CLOSED, LOG_IO_FAILED
   *   (the same error as `failure`), LOG_RECORD_TOO_LARGE, LOG_PENDING_FULL.
   */
  append(record: LogRecord, done: (error: Error | undefined) => void, written?: () => void): void;
  /** Largest payload of a record that is taken. */
  readonly payloadBytesMax: number;
  /** Bytes queued and not yet synced. */
  readonly pendingBytes: number;
  /**
   * No space for the next segment. What is left of the current one, about half or more, is the
   * reserve: the owner refuses new writes and goes on with progress writes. Appends are still
   * taken, wait when the reserve is used up, and go on by themselves when there is space.
   */
  readonly full: boolean;
  /** Lowest and highest durable index of a shard; undefined when it has no records. */
  range(shard: number): LogRange | undefined;
  /** Shards with records in the log, to `forget` those that the owner no longer knows. */
  shards(): number[];
  /**
   * Reads the records of one shard from `fromIndex` on, in order, and awaits `visit` for each.
   * Visits what is durable at the call; damage reported at open is passed over. Payloads are views
   * valid during the visit. Its share of `aheadBytes` of the log, 256 KiB at least, is loaded at a
   * time: each time takes a turn of the event loop, in which a whole flush may be written.
   *
   * @throws LOG_RECORD_UNREADABLE when bytes went bad since open.
   */
  read(shard: number, fromIndex: number, visit: VisitSome, aheadBytes?: number): Promise<void>;
  /** No segment was there at open: whoever knows of records in this log has lost them. */
  readonly isNew: boolean;
  /** Number of the last flush that is synced; they are counted from 1, over all starts. */
  readonly lastFlush: number;
  /** Damage found at open, per affected shard that has records in the log. */
  readonly gaps: readonly LogGap[];
  /**
   * The gaps of one shard. Also answers for a shard without any readable record, whose records may
   * have been in a damaged flush that no longer tells what it held; under `keepsLoss` only until
   * `gapsRecorded`.
   */
  gapsOf(shard: number): readonly LogGap[];
  /** Every shard has durably recorded its gaps: see `keepsLoss`. @throws what the disk says. */
  gapsRecorded(): Promise<void>;
  /** The damaged places themselves, for `doctor`. */
  readonly damage: readonly LogDamage[];
  /**
   * The owner's checkpoint: records of `shard` up to `index` are no longer needed. Segments that
   * nobody needs are recycled in the background, oldest first.
   */
  release(shard: number, index: number): void;
  /** The shard was dropped: its records no longer pin anything. */
  forget(shard: number): void;
  /** Bytes of this shard's records that are not released, about: to decide when to checkpoint. */
  bytesSinceRelease(shard: number): number;
  /** Who keeps the oldest segment that is kept; undefined when none is. */
  pinnedBy(): LogPin | undefined;
  /**
   * Copies the shard's unreleased records to a file of their own and releases them. For a shard
   * that cannot checkpoint. Read it with `readBacklog`.
   */
  copyBacklog(shard: number, path: string): Promise<LogRange | undefined>;
  /** Resolves when a later flush on stable storage proves that all appended so far is synced. */
  prove(): Promise<void>;
  /** Removes the free segments that are kept for reuse, but for the one that is next. */
  trim(): Promise<void>;
  /** Bytes of all segment files, free ones included. */
  readonly sizeBytes: number;
  /** The first EIO or fdatasync error; the log takes nothing more after it. */
  readonly failure: Error | undefined;
  readonly counters: Counters<LogCounterHelp>;
  /** Writes what is queued and the proof of it, then closes. */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

const segmentShare = 1 / 32;
const segmentBytesMin = 1024 * 1024;

/** Segments in a small volume or quota are smaller, so that two dozen of them have room. */
export function segmentBytesOf(wantedBytes: number, roomBytes: number): number {
  const share = Math.floor((roomBytes * segmentShare) / segmentBytesMin) * segmentBytesMin;
  return Math.min(wantedBytes, Math.max(segmentBytesMin, share));
}
