// The place of an open database in a group. Its shards count here what they hold, and read here how
// they flush and ack, so that the database can go to another group while it is written to.
//
// Invariant: what was counted in and not yet out is counted in the present group, and in no other.
// What is on disk is left to the group's measurement.

import type { Group } from "./group.ts";
import { entryItemsMax } from "./machine.ts";

export class Membership {
  /** Of the database, in whichever group: a flood of others leaves `meta` its own. */
  readonly transactions = { count: 0, sizeBytes: 0 };
  #group: Group;
  #memoryBytes = 0;
  #expectedBytes = 0;

  constructor(group: Group) {
    this.#group = group;
  }

  get group(): Group {
    return this.#group;
  }

  get acksEarly(): boolean {
    return this.#group.fsync === "interval";
  }

  /** Two at least: evidence is exchanged within one entry. */
  get itemsMax(): number {
    return Math.max(2, Math.min(this.#group.flush.maxItems ?? entryItemsMax, entryItemsMax));
  }

  addMemory(deltaBytes: number): void {
    this.#memoryBytes += deltaBytes;
    this.#group.gate.addMemory(deltaBytes);
  }

  /** The memory of rows that wait for the store of a map has changed: what leaves it is written. */
  rowsChanged(deltaBytes: number): void {
    this.addMemory(deltaBytes);
    if (deltaBytes < 0) this.#group.rowsWritten(-deltaBytes);
  }

  /** What rows will take of the disk, and do not take yet, has changed. */
  expect(deltaBytes: number): void {
    this.#expectedBytes += deltaBytes;
    this.#group.expect(deltaBytes);
  }

  /** `measuredBytes`: what its shards took of the disk when they were last asked. */
  moveTo(to: Group, measuredBytes: number): void {
    const from = this.#group;
    this.#group = to;
    for (const [group, sign] of [[from, -1] as const, [to, 1] as const]) {
      group.gate.addMemory(sign * this.#memoryBytes);
      group.expect(sign * this.#expectedBytes);
      group.regrouped(sign * measuredBytes);
    }
    from.gate.handOver();
  }
}
