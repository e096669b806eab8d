// Order among calls: one task at a time for each key, and tasks that prepare side by side and begin
// in call order. Different keys do not wait for each other.

import { SlimMap } from "../base/index.ts";

export class KeyedLock {
  readonly #tails = new SlimMap<string, Promise<unknown>>();

  /** Keys with a task under way. */
  get size(): number {
    return this.#tails.size;
  }

  /** The last task of the key, if one is under way. */
  lastOf(key: string): Promise<unknown> | undefined {
    return this.#tails.get(key);
  }

  run<T>(key: string, task: () => Promise<T>): Promise<T> {
    const before = this.#tails.get(key);
    const turn = before === undefined ? task() : before.then(task, task);
    this.#tails.set(key, turn);
    const leave = (): void => {
      if (this.#tails.get(key) === turn) this.#tails.delete(key);
    };
    turn.then(leave, leave);
    return turn;
  }
}

/** Tasks that go side by side, for whoever has to come behind those of one key. */
export class TasksUnderWay {
  readonly #tasks = new SlimMap<string, Set<Promise<unknown>>>();

  add(key: string, task: Promise<unknown>): void {
    const tasks = this.#tasks.get(key) ?? new Set();
    this.#tasks.set(key, tasks.add(task));
    const leave = (): void => {
      tasks.delete(task);
      if (tasks.size === 0) this.#tasks.delete(key);
    };
    task.then(leave, leave);
  }

  has(key: string): boolean {
    return this.#tasks.get(key) !== undefined;
  }

  /** Resolves when those that the key has now have ended. */
  ended(key: string): Promise<unknown> {
    return Promise.allSettled(this.#tasks.get(key) ?? []);
  }
}

export type Turn = {
  /** Resolves when all earlier calls of the key have begun; undefined: they have. */
  readonly before: Promise<void> | undefined;
  /** This one has begun, or will not. Once or more often. */
  begun(): void;
};

export class Turns {
  readonly #tails = new SlimMap<string, Promise<void>>();

  take(key: string): Turn {
    const before = this.#tails.get(key);
    let resolve: (before: Promise<void> | undefined) => void = () => undefined;
    const tail = new Promise<void>((done) => {
      resolve = done as typeof resolve;
    });
    this.#tails.set(key, tail);
    const leave = (): void => {
      if (this.#tails.get(key) === tail) this.#tails.delete(key);
    };
    // One that gives up early does not let the next ones pass those before it.
    const begun = (): void => {
      resolve(before);
      if (before === undefined) leave();
      else tail.then(leave);
    };
    return { before, begun };
  }
}
