// When checkpoints are taken: a shard's after so many log bytes or so long a dirty time, one at a
// time over the whole process. What a start had to replay is checkpointed soon after it, so that a
// process that keeps ending early neither replays ever more nor keeps ever more log.
// A quiet shard is not left to keep the log of busy ones, whose segments could not be used again.
// A checkpoint that fails is tried again; until then the log keeps what it covers. One that takes
// very long, because its volume takes nothing, does not keep the other shards from theirs; and when
// it goes on not coming about, the shard's entries are copied out of the log, which everybody shares.

import { type Cancel, type Clock, type Logger, toError } from "../base/index.ts";
import type { Shard } from "./shard.ts";

export type CheckpointPolicy = {
  /** Log bytes of a shard after which it is taken. Default 64 MiB. */
  readonly bytesMax: number;
  /** Longest time a shard stays dirty. Default 60 s. */
  readonly ageMsMax: number;
};

export type CheckpointerParts = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly log: { readonly counters: { readonly bytes: number } };
};

/** Shards whose checkpoints do not come about, and since when the first of them has tried. */
export type Overdue = { readonly shards: readonly number[]; readonly sinceMs: number };

/** A shard stays dirty while all together log so many times `bytesMax`: below the spare segments. */
const loggedSharesMax = 3;
/** Log bytes of a shard without a checkpoint at which its entries are copied out of the log. */
const stuckBytesMax = 1024 * 1024 * 1024;
/** Time without a checkpoint that is due, after which they are, if it is they that keep the log. */
const stuckMsMax = 5 * 60_000;

const lookIntervalMs = 1_000;
/**
 * While the log takes `busyBytesPerS`, or more. Seconds late, checkpoints would give
 * back more segments at once than are kept, and others would have to be filled with zeros.
 */
const busyLookIntervalMs = 100;
const busyBytesPerS = 8 * 1024 * 1024;
/** Time after which the next shard has its turn while a checkpoint is still under way. */
const turnMsMax = 10_000;

export class Checkpointer {
  readonly #policy: CheckpointPolicy;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #log: CheckpointerParts["log"];
  readonly #shards = new Set<Shard>();
  /** When a shard was first seen dirty, and what the log had written by then. */
  readonly #dirtySince = new Map<Shard, { readonly ms: number; readonly loggedBytes: number }>();
  /** When a shard's checkpoint was first due, or its entries were last copied. */
  readonly #dueSinceMs = new Map<Shard, number>();
  /** Since when a checkpoint above that index is due and has not come about, the longest first. */
  readonly #tried = new Map<Shard, { readonly ms: number; readonly index: number }>();
  #copying = false;
  #cancel: Cancel | undefined;
  #endTurn: (() => void) | undefined;
  #closed = false;

  constructor(policy: CheckpointPolicy, { clock, logger, log }: CheckpointerParts) {
    this.#policy = policy;
    this.#clock = clock;
    this.#logger = logger;
    this.#log = log;
  }

