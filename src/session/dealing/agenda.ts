// Which shared groups a node of a cluster has to look at, and the changes of them that are under
// way (decision 197). A group that nothing has stirred costs nothing here.
//
// Keeps
// - A group that is stirred is looked at in the next pass, and in each further one until it rests.
// - A group has one change at a time. Behind it, or when there is room for one that found none, the
//   group is looked at again: that look finds what is left to do.

import { type Cancel, type Clock, Queue } from "../../base/index.ts";

export type AgendaParts = {
  readonly clock: Clock;
  /** Before each pass; it may stir groups. */
  readonly prepare: () => void;
  /** True: the group rests until it is stirred. */
  readonly lookAt: (name: string) => boolean;
};

/** Between two passes. */
export const lookMs = 250;
/** Of one turn: a look may begin a round with each node, and a peer that comes stirs all groups. */
const turnLooksMax = 256;
/** Groups that are being claimed or ended at a time; the others wait. */
const changesMax = 64;

export class Agenda {
  readonly #parts: AgendaParts;
  readonly #changing = new Set<string>();
  #stirred = new Set<string>();
  /** Found no room for their change; in `#line` in the order of coming. */
  readonly #waiting = new Set<string>();
  readonly #line = new Queue<string>();
  #cancelPass: Cancel | undefined;
  #isClosed = false;

  constructor(parts: AgendaParts) {
    this.#parts = parts;
  }

  stir(name: string): void {
    this.#stirred.add(name);
  }

  start(): void {
    this.#pass();
  }

  close(): void {
    this.#isClosed = true;
    this.#cancelPass?.();
  }

  /** `work` never rejects. True: it went well, and the next need not wait for a pass. */
  change(name: string, work: () => Promise<boolean>): void {
    if (this.#changing.has(name)) return;
    if (this.#changing.size >= changesMax) {
      if (!this.#waiting.has(name)) this.#line.push(name);
      this.#waiting.add(name);
      return;
    }
    this.#changing.add(name);
    void work().then((isDone) => {
      this.#changing.delete(name);
      this.stir(name);
      if (isDone) this.#fill();
    });
  }

  #fill(): void {
    while (!this.#isClosed && this.#changing.size < changesMax) {
      const name = this.#line.shift();
      if (name === undefined) return;
      this.#waiting.delete(name);
      this.#lookAt(name);
    }
  }

  #pass(): void {
    this.#parts.prepare();
    this.#fill();
    const names = [...this.#stirred];
    this.#stirred = new Set();
    this.#turn(names, 0);
  }

  #turn(names: readonly string[], from: number): void {
    if (this.#isClosed) return;
    const { clock } = this.#parts;
    const end = from + turnLooksMax;
    if (end < names.length) clock.soon(() => this.#turn(names, end));
    else this.#cancelPass = clock.schedule(lookMs, () => this.#pass());
    for (const name of names.slice(from, end)) this.#lookAt(name);
  }

  #lookAt(name: string): void {
    if (!this.#parts.lookAt(name)) this.stir(name);
  }
}
