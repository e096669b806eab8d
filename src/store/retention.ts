// Upkeep of generations: ends the current one in time, drops the oldest when retention says so. All
// of it by entries of the shard's log, so that every replica and every replay does the same.
//
// One rotation and one drop per shard at a time, and neither waits for the other: under load a shard
// is always rotating. A step that fails is logged and tried again at the next look. What a hold keeps
// stays, and what is later than it stays with it.

import { type Cancel, type Clock, type Logger, toError } from "../base/index.ts";
import type { StoreTime } from "./commit-clock.ts";
import { amountOfShard, type Generation, totalOf } from "./core/generations.ts";
import type { LtsSettings } from "./core/lts.ts";
import { dropWaitMs, isRotationDue } from "./core/retention.ts";
import { type Failures, failedAgain, ifLasting } from "./errands.ts";
import type { PlacedLog } from "./far/placed-log.ts";
import type { LogShard } from "./log-shard.ts";
import type { Retention } from "./operator-api.ts";
import { layoutName } from "./slab/layouts.ts";

/** A log database as retention sees it; read anew at each look. */
export type RetainedDatabase = {
  readonly name: string;
  readonly logs: readonly LogShard[];
  /** On a cluster: those of them that lie at other nodes count too. */
  readonly placed?: readonly PlacedLog[];
  readonly retention: Retention;
  /** A generation that learns its topics by others ends: whoever altered them may not see to that. */
  readonly lts: LtsSettings;
  /** Logical bytes at which the generation of one shard ends. */
  readonly generationBytesMax: number;
};

export const retentionCounterHelp = {
  rotationsDue: "generations that ended by age or size",
  generationsExpired: "generations dropped by age or by the bytes of their database",
  retentionFailures: "rotations and drops that failed and were tried again",
};

const lookIntervalMs = 1_000;

export type RetentionParts = {
  readonly clock: Clock;
  readonly time: StoreTime;
  readonly logger: Logger;
  readonly databases: () => readonly RetainedDatabase[];
  readonly counters: Record<keyof typeof retentionCounterHelp, number>;
};

export class RetentionKeeper {
  readonly #parts: RetentionParts;
  readonly #rotating = new Set<LogShard>();
  /** The last generation of a drop that is under way: nothing else shall go for their bytes. */
  readonly #dropping = new Map<LogShard, number>();
  /** The last drop by age: its generation, and the monotonic time of its last attempt. */
  readonly #aged = new WeakMap<LogShard, { readonly number: number; readonly atMs: number }>();
  /** The last generation that is logged and counted: its drop may fail, and be tried again. */
  readonly #told = new WeakMap<LogShard, number>();
  /** Databases whose shards at other nodes are being asked for their sizes. */
  readonly #asking = new Set<string>();
  readonly #startedMs: number;
  #failures: Failures | undefined;
  #cancel: Cancel | undefined;
  #closed = false;

  constructor(parts: RetentionParts) {
    this.#parts = parts;
    this.#startedMs = parts.clock.elapsedMs();
    this.#arm();
  }

  close(): void {
    this.#closed = true;
    this.#cancel?.();
  }

  get failing(): Failures | undefined {
    return ifLasting(this.#failures, this.#parts.clock);
  }

  /** A shard has grown: its generation may be full before the next look. */
  grown(log: LogShard, database: RetainedDatabase): void {
    const { sizeBytes } = totalOf(log.generations.currentRow);
    if (sizeBytes >= database.generationBytesMax)
      this.#parts.clock.soon(() => this.#look(log, database));
  }

  #arm(): void {
    this.#cancel = this.#parts.clock.schedule(lookIntervalMs, () => {
      for (const database of this.#parts.databases()) this.#lookAt(database);
      if (!this.#closed) this.#arm();
    });
  }

