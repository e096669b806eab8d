// What `Outbound` is given, and what it asks of its owner: the connection to send through, and who
// writes and counts.

import type { Ttv, TtvRun } from "../../store/index.ts";
import type { Delivery, MessageRun, RunDelivery, SendResult } from "../api.ts";
import type { Choice } from "./choose.ts";
import type { Dealt } from "./dealt.ts";
import type { ShareOwner } from "./in-flight-total.ts";
import type { InFlightSource } from "./records.ts";

/** A message that may be sent, and how. */
export type Outgoing = {
  readonly message: Ttv;
  readonly choice: Choice;
  readonly source: InFlightSource;
  /** It may have been sent before under another id. */
  readonly dup: boolean;
  /** The shared group that deals it, at QoS 1 and 2. */
  readonly dealt?: Dealt | undefined;
};

export type OutboundEvent =
  "delivered" | "resent" | "expiredDropped" | "tooLargeDropped" | "deniedDropped" | "bodyGone";

export interface Outlet extends ShareOwner {
  publish(message: Ttv, delivery: Delivery): SendResult;
  /** See `SessionLink.publishRun`. */
  publishRun(run: MessageRun | TtvRun, count: number, delivery: RunDelivery): boolean;
  /** At QoS 0. True: none of them finds room, and all are counted as dropped. */
  dropRun(run: MessageRun): boolean;
  /** See `SessionLink.askRoom`. */
  askRoom(sizeBytes: number): boolean;
  /** See `SessionLink.stillWants`. */
  stillWants?(message: Ttv): boolean;
  pubrel(packetId: number, reasonCode: number): void;
  /** Records have changed. `urgent`: something waits to be sent until they are durable. */
  changed(urgent: boolean): void;
  count(event: OutboundEvent, times?: number): void;
}
