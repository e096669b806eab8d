// First in, first out, of two stacks: for what may grow beyond some ten thousand items. From there on
// `Array.shift` moves all the others, which takes a thousand times as long at 100,000.

export class Queue<T> {
  /** The first one last. */
  #front: T[] = [];
  #back: T[] = [];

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
    this.#front.push(item);
  }

  shift(): T | undefined {
    if (this.#front.length === 0) {
      const empty = this.#front;
      this.#front = this.#back.reverse();
      this.#back = empty;
    }
    return this.#front.pop();
  }
}
