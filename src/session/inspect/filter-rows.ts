// The filters of a session, each with its row in the store. A Map of two lists: a walk over the filters
// of very many sessions reads the rows alone, and a Map of few takes twice the memory.
// Many sessions have one filter: it stands there without lists, which would be most of what it costs.

import type { FilterRow } from "../../store/index.ts";

/** Up to here a list grows by copying, and has no room to spare: most sessions have few filters. */
const exactMax = 8;
/** From here on a filter is not looked for by walking along the list. */
const walkedMax = 32;

export class FilterRows {
  /** The only one; undefined where there is none, or there are lists. */
  #filter: string | undefined;
  #row: FilterRow = 0;
  #lists: FilterLists | undefined;

  get size(): number {
    return this.#lists?.size ?? (this.#filter === undefined ? 0 : 1);
  }

  /** In no order; to be read only, and not kept. */
  get rows(): readonly FilterRow[] {
    return this.#lists?.rows ?? (this.#filter === undefined ? none : [this.#row]);
  }

  keys(): Iterable<string> {
    return this.#lists?.keys() ?? (this.#filter === undefined ? none : [this.#filter]);
  }

  has(filter: string): boolean {
    return this.get(filter) !== undefined;
  }

  get(filter: string): FilterRow | undefined {
    return filter === this.#filter ? this.#row : this.#lists?.get(filter);
  }

  set(filter: string, row: FilterRow): void {
    if (this.#filter !== undefined && this.#filter !== filter) {
      this.#lists = new FilterLists();
      this.#lists.set(this.#filter, this.#row);
      this.#filter = undefined;
    }
    if (this.#lists === undefined) {
      this.#filter = filter;
      this.#row = row;
    } else {
      this.#lists.set(filter, row);
    }
  }

  delete(filter: string): void {
    if (filter === this.#filter) this.#filter = undefined;
    else this.#lists?.delete(filter);
  }
}

class FilterLists {
  #filters: string[] = none;
  #rows: FilterRow[] = none;
  /** Where each filter stands, once there are many. */
  #places: Map<string, number> | undefined;

  get size(): number {
    return this.#filters.length;
  }

  get rows(): readonly FilterRow[] {
    return this.#rows;
  }

  keys(): Iterable<string> {
    return this.#filters;
  }

  get(filter: string): FilterRow | undefined {
    return this.#rows[this.#placeOf(filter)];
  }

  set(filter: string, row: FilterRow): void {
    const known = this.#placeOf(filter);
    if (known !== -1) {
      this.#rows[known] = row;
      return;
    }
    if (this.size < exactMax) {
      this.#filters = this.#filters.concat(filter);
      this.#rows = this.#rows.concat(row);
      return;
    }
    this.#filters.push(filter);
    this.#rows.push(row);
    this.#places?.set(filter, this.size - 1);
    if (this.#places === undefined && this.size > walkedMax) {
      this.#places = new Map(this.#filters.map((each, at) => [each, at]));
    }
  }

  /** The last one takes its place. */
  delete(filter: string): void {
    const place = this.#placeOf(filter);
    if (place === -1) return;
    const lastFilter = this.#filters.pop() as string;
    const lastRow = this.#rows.pop() as FilterRow;
    this.#places?.delete(filter);
    if (place === this.size) return;
    this.#filters[place] = lastFilter;
    this.#rows[place] = lastRow;
    this.#places?.set(lastFilter, place);
  }

  #placeOf(filter: string): number {
    return this.#places === undefined
      ? this.#filters.indexOf(filter)
      : (this.#places.get(filter) ?? -1);
  }
}

/** Of all sessions without filters; it is copied before it grows. */
const none: never[] = [];
