// Upkeep of generations: ends the current one in time, drops the oldest when retention says so. All
// of it by entries of the shard's log, so that every replica and every replay does the same.
//
// One step per shard at a time; a step that fails is logged and tried again at the next look. What
// a hold keeps stays, and what is later than it stays with it.

import { type Cancel, type Clock, type Logger, toError } from "../base/index.ts";
import { amountOfShard, type Generation, totalOf } from "./core/generations.ts";
import { dropWaitMs, isRotationDue } from "./core/retention.ts";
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
  readonly logger: Logger;
  readonly databases: () => readonly RetainedDatabase[];
  readonly counters: Record<keyof typeof retentionCounterHelp, number>;
};

export class RetentionKeeper {
  readonly #parts: RetentionParts;
  /** Shards with a step under way. */
  readonly #busy = new Set<LogShard>();
  /** The generation that such a step drops: nothing else shall go for its bytes. */
  readonly #dropping = new Map<LogShard, number>();
  /** Monotonic time of the last drop by age; at first of the start. */
  readonly #droppedAtMs = new Map<LogShard, number>();
  /** Databases whose shards at other nodes are being asked for their sizes. */
  readonly #asking = new Set<string>();
  readonly #startedMs: number;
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

  #look(log: LogShard, { retention, generationBytesMax }: RetainedDatabase): void {
    if (this.#isResting(log)) return;
    const nowUs = this.#parts.clock.wallUs();
    const limits = { ageMs: retention.ageMs, bytesMax: generationBytesMax };
    const { currentRow } = log.generations;
    // A build that lays slabs out anew begins with a generation of its own.
    if (currentRow.layout !== layoutName || isRotationDue(currentRow, nowUs, limits)) {
      this.#parts.counters.rotationsDue++;
      this.#step(log, () => log.rotate());
      return;
    }
    const oldest = droppable(log);
    if (oldest === undefined || retention.ageMs === 0) return;
    if ((oldest.toUs as number) > nowUs - retention.ageMs * 1_000) return;
    const nowMs = this.#parts.clock.elapsedMs();
    const lastMs = this.#droppedAtMs.get(log);
    const waitMs = dropWaitMs(oldest, retention.ageMs, lastMs === undefined);
    if (nowMs - (lastMs ?? this.#startedMs) < waitMs) return;
    this.#droppedAtMs.set(log, nowMs);
    this.#expire(log, oldest, "age");
  }

  /** One generation at a look: the oldest of all shards. */
  #dropOverBytes(database: RetainedDatabase): void {
    const excess = this.#excessOf(database, []);
    if (excess === undefined || this.#asking.has(database.name)) return;
    const far = database.placed?.filter(({ summary }) => summary !== undefined) ?? [];
    if (far.length === 0) this.#expire(excess.log, excess.generation, "bytes");
    else void this.#dropByFreshSizes(database.name, far);
  }

  /** Other leaders may have dropped the excess since it was told. Who does not say counts as empty. */
  async #dropByFreshSizes(name: string, far: readonly PlacedLog[]): Promise<void> {
    this.#asking.add(name);
    const asked = await Promise.allSettled(far.map((each) => each.refresh()));
    this.#asking.delete(name);
    if (this.#closed) return;
    const silent = far.filter((_, at) => asked[at]?.status === "rejected");
    const database = this.#parts.databases().find((each) => each.name === name);
    const excess = database && this.#excessOf(database, silent);
    if (excess !== undefined) this.#expire(excess.log, excess.generation, "bytes");
  }

  /** What is to go next, where the database is over its bytes without `uncounted`. */
  #excessOf(
    { logs, placed, retention }: RetainedDatabase,
    uncounted: readonly PlacedLog[],
  ): { log: LogShard; generation: Generation } | undefined {
    if (retention.bytes === 0) return undefined;
    let sizeBytes = 0;
    let oldest: { log: LogShard; generation: Generation } | undefined;
    for (const [at, log] of logs.entries()) {
      if (uncounted.some((each) => each.log === log)) continue;
      const kept = log.generations.readable.filter(
        ({ number }) => number !== this.#dropping.get(log),
      );
      sizeBytes += (placed?.[at]?.summary ?? amountOfShard(kept)).sizeBytes;
      const generation = this.#isResting(log) ? undefined : droppable(log);
      if (generation === undefined) continue;
      const endUs = generation.toUs as number;
      if (oldest === undefined || endUs < (oldest.generation.toUs as number)) {
        oldest = { log, generation };
      }
    }
    return sizeBytes > retention.bytes ? oldest : undefined;
  }

  #expire(log: LogShard, generation: Generation, by: "age" | "bytes"): void {
    const { number } = generation;
    this.#parts.counters.generationsExpired++;
    const { ttvs } = totalOf(generation);
    this.#parts.logger.info("store.generation_expired", { shard: log.number, number, by, ttvs });
    this.#dropping.set(log, number);
    this.#step(log, () => log.drop([number]).finally(() => this.#dropping.delete(log)));
  }

  #isResting(log: LogShard): boolean {
    return this.#closed || this.#busy.has(log) || log.shard.refusal !== undefined;
  }

  #step(log: LogShard, work: () => Promise<void>): void {
    this.#busy.add(log);
    work()
      .catch((error: unknown) => {
        if (this.#closed) return;
        this.#parts.counters.retentionFailures++;
        const fields = { shard: log.number, reason: toError(error).message };
        this.#parts.logger.warn("store.retention_failed", fields);
      })
      .finally(() => this.#busy.delete(log));
  }
}

/** The oldest generation, if it is sealed and no hold keeps anything of it. */
export function droppable(log: LogShard): Generation | undefined {
  const { oldest } = log.generations;
  if (oldest.state !== "sealed" || oldest.toUs === undefined) return undefined;
  return log.holds.keeping(oldest.toUs - 1).length === 0 ? oldest : undefined;
}
