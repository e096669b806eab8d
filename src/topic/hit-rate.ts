// Whether a cache of topics is worth asking.
//
// A miss in a large table waits for memory, and to keep the topic costs several times what it costs to
// work it out again. So a cache that misses often is passed by. One topic of several still goes to it:
// these fill it, those that come often first, and show when it has begun to pay.

/** What is kept in vain then costs less than the work on those that pass by. */
const sampleEach = 16;
/** A cache pays from three hits of four. */
const missWeight = 3;
/** A cache that has paid learns 8,000 new topics in a row before it is passed by. */
const scoreMax = 8192 * missWeight;
/** One that has not is asked again after so many hits. */
const scoreMin = -64;

export class HitRate {
  #score = scoreMax;
  #passed = 0;

  /** All topics go to the cache. */
  get pays(): boolean {
    return this.#score > 0;
  }

  /** Whether the next topic goes to the cache, to be found or remembered. */
  asks(): boolean {
    if (this.pays) return true;
    this.#passed = (this.#passed + 1) % sampleEach;
    return this.#passed === 0;
  }

  /** `worth`: it has saved so many times the usual work. */
  hit(worth = 1): void {
    this.#score = Math.min(scoreMax, this.#score + worth);
  }

  missed(): void {
    if (this.#score > scoreMin) this.#score -= missWeight;
  }
}
