// A map and a set that cost the collector little (docs/decisions/053-shapes.md).
//
// - The tables of a connection mostly hold nothing or one entry. V8 gives an empty Map 184 bytes and
//   a Set 152; these keep a single entry in place, and make the built-in one for a second.
// - What passes through a built-in one that has grown old is kept until the next full collection.
//   These let theirs go when it is empty, and copy it when it is worn.
//
// Order is that of insertion. An iteration may delete; once something is added while it goes on, it
// may see no more changes. REQUIRES: no key is undefined or NaN.

/** Far less than passes through a busy table between two minor collections. */
const wornDeletesMin = 512;
/** So that its copy costs little beside the deletes. */
const wornDeletesPerEntry = 4;
/** The copy of a larger one would be a pause, and what is in it grows old anyway. */
const copiedEntriesMax = 4096;

function isWorn(deletes: number, size: number): boolean {
  return deletes > wornDeletesMin + wornDeletesPerEntry * size && size <= copiedEntriesMax;
}

export class SlimMap<K, V> {
  #key: K | undefined;
  #value: V | undefined;
  /** From when there are two until there is none: it has all entries. */
  #many: Map<K, V> | undefined;
  #deletes = 0;

  get size(): number {
    return this.#many?.size ?? (this.#key === undefined ? 0 : 1);
  }

  has(key: K): boolean {
    return this.#many?.has(key) ?? this.#key === key;
  }

  get(key: K): V | undefined {
    if (this.#many !== undefined) return this.#many.get(key);
    return this.#key === key ? this.#value : undefined;
  }

  set(key: K, value: V): void {
    if (this.#many === undefined && this.#key !== undefined && this.#key !== key) {
      this.#many = new Map<K, V>().set(this.#key, this.#value as V);
      this.#hold(undefined, undefined);
    }
    if (this.#many === undefined) return this.#hold(key, value);
    this.#many.set(key, value);
    if (isWorn(this.#deletes, this.#many.size)) this.#renew(new Map(this.#many));
  }

  delete(key: K): boolean {
    if (!(this.#many?.delete(key) ?? this.#key === key)) return false;
    if (this.#many === undefined) this.#hold(undefined, undefined);
    else if (this.#many.size === 0) this.#renew(undefined);
    else this.#deletes++;
    return true;
  }

  keys(): Iterable<K> {
    return this.#many?.keys() ?? (this.#key === undefined ? [] : [this.#key]);
  }

  values(): Iterable<V> {
    return this.#many?.values() ?? (this.#key === undefined ? [] : [this.#value as V]);
  }

  entries(): Iterable<[K, V]> {
    return this.#many ?? (this.#key === undefined ? [] : [[this.#key, this.#value as V]]);
  }

  #renew(many: Map<K, V> | undefined): void {
    this.#many = many;
    this.#deletes = 0;
  }

  #hold(key: K | undefined, value: V | undefined): void {
    this.#key = key;
    this.#value = value;
  }
}

export class SlimSet<K> {
  #key: K | undefined;
  /** From when there are two until there is none: it has all. */
  #many: Set<K> | undefined;
  #deletes = 0;

  get size(): number {
    return this.#many?.size ?? (this.#key === undefined ? 0 : 1);
  }

  has(key: K): boolean {
    return this.#many?.has(key) ?? this.#key === key;
  }

  add(key: K): void {
    if (this.#many === undefined && this.#key !== undefined && this.#key !== key) {
      this.#many = new Set<K>().add(this.#key);
      this.#key = undefined;
    }
    if (this.#many === undefined) this.#key = key;
    else this.#many.add(key);
    if (isWorn(this.#deletes, this.size)) this.#renew(new Set(this.#many));
  }

  delete(key: K): boolean {
    if (!(this.#many?.delete(key) ?? this.#key === key)) return false;
    if (this.#many === undefined) this.#key = undefined;
    else if (this.#many.size === 0) this.#renew(undefined);
    else this.#deletes++;
    return true;
  }

  values(): Iterable<K> {
    return this.#many ?? (this.#key === undefined ? [] : [this.#key]);
  }

  /** All, in order; it is as new afterwards. */
  takeAll(): K[] {
    const all = [...this.values()];
    this.#key = undefined;
    this.#renew(undefined);
    return all;
  }

  #renew(many: Set<K> | undefined): void {
    this.#many = many;
    this.#deletes = 0;
  }
}
