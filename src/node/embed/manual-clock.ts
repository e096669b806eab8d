// A clock that a test turns by hand, for a broker that talks to real clients: time stands still until
// `advance`, but what is due now (`soon`) runs with the event loop, and a `pause` ends in real time, so
// that work without waits goes on by itself. `free` and `follow` let time run, for a close that must
// not wait for the test.

import { setTimeout } from "node:timers/promises";
import { type Cancel, type Clock, SimClock, systemClock } from "../../base/index.ts";

/** Turns of the event loop that work may take after a step before the next one: IO of real sockets. */
const turnsPerStep = 3;
/** A step of free time. */
const freeStepMs = 50;

export class ManualClock implements Clock {
  readonly #sim: SimClock;
  #turned: Promise<unknown> = Promise.resolve();

  /** `wallUs`: where the wall clock begins; default 2026-01-01T00:00:00Z. */
  constructor(options: { readonly wallUs?: number } = {}) {
    this.#sim = new SimClock(options);
  }

  wallUs(): number {
    return this.#sim.wallUs();
  }

  elapsedMs(): number {
    return this.#sim.elapsedMs();
  }

  schedule(delayMs: number, task: () => void): Cancel {
    return this.#sim.schedule(delayMs, task);
  }

  pause(delayMs: number, task: () => void): void {
    const cancels = [this.#sim, systemClock].map((clock) =>
      clock.schedule(delayMs, () => {
        for (const cancel of cancels) cancel();
        task();
      }),
    );
  }

  soon(task: () => void): void {
    setImmediate(task);
  }

  /**
   * Moves time on; timers that fall due run in their order, each at its moment, and the turns of the
   * event loop between them are run too. Calls go one after the other, or time could step back.
   */
  advance(durationMs: number): Promise<void> {
    const turned = this.#turned.then(() => this.#advance(durationMs));
    this.#turned = turned.catch(() => undefined); // told to its caller
    return turned;
  }

  async #advance(durationMs: number): Promise<void> {
    await turns();
    await this.#sim.advance(durationMs);
    await turns();
  }

  /** Lets time run by itself until `done` has settled. */
  free<T>(done: Promise<T>): Promise<T> {
    return repeatUntil(done, () => this.advance(freeStepMs));
  }

  /** As `free`, but no faster than real time: waits for a real disk would be over before it answers. */
  follow<T>(done: Promise<T>): Promise<T> {
    let lastMs = systemClock.elapsedMs();
    return repeatUntil(done, async () => {
      await setTimeout(1);
      const stepMs = systemClock.elapsedMs() - lastMs;
      lastMs += stepMs;
      await this.advance(stepMs);
    });
  }
}

async function repeatUntil<T>(done: Promise<T>, step: () => Promise<void>): Promise<T> {
  let isSettled = false;
  const end = (): void => {
    isSettled = true;
  };
  done.then(end, end);
  while (!isSettled) await step();
  return done;
}

async function turns(): Promise<void> {
  for (let left = turnsPerStep; left > 0; left--) await new Promise(setImmediate);
}
