// Index rows that readers have looked up, kept for the others: each session of a fleet goes through all
// rows of one stream for its few blocks (docs/decisions/123-shared-index-rows.md).
//
// Keeps: a page has every row of its stream above its `afterUs`, up to its last one. New rows are later
// than all others, so a page stays true. All slabs share one bound, at which the oldest page goes.
// The end of a stream is one number beside that bound, and true only until the stream is written to.

import { Queue } from "../../base/index.ts";
import { firstAfter } from "../core/by-time.ts";
import type { BlockRow } from "../layout/index-row.ts";

type Page = { readonly afterUs: number; readonly rows: readonly BlockRow[] };
type Held = { readonly owner: RowPages; readonly sizeBytes: number; readonly drop: () => void };

/** Some 20,000 rows, which lead to five million TTVs. */
const bytesMaxDefault = 24 * 1024 * 1024;
/** Of the objects of a row, and of those of a page. */
const overheadBytes = 400;

/** Of a store. */
export class RowPageBudget {
  readonly #counters: { rowPagesEvicted: number };
  readonly #held = new Queue<Held>();
  #freeBytes: number;

  constructor(counters: { rowPagesEvicted: number }, bytesMax = bytesMaxDefault) {
    this.#counters = counters;
    this.#freeBytes = bytesMax;
  }

  hold(page: Held): void {
    this.#held.push(page);
    for (this.#freeBytes -= page.sizeBytes; this.#freeBytes < 0;) {
      const oldest = this.#held.shift() as Held;
      oldest.drop();
      this.#freeBytes += oldest.sizeBytes;
      this.#counters.rowPagesEvicted++;
    }
  }

  /** Goes through the pages of all slabs. */
  release(owner: RowPages): void {
    for (let left = this.#held.size; left > 0; left--) {
      const page = this.#held.shift() as Held;
      if (page.owner === owner) this.#freeBytes += page.sizeBytes;
      else this.#held.push(page);
    }
  }
}

/** Of a slab. */
export class RowPages {
  readonly #budget: RowPageBudget;
  /** By stream, in the order of `afterUs`. They may overlap. */
  #pages = new Map<number, Page[]>();
  /** By stream: the lowest time above which a look-up found no row. */
  readonly #endsUs = new Map<number, number>();
  /** Where the last answer was found. */
  #rows: readonly BlockRow[] = [];
  #at = 0;

  constructor(budget: RowPageBudget) {
    this.#budget = budget;
  }

  /** The first row that ends above `afterUs`; undefined where only the disk knows. */
  find(stream: number, afterUs: number): BlockRow | undefined {
    // A reader mostly asks for the one behind that which it has just got.
    const last = this.#rows[this.#at];
    const follows = last?.lastTimeUs === afterUs && last.stream === stream;
    const isNext = follows && this.#at + 1 < this.#rows.length;
    return isNext ? this.#rows[++this.#at] : this.#search(stream, afterUs);
  }

  #search(stream: number, afterUs: number): BlockRow | undefined {
    const pages = this.#pages.get(stream) ?? [];
    const count = firstAfter(pages, afterUs, beginOf);
    if (count === 0) return undefined;
    this.#rows = (pages[count - 1] as Page).rows;
    this.#at = firstAfter(this.#rows, afterUs, endOf);
    return this.#rows[this.#at];
  }

  /** The stream had no row above this when it was looked up; infinite where that is not known. */
  endUsOf(stream: number): number {
    return this.#endsUs.get(stream) ?? Number.POSITIVE_INFINITY;
  }

  /** Keeps what `lookUp` finds above `afterUs`, unless all is forgotten meanwhile. */
  async keep(stream: number, afterUs: number, lookUp: Promise<BlockRow[]>): Promise<BlockRow[]> {
    const pages = this.#pages;
    const rows = await lookUp;
    if (pages === this.#pages) this.add(stream, afterUs, rows);
    return rows;
  }

  add(stream: number, afterUs: number, rows: readonly BlockRow[]): void {
    if (rows.length === 0) this.#endsUs.set(stream, Math.min(afterUs, this.endUsOf(stream)));
    // Another reader may have asked at the same time.
    if (rows.length === 0 || this.#search(stream, afterUs) !== undefined) return;
    const [byStream, page] = [this.#pages, { afterUs, rows }];
    const pages = byStream.get(stream) ?? [];
    pages.splice(firstAfter(pages, afterUs, beginOf), 0, page);
    byStream.set(stream, pages);
    this.#budget.hold({
      owner: this,
      sizeBytes: rows.reduce((sum, row) => sum + overheadBytes + row.summary.length, overheadBytes),
      drop: () => {
        pages.splice(pages.indexOf(page), 1);
        if (this.#rows === rows) this.#rows = [];
        if (pages.length === 0) byStream.delete(stream);
      },
    });
  }

  forget(): void {
    if (this.#pages.size > 0) this.#budget.release(this);
    this.#pages = new Map();
    this.#endsUs.clear();
    this.#rows = [];
  }
}

const beginOf = (page: Page): number => page.afterUs;
const endOf = (row: BlockRow): number => row.lastTimeUs;
