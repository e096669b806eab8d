// A promise with a limit on the wait. Whoever waits is told once; what comes later is told apart,
// since it may have to be undone.

import type { Cancel, Clock } from "../base/index.ts";

export type Waiter<T> = {
  value(value: T): void;
  error(error: unknown): void;
  /** The time is over. */
  late(): void;
  /** The value came after `late`. */
  valueAfter?(value: T): void;
  /** The promise has failed after `late`. */
  errorAfter?(): void;
};

export function waitFor<T>(
  clock: Clock,
  waitMs: number,
  promise: Promise<T>,
  waiter: Waiter<T>,
): void {
  const wait = new Wait(clock, waitMs, waiter);
  promise.then(wait.resolved.bind(wait), wait.rejected.bind(wait));
}

/** Its ends are methods, which keep their compiled code (docs/decisions/053-shapes.md). */
class Wait<T> {
  readonly #waiter: Waiter<T>;
  readonly #cancel: Cancel;
  #isLate = false;

  constructor(clock: Clock, waitMs: number, waiter: Waiter<T>) {
    this.#waiter = waiter;
    this.#cancel = clock.schedule(waitMs, () => {
      this.#isLate = true;
      waiter.late();
    });
  }

  resolved(value: T): void {
    this.#cancel();
    if (this.#isLate) this.#waiter.valueAfter?.(value);
    else this.#waiter.value(value);
  }

  rejected(error: unknown): void {
    this.#cancel();
    if (this.#isLate) this.#waiter.errorAfter?.();
    else this.#waiter.error(error);
  }
}
