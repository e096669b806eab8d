// One subscriber's use of a filter: the shared entry, where its interest begins, and what the
// subscriber wants back with each match.

import type { DeliverableTtv, Positions, ShardNumber, SubscriberFilter } from "../api.ts";
import type { FilterEntry, InterestTable } from "./interest.ts";
import type { TailRun } from "./tail-run.ts";

export type UseEntry = FilterEntry<FilterUse>;
export type UseTable = InterestTable<FilterUse>;

/** Who reads with a filter, as the realtime pool sees it. */
export interface UseOwner {
  /** Notes a match of the TTV being dispatched; true for the first one of this owner. */
  collect(use: FilterUse, shard: ShardNumber, timeUs: number): boolean;
  /** Before an offer: so many have it in this turn that a reader who shares turns catches up later. */
  putOff(ordinal: number, timeUs: number): void;
  /** All matches are noted: takes the TTV if the shard's reader is at the tail. */
  offerLive(ordinal: number, ttv: DeliverableTtv): void;
  /** The same for several that are matched alike. */
  offerLiveRun(ordinal: number, run: TailRun): void;
}

export class FilterUse {
  readonly entry: UseEntry;
  readonly subscriber: UseOwner;
  readonly context: unknown;
  readonly #table: UseTable;
  readonly #start: Positions;

  constructor(table: UseTable, subscriber: UseOwner, filter: SubscriberFilter) {
    this.subscriber = subscriber;
    this.context = filter.context;
    this.#table = table;
    this.#start = filter.start;
    this.entry = table.addUse(filter.filter, filter.start, this);
  }

  /** Another use of the same text would be no different. */
  is({ start, context }: SubscriberFilter): boolean {
    return start === this.#start && context === this.context;
  }

  /** When something matched last. */
  lastMatchUs(ordinal: number): number {
    return this.#table.lastMatchOf(this.entry, ordinal);
  }

  /** Exclusive lower bound of what this use wants from a shard. */
  startUs(shard: ShardNumber): number {
    return this.#start.get(shard) ?? 0;
  }
}
