// What the dealer of a shared group and a node say to each other (docs/formats/session.md, "Between
// nodes"). The dealer asks with a round, the node answers with a report.

import { ByteReader, ByteWriter } from "../../base/index.ts";
import type { Ttv, TtvRef } from "../../store/index.ts";
import type { GroupSummary, Qos } from "../api.ts";
import { decodeMessage, encodeMessage, readRef, writeRef } from "./records.ts";

export const roundKind = "group.round";
export const knockKind = "group.knock";

/** A message for one member. */
export type Deal = {
  /** No other deal of the group has it, whoever dealt. */
  readonly ticket: string;
  readonly seat: number;
  readonly qos: Qos;
  readonly dup: boolean;
  readonly ref: TtvRef;
  readonly message: Ttv;
};

/** What only the dealer knows of a group. */
export type Figures = Omit<GroupSummary, "group" | "durable" | "durableMembers">;

export type Round = {
  readonly group: string;
  /** Commit time of the dealer's claim. */
  readonly epoch: number;
  /** Nothing that was said before counts: the report tells all. */
  readonly isFirst: boolean;
  readonly figures: Figures;
  /** Tickets at QoS 2 that no dealer will ask about again. */
  readonly forgotten: readonly string[];
  readonly deals: readonly Deal[];
};

/** A connected member. */
export type SeatWord = {
  readonly seat: number;
  readonly clientId: string;
  /** Owner epoch of its session; 0 for one in memory. */
  readonly sessionEpoch: number;
  readonly qos: Qos;
  /** Deals that may be open at a time; 0 while it takes nothing. */
  readonly dealsMax: number;
};

/**
 * - `held`: with the member, and not decided;
 * - `done`: finished, or bound in the member's session;
 * - `unsent`, `sent`: it comes back, and the member cannot or may have seen it;
 * - `refused`, `denied`: not for this member, by size or by rights;
 * - `unsure`: the records of the member's session say whether it is bound.
 */
const fates = ["held", "done", "unsent", "sent", "refused", "unsure"] as const;
export type Fate = (typeof fates)[number] | "denied";

export type Report = {
  /** All of them; undefined: as before. */
  readonly seats: readonly SeatWord[] | undefined;
  /** By ticket. */
  readonly fates: ReadonlyMap<string, Fate>;
};

export function encodeRound({ group, epoch, isFirst, figures, forgotten, deals }: Round): Buffer {
  const out = new ByteWriter(256).string(group).varint(epoch);
  out.u8((isFirst ? 1 : 0) | (figures.backlog ? 2 : 0));
  out.varint(figures.connectedMembers).varint(figures.inFlight);
  out.varint(figures.returned).varint(figures.dropped).varint(forgotten.length);
  for (const ticket of forgotten) out.string(ticket);
  out.varint(deals.length);
  for (const { ticket, seat, qos, dup, ref, message } of deals) {
    out.string(ticket).varint(seat);
    out.u8(qos | (dup ? 8 : 0));
    writeRef(out, ref);
    out.bytes(encodeMessage(message));
  }
  return out.finish();
}

/** @throws what a reader throws at bytes that cannot be. */
export function decodeRound(bytes: Uint8Array): Round {
  const input = new ByteReader(bytes);
  const group = input.string();
  const epoch = input.varint();
  const flags = input.u8();
  const figures = {
    connectedMembers: input.varint(),
    inFlight: input.varint(),
    returned: input.varint(),
    dropped: input.varint(),
    backlog: (flags & 2) !== 0,
  };
  const forgotten = readList(input, () => input.string());
  const deals = readList(input, () => {
    const ticket = input.string();
    const seat = input.varint();
    const bits = input.u8();
    const ref = readRef(input);
    const message = decodeMessage(input.bytes());
    return { ticket, seat, qos: qosOf(bits), dup: (bits & 8) !== 0, ref, message };
  });
  return { group, epoch, isFirst: (flags & 1) !== 0, figures, forgotten, deals };
}

/** Undefined: the round is refused. */
export function encodeReport(report: Report | undefined): Buffer {
  const out = new ByteWriter(64);
  if (report === undefined) return out.u8(0).finish();
  if (report.seats === undefined) out.u8(1);
  else out.u8(2).varint(report.seats.length);
  for (const { seat, clientId, sessionEpoch, qos, dealsMax } of report.seats ?? []) {
    out.varint(seat).string(clientId).varint(sessionEpoch).u8(qos).varint(dealsMax);
  }
  out.varint(report.fates.size);
  for (const [ticket, fate] of report.fates) {
    out.string(ticket).u8(fates.indexOf(fate === "denied" ? "refused" : fate));
  }
  // At the end, where an older dealer does not look.
  for (const [ticket, fate] of report.fates) if (fate === "denied") out.string(ticket);
  return out.finish();
}

/** @throws as `decodeRound`. */
export function decodeReport(bytes: Uint8Array): Report | undefined {
  const input = new ByteReader(bytes);
  const form = input.u8();
  if (form === 0) return undefined;
  const readSeat = (): SeatWord => ({
    seat: input.varint(),
    clientId: input.string(),
    sessionEpoch: input.varint(),
    qos: qosOf(input.u8()),
    dealsMax: input.varint(),
  });
  const seats = form === 1 ? undefined : readList(input, readSeat);
  const told = readList(input, () => [input.string(), fates[input.u8()] ?? "held"] as const);
  const byTicket = new Map<string, Fate>(told);
  while (input.remaining > 0) byTicket.set(input.string(), "denied");
  return { seats, fates: byTicket };
}

function readList<T>(input: ByteReader, read: () => T): T[] {
  const list: T[] = [];
  for (let left = input.varint(); left > 0; left--) list.push(read());
  return list;
}

function qosOf(bits: number): Qos {
  return Math.min(bits & 3, 2) as Qos;
}
