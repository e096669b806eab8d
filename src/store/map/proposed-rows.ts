// The rows of a map shard that are decided and not applied yet.
//
// Most are applied before anybody asks for a key, so they are indexed only when somebody does. And an
// index is thrown away, not emptied: V8 makes each new table of a long-lived Map among the old
// objects, where even a dead one keeps all that was in it alive until the next full collection.

import { Queue } from "../../base/index.ts";
import type { Row, Version } from "./value.ts";

type Write = { readonly timeUs: number; readonly rows: readonly Row[] };

export class ProposedRows {
  /** By time; all of them are before those of `#unindexed`. */
  #indexed = new Queue<Write>();
  #unindexed = new Queue<Write>();
  #index: Map<string, Version> | undefined;

  get isEmpty(): boolean {
    return this.#indexed.size + this.#unindexed.size === 0;
  }

  /** REQUIRES: `timeUs` is later than that of every write before. */
  add(timeUs: number, rows: readonly Row[]): void {
    this.#unindexed.push({ timeUs, rows });
  }

  /** The newest version that is proposed. */
  get(key: string): Version | undefined {
    return this.#indexAll()?.get(key);
  }

  /** Each key with its newest version, in no order. */
  entries(): Iterable<[string, Version]> {
    return this.#indexAll() ?? [];
  }

  /** Forgets the writes up to this time. */
  applied(timeUs: number): void {
    while (isDue(this.#indexed.first, timeUs)) {
      const { rows } = this.#indexed.shift() as Write;
      if (this.#indexed.size === 0) this.#index = undefined;
      else this.#unindex(rows);
    }
    while (isDue(this.#unindexed.first, timeUs)) this.#unindexed.shift();
  }

  clear(): void {
    this.#indexed = new Queue();
    this.#unindexed = new Queue();
    this.#index = undefined;
  }

  #indexAll(): ReadonlyMap<string, Version> | undefined {
    for (let next = this.#unindexed.shift(); next !== undefined; next = this.#unindexed.shift()) {
      this.#index ??= new Map();
      for (const row of next.rows) this.#index.set(row.key, row);
      this.#indexed.push(next);
    }
    return this.#index;
  }

  #unindex(rows: readonly Row[]): void {
    for (const row of rows) if (this.#index?.get(row.key) === row) this.#index.delete(row.key);
  }
}

function isDue(write: Write | undefined, timeUs: number): boolean {
  return write !== undefined && write.timeUs <= timeUs;
}