  /** A shard that begins dirty was replayed: it is due at once. */
  watch(shard: Shard): void {
    this.#shards.add(shard);
    if (shard.isDirty)
      this.#dirtySince.set(shard, { ms: Number.NEGATIVE_INFINITY, loggedBytes: 0 });
    if (this.#cancel === undefined && !this.#closed) this.#arm();
  }

  /** The shard is about to be closed for good. */
  unwatch(shard: Shard): void {
    this.#shards.delete(shard);
    this.#dirtySince.delete(shard);
    this.#dueSinceMs.delete(shard);
    this.#tried.delete(shard);
  }

  /** Those that have failed or waited for long; the time is of the wall clock. */
  overdue(): Overdue | undefined {
    const nowMs = this.#clock.elapsedMs();
    const late = [...this.#tried].filter(([, { ms }]) => nowMs - ms >= stuckMsMax);
    const [first] = late;
    if (first === undefined) return undefined;
    const sinceMs = Math.round(this.#clock.wallUs() / 1_000 - (nowMs - first[1].ms));
    return { shards: late.map(([shard]) => shard.number), sinceMs };
  }

  /** Brings every dirty shard's checkpoint up to now. @throws the first failure, after all. */
  async checkpointAll(): Promise<void> {
    const failures: unknown[] = [];
    for (const shard of this.#shards) {
      if (!shard.isDirty) continue;
      await shard.checkpoint().catch((error: unknown) => {
        // One that was dropped meanwhile needs none.
        if (this.#shards.has(shard)) failures.push(error);
      });
    }
    if (failures.length > 0) throw failures[0];
  }

  /**
   * Has all shards let go of a damaged log, which the next start would tell of again. One turn for
   * checkpoints, one for copying out those that got none; the rest is left to the looks.
   * REQUIRES: each has its loss in a checkpoint.
   */
  async leaveLog(): Promise<void> {
    const left = new Set(this.#shards);
    const attempts = async (): Promise<void> => {
      for (const shard of left) {
        if (!shard.isDirty || this.#closed || (await this.#attempt(shard))) left.delete(shard);
      }
    };
    const copies = async (): Promise<void> => {
      for (const shard of left) {
        if (shard.isDirty && !this.#closed && !this.#copying) await this.#copy(shard);
      }
    };
    await this.#turn(attempts());
    if (left.size > 0) await this.#turn(copies());
  }

  /** No checkpoint begins after this; those under way end with their shards. */
  close(): void {
    this.#closed = true;
    this.#cancel?.();
    this.#endTurn?.();
  }

  #arm(delayMs = lookIntervalMs): void {
    const bytesBefore = this.#log.counters.bytes;
    this.#cancel = this.#clock.schedule(delayMs, () => {
      const bytesPerS = ((this.#log.counters.bytes - bytesBefore) * 1000) / delayMs;
      const isBusy = bytesPerS >= busyBytesPerS;
      void this.#look().finally(() => {
        // One that fails is not tried ten times as often.
        const hurries = isBusy && this.#dueSinceMs.size === 0;
        if (!this.#closed) this.#arm(hurries ? busyLookIntervalMs : lookIntervalMs);
      });
    });
  }

  async #look(): Promise<void> {
    for (const shard of this.#shards) {
      if (this.#closed) return;
      const isDue = this.#isDue(shard);
      if (!isDue) {
        this.#dueSinceMs.delete(shard);
        this.#tried.delete(shard);
        continue;
      }
      // One that somebody else had asked for counts too.
      if (this.#tried.get(shard)?.index !== shard.checkpointIndex) {
        this.#tried.delete(shard);
        this.#tried.set(shard, { ms: this.#clock.elapsedMs(), index: shard.checkpointIndex });
      }
      this.#copyIfStuck(shard);
      if (!shard.isCheckpointing) await this.#turn(this.#attempt(shard));
    }
  }

  /** Whether it came about. */
  async #attempt(shard: Shard): Promise<boolean> {
    try {
      await shard.checkpoint();
      this.#dirtySince.delete(shard);
      this.#dueSinceMs.delete(shard);
      this.#tried.delete(shard);
      return true;
    } catch (error) {
      // The shard logged what failed; the next look tries again.
      this.#logger.debug("store.checkpoint_put_off", { reason: toError(error).message });
      return false;
    }
  }

  #copyIfStuck(shard: Shard): void {
    const nowMs = this.#clock.elapsedMs();
    const sinceMs = this.#dueSinceMs.getOrInsert(shard, nowMs);
    const isStuck =
      shard.bytesSinceCheckpoint >= stuckBytesMax ||
      (nowMs - sinceMs >= stuckMsMax && shard.pinsLog);
    if (!isStuck || this.#copying) return;
    this.#dueSinceMs.set(shard, nowMs);
    void this.#copy(shard);
  }

  #copy(shard: Shard): Promise<void> {
    this.#copying = true;
    return shard
      .copyBacklog()
      .catch((error: unknown) => {
        const fields = { shard: shard.number, reason: toError(error).message };
        this.#logger.error("store.backlog_failed", fields);
      })
      .finally(() => {
        this.#copying = false;
      });
  }

  #turn(attempt: Promise<unknown>): Promise<void> {
    return new Promise((resolve) => {
      const cancel = this.#clock.schedule(turnMsMax, resolve);
      this.#endTurn = () => {
        cancel();
        resolve();
      };
      void attempt.then(this.#endTurn);
    });
  }

  #isDue(shard: Shard): boolean {
    if (!shard.isDirty || shard.failure !== undefined) {
      this.#dirtySince.delete(shard);
      return false;
    }
    const nowMs = this.#clock.elapsedMs();
    const loggedBytes = this.#log.counters.bytes;
    const since = this.#dirtySince.getOrInsert(shard, { ms: nowMs, loggedBytes });
    const { bytesMax, ageMsMax } = this.#policy;
    if (shard.isAwaited || shard.bytesSinceCheckpoint >= bytesMax) return true;
    return (
      nowMs - since.ms >= ageMsMax || loggedBytes - since.loggedBytes >= loggedSharesMax * bytesMax
    );
  }
}
