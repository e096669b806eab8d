// First in, first out, of two stacks: for what may grow beyond some ten thousand items. From there on
// `Array.shift` moves all the others, which takes a thousand times as long at 100,000.

/** `Array.pop` gives no room back: a stack that has held more is let go when it is empty. */
const keptItemsMax = 256;

export class Queue<T> {
  /** The first one last. */
  #front: T[] = [];
  #back: T[] = [];
  #isFrontLarge = false;

  get size(): number {
    return this.#front.length + this.#back.length;
  }

  get first(): T | undefined {
    const front = this.#front;
    return front.length > 0 ? front[front.length - 1] : this.#back[0];
  }

  push(item: T): void {
    this.#back.push(item);
  }

  unshift(item: T): void {
    if (this.#front.push(item) > keptItemsMax) this.#isFrontLarge = true;
  }

  shift(): T | undefined {
    if (this.#front.length === 0) {
      const empty = this.#front;
      this.#front = this.#back.reverse();
      this.#back = empty;
      this.#isFrontLarge = this.#front.length > keptItemsMax;
    }
    const item = this.#front.pop();
    if (this.#isFrontLarge && this.#front.length === 0) this.#front = [];
    return item;
  }
}
