// Up to when the TTVs of one topic may lie in several databases. So far readers that ask for it go
// through different databases in the order of commit times (docs/decisions/119-order-across-routes.md).
//
// Keeps: a reader waits only for one at a lower position, so the lowest never waits.

import type { ShardSource } from "./source.ts";

type Placed = Pick<ShardSource, "ordinal">;

export type OrderedReader = {
  readonly source: Placed;
  readonly positionUs: number;
  readonly mode: "tail" | "behind";
};

export class RouteOrder {
  /** Grows with each `set`: what was concluded before is void. */
  version = 0;
  #untilUs = 0;
  /** By ordinal. */
  readonly #databaseOf: number[] = [];

  /** What is later than `untilUs` lies where its topic leads now. */
  set(databases: ReadonlyArray<readonly Placed[]>, untilUs: number): void {
    for (const [at, sources] of databases.entries()) {
      for (const { ordinal } of sources) this.#databaseOf[ordinal] = at;
    }
    this.#untilUs = untilUs;
    this.version++;
  }

  /** It may have yet to offer what was stored by another route. */
  lags({ mode, positionUs }: OrderedReader): boolean {
    return mode === "behind" && positionUs < this.#untilUs;
  }

  /** The lowest of those that lag in other databases than its own. */
  lowestBeside<R extends OrderedReader>(reader: R, readers: readonly R[]): R | undefined {
    const own = this.#databaseAt(reader);
    let lowest: R | undefined;
    for (const other of readers) {
      if (!this.lags(other) || this.#databaseAt(other) === own) continue;
      if (lowest === undefined || other.positionUs < lowest.positionUs) lowest = other;
    }
    return lowest;
  }

  /** A shard of none is by itself. */
  #databaseAt({ source: { ordinal } }: OrderedReader): number {
    return this.#databaseOf[ordinal] ?? -1 - ordinal;
  }
}

/** All shards in the order of commit times, much as the tail has them. */
export function createTimeOrder(): RouteOrder {
  const order = new RouteOrder();
  order.set([], Number.POSITIVE_INFINITY);
  return order;
}

/** The latest time that overtakes nothing of this reader. Equal times do not wait for each other. */
export function limitBy(reader: OrderedReader | undefined): number {
  return reader === undefined ? Number.POSITIVE_INFINITY : reader.positionUs + 1;
}
