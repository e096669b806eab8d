// What the slabs of a shard take on the volume. Those that are sealed and closed do not change, and
// are asked for once in each rest; the others each time. Opening changes a size: LevelDB turns its log
// into a table, and for a moment has both.

/** Stands for one stretch of time in which a sealed slab is closed; undefined while it can change. */
export type Rest = object | undefined;

type Size = { readonly sizeBytes: number; rest: Rest };

export class SlabSizes {
  readonly #ask: (generation: number) => Promise<number>;
  readonly #sizes = new Map<number, Size>();

  constructor(ask: (generation: number) => Promise<number>) {
    this.#ask = ask;
  }

  /** The sum over these generations; what is known of others is forgotten. */
  async measure(
    generations: ReadonlyArray<{ readonly number: number; readonly rest: Rest }>,
  ): Promise<number> {
    let sum = 0;
    for (const { number, rest } of generations) {
      if (rest === undefined || rest !== this.#sizes.get(number)?.rest) {
        this.#sizes.set(number, { sizeBytes: await this.#ask(number), rest });
      }
      sum += this.of(number);
    }
    const numbers = new Set(generations.map(({ number }) => number));
    for (const number of this.#sizes.keys()) if (!numbers.has(number)) this.#sizes.delete(number);
    return sum;
  }

  /** It is another folder now, or written anew: asked for again. */
  doubt(generation: number): void {
    const known = this.#sizes.get(generation);
    if (known !== undefined) known.rest = undefined;
  }

  /** As last measured. */
  of(generation: number): number {
    return this.#sizes.get(generation)?.sizeBytes ?? 0;
  }
}
