// How much may be under way to one client: messages and bytes. One message is admitted whatever
// its size, so that a message larger than the byte window is not stuck for ever.

export class Window {
  readonly #countMax: number;
  readonly #bytesMax: number;
  #count = 0;
  #bytes = 0;

  constructor(countMax: number, bytesMax: number) {
    this.#countMax = countMax;
    this.#bytesMax = bytesMax;
  }

  get free(): number {
    return Math.max(0, this.#countMax - this.#count);
  }

  get count(): number {
    return this.#count;
  }

  admits(sizeBytes: number): boolean {
    if (this.#count === 0) return true;
    return this.#count < this.#countMax && this.#bytes + sizeBytes <= this.#bytesMax;
  }

  /** How many messages of a run are admitted, from its first on. */
  admitsOf(run: { readonly count: number; frameStart(index: number): number }): number {
    const endMax = run.frameStart(0) + this.#bytesMax - this.#bytes;
    // One is admitted whatever its size.
    const countMin = this.#count === 0 ? 1 : 0;
    let count = Math.min(run.count, this.free);
    while (count > countMin && run.frameStart(count) > endMax) count--;
    return count;
  }

  /** May exceed the limits: releases owed from an earlier connection hold slots too. */
  take(sizeBytes: number, count = 1): void {
    this.#count += count;
    this.#bytes += sizeBytes;
  }

  release(sizeBytes: number, count = 1): void {
    this.#count -= count;
    this.#bytes -= sizeBytes;
  }
}
