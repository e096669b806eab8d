// A log shard for whoever forwards to its leader, at a node that may have no replica of it: what is
// decided here is the replica's, what is waited for and looked up is as its readers see it.

import type { WriterStamp } from "../api.ts";
import { LedLog } from "../log-replica.ts";
import type { PlacedLog } from "./placed-log.ts";

export class PlacedReplica extends LedLog {
  readonly #placed: PlacedLog;

  constructor(placed: PlacedLog) {
    super(placed.log);
    this.#placed = placed;
  }

  override get appliedUs(): number {
    return this.#placed.appliedUs;
  }

  override whenApplied(timeUs: number, then: () => void): void {
    this.#placed.whenApplied(timeUs, then);
  }

  override takenIds(publisher: string, incarnation: number): Promise<ReadonlyMap<number, boolean>> {
    return this.#placed.takenIds(publisher, incarnation);
  }

  askWriterResult(stamp: WriterStamp): Promise<number | undefined> | undefined {
    return this.#placed.askWriterResult(stamp);
  }
}
