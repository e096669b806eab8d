// A few numbers for each of very many rows, most of which have one: that takes no object.
// REQUIRES: they are positive and fit 31 bits.

import { NumberColumn } from "./number-column.ts";

/** In place of the only one. */
const several = -1;
/** Up to here a list grows by copying, and has no room to spare. */
const exactMax = 32;
const none: readonly number[] = [];

export class ListColumn {
  readonly #only = new NumberColumn();
  readonly #lists = new Map<number, number[]>();

  /** In no order; not to be kept. */
  get(row: number): readonly number[] {
    const only = this.#only.get(row);
    if (only === several) return this.#lists.get(row) as number[];
    return only === 0 ? none : [only];
  }

  /** REQUIRES: the row does not have it. */
  add(row: number, value: number): void {
    if (this.#only.get(row) === 0) return this.#only.set(row, value);
    const list = this.#lists.get(row);
    if (list !== undefined && list.length >= exactMax) list.push(value);
    else this.#set(row, this.get(row).concat(value));
  }

  delete(row: number, value: number): void {
    const list = this.#lists.get(row) ?? [...this.get(row)];
    const at = list.indexOf(value);
    if (at === -1) return;
    list[at] = list.at(-1) as number;
    list.pop();
    this.#set(row, list);
  }

  #set(row: number, list: number[]): void {
    this.#only.set(row, list.length > 1 ? several : (list[0] ?? 0));
    if (list.length > 1) this.#lists.set(row, list);
    else this.#lists.delete(row);
  }
}
