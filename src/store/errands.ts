// Work that the keeper of groups asks of others. One that hangs must not end its looks, which alone
// open a full group. And when upkeep that is tried again and again counts as failing.

import { type Clock, settlesWithin } from "../base/index.ts";
import type { Shard } from "./shard.ts";

/** A shard, or the name of something else. */
type Worker = Shard | string;

/** Beyond any drop or checkpoint on a volume that works. */
const waitMsMax = 10_000;

export class Errands {
  /** Is told of work that is late, and of its failure after that. */
  readonly report: (error: unknown) => void;
  readonly #clock: Clock;
  readonly #busy = new Set<Worker>();

  constructor(clock: Clock, report: (error: unknown) => void) {
    this.#clock = clock;
    this.report = report;
  }

  isBusy(worker: Worker): boolean {
    return this.#busy.has(worker);
  }

  /** False: not done in time. Until it is, that worker is asked nothing more. */
  async run(worker: Worker, work: () => Promise<unknown>): Promise<boolean> {
    if (this.#busy.has(worker)) return false;
    this.#busy.add(worker);
    const done = work().finally(() => this.#busy.delete(worker));
    if (await settlesWithin(this.#clock, waitMsMax, done)) return true;
    const name = typeof worker === "string" ? worker : `shard ${worker.number}`;
    this.report(`${name} has not answered within ${waitMsMax} ms`);
    done.catch(this.report);
    return false;
  }
}

/** Failures that have followed each other. `sinceMs` is of the wall clock, the others monotonic. */
export type Failures = {
  readonly sinceMs: number;
  readonly firstMs: number;
  readonly lastMs: number;
  readonly reason: string;
};

/** Twice the time between two measurements of a quiet group. */
const failureGapMsMax = 60_000;
/** Beyond elections, and beyond what two failures can span. */
const failingMsMin = 120_000;

export function failedAgain(before: Failures | undefined, clock: Clock, reason: string): Failures {
  const lastMs = clock.elapsedMs();
  if (before !== undefined && lastMs - before.lastMs < failureGapMsMax) {
    return { ...before, lastMs, reason };
  }
  return { sinceMs: Math.round(clock.wallUs() / 1_000), firstMs: lastMs, lastMs, reason };
}

/** A pause ends them, not a success: work may also cease to be due, or go to another leader. */
export function ifLasting(failures: Failures | undefined, clock: Clock): Failures | undefined {
  if (failures === undefined || failures.lastMs - failures.firstMs < failingMsMin) return undefined;
  return clock.elapsedMs() - failures.lastMs < failureGapMsMax ? failures : undefined;
}
