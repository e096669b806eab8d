// Where the rows of the catalogue lie: in `meta`, or with a machine in memory. There they outlast a
// power cut without a transaction, a flush or a cursor, none of which a start needs otherwise.

import { assert } from "../base/index.ts";
import { storeErrors } from "./errors.ts";

type Row = { readonly key: string; readonly value: Buffer };

export type CatalogueTransaction = {
  get(key: string): Promise<Row | undefined>;
  put(key: string, value: Buffer): void;
  delete(key: string): void;
  assertAbsent(key: string): void;
};

/** What the catalogue needs of a map shard. */
export type CatalogueRows = {
  list(prefix: string, options: { readonly countMax: number }): Promise<readonly Row[]>;
  transact<T>(body: (tx: CatalogueTransaction) => Promise<T>): Promise<{ readonly value: T }>;
};

/** Durable at once. REQUIRES: one transaction at a time, as a store by itself makes them. */
export class MemoryCatalogue implements CatalogueRows {
  #rows: ReadonlyMap<string, Row> = new Map();

  async list(prefix: string): Promise<readonly Row[]> {
    return [...this.#rows.values()].filter(({ key }) => key.startsWith(prefix));
  }

  async transact<T>(body: (tx: CatalogueTransaction) => Promise<T>): Promise<{ value: T }> {
    const before = this.#rows;
    const rows = new Map(before);
    const value = await body({
      get: async (key) => rows.get(key),
      put: (key, bytes) => rows.set(key, { key, value: bytes }),
      delete: (key) => rows.delete(key),
      assertAbsent: (key) => {
        if (before.has(key)) throw storeErrors.preconditionFailed({ key, expected: "absent" });
      },
    });
    assert(this.#rows === before, "the catalogue is changed by one at a time");
    this.#rows = rows;
    return { value };
  }
}
