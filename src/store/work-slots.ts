// Bounds the background work of a group: re-packing, verifying, removing. Those beyond the slots
// wait, in order; the queue is bounded by what asks, which are single tasks of an operator.

export class WorkSlots {
  readonly #slotsMax: number;
  readonly #waiting: Array<() => void> = [];
  #used = 0;

  constructor(slotsMax: number) {
    this.#slotsMax = slotsMax;
  }

  get slotsMax(): number {
    return this.#slotsMax;
  }

  get used(): number {
    return this.#used;
  }

  async run<T>(work: () => Promise<T>): Promise<T> {
    if (this.#used < this.#slotsMax) this.#used++;
    else await new Promise<void>((resolve) => this.#waiting.push(resolve));
    try {
      return await work();
    } finally {
      // From hand to hand: a slot that is free for a moment would be taken twice.
      const next = this.#waiting.shift();
      if (next === undefined) this.#used--;
      else next();
    }
  }
}