  #lookAt(database: RetainedDatabase): void {
    for (const log of database.logs) this.#look(log, database);
    this.#dropOverBytes(database);
  }

  #look(log: LogShard, { retention, lts, generationBytesMax }: RetainedDatabase): void {
    if (this.#isResting(log)) return;
    const limits = { ageMs: retention.ageMs, bytesMax: generationBytesMax };
    const { currentRow, cooking } = log.generations;
    // A build that lays slabs out anew begins with a generation of its own.
    const isDue =
      currentRow.layout !== layoutName ||
      cooking.lts.settings !== lts ||
      this.#isDue(currentRow.firstUs, (nowUs) => isRotationDue(currentRow, nowUs, limits));
    if (isDue && !this.#rotating.has(log)) {
      this.#parts.counters.rotationsDue++;
      this.#rotating.add(log);
      this.#step(log, log.rotate(), this.#rotating);
    }
    const oldest = droppable(log);
    if (oldest === undefined || retention.ageMs === 0 || this.#dropping.has(log)) return;
    const toUs = oldest.toUs as number;
    if (!this.#isDue(toUs, (nowUs) => nowUs - toUs >= retention.ageMs * 1_000)) return;
    const nowMs = this.#parts.clock.elapsedMs();
    const last = this.#aged.get(log);
    // One whose drop has failed has had its wait.
    const isRepeat = last?.number === oldest.number;
    const waitMs = isRepeat ? 0 : dropWaitMs(oldest, retention.ageMs, last === undefined);
    if (nowMs - (last?.atMs ?? this.#startedMs) < waitMs) return;
    this.#aged.set(log, { number: oldest.number, atMs: nowMs });
    this.#expire(log, [oldest], "age");
  }

  /**
   * Both clocks have to agree: commit times follow a step forward late, and a generation that ended
   * before they have would be old at once. They follow no step back: the wall clock has no say on
   * a time that lies ahead of it.
   */
  #isDue(sinceUs: number, isDueAt: (nowUs: number) => boolean): boolean {
    const { clock, time } = this.#parts;
    const wallUs = clock.wallUs();
    return (sinceUs > wallUs || isDueAt(wallUs)) && isDueAt(time.read().nowUs);
  }

  #dropOverBytes(database: RetainedDatabase): void {
    const excess = this.#excessOf(database, []);
    if (excess.length === 0 || this.#asking.has(database.name)) return;
    const far = database.placed?.filter(({ summary }) => summary !== undefined) ?? [];
    if (far.length > 0) void this.#dropByFreshSizes(database.name, far);
    else for (const [log, generations] of excess) this.#expire(log, generations, "bytes");
  }

  /** Other leaders may have dropped the excess since it was told. Who does not say counts as empty. */
  async #dropByFreshSizes(name: string, far: readonly PlacedLog[]): Promise<void> {
    this.#asking.add(name);
    const asked = await Promise.allSettled(far.map((each) => each.refresh()));
    this.#asking.delete(name);
    if (this.#closed) return;
    const silent = far.filter((_, at) => asked[at]?.status === "rejected");
    const database = this.#parts.databases().find((each) => each.name === name);
    const excess = database === undefined ? [] : this.#excessOf(database, silent);
    for (const [log, generations] of excess) this.#expire(log, generations, "bytes");
  }

  /**
   * What has to go for the database to fit its bytes without `uncounted`, as far as it can go now and
   * here: the oldest of all shards, of which every leader drops its own. Where some shards lie
   * elsewhere, those here give their share.
   */
  #excessOf(
    { logs, placed, retention }: RetainedDatabase,
    uncounted: readonly PlacedLog[],
  ): Array<[LogShard, Generation[]]> {
    if (retention.bytes === 0) return [];
    let [hereBytes, farBytes] = [0, 0];
    const candidates: Array<{ log: LogShard; generation: Generation }> = [];
    for (const [at, log] of logs.entries()) {
      if (uncounted.some((each) => each.log === log)) continue;
      const summary = placed?.[at]?.summary;
      farBytes += summary?.sizeBytes ?? 0;
      if (summary !== undefined) continue;
      const going = this.#dropping.get(log) ?? 0;
      const kept = log.generations.readable.filter(({ number }) => number > going);
      hereBytes += amountOfShard(kept).sizeBytes;
      for (const generation of kept)
        if (isFree(log, generation)) candidates.push({ log, generation });
    }
    const sizeBytes = hereBytes + farBytes;
    if (sizeBytes <= retention.bytes) return [];
    let excessBytes = (sizeBytes - retention.bytes) * (hereBytes / sizeBytes);
    const excess = new Map<LogShard, Generation[]>();
    candidates.sort((a, b) => (a.generation.toUs as number) - (b.generation.toUs as number));
    for (const { log, generation } of candidates) {
      if (excessBytes <= 0) break;
      excessBytes -= totalOf(generation).sizeBytes;
      if (this.#isResting(log) || this.#dropping.has(log)) continue;
      excess.set(log, [...(excess.get(log) ?? []), generation]);
    }
    return [...excess];
  }

  #expire(log: LogShard, generations: readonly Generation[], by: "age" | "bytes"): void {
    const { counters, logger } = this.#parts;
    for (const generation of generations) {
      if (generation.number <= (this.#told.get(log) ?? 0)) continue;
      this.#told.set(log, generation.number);
      counters.generationsExpired++;
      const [{ number }, { ttvs }] = [generation, totalOf(generation)];
      logger.info("store.generation_expired", { shard: log.number, number, by, ttvs });
    }
    const numbers = generations.map(({ number }) => number);
    this.#dropping.set(log, Math.max(...numbers));
    this.#step(log, log.drop(numbers), this.#dropping);
  }

  #isResting(log: LogShard): boolean {
    return this.#closed || log.shard.refusal !== undefined;
  }

  #step(log: LogShard, work: Promise<void>, underWay: Pick<Set<LogShard>, "delete">): void {
    work
      .catch((error: unknown) => {
        if (this.#closed) return;
        this.#parts.counters.retentionFailures++;
        const fields = { shard: log.number, reason: toError(error).message };
        const reason = `shard ${log.number}: ${fields.reason}`;
        this.#failures = failedAgain(this.#failures, this.#parts.clock, reason);
        this.#parts.logger.warn("store.retention_failed", fields);
      })
      .finally(() => underWay.delete(log));
  }
}

/** The oldest generation, if it is sealed and no hold keeps anything of it. */
export function droppable(log: LogShard): Generation | undefined {
  const { oldest } = log.generations;
  return isFree(log, oldest) ? oldest : undefined;
}

function isFree(log: LogShard, { state, toUs }: Generation): boolean {
  return state === "sealed" && toUs !== undefined && log.holds.keeping(toUs - 1).length === 0;
}
