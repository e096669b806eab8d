// A bounded map from topic to place, in two halves: when the young half is full it becomes the old
// one, and what was not asked for since is forgotten with the next change. An entry in use costs one
// look-up and moves once a turn-over, so the common case never writes.

import { assert } from "../../base/index.ts";

/** A topic counts once for so many varying words and for so many characters, and once at least. */
const wordsPerWeight = 4;
const charsPerWeight = 256;

export class PlaceCache<P extends { readonly varying: readonly string[] }> {
  readonly #halfMax: number;
  #young = new Map<string, P>();
  #old = new Map<string, P>();
  #youngWeight = 0;

  /** REQUIRES: `topicsMax` is 2 at least. */
  constructor(topicsMax: number) {
    assert(topicsMax >= 2, "a place cache holds two topics at least");
    this.#halfMax = Math.floor(topicsMax / 2);
  }

  get size(): number {
    return this.#young.size + this.#old.size;
  }

  get(topic: string): P | undefined {
    const young = this.#young.get(topic);
    if (young !== undefined) return young;
    const old = this.#old.get(topic);
    if (old === undefined) return undefined;
    this.#old.delete(topic);
    this.set(topic, old);
    return old;
  }

  set(topic: string, place: P): void {
    this.#young.set(topic, place);
    const weight = place.varying.length / wordsPerWeight + topic.length / charsPerWeight;
    this.#youngWeight += Math.max(1, Math.floor(weight));
    if (this.#youngWeight < this.#halfMax) return;
    this.#youngWeight = 0;
    this.#old = this.#young;
    this.#young = new Map();
  }

  clear(): void {
    this.#youngWeight = 0;
    this.#young = new Map();
    this.#old = new Map();
  }
}
