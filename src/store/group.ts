// A group: what its databases share on this node. Disk quota, write buffer, work slots.
//
// What is used is measured (slabs and shard stores as the volume counts them), plus what was sealed
// since, plus the group's share of the log; what is on its way there counts too. Over the quota
// new TTVs and puts are refused; progress is always admitted, so that readers can free space.
// Nothing is refused when it is applied.

import type { Clock, CodedError } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import { nextQuotaState } from "./core/quota.ts";
import type { RoomRefusals } from "./core/shortage.ts";
import { storeErrors } from "./errors.ts";
import { entryItemsMax } from "./machine.ts";
import type { OnFull, QuotaState } from "./operator-api.ts";
import type { FlushSettings } from "./pacing.ts";
import { WorkSlots } from "./work-slots.ts";
import { WriteGate } from "./write-gate.ts";

export type GroupSettings = FlushSettings & {
  readonly name: string;
  /** Databases of this group; what no group names belongs to `default`. */
  readonly databases: readonly string[];
  /** Physical bytes; 0 = 80 % of the volume. */
  readonly quotaBytes: number;
  readonly onFull: OnFull;
  /** Memory of blocks that are not on disk yet; at its brim appends wait. */
  readonly writeBufferBytesMax: number;
  readonly workSlots: number;
  /** When appends to its log databases are acknowledged. Default `always`. */
  readonly fsync?: Fsync;
};

/**
 * `always`: when they are on stable storage. `interval`: when the operating system has them, while
 * they are being synced; the end of the machine can lose what was acknowledged since the last sync.
 */
export type Fsync = "always" | "interval";

export const groupSettingsDefault: GroupSettings = {
  name: "default",
  databases: [],
  quotaBytes: 0,
  onFull: "refuse",
  writeBufferBytesMax: 256 * 1024 * 1024,
  workSlots: 2,
  fsync: "always",
  flushIntervalMs: 0,
  idleFlushIntervalMs: 0,
  maxItems: entryItemsMax,
};

export const groupCounterHelp = {
  quotaRefusals: "appends refused for their group's quota, a low volume or a full queue of the log",
  quotaNearTimes: "times a group came near its quota",
  quotaFullTimes: "times a group reached its quota",
  generationsConsumed: "generations dropped near the quota because nobody needed them any more",
  generationsSacrificed: "generations dropped by `onFull: drop_oldest`, whoever needed them",
  sacrificesPutOff: "times that `drop_oldest` dropped nothing, since the log was too long",
  mapsCompacted: "map shards compacted because their group was at its quota",
};

const quotaVolumeShare = 0.8;
/** On a volume that tells no size. */
const quotaBytesBlind = 1024 * 1024 * 1024;
/** Blocks in memory are on the disk soon: no more of them than this part of the quota. */
const bufferQuotaShare = 1 / 16;
/** What waits for the log is stored whatever happens: no more than this part of the volume. */
const pendingVolumeShare = 1 / 64;
/** The state is judged anew when rows of this part of the quota have come: not for each row. */
const judgeQuotaShare = 1 / 512;

export type GroupParts = {
  readonly settings: GroupSettings;
  readonly volumeBytes: number;
  readonly pendingBytesMax: number;
  readonly log: WriteAheadLog;
  /** The log's queue is full, and proposals wait in front of it. */
  readonly isBackedUp?: () => boolean;
  readonly clock: Clock;
  /** Why nothing may be stored now that is not the group's matter: the volume. */
  readonly refusal: () => CodedError | undefined;
  /** The same where the last room of the volume is left to deletes and progress. */
  readonly lastRoomRefusal?: () => CodedError | undefined;
  readonly volumeHasRoomFor?: (sizeBytes: number) => boolean;
  /** Many rows have come. */
  readonly onRows?: () => void;
  /** Seals what is open in the shards of the group. */
  readonly relieve: () => void;
  /** The group's share of the log's bytes, 0 to 1. */
  readonly logShare: () => number;
};

