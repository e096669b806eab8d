// Whether blocks may go from memory into their slabs: while the volume has room for all that wait.
// A part of them would give nothing back, since the log keeps its segments until every shard is
// checkpointed, and would take the room by which stores are opened and readers make progress. Two
// checkpoints go ahead all the same: one that a start waits for, and one that removes a generation.
//
// Invariants: nothing is lost by waiting, for the log has it, and readers find it in memory. The
// write buffer bounds what comes new, the log what a start replays.
// See docs/decisions/186-room-for-a-start.md.

import { type Clock, type Disk, type DiskSpace, type Logger, toError } from "../base/index.ts";
import { writeBufferBytesOn } from "../kv/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import { blocksWriteBufferBytes } from "./slab/slab-pair.ts";

export type BlockRoomParts = {
  readonly dir: string;
  readonly disk: Disk;
  readonly log: Pick<WriteAheadLog, "sizeBytes" | "trim">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Of all groups. */
  readonly unwrittenBytes: () => number;
};

/** Between two looks at the volume while blocks wait. */
const lookPauseMs = 250;
/** Behind the last write of one shard: until a look has seen what it has left. */
const aloneMs = 4 * lookPauseMs;

type Unwritten = { readonly memoryBytes: number };

export class BlockRoom {
  readonly #parts: BlockRoomParts;
  readonly #marginBytesMax: number;
  #freeBytes: number;
  #isStarting = true;
  /** Wall time since which blocks wait. */
  #waitSinceMs: number | undefined;
  #nextLookMs = 0;
  #alone: { readonly shard: Unwritten; readonly untilMs: number } | undefined;

  constructor(space: DiskSpace, parts: BlockRoomParts) {
    this.#freeBytes = space.freeBytes;
    this.#marginBytesMax = writeBufferBytesOn(space, blocksWriteBufferBytes);
    this.#parts = parts;
  }

  /** All that is replayed now stays in memory, however much it is. */
  get keepsReplay(): boolean {
    return this.#isStarting && this.#freeBytes < this.#withMargin(this.#parts.log.sizeBytes);
  }

  /** What is unwritten has no room, whether anybody has asked to write it or not. */
  get isShort(): boolean {
    return this.#neededBytes() > this.#freeBytes;
  }

  /** Undefined while no block waits for room. */
  get lack(): { readonly neededBytes: number; readonly sinceMs: number } | undefined {
    const sinceMs = this.#waitSinceMs;
    if (sinceMs === undefined || !this.isShort) return undefined;
    return { neededBytes: this.#neededBytes(), sinceMs };
  }

  started(): void {
    this.#isStarting = false;
  }

  /** What somebody has found free on the volume. */
  saw(freeBytes: number): void {
    this.#freeBytes = freeBytes;
  }

  /** Who is refused asks again later. `isAwaited`: a start that waits for them takes what there is. */
  mayWrite(isAwaited: boolean): boolean {
    if (this.#isStarting) return isAwaited || !this.keepsReplay;
    if (!this.isShort) {
      this.#waitSinceMs = undefined;
      return true;
    }
    const { clock, logger, dir } = this.#parts;
    if (this.#waitSinceMs === undefined) {
      this.#waitSinceMs = Math.round(clock.wallUs() / 1_000);
      const neededBytes = this.#neededBytes();
      logger.warn("store.blocks_wait", { dir, freeBytes: this.#freeBytes, neededBytes });
    }
    if (clock.elapsedMs() >= this.#nextLookMs) void this.#look();
    return false;
  }

  /** For a checkpoint that gives room back: one shard at a time, where its own blocks have room. */
  mayWriteAlone(shard: Unwritten): boolean {
    const nowMs = this.#parts.clock.elapsedMs();
    const last = this.#alone;
    if (last !== undefined && last.shard !== shard && nowMs < last.untilMs) return false;
    if (this.#withMargin(shard.memoryBytes) > this.#freeBytes) return false;
    this.#alone = { shard, untilMs: nowMs + aloneMs };
    return true;
  }

  #neededBytes(): number {
    return this.#withMargin(this.#parts.unwrittenBytes());
  }

  /** A write log of LevelDB lies beside the table that is being made of it. */
  #withMargin(sizeBytes: number): number {
    return sizeBytes + Math.min(sizeBytes, this.#marginBytesMax);
  }

  /** Spare segments of the log may be just what is missing. */
  async #look(): Promise<void> {
    const { log, disk, dir, clock, logger } = this.#parts;
    this.#nextLookMs = Number.POSITIVE_INFINITY;
    try {
      await log.trim();
      this.saw((await disk.space(dir)).freeBytes);
    } catch (error) {
      logger.debug("store.room_look_failed", { reason: toError(error).message });
    }
    this.#nextLookMs = clock.elapsedMs() + lookPauseMs;
  }
}
