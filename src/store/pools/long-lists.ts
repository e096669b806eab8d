// Matches of many filters at once are noted with their list, and reach its rows when somebody asks
// for a time: a TTV costs the same however many filters match it
// (docs/decisions/172-filters-that-match-alike.md).
//
// Keeps: behind `settle` no row lacks a match. What is known of a list goes when the list does.

import type { FilterRow } from "../api.ts";
import type { RowTimes } from "./match-times.ts";

/** Each keeps its list in memory until it is settled. */
export const unsettledMax = 1024;

type Raise = (ordinal: number, rows: readonly FilterRow[], least: RowTimes) => void;

/** What one list has matched in one shard since it was settled; all 0: nothing. */
type Noted = { -readonly [Time in keyof RowTimes]: number } & {
  readonly ordinal: number;
  readonly rows: readonly FilterRow[];
};

export type LongList<Entry> = {
  readonly rows: readonly FilterRow[];
  /** By shard ordinal. */
  readonly noted: Array<Noted | undefined>;
  /** Of the rows that somebody reads with, as of a version that the owner counts. */
  entries: readonly Entry[];
  entriesVersion: number;
};

export class LongLists<Entry> {
  readonly #lists = new WeakMap<readonly FilterRow[], LongList<Entry>>();
  readonly #unsettled: Noted[] = [];
  readonly #raise: Raise;

  constructor(raise: Raise) {
    this.#raise = raise;
  }

  of(rows: readonly FilterRow[]): LongList<Entry> {
    let list = this.#lists.get(rows);
    if (list === undefined) {
      list = { rows, noted: [], entries: [], entriesVersion: -1 };
      this.#lists.set(rows, list);
    }
    return list;
  }

  /**
   * False for the first match of a list in a shard, which has to go to its rows: the time of a new
   * filter is only a bound, which may lie ahead, and `settle` lowers none.
   */
  putOff(list: LongList<Entry>, ordinal: number, timeUs: number, expiryUs: number): boolean {
    const noted = list.noted[ordinal];
    if (noted === undefined) {
      list.noted[ordinal] = { ordinal, rows: list.rows, ...never };
      return false;
    }
    if (noted.lastMatchUs === 0) {
      if (this.#unsettled.length === unsettledMax) this.settle();
      this.#unsettled.push(noted);
    }
    noted.lastMatchUs = timeUs;
    if (expiryUs === 0) noted.lastLastingUs = timeUs;
    else noted.expiredUs = Math.max(noted.expiredUs, expiryUs);
    return true;
  }

  settle(): void {
    while (this.#unsettled.length > 0) {
      const noted = this.#unsettled.pop() as Noted;
      this.#raise(noted.ordinal, noted.rows, noted);
      Object.assign(noted, never);
    }
  }
}

const never: RowTimes = { lastMatchUs: 0, lastLastingUs: 0, expiredUs: 0 };
