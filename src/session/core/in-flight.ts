// The unfinished QoS 1 and 2 messages of a session, and which of their records have to be written.
//
// Invariants: a packet id belongs to at most one entry; entries are kept in send order; the delete
// of a record is wanted only if its key may exist. `collect` hands the changes to a write; until it
// is settled with `committed` or `failed`, later changes gather for the next one.
//
// Records that are first written together, and follow each other, share a row. It never grows, is
// written anew when one of them changes or ends, and goes with the last (decision 150).

import { SerialMap, SlimSet } from "../../base/index.ts";
import type { Ttv } from "../../store/index.ts";
import type { Dealt } from "./dealt.ts";
import type { NumberedRecord, StoredInFlight } from "./in-flight-rows.ts";
import type { Outgoing } from "./outlet.ts";
import { type InFlightRecord, type InFlightSource, retainedRefOf } from "./records.ts";

/**
 * - `waiting`: not sent on this connection;
 * - `sent`: waits for PUBACK or PUBREC;
 * - `released`: PUBREC came, or it cannot be sent again; waits for PUBCOMP.
 */
export type Stage = "waiting" | "sent" | "released";

export type InFlight = {
  readonly sendNumber: number;
  readonly packetId: number;
  readonly qos: 1 | 2;
  readonly retain: boolean;
  readonly identifiers: readonly number[];
  readonly source: InFlightSource;
  readonly sizeBytes: number;
  stage: Stage;
  /** The table has it under its packet id. */
  isCurrent: boolean;
  /** Its record waits to be written. */
  isDirty: boolean;
  /** It may have been sent on an earlier connection. */
  dup: boolean;
  /** It was sent on this connection or is new on it: it holds a slot of the window. */
  inWindow: boolean;
  /** The body, while it has to be sent, unless it is still to be read. */
  message: Ttv | undefined;
  /** Of its body, from when that has waited here; 0: none is known. */
  expiryUs: number;
  /** Where its record may exist. */
  row: InFlightRow | undefined;
  /** What the record says of `sent`: inexact on purpose, and made exact at an orderly end. */
  storedSent: boolean;
  /** Its record is durable: QoS 2 may be sent. */
  bound: boolean;
  /** Its release is durable: PUBREL may be sent. */
  releaseBound: boolean;
  /** False: it has no record: its shared group answers for it, or its session keeps nothing. */
  kept: boolean;
  /** Its shared group, as long as it is the group's. */
  dealt: Dealt | undefined;
  /** Its record outlasts it: its shared group may ask for that, or cursor or job is behind it. */
  isHeld: boolean;
};

export type InFlightRow = {
  /** The first send number that it ever had. */
  readonly number: number;
  /** In send order; with finished ones until it is collected. */
  entries: InFlight[];
  /** No write has had it yet, not even one that failed. */
  isNew: boolean;
  /** Counted within one `collect`. */
  changedCount: number;
  /** From the first write on: it is written several times, and hashed once. */
  key: string | undefined;
};

type Sending = Pick<InFlight, "packetId" | "qos"> & { readonly durable: boolean };

type Put = { readonly sendNumber: number; record: InFlightRecord; readonly entry: InFlight };

type RecordOf = (entry: InFlight) => InFlightRecord;

export type RowChange = {
  readonly row: InFlightRow;
  /** All that it holds from now on. */
  readonly puts: readonly Put[];
  /** Records that have come, changed or gone. */
  readonly changedCount: number;
  /** `repeat`: of a `create` that is not known to be durable. */
  readonly kind: "create" | "repeat" | "update" | "delete";
};

export type CollectedChanges = {
  readonly rows: readonly RowChange[];
  readonly deletes: readonly InFlight[];
};

/** A client that acks one message at a time has so many records written for each: some 600 bytes. */
export const bundleRecordsMax = 32;
/** A record with more stays by itself, so that bundles stay small. */
const bundledIdentifiersMax = 8;
/** Of a row with one record: its key and numbers. */
const rowBytes = 128;

export class InFlightTable {
  readonly #byId = new SerialMap<InFlight>();
  /** In the order of their changes; with some that have finished since. */
  #dirty: InFlight[] = [];
  #dirtyCount = 0;
  #deletes: InFlight[] = [];
  /** Finished; their records stay while they are held. */
  readonly #awaiting = new SlimSet<InFlight>();
  readonly #rowRecordsMax: number;
  #nextSendNumber = 1;
  #retainedBytes = 0;

  constructor(rowRecordsMax: number) {
    this.#rowRecordsMax = rowRecordsMax;
  }

