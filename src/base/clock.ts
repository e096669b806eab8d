// The clock port: wall time, monotonic time and timers in one, so that a test turns all of them
// with one hand. `sim-clock.ts` is the simulated twin.
//
// Two clocks, named apart: `wallUs` may jump in either direction and is only for what people or
// other machines read; every wait and every duration uses `elapsedMs`, which never goes back.

import { performance } from "node:perf_hooks";
import { atEndOfTurn, turnCounters } from "./node-turn.ts";

export type Cancel = () => void;

export interface Clock {
  /** Wall time, integer microseconds since the Unix epoch. May jump. */
  wallUs(): number;
  /** Monotonic milliseconds since an arbitrary start; fractions allowed. */
  elapsedMs(): number;
  /** Runs `task` once, `delayMs` from now or later, never before. Does not keep the process alive. */
  schedule(delayMs: number, task: () => void): Cancel;
  /**
   * Runs `task` at the end of this turn of the event loop, after the IO that is ready now. Timers and
   * later IO may come first: a turn in which clients connect can poll several times.
   */
  soon(task: () => void): void;
  /** Of a clock that may stand still: as `schedule`, but also when so much real time has passed. */
  pause?(delayMs: number, task: () => void): void;
  /** How often turns have polled again so far. Missing: none does. */
  extraPolls?(): number;
}

/** Longest delay a Node timer takes; longer ones are chained. */
const timerDelayMsMax = 2 ** 31 - 1;

/** Below this, `Date.now()` and the monotonic clock differ by rounding only. */
const wallStepMs = 2;
/** Two reads of clocks that lie so far apart are not of one moment. */
const readsMsMax = 0.5;

export const systemClock: Clock = {
  wallUs: createWall(performance, Date.now),
  elapsedMs: () => performance.now(),
  schedule: scheduleTimer,
  soon: atEndOfTurn,
  extraPolls: () => turnCounters.acceptPolls,
};

/**
 * Wall time in microseconds from a monotonic clock, which does not follow steps of the wall, and
 * one in milliseconds that does. A step is adopted when it is more than rounding, and then kept,
 * so that the rounding of `dateMs` does not make the time go to and fro.
 */
export function createWall(
  monotonic: { readonly timeOrigin: number; now(): number },
  dateMs: () => number,
): () => number {
  let stepMs = 0;
  return () => {
    const startMs = monotonic.timeOrigin + monotonic.now();
    const differenceMs = dateMs() - startMs;
    const hasMoved = Math.abs(differenceMs - stepMs) >= wallStepMs;
    // A thread that lost its core between the two reads has seen no step.
    if (hasMoved && monotonic.timeOrigin + monotonic.now() - startMs < readsMsMax) {
      stepMs = differenceMs;
    }
    return Math.floor((startMs + stepMs) * 1000);
  };
}

function scheduleTimer(delayMs: number, task: () => void): Cancel {
  const dueMs = performance.now() + delayMs;
  // Node's timers count whole milliseconds and come up to one too early; whoever looks at the clock
  // then would find nothing due.
  const ring = (): void => {
    const restMs = dueMs - performance.now();
    if (restMs > 0) timer = startTimer(restMs, ring);
    else task();
  };
  let timer = startTimer(delayMs, ring);
  return () => clearTimeout(timer);
}

function startTimer(delayMs: number, ring: () => void): NodeJS.Timeout {
  return setTimeout(ring, Math.min(Math.max(0, Math.ceil(delayMs)), timerDelayMsMax)).unref();
}

/** A task that runs once, however often it is planned before. It may plan itself again. */
export class PlannedTask {
  readonly #clock: Clock;
  readonly #run: () => void;
  #isPlanned = false;

  constructor(clock: Clock, task: () => void) {
    this.#clock = clock;
    const run = (): void => {
      this.#isPlanned = false;
      task();
    };
    this.#run = run;
  }

  get isPlanned(): boolean {
    return this.#isPlanned;
  }

  /** For the end of this turn, unless it is planned already. */
  plan(): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    this.#clock.soon(this.#run);
  }

  /** The same, for later: `plan` does not bring it forward. */
  planAfter(delayMs: number): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    this.#clock.schedule(delayMs, this.#run);
  }
}

/** Resolves after `delayMs` of the given clock. */
export function sleep(clock: Clock, delayMs: number): Promise<void> {
  return new Promise((resolve) => {
    clock.schedule(delayMs, resolve);
  });
}

/** A `sleep` that waits for no time to come, and only leaves the loop to others: it always ends. */
export function pause(clock: Clock, delayMs: number): Promise<void> {
  return new Promise((resolve) => {
    if (clock.pause === undefined) clock.schedule(delayMs, resolve);
    else clock.pause(delayMs, resolve);
  });
}

/** False: it did not settle in time, and goes on. Rejects as the work does. */
export async function settlesWithin(
  clock: Clock,
  waitMs: number,
  work: Promise<unknown>,
): Promise<boolean> {
  let cancel: Cancel | undefined;
  const late = new Promise<boolean>((resolve) => {
    cancel = clock.schedule(waitMs, () => resolve(false));
  });
  try {
    return await Promise.race([work.then(() => true), late]);
  } finally {
    cancel?.();
  }
}
