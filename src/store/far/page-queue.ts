// Readers that wait for a page of a shard that is elsewhere, in the order in which they came.
//
// Keeps: a reader has one open cursor a shard, and closed ones go at each sweep, so the readers bound
// it however long the shard is not reached. Whoever leaves it is woken, with a page or without.

import type { PageCursor } from "./page-cursor.ts";

export type PageWant = {
  readonly cursor: Pick<PageCursor, "isClosed">;
  /** Never rejects. */
  readonly fill: () => Promise<void>;
  readonly wake: () => void;
};

/** Pages on their way to this node; further readers wait their turn. */
const pagesMax = 8;

export class PageQueue {
  readonly #waiting = new Set<PageWant>();
  #underWay = 0;

  add(want: PageWant): void {
    this.#waiting.add(want);
    this.#next();
  }

  dropClosed(): void {
    for (const want of [...this.#waiting]) {
      if (want.cursor.isClosed && this.#waiting.delete(want)) want.wake();
    }
  }

  #next(): void {
    const [want] = this.#waiting;
    if (want === undefined || this.#underWay >= pagesMax) return;
    this.#waiting.delete(want);
    this.#underWay++;
    void want.fill().then(() => {
      this.#underWay--;
      this.#next();
      want.wake();
    });
  }
}