  /** With the next send number; it is not added yet. */
  newEntry(outgoing: Outgoing, { packetId, qos, durable }: Sending): InFlight {
    return {
      sendNumber: this.takeSendNumbers(1),
      packetId,
      qos,
      retain: outgoing.choice.retain,
      identifiers: outgoing.choice.identifiers,
      source: outgoing.source,
      sizeBytes: outgoing.message.frame.length,
      stage: "waiting",
      isCurrent: false,
      isDirty: false,
      dup: outgoing.dup,
      inWindow: false,
      message: undefined,
      expiryUs: 0,
      row: undefined,
      storedSent: false,
      bound: !durable && outgoing.dealt?.waitsForGroup !== true,
      releaseBound: false,
      kept: durable && outgoing.dealt === undefined,
      dealt: outgoing.dealt,
      isHeld: false,
    };
  }

  /** No record is there, once what was collected is written. */
  get isEmpty(): boolean {
    return this.#byId.size + this.#awaiting.size + this.#deletes.length === 0;
  }

  get size(): number {
    return this.#byId.size;
  }

  /** About what the records of retained messages take without their bodies. */
  get retainedBytes(): number {
    return this.#retainedBytes;
  }

  get hasChanges(): boolean {
    return this.#dirtyCount > 0 || this.#deletes.length > 0;
  }

  /** Records wait to be written, not only to be deleted. */
  get hasPuts(): boolean {
    return this.#dirtyCount > 0;
  }

  get nextSendNumber(): number {
    return this.#nextSendNumber;
  }

  /** The first of so many that follow each other. */
  takeSendNumbers(count: number): number {
    this.#nextSendNumber += count;
    return this.#nextSendNumber - count;
  }