export class Group {
  readonly name: string;
  readonly quotaBytes: number;
  readonly onFull: OnFull;
  readonly gate: WriteGate;
  readonly slots: WorkSlots;
  /** Apart from `slots`: work there may be waiting for the room that a removal gives. */
  readonly removalSlots: WorkSlots;
  readonly counters: Record<keyof typeof groupCounterHelp, number>;
  readonly writeBufferBytesMax: number;
  readonly fsync: Fsync;
  readonly flush: FlushSettings;
  /** On a cluster: what no majority has room for. */
  ofMajority: RoomRefusals | undefined;
  readonly #parts: GroupParts;
  #state: QuotaState = "open";
  /** Made once: each publish asks. */
  #exceeded: CodedError | undefined;
  #measuredBytes = 0;
  #sinceBytes = 0;
  #rowsBytes = 0;
  #expectedBytes = 0;
  #lentBytes = 0;
  #unjudgedBytes = 0;
  #changedAtMs = 0;
  #moves = 0;

  constructor(parts: GroupParts, counters: Record<keyof typeof groupCounterHelp, number>) {
    const { settings, volumeBytes, log, clock, relieve } = parts;
    this.#parts = parts;
    this.counters = counters;
    this.name = settings.name;
    this.onFull = settings.onFull;
    this.fsync = settings.fsync ?? "always";
    this.flush = settings;
    this.quotaBytes =
      settings.quotaBytes || Math.floor(volumeBytes * quotaVolumeShare) || quotaBytesBlind;
    this.writeBufferBytesMax = Math.min(
      settings.writeBufferBytesMax,
      Math.max(this.quotaBytes * bufferQuotaShare, 1024 * 1024),
    );
    this.slots = new WorkSlots(settings.workSlots);
    this.removalSlots = new WorkSlots(settings.workSlots);
    const volumeShareBytes = Math.max(Math.floor(volumeBytes * pendingVolumeShare), 1024 * 1024);
    const pendingBytesMax = Math.min(parts.pendingBytesMax, volumeShareBytes);
    const buffers = { writeBufferBytesMax: this.writeBufferBytesMax, pendingBytesMax };
    const more = (): CodedError | undefined =>
      parts.refusal() ?? this.quotaRefusal ?? this.ofMajority?.appends;
    this.gate = new WriteGate({ settings: buffers, log, clock, relieve, more });
  }

  get state(): QuotaState {
    return this.#state;
  }

  /** Wall time of the last change of `state`. */
  get changedAtMs(): number {
    return this.#changedAtMs;
  }

