// What a simulated clock has planned: a binary heap by due time, then by order. A task knows its
// place in it, so that it is taken out without a search.

export type SimTask = {
  readonly dueMs: number;
  /** No two are equal. */
  readonly order: number;
  readonly run: () => void;
  /** The process that planned it. */
  readonly owner: object | undefined;
  /** Where it is, or was last. */
  index: number;
};

export class SimTasks {
  readonly #heap: SimTask[] = [];

  get count(): number {
    return this.#heap.length;
  }

  get next(): SimTask | undefined {
    return this.#heap[0];
  }

  add(task: SimTask): void {
    this.#put(task, this.#rise(task, this.#heap.length));
  }

  /** Nothing happens when it is gone already. */
  remove(task: SimTask): void {
    const { index } = task;
    if (this.#heap[index] !== task) return;
    const last = this.#heap.pop() as SimTask;
    if (last !== task) this.#put(last, this.#rise(last, this.#sink(last, index)));
  }

  removeAll(isMeant: (task: SimTask) => boolean): void {
    for (const task of this.#heap.filter(isMeant)) this.remove(task);
  }

  /** Moves a free place up to where the task belongs. */
  #rise(task: SimTask, from: number): number {
    let index = from;
    while (index > 0) {
      const above = (index - 1) >> 1;
      const other = this.#heap[above] as SimTask;
      if (isBefore(other, task)) break;
      this.#put(other, index);
      index = above;
    }
    return index;
  }

  /** The same downwards. */
  #sink(task: SimTask, from: number): number {
    const heap = this.#heap;
    let index = from;
    for (let below = 2 * index + 1; below < heap.length; below = 2 * index + 1) {
      const hasTwo = below + 1 < heap.length;
      if (hasTwo && isBefore(heap[below + 1] as SimTask, heap[below] as SimTask)) below++;
      const other = heap[below] as SimTask;
      if (isBefore(task, other)) break;
      this.#put(other, index);
      index = below;
    }
    return index;
  }

  #put(task: SimTask, index: number): void {
    this.#heap[index] = task;
    task.index = index;
  }
}

function isBefore(one: SimTask, other: SimTask): boolean {
  return one.dueMs < other.dueMs || (one.dueMs === other.dueMs && one.order < other.order);
}
