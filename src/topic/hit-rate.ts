// Whether a cache of topics is worth asking.
//
// A miss in a large table waits for memory, and to keep the topic costs several times what it costs to
// work it out again. So a cache that misses often is passed by. One topic of several still goes to it:
// these fill it, those that come often first, and show when it has begun to pay.

/** A table of fewer topics lies in the processor's cache, and is quickly filled. */
const smallCountMax = 1024;
/** What is kept in vain then costs less than the work on those that pass by. */
const sampleEach = 16;
/** A cache pays from three hits of four. */
const missWeight = 3;
/** How long a change of luck has to last. */
const scoreMax = 64;

export class HitRate {
  #score = scoreMax;
  #passed = 0;

  /** Whether the next topic goes to a cache that holds `heldCount`, to be found or remembered. */
  asks(heldCount: number): boolean {
    if (this.#score > 0 || heldCount < smallCountMax) return true;
    this.#passed = (this.#passed + 1) % sampleEach;
    return this.#passed === 0;
  }

  hit(): void {
    if (this.#score < scoreMax) this.#score++;
  }

  missed(): void {
    if (this.#score > -scoreMax) this.#score -= missWeight;
  }
}
