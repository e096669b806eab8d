// Tells whether the filters that match a topic may have changed, without knowing filters or topics.
//
// A filter matches only topics of its branch: those that begin with its levels before the first
// wildcard. So a change notes its number for that branch, and a topic asks the branches it lies in.
// Branches share a place by their hash: no change is missed, but one may be seen where none is.

import type { TopicFilter } from "./filter.ts";

/** A topic of four levels is wrong about one change of 800. */
const placeCount = 4096;
/** FNV-1a. That of no text stands for the root. */
const hashBasis = 0x811c9dc5 | 0;
const hashPrime = 0x01000193;
const [slash, plus, hashSign] = [0x2f, 0x2b, 0x23];

export class BranchVersions {
  readonly #changedAt = new Float64Array(placeCount);
  #version = 0;

  /** Grows with each change. */
  get version(): number {
    return this.#version;
  }

  changed({ text }: TopicFilter): void {
    this.#changedAt[placeOf(branchHash(text))] = ++this.#version;
  }

  /** As a change of the root. */
  changedAll(): void {
    this.#changedAt[placeOf(hashBasis)] = ++this.#version;
  }

  /** True: no filter that matches the topic has changed behind that version. Any has behind -1. */
  isUnchanged(topic: string, version: number): boolean {
    if (version === this.#version) return true;
    let hash = hashBasis;
    if (this.#hasChanged(hash, version)) return false;
    for (let at = 0; at < topic.length; at++) {
      const unit = topic.charCodeAt(at);
      if (unit === slash && this.#hasChanged(hash, version)) return false;
      hash = Math.imul(hash ^ unit, hashPrime);
    }
    return !this.#hasChanged(hash, version);
  }

  #hasChanged(hash: number, version: number): boolean {
    return (this.#changedAt[placeOf(hash)] as number) > version;
  }
}

function branchHash(filter: string): number {
  let [hash, ofLevelsBefore] = [hashBasis, hashBasis];
  for (let at = 0; at < filter.length; at++) {
    const unit = filter.charCodeAt(at);
    if (unit === plus || unit === hashSign) return ofLevelsBefore;
    if (unit === slash) ofLevelsBefore = hash;
    hash = Math.imul(hash ^ unit, hashPrime);
  }
  return hash;
}

function placeOf(hash: number): number {
  return (hash ^ (hash >>> 16)) & (placeCount - 1);
}
