// The way of plain messages to one client: those at QoS 1 of which nothing but their place has to be
// known once they are sent, and runs at QoS 0. Sent in rows, acked in rows, no entry for any of them.
//
// What is owed gets an entry, and so a record, only if it is still in flight when somebody asks for
// that (`record`). Whether it is their turn is the business of `Outbound`, whose window, ids and send
// numbers they share.

import type { Positions, TtvRun } from "../../store/index.ts";
import type { Delivery, MessageRun, RunDelivery, SendResult } from "../api.ts";
import type { Choice } from "./choose.ts";
import type { InFlightTable } from "./in-flight.ts";
import type { OutboundEvent, Outgoing, Outlet } from "./outlet.ts";
import type { IdSource, InUse } from "./packet-ids.ts";
import { PlainInFlight, sentEntry } from "./plain-in-flight.ts";
import type { Window } from "./window.ts";

export type PlainParts = {
  readonly outlet: Outlet;
  readonly ids: IdSource;
  readonly window: Window;
  readonly table: InFlightTable;
  readonly durable: boolean;
};

/** What is said of all messages of a run. */
type Manner = Pick<Delivery, "dup" | "subscriptionIds">;

/** Packet ids of a run that is being sent: scratch of one call. */
const rowIds = new Uint16Array(1024);

/** Room for a run is judged by its own bytes, to which each identifier adds up to five a message. */
export const runIdentifiersMax = 8;

/** With a whole reservation behind these, most packet ids still lie before its own comes again. */
const stragglerBehind = 4096;
/** Acks between two checkpoints from which on a reader is a busy one: below, records cost little. */
const flowingAcksMin = 16;

/** What a message counts as that a connection is done with. */
export const eventOfResult = {
  sent: "delivered",
  too_large: "tooLargeDropped",
  denied: "deniedDropped",
  expired: "expiredDropped",
} as const satisfies Record<Exclude<SendResult, "full">, OutboundEvent>;

export class PlainSender {
  readonly #parts: PlainParts;
  readonly #sent = new PlainInFlight();
  /** Since the last checkpoint: acks, and the first send number. */
  #acks = 0;
  #firstNumber = 0;

  /** By a message, plain or not. */
  readonly inUse: InUse = this.#hasAny.bind(this);

  constructor(parts: PlainParts) {
    this.#parts = parts;
  }

  /** In flight. */
  get size(): number {
    return this.#sent.size;
  }

  has(packetId: number): boolean {
    return this.#sent.has(packetId);
  }

