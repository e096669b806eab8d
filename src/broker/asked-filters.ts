// What the SUBSCRIBEs of one connection that are under way have made of their filters, and what its
// client was told. They may finish in any order: one with a shared filter waits for its group.
//
// Invariants: a filter is decided when the last request that names it has finished, and nothing is
// kept of it then. It is taken back only if a request that was answered as a failure was the one to
// add it, and neither that nor any later one was granted it.

import { SlimMap } from "../base/index.ts";
import type { SubscribeResult, Subscription } from "../session/index.ts";

type Asking = {
  requestCount: number;
  /** Serials of the last request that was granted it, and of the last that added it and was not. */
  grantedBy: number;
  addedBy: number;
  /** Written, although its client was told of a failure. */
  late: SubscribeResult | undefined;
};

/** Of the filters that were written too late. */
export type Decided = {
  readonly unwanted: string[];
  /** From before, or by another request. */
  readonly standing: SubscribeResult[];
};

export const failureMin = 0x80;

export function isGranted(result: SubscribeResult): boolean {
  return result.reasonCode < failureMin;
}

export class AskedFilters {
  readonly #asked = new SlimMap<string, Asking>();
  #serial = 0;

  /** Returns the serial of the request. */
  begin(wanted: readonly Subscription[]): number {
    for (const { filter } of wanted) {
      const asking = this.#asked.get(filter);
      if (asking !== undefined) asking.requestCount++;
      else this.#asked.set(filter, { requestCount: 1, grantedBy: 0, addedBy: 0, late: undefined });
    }
    return ++this.#serial;
  }

  /** The client is told these results. */
  answered(serial: number, results: readonly SubscribeResult[]): void {
    for (const result of results) {
      const asking = this.#asked.get(result.subscription.filter);
      if (asking === undefined) continue;
      if (isGranted(result)) asking.grantedBy = Math.max(asking.grantedBy, serial);
      // A later request may have been written on top of it.
      else if (result.isNew) asking.addedBy = Math.max(asking.addedBy, serial);
    }
  }

  /** The client was told of a failure before these came. */
  cameLate(serial: number, results: readonly SubscribeResult[]): void {
    for (const result of results) {
      const asking = this.#asked.get(result.subscription.filter);
      if (asking === undefined) continue;
      if (result.isNew) asking.addedBy = Math.max(asking.addedBy, serial);
      if (isGranted(result)) asking.late = result;
    }
  }

  /** Once for each `begin`, behind its results if it has any. */
  finish(wanted: readonly Subscription[]): Decided {
    const decided: Decided = { unwanted: [], standing: [] };
    for (const { filter } of wanted) {
      const asking = this.#asked.get(filter);
      if (asking === undefined || --asking.requestCount > 0) continue;
      this.#asked.delete(filter);
      if (asking.late === undefined) continue;
      if (asking.addedBy > asking.grantedBy) decided.unwanted.push(filter);
      else decided.standing.push(asking.late);
    }
    return decided;
  }
}
