// Simulated clock: virtual time that moves only when told, one queue of tasks ordered by due time
// and then by the order they were scheduled in. Simulated disk, kv and network complete their work
// through it, so that one seed decides every interleaving.
//
// Promise callbacks run between tasks: each task is an immediate of its own, and Node drains the
// microtask queue behind it, so code under test may use async/await freely but must not use real
// timers or real IO. A clock without a seed also turns the event loop between any two tasks.

import type { Cancel, Clock } from "./clock.ts";
import type { Random } from "./random.ts";
import { type SimTask, SimTasks } from "./sim-tasks.ts";

/** 2026-01-01T00:00:00Z, a start that is not zero, so that "unset" shows. */
const defaultWallUs = 1_767_225_600_000_000;
/** A turn of the event loop for each task would cost a simulation a tenth of its time. */
const seededStepsPerTurn = 32;
/** No limit of virtual time ends tasks that plan each other for the same moment. Seconds of CPU. */
const stepsAtOnceMax = 10_000_000;
const longTurnsOneIn = 16;
/** As long as a real turn polls on while clients connect. */
const longTurnMsMax = 25;

export class SimClock implements Clock {
  #nowMs = 0;
  #wallOffsetUs: number;
  #order = 0;
  #stepsAtOnce = 0;
  readonly #random: Random | undefined;
  readonly #tasks = new SimTasks();
  /** The next step of each run that is under way, and the immediates that are there to take one. */
  readonly #steps: Array<() => void> = [];
  #immediateCount = 0;
  #turnRandom: Random | undefined;
  #turnEndMs = Number.NEGATIVE_INFINITY;

  /** With `random`, tasks due at the same moment run in an order drawn from it. */
  constructor(options: { wallUs?: number; random?: Random } = {}) {
    this.#wallOffsetUs = options.wallUs ?? defaultWallUs;
    this.#random = options.random;
  }

  wallUs(): number {
    return this.#wallOffsetUs + Math.floor(this.#nowMs * 1000);
  }

  elapsedMs(): number {
    return this.#nowMs;
  }

  /** `owner`: the process whose end takes the task along. */
  schedule(delayMs: number, task: () => void, owner?: SimProcessClock): Cancel {
    const tieBreak = this.#random === undefined ? 0 : this.#random.below(1 << 20) * 2 ** 32;
    const dueMs = this.#nowMs + Math.max(0, delayMs);
    const entry = { dueMs, order: tieBreak + this.#order++, run: task, owner, index: 0 };
    this.#tasks.add(entry);
    // It leaves at once: a simulation must not run on to the moment of a dead timer.
    return () => this.#tasks.remove(entry);
  }

  soon(task: () => void, owner?: SimProcessClock): void {
    if (this.#turnEndMs < this.#nowMs) this.#turnEndMs = this.#nowMs + this.#drawTurnMs();
    this.#tasks.add({ dueMs: this.#turnEndMs, order: this.#order++, run: task, owner, index: 0 });
  }

  /** From now on some turns take time: timers and IO come before what `soon` has planned. */
  lengthenTurns(random: Random): void {
    this.#turnRandom = random;
  }

  #drawTurnMs(): number {
    const random = this.#turnRandom;
    return random?.below(longTurnsOneIn) === 0 ? random.below(10 * longTurnMsMax) / 10 : 0;
  }

  /** The clock of one simulated process: what it has planned dies with it. */
  createProcess(): SimProcessClock {
    return new SimProcessClock(this);
  }

  /** Moves the wall clock alone, as an operator or NTP would. */
  stepWall(deltaUs: number): void {
    this.#wallOffsetUs += deltaUs;
  }

  get pendingCount(): number {
    return this.#tasks.count;
  }

  /** Drops every task, or those of one process: what it had planned when it was killed. */
  clear(owner?: SimProcessClock): void {
    this.#tasks.removeAll((task) => owner === undefined || task.owner === owner);
  }

  /** Runs all tasks due within `durationMs`, then stands at that moment. */
  async advance(durationMs: number): Promise<void> {
    const endMs = this.#nowMs + durationMs;
    await this.#run(() => (this.#tasks.next?.dueMs ?? Number.POSITIVE_INFINITY) > endMs);
    this.#nowMs = endMs;
  }

  /**
   * Runs tasks until `done()` holds.
   * @throws when `withinMs` of virtual time pass, or no task is left, before that.
   */
  async runUntil(done: () => boolean, withinMs = 60_000): Promise<void> {
    const endMs = this.#nowMs + withinMs;
    await this.#run(() => {
      if (done()) return true;
      const next = this.#tasks.next;
      if (next === undefined) throw new Error("simulation stands still: no task is left");
      if (next.dueMs > endMs) throw new Error(`not done within ${withinMs} ms of virtual time`);
      return false;
    });
  }

  /** `promise`'s value, running tasks as needed. */
  async complete<T>(promise: Promise<T>, withinMs = 60_000): Promise<T> {
    let settled = false;
    const watched = promise.finally(() => {
      settled = true;
    });
    watched.catch(() => undefined);
    await this.runUntil(() => settled, withinMs);
    return watched;
  }

  /** Runs tasks until `isOver`, which is asked before each and when there is none. */
  #run(isOver: () => boolean): Promise<void> {
    this.#stepsAtOnce = 0;
    return new Promise((resolve, reject) => {
      const step = (): void => {
        try {
          if (isOver()) return resolve();
          this.#step();
        } catch (error) {
          return reject(error);
        }
        this.#planStep(step);
      };
      this.#planStep(step);
    });
  }

  #planStep(step: () => void): void {
    if (this.#steps.push(step) <= this.#immediateCount) return;
    const count = this.#random === undefined ? 1 : seededStepsPerTurn;
    for (let n = 0; n < count; n++) setImmediate(this.#takeStep);
    this.#immediateCount += count;
  }

  readonly #takeStep = (): void => {
    this.#immediateCount--;
    this.#steps.shift()?.();
  };

  #step(): void {
    const task = this.#tasks.next as SimTask;
    this.#tasks.remove(task);
    if (task.dueMs > this.#nowMs) {
      this.#nowMs = task.dueMs;
      this.#stepsAtOnce = 0;
    } else if (++this.#stepsAtOnce > stepsAtOnceMax) {
      throw new Error(`time stands still at ${this.#nowMs} ms, under such tasks: ${task.run}`);
    }
    task.run();
  }
}

/** After `kill` nothing it had planned runs, and nothing more can be planned. */
export class SimProcessClock implements Clock {
  readonly #clock: SimClock;
  #isDead = false;

  constructor(clock: SimClock) {
    this.#clock = clock;
  }

  wallUs(): number {
    return this.#clock.wallUs();
  }

  elapsedMs(): number {
    return this.#clock.elapsedMs();
  }

  schedule(delayMs: number, task: () => void): Cancel {
    return this.#isDead ? () => undefined : this.#clock.schedule(delayMs, task, this);
  }

  soon(task: () => void): void {
    if (!this.#isDead) this.#clock.soon(task, this);
  }

  kill(): void {
    this.#isDead = true;
    this.#clock.clear(this);
  }
}

/** Lets all promise callbacks that are ready run to their end. */
export function settle(): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(resolve);
  });
}
