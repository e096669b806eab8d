// What the filters of one client may come to, by number and bytes: each is kept for as long as its
// session lives. Made at the first SUBSCRIBE of a connection, and told of each change from then on.

import { levelEnd } from "../topic/index.ts";
import type { SessionSettings } from "./settings.ts";

/** A level may be one byte, and is a node of a trie: beyond the usual ones it counts as that. */
const usualLevelsMax = 16;
const levelBytes = 128;

type FilterLimits = Pick<SessionSettings, "subscriptionsMax" | "subscriptionBytesMax">;

export class FilterBudget {
  readonly #limits: FilterLimits;
  #count = 0;
  #bytes = 0;

  constructor(limits: FilterLimits, filters: Iterable<string>) {
    this.#limits = limits;
    for (const filter of filters) this.add(filter);
  }

  hasRoomFor(filter: string): boolean {
    const { subscriptionsMax, subscriptionBytesMax } = this.#limits;
    return this.#count < subscriptionsMax && this.#bytes + sizeOf(filter) <= subscriptionBytesMax;
  }

  add(filter: string): void {
    this.#count++;
    this.#bytes += sizeOf(filter);
  }

  remove(filter: string): void {
    this.#count--;
    this.#bytes -= sizeOf(filter);
  }
}

function sizeOf(filter: string): number {
  let levels = 0;
  for (let from = 0; from <= filter.length; from = levelEnd(filter, from) + 1) levels++;
  return Buffer.byteLength(filter) + Math.max(0, levels - usualLevelsMax) * levelBytes;
}
