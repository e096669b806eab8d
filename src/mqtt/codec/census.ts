// What kinds of packets some bytes hold, by their headers alone. Nothing is checked: it says
// in which order packets are read, never what one does.

import { packetTypes, type Qos } from "./packets.ts";

export type Census = {
  readonly publishes: number;
  /** Of these, those above QoS 0. */
  readonly ackedPublishes: number;
  /** PUBACK, PUBREC and PUBCOMP: what a receiver says. */
  readonly acks: number;
};

const qosBits = 0b0110;
const { publish, puback, pubrec, pubcomp } = packetTypes;

/** REQUIRES: a packet begins with the first byte. The last one may be cut off. */
export function takeCensus(bytes: Uint8Array): Census {
  const census = { publishes: 0, ackedPublishes: 0, acks: 0 };
  for (let at = 0; at < bytes.length; at = endOf(bytes, at)) {
    const first = bytes[at] as number;
    const type = first >>> 4;
    if (type === publish) census.publishes++;
    if (type === publish && (first & qosBits) !== 0) census.ackedPublishes++;
    if (isAck(type)) census.acks++;
  }
  return census;
}

/** The bytes that the first packet announces, with its header. REQUIRES: as for `takeCensus`. */
export function peekSize(bytes: Uint8Array): number {
  return endOf(bytes, 0);
}

/**
 * Where so many packets end, or all that there are, of which the first begins at `start` of these
 * pieces. A header that is cut ends them with its piece.
 */
export function peekEnd(pieces: readonly Uint8Array[], start: number, count: number): number {
  let [at, bytesBefore, left] = [start, 0, count];
  for (const bytes of pieces) {
    for (; left > 0 && at < bytes.length; left--) {
      if (isHeaderCut(bytes, at)) return bytesBefore + bytes.length;
      at = endOf(bytes, at);
    }
    at -= bytes.length;
    bytesBefore += bytes.length;
  }
  return bytesBefore + at;
}

function isHeaderCut(bytes: Uint8Array, start: number): boolean {
  let at = start + 1;
  while (at < start + 4 && (bytes[at] ?? 0) >= 0x80) at++;
  return at >= bytes.length;
}

export type PeekedPublish = { readonly topic: string; readonly qos: Qos; readonly retain: boolean };

/** The first PUBLISH; undefined where its topic is not there. REQUIRES: as for `takeCensus`. */
export function peekPublish(bytes: Buffer): PeekedPublish | undefined {
  let at = endOfAll(bytes, 0, (type) => !isPublish(type));
  const first = bytes[at++] ?? 0;
  while ((bytes[at] ?? 0) >= 0x80) at++;
  const start = at + 3;
  if (!isPublish(first >>> 4) || start > bytes.length) return undefined;
  const end = start + bytes.readUInt16BE(at + 1);
  if (end === start || end > bytes.length) return undefined;
  const qos = Math.min(2, (first & qosBits) >>> 1) as Qos;
  return { topic: bytes.toString("utf8", start, end), qos, retain: (first & 1) === 1 };
}

export type SiftedPackets = {
  /** Whole ones, each kind in its order. */
  readonly acks: Buffer;
  readonly publishes: Buffer;
  /** From the first packet on that is cut off or, with `isBarred`, of another kind. */
  readonly rest: Buffer;
  readonly isBarred: boolean;
};

/** Takes the acks from among PUBLISHes. REQUIRES: as for `takeCensus`. */
export function siftAcks(bytes: Buffer): SiftedPackets {
  const [acks, publishes]: [Buffer[], Buffer[]] = [[], []];
  let at = 0;
  for (;;) {
    const start = endOfAll(bytes, at, isPublish);
    const end = endOfAll(bytes, start, isAck);
    if (end === at) break;
    publishes.push(bytes.subarray(at, start));
    acks.push(bytes.subarray(start, end));
    at = end;
  }
  const [rest, isBarred] = [bytes.subarray(at), endOf(bytes, at) <= bytes.length];
  return { acks: Buffer.concat(acks), publishes: Buffer.concat(publishes), rest, isBarred };
}

const isPublish = (type: number): boolean => type === publish;
const isAck = (type: number): boolean => type === puback || type === pubrec || type === pubcomp;

/** Of the whole packets of a kind that follow each other. */
function endOfAll(bytes: Buffer, start: number, isOfKind: (type: number) => boolean): number {
  let at = start;
  while (at < bytes.length && isOfKind((bytes[at] as number) >>> 4)) {
    const end = endOf(bytes, at);
    if (end > bytes.length) break;
    at = end;
  }
  return at;
}

/** Beyond the bytes where it is cut off. */
function endOf(bytes: Uint8Array, start: number): number {
  // As most acks. The processor guesses this, and goes on before it has the length.
  if (bytes[start + 1] === 2) return start + 4;
  let at = start + 1;
  let remaining = 0;
  for (let shift = 0, more = true; more && shift < 28; shift += 7) {
    const byte = bytes[at++] ?? 0;
    remaining |= (byte & 0x7f) << shift;
    more = byte >= 0x80;
  }
  return at + remaining;
}
