// Pages of retained messages that wait for sessions without room, under one bound
// (docs/decisions/152-stalled-readers.md).
//
// Keeps: a page counts once, however many wait with it. At the bound the oldest goes, but never the
// only one.

/** A page of no more is not counted: about what its connection costs by itself. */
export const ownPageBytesMax = 16 * 1024;

type Held = { readonly sizeBytes: number; readonly drops: Set<() => void> };

export class HeldPages {
  readonly #counters: { retainedPagesDropped: number };
  readonly #pages = new Map<object, Held>();
  #freeBytes: number;

  constructor(bytesMax: number, counters: { retainedPagesDropped: number }) {
    this.#freeBytes = bytesMax;
    this.#counters = counters;
  }

  /** `drop` is called where it has to go. Returns what ends the hold, which may be called again. */
  hold(page: object, sizeBytes: number, drop: () => void): () => void {
    const { drops } = this.#pages.get(page) ?? this.#add(page, sizeBytes);
    drops.add(drop);
    return () => {
      if (drops.delete(drop) && drops.size === 0) this.#remove(page);
    };
  }

  #add(page: object, sizeBytes: number): Held {
    this.#freeBytes -= sizeBytes;
    for (const [oldest, { drops }] of this.#pages) {
      if (this.#freeBytes >= 0) break;
      this.#remove(oldest);
      this.#counters.retainedPagesDropped++;
      for (const drop of drops) if (drops.delete(drop)) drop();
    }
    const held = { sizeBytes, drops: new Set<() => void>() };
    this.#pages.set(page, held);
    return held;
  }

  #remove(page: object): void {
    this.#freeBytes += this.#pages.get(page)?.sizeBytes ?? 0;
    this.#pages.delete(page);
  }
}
