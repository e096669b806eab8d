// A number for each of very many rows, outside of the collector's heap
// (docs/decisions/120-packed-tables.md).
//
// In pages, so that growing copies nothing. A page that has only ever had zeros takes no memory.

/** A page costs some 500 bytes beside its numbers. */
const pageBits = 12;
const pageRows = 1 << pageBits;

type PageKind = Int32ArrayConstructor | Float64ArrayConstructor;

export class NumberColumn {
  readonly #kind: PageKind;
  readonly #pages: Array<Int32Array | Float64Array | undefined> = [];

  constructor(kind: PageKind = Int32Array) {
    this.#kind = kind;
  }

  /** 0 where nothing was set. */
  get(row: number): number {
    const page = this.#pages[row >>> pageBits];
    return page === undefined ? 0 : (page[row & (pageRows - 1)] as number);
  }

  set(row: number, value: number): void {
    let page = this.#pages[row >>> pageBits];
    if (page === undefined) {
      if (value === 0) return;
      page = new this.#kind(pageRows);
      this.#pages[row >>> pageBits] = page;
    }
    page[row & (pageRows - 1)] = value;
  }

  /** Gives the sum. */
  add(row: number, delta: number): number {
    const sum = this.get(row) + delta;
    this.set(row, sum);
    return sum;
  }

  hasBits(row: number, bits: number): boolean {
    return (this.get(row) & bits) !== 0;
  }

  setBits(row: number, bits: number): void {
    this.set(row, this.get(row) | bits);
  }

  clearBits(row: number, bits: number): void {
    this.set(row, this.get(row) & ~bits);
  }
}
