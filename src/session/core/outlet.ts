// What `Outbound` asks of its owner: the connection to send through, and who writes and counts.

import type { Ttv, TtvRun } from "../../store/index.ts";
import type { Delivery, MessageRun } from "../api.ts";

export type SendResult = "sent" | "too_large" | "full";

export type OutboundEvent =
  | "delivered"
  | "resent"
  | "expiredDropped"
  | "tooLargeDropped"
  | "bodyGone";

export interface Outlet {
  publish(message: Ttv, delivery: Delivery): SendResult;
  /** See `SessionLink.publishRun`. */
  publishRun(run: MessageRun | TtvRun, count: number, packetIds: Uint16Array): boolean;
  pubrel(packetId: number, reasonCode: number): void;
  /** Records have changed. `urgent`: something waits to be sent until they are durable. */
  changed(urgent: boolean): void;
  count(event: OutboundEvent, times?: number): void;
}
