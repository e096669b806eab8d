// Rows of sessions in the order of their client ids, kept while they come and go: what changed since
// the last look is sorted and merged in, so that a look at very many sessions does not sort all of them
// again because one has come. Where very many have, as behind a start, all are sorted in slices.

import { NumberColumn, type Slices } from "../../base/index.ts";

export interface NamedRows {
  /** All rows are below it. */
  readonly rowsEnd: number;
  /** "" where it is no session's. */
  clientOf(row: number): string;
}

type Named = { readonly row: number; readonly clientId: string };

/** To merge so many into a million rows takes a tenth of the time of sorting those. */
export const changesAtOnceMax = 4096;
/** Sorted, or merged, between two questions whether the turn is over. */
const pieceRows = 1024;

export class ClientOrder {
  readonly #rows: NamedRows;
  /** Never changed: whoever reads it goes on with what was there. */
  #sorted = new Int32Array(0);
  /** Those that have begun. */
  #sortings = 0;
  /** Which of them `#sorted` is of. */
  #sortedAt = 0;
  /** By row: how many sortings had begun when it last got or lost its session. */
  readonly #changedAt = new NumberColumn();
  #changeCount = 0;
  /** How many of the changes `#sorted` knows. */
  #sortedChangeCount = 0;
  #preparing: Promise<void> | undefined;

  constructor(rows: NamedRows) {
    this.#rows = rows;
  }

  /** It has got a session, or lost it. */
  changed(row: number): void {
    this.#changedAt.set(row, this.#sortings);
    this.#changeCount++;
  }

  /** Behind it `from` has little left to do at once. */
  async prepare(slices: Slices): Promise<void> {
    if (this.#changeCount - this.#sortedChangeCount <= changesAtOnceMax) return;
    this.#preparing ??= this.#sortAll(slices).finally(() => {
      this.#preparing = undefined;
    });
    await this.#preparing;
  }

  /** From the first that `isBehind` is true of; without those that come or go meanwhile. */
  *from(isBehind: (clientId: string) => boolean): Iterable<number> {
    if (this.#changeCount > this.#sortedChangeCount) this.#sort();
    const sortedAt = this.#sortedAt;
    for (const row of this.#sorted.subarray(this.#firstIn(this.#sorted, isBehind))) {
      if (this.#changedAt.get(row) < sortedAt) yield row;
    }
  }

  /** A row that changes meanwhile may stand anywhere: it counts as changed since. */
  async #sortAll(slices: Slices): Promise<void> {
    const [sorting, changeCount] = [++this.#sortings, this.#changeCount];
    const named = await this.#sortBetween(0, this.#rows.rowsEnd, slices);
    if (sorting < this.#sortedAt) return;
    const sorted = new Int32Array(named.length);
    for (let at = 0; at < named.length; at++) sorted[at] = (named[at] as Named).row;
    this.#sorted = sorted;
    this.#sortedAt = sorting;
    this.#sortedChangeCount = changeCount;
  }

  async #sortBetween(fromRow: number, endRow: number, slices: Slices): Promise<Named[]> {
    if (endRow - fromRow <= pieceRows) {
      await slices.looked(pieceRows);
      return this.#sortNamed(fromRow, endRow, () => false);
    }
    const middle = (fromRow + endRow) >>> 1;
    const low = await this.#sortBetween(fromRow, middle, slices);
    return merge(low, await this.#sortBetween(middle, endRow, slices), slices);
  }

  #sortNamed(fromRow: number, endRow: number, isLeftOut: (row: number) => boolean): Named[] {
    const named: Named[] = [];
    for (let row = fromRow; row < endRow; row++) {
      const clientId = isLeftOut(row) ? "" : this.#rows.clientOf(row);
      if (clientId !== "") named.push({ row, clientId });
    }
    return named.sort((a, b) => (a.clientId < b.clientId ? -1 : 1));
  }

  /** Compares each of the few that came with some of the many, and the many not with each other. */
  #sort(): void {
    const isKept = (row: number): boolean => this.#changedAt.get(row) < this.#sortedAt;
    const came = this.#sortNamed(0, this.#rows.rowsEnd, isKept);
    const kept = this.#sorted.filter(isKept);
    this.#sorted = new Int32Array(kept.length + came.length);
    let [at, to] = [0, 0];
    for (const { row, clientId } of came) {
      const end = this.#firstIn(kept, (other) => other > clientId, at);
      while (at < end) this.#sorted[to++] = kept[at++] as number;
      this.#sorted[to++] = row;
    }
    this.#sorted.set(kept.subarray(at), to);
    this.#sortedAt = ++this.#sortings;
    this.#sortedChangeCount = this.#changeCount;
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

async function merge(low: Named[], high: Named[], slices: Slices): Promise<Named[]> {
  const all = new Array<Named>(low.length + high.length);
  for (let [to, lowAt] = [0, 0]; to < all.length; to++) {
    const [one, other] = [low[lowAt], high[to - lowAt]];
    const isLow = other === undefined || (one !== undefined && one.clientId < other.clientId);
    all[to] = (isLow ? one : other) as Named;
    if (isLow) lowAt++;
    if (to % pieceRows === 0) await slices.looked(pieceRows);
  }
  return all;
}
