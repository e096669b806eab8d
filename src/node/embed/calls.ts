// Calls of the program that are under way. What serves them may be gone before it answers: then they
// are answered in its place, so that no call is waited for in vain.
//
// Their number is bounded by who tracks them, by `size`.

export class Calls {
  readonly #rejects = new Set<(error: Error) => void>();
  #abandoned: Error | undefined;

  get size(): number {
    return this.#rejects.size;
  }

  /** As `call`, unless `abandon` comes first. */
  track<T>(call: Promise<T>): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      // The call itself may have ended the node, before it is tracked.
      if (this.#abandoned === undefined) this.#rejects.add(reject);
      else reject(this.#abandoned);
      call.then(resolve, reject).finally(() => this.#rejects.delete(reject));
    });
  }

  /** @throws what they were abandoned with. */
  check(): void {
    if (this.#abandoned !== undefined) throw this.#abandoned;
  }

  /** All that are under way reject with it, and so do later ones. */
  abandon(error: Error): void {
    this.#abandoned ??= error;
    for (const reject of this.#rejects) reject(error);
    this.#rejects.clear();
  }
}

/** As an async function that returns `call()`, without the promises that it would add to each. */
export function rejecting<T>(call: () => Promise<T>): Promise<T> {
  try {
    return call();
  } catch (error) {
    return Promise.reject(error);
  }
}
