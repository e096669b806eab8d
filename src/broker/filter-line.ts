// SUBSCRIBEs and UNSUBSCRIBEs of many filters wait unread, and a turn reads a few
// (docs/decisions/165-many-filters.md). Most of their work comes behind a flush, where no clock of a
// client sees it, so they are counted.
//
// Keeps: the line is in order, and moves whatever the store does. Who asks for little never waits.

import { type Clock, SlimSet } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { RoundClient } from "./rounds.ts";

/** A device asks in packets of up to so many bytes, and for so many filters at a time. */
export const littleBytesMax = 256;
export const littleFiltersMax = 16;
/** Some 300 filters. The packet that goes beyond it is read whole. */
export const turnBytesMax = 8 * 1024;
/** Of all clients: those that share a flush take their next steps in one turn. */
export const underWayMax = 1000;
/** Filters that hold the line so long wait for something else, such as a leader, and count no more. */
export const heldMsMax = 500;
/** While the line is held: a queue takes longer from filling up to full. */
const lookMs = 10;

type Asker = Pick<RoundClient, "isUrgent" | "takeShare">;
type Request = { readonly filters: readonly unknown[] };

export class FilterLine {
  readonly #clock: Clock;
  readonly #counters: Pick<BrokerCounters, "filterWaits">;
  readonly #line = new Set<Asker>();
  /** Who is being read out of the line. */
  #called: Asker | undefined;
  #turnBytes = 0;
  readonly #underWay = new SlimSet<Request>();
  #filterCount = 0;
  #movedMs = 0;
  #isTurnPlanned = false;
  #isLookPlanned = false;

  constructor(clock: Clock, counters: Pick<BrokerCounters, "filterWaits">) {
    this.#clock = clock;
    this.#counters = counters;
  }

  /** Whether its next request may be read. `ownCount`: its filters under way. If not: `wait`. */
  admit(client: Asker, sizeBytes: number, ownCount: number): boolean {
    if (sizeBytes <= littleBytesMax && ownCount < littleFiltersMax) return true;
    const isNext = this.#line.size === 0 || client === this.#called;
    if (!isNext || !this.#hasRoom()) return client.isUrgent;
    this.#turnBytes += sizeBytes;
    this.#movedMs = this.#clock.elapsedMs();
    this.#planTurn();
    return true;
  }

  wait(client: Asker): void {
    this.#counters.filterWaits++;
    this.#line.add(client);
    this.#planTurn();
  }

  leave(client: Asker): void {
    this.#line.delete(client);
  }

  /** A session has been asked for it. */
  begin(request: Request): void {
    this.#underWay.add(request);
    this.#filterCount += request.filters.length;
  }

  finish(request: Request): void {
    if (this.#underWay.delete(request)) this.#filterCount -= request.filters.length;
    if (this.#line.size > 0) this.#planTurn();
  }

  #hasRoom(): boolean {
    return this.#turnBytes < turnBytesMax && this.#filterCount < underWayMax;
  }

  #planTurn(): void {
    if (this.#isTurnPlanned) return;
    this.#isTurnPlanned = true;
    this.#clock.soon(this.#beginTurn);
  }

  readonly #beginTurn = (): void => {
    this.#isTurnPlanned = false;
    this.#turnBytes = 0;
    if (this.#clock.elapsedMs() - this.#movedMs >= heldMsMax) {
      this.#underWay.takeAll();
      this.#filterCount = 0;
    }
    for (const client of [...this.#line]) {
      this.#called = client;
      if ((this.#hasRoom() || client.isUrgent) && this.#line.delete(client)) client.takeShare();
    }
    this.#called = undefined;
    if (this.#line.size === 0 || this.#isLookPlanned) return;
    this.#isLookPlanned = true;
    this.#clock.schedule(lookMs, () => {
      this.#isLookPlanned = false;
      this.#planTurn();
    });
  };
}
