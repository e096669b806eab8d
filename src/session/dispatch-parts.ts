// What the dispatch of a durable session (dispatch.ts) is given to work with.

import type { SubscriberFilter } from "../store/index.ts";
import type { SessionLink, Subscription } from "./api.ts";
import type { Outbound } from "./core/outbound.ts";
import type { Reservation } from "./core/reservation.ts";
import type { RetainedJobs } from "./retained-jobs.ts";

/** The session, as its dispatch sees it. */
export interface DispatchHost {
  readonly clientId: string;
  /** What the session reads with now. */
  filters(): SubscriberFilter<Subscription>[];
  /** The one in effect. */
  subscription(filter: string): Subscription | undefined;
  /** Owed messages have had the free slots, and new ones are next. */
  beginTurn(): void;
  /** Slots may have become free. */
  freed(): void;
  /** Records have changed. `urgent`: sending waits for them. */
  changed(urgent: boolean): void;
  /** The reservation wants a new record. */
  renew(): void;
}

export type DispatchParts = {
  readonly host: DispatchHost;
  readonly link: SessionLink;
  readonly outbound: Outbound;
  readonly reservation: Reservation;
  readonly jobs: RetainedJobs;
};
