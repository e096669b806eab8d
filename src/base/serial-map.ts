// A map for keys of 16 bits that mostly count up and end in their order: packet ids. While they do,
// the values stand in an array and nothing is hashed. Any other order is served by a `SlimMap`, until
// that is empty again.
//
// Order and iteration are those of `SlimMap`. REQUIRES: keys are whole numbers from 0 to 65,535.

import { SlimMap } from "./slim.ts";

const keyMask = 0xffff;
/** Keys that may be left out: 0 behind 65,535, or those of messages at another QoS. */
const skippedMax = 16;
/** The array is cut when it has so many holes, and this many for each value. */
const holesMin = 256;
const holesPerValue = 4;

export class SerialMap<V extends NonNullable<unknown>> {
  /** From `#firstKey` on; undefined where there is no entry, or `#hashed` has them. */
  #slots: Array<V | undefined> | undefined;
  #firstKey = 0;
  #size = 0;
  #hashed: SlimMap<number, V> | undefined;

  get size(): number {
    return this.#size;
  }

  has(key: number): boolean {
    return this.get(key) !== undefined;
  }

  get(key: number): V | undefined {
    const slots = this.#slots;
    if (slots === undefined) return this.#hashed?.get(key);
    const at = (key - this.#firstKey) & keyMask;
    return at < slots.length ? slots[at] : undefined;
  }

  set(key: number, value: V): void {
    if (this.#size === 0) {
      this.#slots = [];
      this.#firstKey = key;
    }
    const slots = this.#slots;
    const at = (key - this.#firstKey) & keyMask;
    if (slots === undefined || at < slots.length || at > slots.length + skippedMax) {
      const hashed = this.#hashed ?? this.#hash();
      hashed.set(key, value);
      this.#size = hashed.size;
      return;
    }
    while (slots.length < at) slots.push(undefined);
    slots.push(value);
    this.#size++;
    if (at > holesMin + holesPerValue * this.#size) this.#cut(slots);
  }

  delete(key: number): boolean {
    if (!(this.#hashed?.delete(key) ?? this.has(key))) return false;
    if (this.#slots !== undefined) this.#slots[(key - this.#firstKey) & keyMask] = undefined;
    if (--this.#size > 0) return true;
    this.#slots = undefined;
    this.#hashed = undefined;
    return true;
  }

  keys(): Iterable<number> {
    return this.#hashed?.keys() ?? this.#each((key) => key);
  }

  values(): Iterable<V> {
    return this.#hashed?.values() ?? this.#each((_, value) => value);
  }

  entries(): Iterable<[number, V]> {
    return this.#hashed?.entries() ?? this.#each((key, value) => [key, value]);
  }

  #each<T>(pick: (key: number, value: V) => T): Iterable<T> {
    return this.#slots === undefined ? [] : filled(this.#slots, this.#firstKey, pick);
  }

  /** The holes in front go. Where that is not half of all, an old entry stays behind. */
  #cut(slots: Array<V | undefined>): void {
    const from = slots.findIndex((value) => value !== undefined);
    this.#slots = slots.slice(from);
    this.#firstKey = (this.#firstKey + from) & keyMask;
    if (from < slots.length / 2) this.#hash();
  }

  #hash(): SlimMap<number, V> {
    const hashed = new SlimMap<number, V>();
    for (const [key, value] of this.entries()) hashed.set(key, value);
    this.#slots = undefined;
    this.#hashed = hashed;
    return hashed;
  }
}

function* filled<V, T>(
  slots: ReadonlyArray<V | undefined>,
  firstKey: number,
  pick: (key: number, value: V) => T,
): Generator<T> {
  for (let at = 0; at < slots.length; at++) {
    const value = slots[at];
    if (value !== undefined) yield pick((firstKey + at) & keyMask, value);
  }
}
