// Gives each of very many names a row, by which columns say the rest. A name is a text within a scope,
// such as a word below a node of a trie.
//
// A chained hash table that grows by one bucket at a time (Litwin, "Linear hashing", 1980): no name
// waits for all others to be moved. Clients choose names, so the hash has a secret key; no row and no
// order depends on it. The row of a deleted name is used again: who deletes it clears its columns.

import { systemRandom } from "../random.ts";
import { NumberColumn } from "./number-column.ts";
import { TextColumn } from "./text-column.ts";

/** No name has it, so that all columns are empty there. */
export const noRow = 0;

export type NameHash = (scope: number, text: string, from: number, to: number) => number;

export class NameTable {
  readonly #hash: NameHash;
  readonly #texts = new TextColumn();
  readonly #scopes = new NumberColumn();
  /**
   * Of each row its hash, and the next row in its bucket or among the free ones. Side by side: with a
   * million names each step along a bucket waits for memory.
   */
  readonly #links = new NumberColumn();
  /** By bucket; there are as many as rows. */
  readonly #first = new NumberColumn();
  #free = noRow;
  #rowsEnd = 1;
  #size = 0;

  /** `hash` gives 30 bits. */
  constructor(hash: NameHash = keyedHash) {
    this.#hash = hash;
  }

  get size(): number {
    return this.#size;
  }

  /** All rows are below it. */
  get rowsEnd(): number {
    return this.#rowsEnd;
  }

  textOf(row: number): string {
    return this.#texts.get(row);
  }

  scopeOf(row: number): number {
    return this.#scopes.get(row);
  }

  /** The row of that part of `text`, or `noRow`. */
  find(text: string, scope = 0, from = 0, to = text.length): number {
    return this.#find(this.#hash(scope, text, from, to), text, scope, from, to);
  }

  /** The row that it has, or gets now. */
  intern(text: string, scope = 0): number {
    const hash = this.#hash(scope, text, 0, text.length);
    const known = this.#find(hash, text, scope, 0, text.length);
    if (known !== noRow) return known;
    const row = this.#free === noRow ? this.#grow() : this.#free;
    this.#free = this.#links.get(nextAt(row));
    this.#texts.set(row, text);
    this.#scopes.set(row, scope);
    this.#links.set(hashAt(row), hash);
    this.#link(row);
    this.#size++;
    return row;
  }

  /** REQUIRES: a name has it. */
  delete(row: number): void {
    this.#relink(this.#bucketOf(this.#links.get(hashAt(row))), row);
    this.#texts.set(row, "");
    this.#links.set(nextAt(row), this.#free);
    this.#free = row;
    this.#size--;
  }

  #find(hash: number, text: string, scope: number, from: number, to: number): number {
    let row = this.#first.get(this.#bucketOf(hash));
    for (; row !== noRow; row = this.#links.get(nextAt(row))) {
      const isLikely = this.#links.get(hashAt(row)) === hash && this.#scopes.get(row) === scope;
      if (isLikely && this.#texts.equals(row, text, from, to)) break;
    }
    return row;
  }

  /** One row more, and one bucket, which takes its share from that without its highest bit. */
  #grow(): number {
    const row = this.#rowsEnd++;
    this.#relink(row & (maskOf(row) >> 1), noRow);
    return row;
  }

  #relink(bucket: number, without: number): void {
    let row = this.#first.get(bucket);
    this.#first.set(bucket, noRow);
    while (row !== noRow) {
      const next = this.#links.get(nextAt(row));
      if (row !== without) this.#link(row);
      row = next;
    }
  }

  #link(row: number): void {
    const bucket = this.#bucketOf(this.#links.get(hashAt(row)));
    this.#links.set(nextAt(row), this.#first.get(bucket));
    this.#first.set(bucket, row);
  }

  #bucketOf(hash: number): number {
    const mask = maskOf(this.#rowsEnd);
    return (hash & mask) < this.#rowsEnd ? hash & mask : hash & (mask >> 1);
  }
}

const hashAt = (row: number): number => 2 * row;
const nextAt = (row: number): number => 2 * row + 1;

/** All bits up to the highest one of a positive number. */
function maskOf(value: number): number {
  return -1 >>> Math.clz32(value);
}

const key = systemRandom.below(2 ** 30);

function keyedHash(scope: number, text: string, from: number, to: number): number {
  let hash = mixed(key ^ scope);
  for (let at = from; at < to; at++) hash = mixed(hash ^ text.charCodeAt(at));
  return mixed(hash ^ key) >>> 2;
}

/** High bits come down too: under FNV names can be made that collide whatever the key is. */
function mixed(value: number): number {
  const product = Math.imul(value, 0x85ebca6b);
  return product ^ (product >>> 15);
}
