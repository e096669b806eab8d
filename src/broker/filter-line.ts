// SUBSCRIBEs and UNSUBSCRIBEs of many filters wait unread, and a turn reads a few
// (docs/decisions/165-many-filters.md). Much of their work comes behind a flush, where no clock of a
// client sees it, so their bytes are counted.
//
// Keeps: the line is in order, and moves in every turn, whatever the store does. Who asks for little
// never waits.

import type { Clock } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { RoundClient } from "./rounds.ts";

/** A device asks in packets of up to so many bytes, and for so many filters at a time. */
const littleBytesMax = 512;
export const littleFiltersMax = 16;
/** Some 300 filters. The packet that goes beyond it is read whole. */
export const turnBytesMax = 8 * 1024;

type Asker = Pick<RoundClient, "isUrgent" | "takeShare">;

export class FilterLine {
  readonly #clock: Clock;
  readonly #counters: Pick<BrokerCounters, "filterWaits">;
  readonly #line = new Set<Asker>();
  #turnBytes = 0;
  #isTurnPlanned = false;
  #isStopping = false;

  constructor(clock: Clock, counters: Pick<BrokerCounters, "filterWaits">) {
    this.#clock = clock;
    this.#counters = counters;
  }

  /** Whether its next request may be read. `ownCount`: its filters under way. If not: `wait`. */
  admit(client: Asker, sizeBytes: number, ownCount: number): boolean {
    if (sizeBytes <= littleBytesMax && ownCount < littleFiltersMax) return true;
    if (!this.#hasRoom()) return client.isUrgent;
    this.#turnBytes += sizeBytes;
    this.#planTurn();
    return true;
  }

  /** REQUIRES: it was not admitted, so this turn is full and the next is planned. */
  wait(client: Asker): void {
    this.#counters.filterWaits++;
    this.#line.add(client);
  }

  leave(client: Asker): void {
    this.#line.delete(client);
  }

  /** The next turn reads all: nobody sends QoS 0 again that stands behind a request. */
  stop(): void {
    this.#isStopping = true;
  }

  #hasRoom(): boolean {
    return this.#turnBytes < turnBytesMax || this.#isStopping;
  }

  #planTurn(): void {
    if (this.#isTurnPlanned) return;
    this.#isTurnPlanned = true;
    this.#clock.soon(this.#beginTurn);
  }

  readonly #beginTurn = (): void => {
    this.#isTurnPlanned = false;
    this.#turnBytes = 0;
    for (const client of [...this.#line]) {
      if ((this.#hasRoom() || client.isUrgent) && this.#line.delete(client)) client.takeShare();
    }
  };
}
