// SUBSCRIBEs and UNSUBSCRIBEs of many filters wait unread, and a turn reads a few
// (docs/decisions/165-many-filters.md). Much of their work comes behind a flush, where no clock of a
// client sees it, so their bytes are counted.
//
// Durable sessions of a cluster also wait for each other's commits, before their time begins to run:
// read all at once, they would share the nodes and all be late.
//
// Keeps: each of the two kinds is read in order. Only those sessions wait for the store, and not once
// a request is late. Who asks for little never waits for others, nor keeps them unread for ever.

import { type Clock, PlannedTask } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { RoundClient } from "./rounds.ts";

/** A device asks in packets of up to so many bytes, and for so many filters at a time. */
const littleBytesMax = 512;
export const littleFiltersMax = 16;
/** Some 300 filters. The packet that goes beyond it is read whole. */
export const turnBytesMax = 8 * 1024;
/** Under way to other nodes: a second or two of work where these are busy. */
export const commitFiltersMax = 2_000;

type Asker = Pick<RoundClient, "isUrgent" | "takeShare"> & {
  /** It has a durable session on a cluster. */
  readonly isReplicated: boolean;
  readonly filtersUnderWay: number;
};

export class FilterLine {
  readonly #nextTurn: PlannedTask;
  readonly #counters: Pick<BrokerCounters, "filterWaits">;
  /** With the size of the request that waits. */
  readonly #line = new Map<Asker, number>();
  #turnBytes = 0;
  #commitCount = 0;
  /** Of those. They make room when a turn begins, so that it is the line's. */
  #finishedCount = 0;
  /** Finished since one last took room: small requests alone may keep it full. */
  #passedCount = 0;
  /** Until there is room again: to wait would only put off a refusal. */
  #isStalled = false;
  #isStopping = false;

  constructor(clock: Clock, counters: Pick<BrokerCounters, "filterWaits">) {
    this.#nextTurn = new PlannedTask(clock, () => this.#beginTurn());
    this.#counters = counters;
  }

  /** Whether its next request may be read. If not: `wait`. */
  admit(client: Asker, sizeBytes: number): boolean {
    if (asksLittle(client, sizeBytes)) return true;
    if (!this.#hasRoomFor(client)) return client.isUrgent;
    if (client.isReplicated) this.#passedCount = 0;
    this.#turnBytes += sizeBytes;
    this.#nextTurn.plan();
    return true;
  }

  /** REQUIRES: it was not admitted, so a turn is planned, or will be by a request under way. */
  wait(client: Asker, sizeBytes: number): void {
    this.#counters.filterWaits++;
    this.#line.set(client, sizeBytes);
  }

  leave(client: Asker): void {
    this.#line.delete(client);
  }

  /** A request of a durable session on a cluster is under way, until `finish`. */
  begin(filterCount: number): void {
    this.#commitCount += filterCount;
  }

  /** One of them is answered as late. */
  late(): void {
    this.#isStalled = true;
    this.#nextTurn.plan();
  }

  finish(filterCount: number): void {
    this.#finishedCount += filterCount;
    this.#nextTurn.plan();
  }

  /** The next turn reads all: nobody sends QoS 0 again that stands behind a request. */
  stop(): void {
    this.#isStopping = true;
    this.#nextTurn.plan();
  }

  #hasRoomFor({ isReplicated }: Asker): boolean {
    const isFull = this.#commitCount >= commitFiltersMax && this.#passedCount < commitFiltersMax;
    const mustWait = isReplicated && isFull && !this.#isStalled;
    return (this.#turnBytes < turnBytesMax && !mustWait) || this.#isStopping;
  }

  #beginTurn(): void {
    this.#turnBytes = 0;
    this.#commitCount -= this.#finishedCount;
    this.#passedCount += this.#finishedCount;
    this.#finishedCount = 0;
    this.#isStalled &&= this.#commitCount >= commitFiltersMax;
    for (const [client, sizeBytes] of [...this.#line]) {
      const passes = client.isReplicated && asksLittle(client, sizeBytes);
      const isDue = passes || this.#hasRoomFor(client) || client.isUrgent;
      if (isDue && this.#line.delete(client)) client.takeShare();
    }
  }
}

function asksLittle({ filtersUnderWay }: Asker, sizeBytes: number): boolean {
  return sizeBytes <= littleBytesMax && filtersUnderWay < littleFiltersMax;
}
