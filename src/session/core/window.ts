// How much may be under way to one client: messages and bytes. The first message is admitted whatever
// its size. So is the last, once the client acks: else small ones would take each byte that is freed,
// and a large one wait for ever (docs/decisions/166-turns-of-groups.md).

export class Window {
  readonly #countMax: number;
  readonly #bytesMax: number;
  #count = 0;
  #bytes = 0;
  /** A message has left since it was last empty. */
  #isMoving = false;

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
    const neededBytes = this.#isMoving ? 1 : sizeBytes;
    return this.#count < this.#countMax && this.#bytes + neededBytes <= this.#bytesMax;
  }

  /** How many messages of a run are admitted, from its first on. */
  admitsOf(run: { readonly count: number; frameStart(index: number): number }): number {
    const endMax = run.frameStart(0) + this.#bytesMax - this.#bytes;
    // One is admitted whatever its size.
    const countMin = this.#count === 0 ? 1 : 0;
    const countMax = Math.min(run.count, this.free);
    let count = countMax;
    while (count > countMin && run.frameStart(count) > endMax) count--;
    const hasLast = this.#isMoving && count < countMax && run.frameStart(count) < endMax;
    return hasLast ? count + 1 : count;
  }

  /** May exceed the limits: releases owed from an earlier connection hold slots too. */
  take(sizeBytes: number, count = 1): void {
    this.#count += count;
    this.#bytes += sizeBytes;
  }

  /** It was not sent after all, which says nothing of the client. */
  takeBack(sizeBytes: number): void {
    const wasMoving = this.#isMoving;
    this.release(sizeBytes);
    this.#isMoving &&= wasMoving;
  }

  release(sizeBytes: number, count = 1): void {
    this.#count -= count;
    this.#bytes -= sizeBytes;
    if (count > 0) this.#isMoving = this.#count > 0;
  }
}
