// What kinds of packets some bytes hold, by their fixed headers alone. Nothing is checked: the counts
// say in which order clients are read, never what a packet does.

import { packetTypes } from "./packets.ts";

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
  for (let at = 0; at < bytes.length; ) {
    const first = bytes[at++] as number;
    const type = first >>> 4;
    if (type === publish) census.publishes++;
    if (type === publish && (first & qosBits) !== 0) census.ackedPublishes++;
    if (type === puback || type === pubrec || type === pubcomp) census.acks++;
    let remaining = 0;
    for (let shift = 0, more = true; more && shift < 28; shift += 7) {
      const byte = bytes[at++] ?? 0;
      remaining |= (byte & 0x7f) << shift;
      more = byte >= 0x80;
    }
    at += remaining;
  }
  return census;
}
