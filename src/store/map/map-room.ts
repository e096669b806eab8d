// What the rows of a map shard mean for the room of its group, before a measurement can say it.
//
// A row goes to the log, to the store and, with the next checkpoint, to the copy. It counts for each of
// them from the moment it is proposed: a flood is stopped by what it will take, not by what it took.
// A row that replaces another counts like a new one, until it is measured.

import type { Cancel, CodedError } from "../../base/index.ts";
import type { MapWrite } from "../api.ts";
import type { Group } from "../group.ts";
import type { Membership } from "../membership.ts";
import type { UnderWay } from "./transaction.ts";
import type { Row } from "./value.ts";

/** Log, store and copy. */
const placesOfRow = 3;
/** Time, flags and lengths. */
const rowOverheadBytes = 24;

/** What may have left dead rows behind. */
export type Churn = { writtenBytes: number; hasDeleted: boolean };

export class MapRoom {
  /** Since the last compaction. What a process before this one has deleted is not known. */
  churn: Churn = { writtenBytes: 0, hasDeleted: true };
  readonly #member: Membership;
  readonly #database: string;
  #proposedBytes = 0;
  #uncopiedBytes = 0;

  constructor(member: Membership, database: string) {
    this.#member = member;
    this.#database = database;
  }

  get transactions(): UnderWay {
    return this.#member.transactions;
  }

  get uncopiedBytes(): number {
    return this.#uncopiedBytes;
  }

  /** Some rows are not in all of their places yet. */
  get isExpecting(): boolean {
    return this.#proposedBytes + this.#uncopiedBytes > 0;
  }

  get isOfMeta(): boolean {
    return this.#database === "meta";
  }

  /** Deletes pass, and `meta` does: who alters or drops a database to make room writes there. */
  refusalOf(writes: readonly MapWrite[]): CodedError | undefined {
    const puts = !this.isOfMeta && writes.some(({ value }) => value !== undefined);
    return puts ? this.#member.group.putRefusal : undefined;
  }

  proposed(rows: readonly Row[]): void {
    const sizeBytes = bytesOfAll(rows);
    this.#proposedBytes += sizeBytes;
    this.#member.expect(placesOfRow * sizeBytes);
  }

  /** Log and store count them from here on. They may have been proposed by another process. */
  applied(rows: readonly Row[]): void {
    const sizeBytes = bytesOfAll(rows);
    const ownBytes = Math.min(sizeBytes, this.#proposedBytes);
    this.#proposedBytes -= ownBytes;
    this.#uncopiedBytes += sizeBytes;
    this.churn.writtenBytes += sizeBytes;
    this.churn.hasDeleted ||= rows.some(({ value }) => value === undefined);
    this.#member.expect(sizeBytes - placesOfRow * ownBytes);
  }

  /** `uncopiedBytes` as it was when the checkpoint began. */
  copied(uncopiedBytes: number): void {
    const sizeBytes = Math.min(uncopiedBytes, this.#uncopiedBytes);
    this.#uncopiedBytes -= sizeBytes;
    this.#member.expect(-sizeBytes);
    this.#member.group.rowsWritten(sizeBytes);
  }

  /** What was proposed may never be applied. */
  depose(): void {
    this.#member.expect(-placesOfRow * this.#proposedBytes);
    this.#proposedBytes = 0;
  }

  close(): void {
    this.depose();
    this.copied(this.#uncopiedBytes);
  }
}

/** Counts rows that are not proposed yet. */
export function expectRows(group: Group, writes: readonly MapWrite[]): Cancel {
  let sizeBytes = 0;
  for (const { key, value } of writes) sizeBytes += placesOfRow * bytesOf(key, value);
  group.expect(sizeBytes);
  return () => group.expect(-sizeBytes);
}

function bytesOfAll(rows: readonly Row[]): number {
  let sizeBytes = 0;
  for (const { key, value } of rows) sizeBytes += bytesOf(key, value);
  return sizeBytes;
}

function bytesOf(key: string, value: Uint8Array | undefined): number {
  return rowOverheadBytes + Buffer.byteLength(key) + (value?.length ?? 0);
}
