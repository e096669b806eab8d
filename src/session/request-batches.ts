// Requests of one session, served one batch at a time: those of a kind that follow each other and
// wait together are served as one long request.
//
// Keeps: results come in call order, and nobody joins a batch that has begun, whose barrier would be
// older than the request.

type Batch = {
  readonly kind: string;
  readonly items: unknown[];
  readonly results: Promise<readonly unknown[]>;
};

export class RequestBatches {
  #served: Promise<unknown> = Promise.resolve();
  /** The last one, until it begins. */
  #open: Batch | undefined;
  #count = 0;

  get isIdle(): boolean {
    return this.#count === 0;
  }

  /** `serve` gives a result for each item. REQUIRES: it does the same for all of one `kind`. */
  async join<Item, Result>(
    kind: string,
    items: readonly Item[],
    serve: (all: readonly Item[]) => Promise<readonly Result[]>,
  ): Promise<readonly Result[]> {
    const batch = this.#open?.kind === kind ? this.#open : this.#add(kind, serve);
    const first = batch.items.length;
    for (const item of items) batch.items.push(item);
    return (await batch.results).slice(first, first + items.length) as Result[];
  }

  #add<Item>(kind: string, serve: (all: Item[]) => Promise<readonly unknown[]>): Batch {
    const items: Item[] = [];
    const results = this.#served.then(() => {
      if (this.#open?.items === items) this.#open = undefined;
      return serve(items);
    });
    this.#count++;
    const forget = (): void => void this.#count--;
    this.#served = results.then(forget, forget);
    this.#open = { kind, items, results };
    return this.#open;
  }
}
