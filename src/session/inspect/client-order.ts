// Rows of sessions in the order of their client ids, kept while they come and go: what changed since
// the last look is sorted and merged in, so that a look at very many sessions does not sort all of them
// again because one has come.

import { NumberColumn } from "../../base/index.ts";

export interface NamedRows {
  /** All rows are below it. */
  readonly rowsEnd: number;
  /** "" where it is no session's. */
  clientOf(row: number): string;
}

export class ClientOrder {
  readonly #rows: NamedRows;
  /** Never changed: whoever reads it goes on with what was there. */
  #sorted = new Int32Array(0);
  #sortings = 0;
  /** By row: how many sortings there had been when it last got or lost its session. */
  readonly #changedAt = new NumberColumn();
  #hasChanged = false;

  constructor(rows: NamedRows) {
    this.#rows = rows;
  }

  /** It has got a session, or lost it. */
  changed(row: number): void {
    this.#changedAt.set(row, this.#sortings);
    this.#hasChanged = true;
  }

  /** From the first that `isBehind` is true of; without those that come or go meanwhile. */
  *from(isBehind: (clientId: string) => boolean): Iterable<number> {
    if (this.#hasChanged) this.#sort();
    const sortings = this.#sortings;
    for (const row of this.#sorted.subarray(this.#firstIn(this.#sorted, isBehind))) {
      if (this.#changedAt.get(row) < sortings) yield row;
    }
  }

  /** Compares each of the few that came with some of the many, and the many not with each other. */
  #sort(): void {
    const isKept = (row: number): boolean => this.#changedAt.get(row) < this.#sortings;
    const came: Array<{ row: number; clientId: string }> = [];
    for (let row = 0; row < this.#rows.rowsEnd; row++) {
      const clientId = isKept(row) ? "" : this.#rows.clientOf(row);
      if (clientId !== "") came.push({ row, clientId });
    }
    came.sort((a, b) => (a.clientId < b.clientId ? -1 : 1));
    const kept = this.#sorted.filter(isKept);
    this.#sorted = new Int32Array(kept.length + came.length);
    let [at, to] = [0, 0];
    for (const { row, clientId } of came) {
      const end = this.#firstIn(kept, (other) => other > clientId, at);
      while (at < end) this.#sorted[to++] = kept[at++] as number;
      this.#sorted[to++] = row;
    }
    this.#sorted.set(kept.subarray(at), to);
    this.#sortings++;
    this.#hasChanged = false;
  }

  /** In steps that double, then halve: where very many came, the place of the next one is near. */
  #firstIn(list: Int32Array, isBehind: (clientId: string) => boolean, fromIndex = 0): number {
    let low = fromIndex;
    let high = list.length;
    while (low < high) {
      const middle = Math.min((low + high) >>> 1, 2 * low - fromIndex);
      if (isBehind(this.#rows.clientOf(list[middle] as number))) high = middle;
      else low = middle + 1;
    }
    return low;
  }
}
