// Codec of the rows under a session's `out/` (docs/formats/session.md). Each has a send number,
// and holds the record of that message, or a bundle: what is left of it and of those right behind it.

import { type ByteReader, ByteWriter } from "../../base/index.ts";
import {
  decode,
  type InFlightRecord,
  type InFlightSource,
  readMessage,
  readRef,
  sentFlag,
  writeMessage,
  writeRef,
} from "./records.ts";

export type NumberedRecord = { readonly sendNumber: number; readonly record: InFlightRecord };
export type StoredInFlight = NumberedRecord & { readonly rowNumber: number };

const single = 1;
const bundle = 2;
/** A single one that refers to the row of a retained message. */
const referring = 3;

const retainFlag = 4;
const releasedFlag = 16;
const retainedFlag = 32;
const groupFlag = 64;

/** A writer costs more to make than a record to write. Not for copies, which may be large. */
const scratch = new ByteWriter();

/** REQUIRES: one record or more, in send order, from `rowNumber` on. */
export function encodeInFlight(rowNumber: number, records: readonly NumberedRecord[]): Buffer {
  const first = records[0] as NumberedRecord;
  scratch.reset();
  const { kind } = first.record.source;
  const out = kind === "copy" ? new ByteWriter() : scratch;
  if (records.length === 1 && first.sendNumber === rowNumber) {
    writeRecord(out.u8(kind === "retained" ? referring : single), first.record);
  } else {
    out.u8(bundle).varint(records.length);
    for (const { sendNumber, record } of records) {
      writeRecord(out.varint(sendNumber - rowNumber), record);
    }
  }
  return out === scratch ? out.copy() : out.finish();
}

export function decodeInFlight(rowNumber: number, bytes: Uint8Array): StoredInFlight[] {
  const read = (input: ByteReader, found: number): StoredInFlight[] => {
    if (found !== bundle) {
      return [{ rowNumber, sendNumber: rowNumber, record: readRecord(input, found) }];
    }
    const records: StoredInFlight[] = [];
    for (let left = input.varint(); left > 0; left--) {
      const sendNumber = rowNumber + input.varint();
      records.push({ rowNumber, sendNumber, record: readRecord(input, found) });
    }
    return records;
  };
  return decode("in-flight", bytes, read, referring);
}

/** The records of a row, without reading a message that it may hold. */
export function countInFlight(bytes: Uint8Array): number {
  return bytes[0] === bundle ? decodeInFlight(0, bytes).length : 1;
}

function writeRecord(out: ByteWriter, record: InFlightRecord): void {
  const { source, identifiers } = record;
  const flags =
    record.qos |
    (record.retain ? retainFlag : 0) |
    (record.sent ? sentFlag : 0) |
    (record.released ? releasedFlag : 0) |
    (source.kind === "log" ? 0 : retainedFlag) |
    (source.kind === "log" && source.group !== undefined ? groupFlag : 0);
  out.u8(flags).u16(record.packetId).varint(record.sizeBytes).varint(identifiers.length);
  for (const identifier of identifiers) out.varint(identifier);
  if (source.kind === "copy") {
    writeMessage(out, source.message);
  } else if (source.kind === "retained") {
    out.string(source.ref.topic).varint(source.ref.timeUs).varint(source.ref.expiryUs);
  } else {
    writeRef(out, source.ref);
    if (source.group !== undefined) out.string(source.group);
  }
}

function readRecord(input: ByteReader, found: number): InFlightRecord {
  const flags = input.u8();
  const packetId = input.u16();
  const sizeBytes = input.varint();
  const identifiers: number[] = [];
  for (let left = input.varint(); left > 0; left--) identifiers.push(input.varint());
  return {
    packetId,
    qos: (flags & 3) === 2 ? 2 : 1,
    retain: (flags & retainFlag) !== 0,
    sent: (flags & sentFlag) !== 0,
    released: (flags & releasedFlag) !== 0,
    sizeBytes,
    identifiers,
    source: found === referring ? readRetainedRef(input) : readSource(input, flags),
  };
}

function readRetainedRef(input: ByteReader): InFlightSource {
  const ref = { topic: input.string(), timeUs: input.varint(), expiryUs: input.varint() };
  return { kind: "retained", ref };
}

function readSource(input: ByteReader, flags: number): InFlightSource {
  if ((flags & retainedFlag) !== 0) return { kind: "copy", message: readMessage(input) };
  const ref = readRef(input);
  return (flags & groupFlag) === 0
    ? { kind: "log", ref }
    : { kind: "log", ref, group: input.string() };
}
