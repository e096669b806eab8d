// A map and a set for the tables of a connection, which mostly hold nothing or one entry. V8 gives an
// empty Map 184 bytes and a Set 152; a connection has some twenty, and the collector copies each twice.
// These keep a single entry in place, and make the built-in one for a second.
//
// Order is that of insertion. Unlike the built-in ones, an iteration may not see what is added or
// deleted while it goes on. REQUIRES: no key is undefined or NaN.

export class SlimMap<K, V> {
  #key: K | undefined;
  #value: V | undefined;
  /** From the first time that there were two: it has all entries. */
  #many: Map<K, V> | undefined;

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
    if (this.#many === undefined) this.#hold(key, value);
    else this.#many.set(key, value);
  }

  delete(key: K): boolean {
    if (this.#many !== undefined) return this.#many.delete(key);
    if (this.#key !== key) return false;
    this.#hold(undefined, undefined);
    return true;
  }

  keys(): Iterable<K> {
    return this.#many?.keys() ?? (this.#key === undefined ? [] : [this.#key]);
  }

  values(): Iterable<V> {
    return this.#many?.values() ?? (this.#key === undefined ? [] : [this.#value as V]);
  }

  #hold(key: K | undefined, value: V | undefined): void {
    this.#key = key;
    this.#value = value;
  }
}

export class SlimSet<K> {
  #key: K | undefined;
  /** From the first time that there were two: it has all. */
  #many: Set<K> | undefined;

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
  }

  delete(key: K): boolean {
    if (this.#many !== undefined) return this.#many.delete(key);
    if (this.#key !== key) return false;
    this.#key = undefined;
    return true;
  }

  values(): Iterable<K> {
    return this.#many ?? (this.#key === undefined ? [] : [this.#key]);
  }

  /** All, in order; it is as new afterwards. */
  takeAll(): K[] {
    const all = [...this.values()];
    this.#key = undefined;
    this.#many = undefined;
    return all;
  }
}
