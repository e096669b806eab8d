// Reads of retained messages that are under way in one state shard, bounded by the bytes that they
// may bring (docs/decisions/161-retained-reads.md).
//
// Keeps: reads begin in the order they came, one whatever its size. One that nobody waits for any
// more is forgotten at once, unless it has begun.

/** Sixteen full trips to the store: more than its threads make at a time. */
export const lineBytesMax = 16 * 1024 * 1024;

export type Asker = {
  /** Is given what ends its wait. Its promise then never settles. */
  release: (() => void) | undefined;
  /** Its last page was cut. */
  readonly isSearching?: boolean;
};

type Waiter<T> = { resolve(result: T): void; reject(error: unknown): void };

export type Read<T> = {
  /** What it may bring. */
  readonly sizeBytes: number;
  readonly waiters: Set<Waiter<T>>;
  run(): Promise<T>;
  /** It has ended or is forgotten: nobody may join it any more. */
  over?(): void;
};

export class ReadLine<T> {
  readonly #counters: { retainedReadsHeld: number };
  readonly #waiting = new Set<Read<T>>();
  #freeBytes = lineBytesMax;

  constructor(counters: { retainedReadsHeld: number }) {
    this.#counters = counters;
  }

  add(read: Read<T>, asker?: Asker): Promise<T> {
    if (this.#freeBytes > 0) this.#begin(read);
    else {
      this.#counters.retainedReadsHeld++;
      this.#waiting.add(read);
    }
    return this.join(read, asker);
  }

  /** REQUIRES: it was added here, and is not over. */
  join(read: Read<T>, asker?: Asker): Promise<T> {
    return new Promise((resolve, reject) => {
      const waiter = { resolve, reject };
      read.waiters.add(waiter);
      if (asker === undefined) return;
      const release = (): void => {
        read.waiters.delete(waiter);
        if (read.waiters.size === 0 && this.#waiting.delete(read)) read.over?.();
      };
      asker.release = release;
    });
  }

  #begin(read: Read<T>): void {
    this.#freeBytes -= read.sizeBytes;
    read.run().then(
      (result) => this.#end(read, ({ resolve }) => resolve(result)),
      (error: unknown) => this.#end(read, ({ reject }) => reject(error)),
    );
  }

  #end(read: Read<T>, tell: (waiter: Waiter<T>) => void): void {
    read.over?.();
    for (const waiter of read.waiters) tell(waiter);
    this.#freeBytes += read.sizeBytes;
    for (const next of this.#waiting) {
      if (this.#freeBytes <= 0) return;
      this.#waiting.delete(next);
      this.#begin(next);
    }
  }
}