  #hasAny(firstId: number, count: number): boolean {
    return this.#sent.hasAny(firstId, count) || this.#parts.table.hasAny(firstId, count);
  }

  // -------------------------------------------------------------- out

  /** Whether it may go this way. REQUIRES: at QoS 1. */
  takes({ source, choice, dealt }: Outgoing): boolean {
    if (dealt !== undefined || choice.identifiers.length > runIdentifiersMax) return false;
    if (!this.#parts.durable) return true;
    return source.kind === "log" && source.group === undefined && !choice.retain;
  }

  /** False: the connection is full, and nothing was changed. REQUIRES: there is a slot for it. */
  send({ message, choice, dup, source }: Outgoing, packetId: number): boolean {
    const { outlet, window, table, durable } = this.#parts;
    const sizeBytes = message.frame.length;
    // Known before it is sent: the ack may come while the call is still under way.
    this.#sent.add(packetId, sizeBytes);
    if (durable && source.kind === "log") {
      const { ref } = source;
      this.#sent.owe(packetId, 1, table.takeSendNumbers(1), { ref, timeUs: () => ref.timeUs });
      this.#sent.identify(packetId, 1, choice.identifiers);
    }
    window.take(sizeBytes);
    const { retain, identifiers: subscriptionIds } = choice;
    const result = outlet.publish(message, { qos: 1, dup, retain, packetId, subscriptionIds });
    if (result === "sent") {
      outlet.count(dup ? "resent" : "delivered");
      if (durable) outlet.changed(false);
      return true;
    }
    if (this.#sent.remove(packetId) !== undefined) window.takeBack(sizeBytes);
    if (result !== "full") outlet.count(eventOfResult[result]);
    return result !== "full";
  }

  /**
   * Sends what it can of a run, from the first message on, and returns how many are dealt with.
   * At QoS 0 a full connection drops them all, unless they come from the store: those can wait.
   */
  sendLive(run: MessageRun | TtvRun, choice: Choice): number {
    const subscriptionIds = choice.identifiers;
    if (subscriptionIds.length > runIdentifiersMax) return 0;
    const qos = choice.qos === 0 ? 0 : 1;
    const delivery: RunDelivery = { qos, dup: false, subscriptionIds, packetIds: rowIds };
    if (qos === 1) return this.#sendRow(run, delivery, run.count);
    const { outlet } = this.#parts;
    if (outlet.publishRun(run, run.count, delivery)) outlet.count("delivered", run.count);
    else if (run.kind === "stored" || !outlet.dropRun(run)) return 0;
    return run.count;
  }

  /** The same for what is owed, at QoS 1. */
  sendOwed(run: TtvRun, { dup, subscriptionIds }: Manner, countMax: number): number {
    const { outlet, table } = this.#parts;
    const count = this.#sendRow(run, { qos: 1, dup, subscriptionIds, packetIds: rowIds }, countMax);
    if (count === 0) return 0;
    const firstId = rowIds[0] as number;
    this.#sent.owe(firstId, count, table.takeSendNumbers(count), run);
    this.#sent.identify(firstId, count, subscriptionIds);
    outlet.changed(false);
    return count;
  }

  /** Sends what finds room of a run under ids that follow each other, which are in `rowIds` then. */
  #sendRow(run: MessageRun | TtvRun, delivery: RunDelivery, countMax: number): number {
    const { outlet, ids, window } = this.#parts;
    const count = Math.min(window.admitsOf(run), countMax, ids.rowMax, rowIds.length);
    const position = ids.next;
    const first = count === 0 ? undefined : ids.takeRow(count, this.inUse);
    if (first === undefined) return 0;
    for (let index = 0; index < count; index++) rowIds[index] = first + index;
    if (!outlet.publishRun(run, count, delivery)) {
      ids.rewind(position);
      return 0;
    }
    const bytesBefore = this.#sent.sizeBytes;
    this.#sent.addRow(first, count, run);
    window.take(this.#sent.sizeBytes - bytesBefore, count);
    outlet.count(delivery.dup ? "resent" : "delivered", count);
    return count;
  }

  // -------------------------------------------------------------- acks

  /** False: it is not one of these. */
  acked(packetId: number): boolean {
    const sizeBytes = this.#sent.remove(packetId);
    if (sizeBytes === undefined) return false;
    this.#parts.window.release(sizeBytes);
    this.#acks++;
    return true;
  }

  /** Takes acks from `from` on, up to the first that is for none of these: its index, or `to`. */
  ackedEach(packetIds: Uint16Array, from: number, to: number): number {
    const bytesBefore = this.#sent.sizeBytes;
    const next = this.#sent.removeEach(packetIds, from, to);
    this.#parts.window.release(bytesBefore - this.#sent.sizeBytes, next - from);
    this.#acks += next - from;
    return next;
  }

  // -------------------------------------------------------------- checkpoints of what is owed

  /** Thousands have been sent behind one of these. Looks at each. */
  get hasStraggler(): boolean {
    return this.#parts.table.nextSendNumber - this.#sent.firstSendNumber() > stragglerBehind;
  }

  /** One of these was in flight at the last checkpoint already. Looks at each. */
  get lingers(): boolean {
    return this.#sent.firstSendNumber() < this.#firstNumber;
  }

  /** These are likely to be acked before their records would be written. Looks at each. */
  get isFlowing(): boolean {
    if (this.size === 0 || this.#acks < Math.max(flowingAcksMin, this.size)) return false;
    return !this.lingers && !this.hasStraggler;
  }

  /** A checkpoint takes them along: each gets its entry. */
  record(): void {
    for (const owed of this.#sent.takeOwed()) this.#parts.table.add(sentEntry(owed));
    this.#checkpointed();
  }

  /** A checkpoint leaves them out: the cursor that it writes in place of this one, before them all. */
  leaveOut(cursor: Positions): Positions {
    const before = new Map(cursor);
    for (const [shard, timeUs] of this.#sent.firstTimes()) before.set(shard, timeUs - 1);
    this.#checkpointed();
    return before;
  }

  #checkpointed(): void {
    this.#acks = 0;
    this.#firstNumber = this.#parts.table.nextSendNumber;
  }
}