  get logBytes(): number {
    return Math.round(this.#parts.log.sizeBytes * this.#parts.logShare());
  }

  get physicalBytes(): number {
    return this.#measuredBytes + this.#sinceBytes + this.logBytes;
  }

  /**
   * Room for work that gives way: it never counts as used, so nothing is refused or dropped for it.
   * Whoever has it asks `hasRoomToLend` as it goes on, and gives it back by a negative amount.
   */
  lend(deltaBytes: number): void {
    this.#lentBytes += deltaBytes;
  }

  /** Asked before the work: what it has written by then is missing on the volume. */
  get volumeHoldsLent(): boolean {
    return this.#parts.volumeHasRoomFor?.(this.#lentBytes) ?? true;
  }

  /** Whether the volume has room, and the group would not be full with what is lent. */
  get hasRoomToLend(): boolean {
    if (this.#state === "full" || this.#parts.refusal() !== undefined) return false;
    return nextQuotaState("open", this.#usedBytes() + this.#lentBytes, this.quotaBytes) !== "full";
  }

  /** Bytes of blocks sealed since the last measurement. */
  get sinceBytes(): number {
    return this.#sinceBytes;
  }

  /** Bytes of rows written since the last measurement. They may have replaced others. */
  get rowsBytes(): number {
    return this.#rowsBytes;
  }

  /** Blocks and rows since the last measurement. */
  get writtenBytes(): number {
    return this.#sinceBytes + this.#rowsBytes;
  }

  /** How often a database has moved in or out: what was concluded before the last time is void. */
  get moves(): number {
    return this.#moves;
  }

  /** A database has moved in or out, with so much on disk. */
  regrouped(deltaBytes: number): void {
    this.#moves++;
    this.#measuredBytes = Math.max(0, this.#measuredBytes + deltaBytes);
    this.update();
  }

  rowsWritten(sizeBytes: number): void {
    this.#rowsBytes += sizeBytes;
  }

  /** What rows will take of the disk, and do not take yet, has changed. */
  expect(deltaBytes: number): void {
    this.#expectedBytes += deltaBytes;
    if (deltaBytes <= 0) return;
    this.#unjudgedBytes += deltaBytes;
    if (this.#unjudgedBytes < this.quotaBytes * judgeQuotaShare) return;
    this.update();
    this.#parts.onRows?.();
  }

  /** A block was sealed: it will be on the disk soon. */
  grown(sizeBytes: number): void {
    this.#sinceBytes += sizeBytes;
    this.update();
  }

  /** `sinceBytes` and `rowsBytes` as they were when the measurement began. */
  measured(sizeBytes: number, sinceBytes: number, rowsBytes = 0): void {
    this.#measuredBytes = sizeBytes;
    this.#rowsBytes -= rowsBytes;
    this.#sinceBytes = Math.max(0, this.#sinceBytes - sinceBytes);
    this.update();
  }

  /** What is in memory is on the disk soon; what was just written counts twice for a moment. */
  #usedBytes(): number {
    return this.physicalBytes + this.gate.memoryBytes + this.#rowsBytes + this.#expectedBytes;
  }

  /** Without the rows that are expected or not measured, which may only replace others. */
  get isSurelyFull(): boolean {
    const usedBytes = this.physicalBytes + this.gate.memoryBytes;
    return nextQuotaState(this.#state, usedBytes, this.quotaBytes) === "full";
  }

  update(): void {
    this.#unjudgedBytes = 0;
    const state = nextQuotaState(this.#state, this.#usedBytes(), this.quotaBytes);
    if (state === this.#state) return;
    if (state === "full") this.counters.quotaFullTimes++;
    if (state === "near" && this.#state === "open") this.counters.quotaNearTimes++;
    this.#state = state;
    this.#changedAtMs = Math.round(this.#parts.clock.wallUs() / 1_000);
  }

  /** Near its quota, or short of volume: here or at a majority. */
  get isTight(): boolean {
    return this.#state !== "open" || (this.#parts.refusal() ?? this.ofMajority?.puts) !== undefined;
  }

  /** The reserve of the quota is used up. */
  get isOver(): boolean {
    return this.#state === "full" && this.#usedBytes() > this.quotaBytes;
  }

  /** Appends are refused whether their callers have asked the gate or not. */
  get isRefusing(): boolean {
    if (this.#state === "full" || this.#parts.isBackedUp?.()) return true;
    return (this.#parts.refusal() ?? this.ofMajority?.appends) !== undefined;
  }

  /** The reserve of quota or volume is used up: nothing that lasts is to be added to maps. */
  get growthRefusal(): CodedError | undefined {
    if (this.isOver) return this.quotaRefusal;
    return this.#parts.lastRoomRefusal?.() ?? this.ofMajority?.growth;
  }

  /** That of the gate, but for what may use the reserve while that lasts. */
  appendRefusal(room: "reserve" | undefined): CodedError | undefined {
    const { refusal } = this.gate;
    if (refusal === undefined || room === undefined) return refusal;
    const isShort = refusal.code === "STORE_QUOTA_EXCEEDED" || refusal.code === "STORE_VOLUME_LOW";
    return isShort ? this.growthRefusal : refusal;
  }

  /** Why maps take no puts but those of progress. */
  get putRefusal(): CodedError | undefined {
    return this.quotaRefusal ?? this.#parts.lastRoomRefusal?.() ?? this.ofMajority?.puts;
  }

  get quotaRefusal(): CodedError | undefined {
    if (this.#state !== "full") return undefined;
    this.#exceeded ??= storeErrors.quotaExceeded({ group: this.name, quotaBytes: this.quotaBytes });
    return this.#exceeded;
  }
}