  /** Of so many packet ids that follow each other. */
  hasAny(firstId: number, count: number): boolean {
    if (this.#byId.size === 0) return false;
    for (let id = firstId; id < firstId + count; id++) if (this.#byId.has(id)) return true;
    return false;
  }

  get(packetId: number): InFlight | undefined {
    return this.#byId.get(packetId);
  }

  /** In send order. */
  values(): Iterable<InFlight> {
    return this.#byId.values();
  }

  add(entry: InFlight): void {
    this.#byId.set(entry.packetId, entry);
    entry.isCurrent = true;
    this.#retainedBytes += retainedBytesOf(entry);
    this.changed(entry);
  }

  /**
   * Takes an entry read at resume, in send order. An older one under the same id was finished: the
   * id was taken again, only the delete of its record is missing.
   */
  restore(entry: InFlight): void {
    const older = this.#byId.get(entry.packetId);
    if (older !== undefined) this.remove(older);
    this.#byId.set(entry.packetId, entry);
    entry.isCurrent = true;
    this.#retainedBytes += retainedBytesOf(entry);
    this.#nextSendNumber = Math.max(this.#nextSendNumber, entry.sendNumber + 1);
  }

  changed(entry: InFlight): void {
    if (!entry.kept || entry.isDirty) return;
    entry.isDirty = true;
    this.#dirtyCount++;
    this.#dirty.push(entry);
  }

  remove(entry: InFlight): void {
    this.#byId.delete(entry.packetId);
    if (entry.isCurrent) this.#retainedBytes -= retainedBytesOf(entry);
    entry.isCurrent = false;
    if (entry.isDirty) this.#clean(entry);
    if (entry.row === undefined) return;
    if (entry.isHeld) this.#awaiting.add(entry);
    else this.#deletes.push(entry);
  }

  #clean(entry: InFlight): void {
    entry.isDirty = false;
    this.#dirtyCount--;
    if (this.#dirty.length > 2 * this.#dirtyCount) this.#dirty = this.#dirty.filter(isDirty);
  }

  /** It is held no more. True: the record of a finished entry may go now. */
  forgotten(entry: InFlight): boolean {
    entry.isHeld = false;
    if (!this.#awaiting.delete(entry)) return false;
    this.#deletes.push(entry);
    return true;
  }

  collect(): CollectedChanges {
    return this.#collect(recordAheadOf);
  }

  #collect(record: RecordOf): CollectedChanges {
    const deletes = this.#deletes;
    this.#deletes = [];
    const rows: InFlightRow[] = [];
    for (const entry of this.#dirty) {
      if (!entry.isDirty) continue;
      entry.isDirty = false;
      entry.row ??= this.#place(entry, rows.at(-1));
      countChange(entry.row, rows);
    }
    this.#dirty = [];
    this.#dirtyCount = 0;
    for (const { row } of deletes) countChange(row as InFlightRow, rows);
    const changed: RowChange[] = [];
    for (const row of rows) changed.push(collectRow(row, record));
    return { rows: changed, deletes };
  }

  /** Without a gap, so that rows in the order of their keys are records in send order. */
  #place(entry: InFlight, last: InFlightRow | undefined): InFlightRow {
    const follows =
      last?.isNew === true &&
      last.entries.length < this.#rowRecordsMax &&
      last.number + last.entries.length === entry.sendNumber;
    if (follows && mayShareRow(entry) && mayShareRow(last.entries[0] as InFlight)) {
      last.entries.push(entry);
      return last;
    }
    return {
      number: entry.sendNumber,
      entries: [entry],
      isNew: true,
      changedCount: 0,
      key: undefined,
    };
  }

  /** As `collect`, with every record exact about what was sent. */
  collectExact(): CollectedChanges {
    for (const entry of this.#byId.values()) {
      if (recordOf(entry).sent !== entry.storedSent) this.changed(entry);
    }
    return this.#collect(recordOf);
  }

  failed(changes: CollectedChanges): void {
    for (const { puts } of changes.rows) {
      for (const { entry } of puts) if (entry.isCurrent) this.changed(entry);
    }
    for (const entry of changes.deletes) this.#deletes.push(entry);
  }
}

/** A group may ask for a record when its message has finished; a retained one may be large. */
function mayShareRow({ source, identifiers }: InFlight): boolean {
  if (identifiers.length > bundledIdentifiersMax) return false;
  return source.kind === "log" && source.group === undefined;
}

function retainedBytesOf({ source }: InFlight): number {
  if (source.kind === "log") return 0;
  return rowBytes + retainedRefOf(source).topic.length;
}

function isDirty(entry: InFlight): boolean {
  return entry.isDirty;
}

function needsRecord(entry: InFlight): boolean {
  return entry.isCurrent || entry.isHeld;
}

function countChange(row: InFlightRow, rows: InFlightRow[]): void {
  if (row.changedCount++ === 0) rows.push(row);
}

function collectRow(row: InFlightRow, toRecord: RecordOf): RowChange {
  const { isNew, changedCount } = row;
  row.isNew = false;
  row.changedCount = 0;
  const puts: Put[] = [];
  for (const entry of row.entries) {
    if (!needsRecord(entry)) continue;
    const record = toRecord(entry);
    entry.storedSent = record.sent;
    puts.push({ sendNumber: entry.sendNumber, record, entry });
  }
  const first = puts[0]?.entry;
  if (first === undefined) return { row, puts, changedCount, kind: "delete" };
  if (puts.length < row.entries.length) row.entries = row.entries.filter(needsRecord);
  return { row, puts, changedCount, kind: isNew ? "create" : first.bound ? "update" : "repeat" };
}

export function recordOf(entry: InFlight): InFlightRecord {
  const { packetId, qos, retain, sizeBytes, identifiers, source } = entry;
  const sent = entry.dup || entry.stage !== "waiting";
  const released = entry.stage === "released";
  return { packetId, qos, retain, sent, released, sizeBytes, identifiers, source };
}

/** A copy is about to be sent: an orderly end then need not write it again for that flag. */
function recordAheadOf(entry: InFlight): InFlightRecord {
  const record = recordOf(entry);
  return entry.source.kind === "copy" ? { ...record, sent: true } : record;
}

/** The entries as they stand at resume. Without an orderly end everything may have been sent. */
export function entriesOf(stored: readonly StoredInFlight[], exact: boolean): InFlight[] {
  let row: InFlightRow | undefined;
  return stored.map((one) => {
    const number = one.rowNumber;
    if (row?.number !== number) {
      row = { number, entries: [], isNew: false, changedCount: 0, key: undefined };
    }
    const entry = entryOf(one, row, exact);
    row.entries.push(entry);
    return entry;
  });
}

function entryOf(
  { sendNumber, record }: NumberedRecord,
  row: InFlightRow,
  exact: boolean,
): InFlight {
  const { packetId, qos, retain, sizeBytes, identifiers, source } = record;
  return {
    sendNumber,
    packetId,
    qos,
    retain,
    sizeBytes,
    identifiers,
    source,
    stage: record.released ? "released" : "waiting",
    isCurrent: false,
    isDirty: false,
    dup: record.sent || !exact,
    inWindow: false,
    message: source.kind === "copy" ? source.message : undefined,
    expiryUs: source.kind === "retained" ? source.ref.expiryUs : 0,
    row,
    storedSent: record.sent,
    bound: true,
    releaseBound: record.released,
    kept: true,
    dealt: undefined,
    isHeld: false,
  };
}
