// Sessions with many filters are resumed, taken over and removed a few at a time
// (docs/decisions/136-large-sessions.md). Each step of that is short for one of them, but those that
// wait for the same flush take their next steps in the same turn.
//
// Keeps: they begin in the order they came; a session with few filters waits for nobody. Who waits here
// has its client's turn at the turnstile, so the line is no longer than the sessions are many.

import { type Clock, Queue } from "../base/index.ts";
import type { SessionCounters } from "./settings.ts";

/** So many cost about as much as the connection itself. */
export const smallFiltersMax = 32;
/** Of all sessions under way: the dearest step, applying deletes, takes 5 to 10 us for each. */
export const filtersUnderWayMax = 2000;
/** Who takes longer waits for something else, such as a shard without a leader, and counts no more. */
export const underWayMsMax = 250;

type Waiting = { readonly filterCount: number; readonly begin: () => void };

export class LargeSessions {
  readonly #clock: Clock;
  readonly #counters: SessionCounters;
  readonly #filterCountOf: (clientId: string) => number;
  readonly #line = new Queue<Waiting>();
  #filtersUnderWay = 0;

  constructor(clock: Clock, counters: SessionCounters, filterCountOf: (id: string) => number) {
    this.#clock = clock;
    this.#counters = counters;
    this.#filterCountOf = filterCountOf;
  }

  /** `task` goes through all filters of this client's session. REQUIRES: the client's turn. */
  run<T>(clientId: string, task: () => Promise<T>): Promise<T> {
    const filterCount = this.#filterCountOf(clientId);
    if (filterCount <= smallFiltersMax) return task();
    return this.#runInLine(Math.min(filterCount, filtersUnderWayMax), task);
  }

  async #runInLine<T>(filterCount: number, task: () => Promise<T>): Promise<T> {
    await new Promise<void>((begin) => {
      this.#line.push({ filterCount, begin });
      this.#letIn();
      if (this.#line.size > 0) this.#counters.largeSessionsWaited++;
    });
    let isCounted = true;
    const leave = (): void => {
      if (!isCounted) return;
      isCounted = false;
      this.#filtersUnderWay -= filterCount;
      this.#letIn();
    };
    const cancel = this.#clock.schedule(underWayMsMax, leave);
    try {
      return await task();
    } finally {
      cancel();
      // Not at once: the task may have waited for nothing, and its caller opens the session now.
      this.#clock.soon(leave);
    }
  }

  #letIn(): void {
    for (let next = this.#line.first; next !== undefined; next = this.#line.first) {
      if (this.#filtersUnderWay + next.filterCount > filtersUnderWayMax) return;
      this.#line.shift();
      this.#filtersUnderWay += next.filterCount;
      next.begin();
    }
  }
}
