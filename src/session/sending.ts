// How every session sends, whether it outlives its connection or not: through a window, and QoS 0
// beside it.

import type { Ttv, TtvRun } from "../store/index.ts";
import type { Delivery, MessageRun, RunDelivery, SendResult, SessionLink } from "./api.ts";
import type { SessionContext } from "./context.ts";
import type { Choice } from "./core/choose.ts";
import { bundleRecordsMax } from "./core/in-flight.ts";
import { InFlightTotal } from "./core/in-flight-total.ts";
import { RecentBodies } from "./core/kept-message.ts";
import { MemoryQueues } from "./core/memory-queues.ts";
import { Outbound } from "./core/outbound.ts";
import type { OutboundEvent, Outlet } from "./core/outlet.ts";
import type { IdSource } from "./core/packet-ids.ts";
import { eventOfResult } from "./core/plain-sender.ts";
import { TrimPlaces } from "./core/trim-places.ts";
import { UnackedCopies } from "./core/unacked-copies.ts";
import { SessionListings } from "./listing.ts";
import { RetainedPace } from "./retained-pace.ts";

export const quotaExceeded = 0x97;

/** The session, as its window sees it. */
export interface SendingHost {
  readonly clientId: string;
  readonly durable: boolean;
  /** Nothing is sent any more. */
  readonly isStopped: boolean;
  /** Records have changed. `urgent`: sending waits for them. */
  changed(urgent: boolean): void;
  pump(): void;
  stop(): void;
}

type Totals = Pick<
  SessionContext,
  | "memoryQueues"
  | "unackedCopies"
  | "inFlightTotal"
  | "memorySubscriptions"
  | "bodies"
  | "trimPlaces"
  | "retainedPace"
  | "listings"
>;

/** The bounds of what all sessions of a node have under way, or waiting. */
export function createTotals({
  settings,
  clock,
  counters,
  logger,
}: Pick<SessionContext, "settings" | "clock" | "counters" | "logger">): Totals {
  return {
    memoryQueues: new MemoryQueues(settings),
    unackedCopies: new UnackedCopies(settings, counters),
    inFlightTotal: new InFlightTotal(settings.inflightTotalMax, clock, counters),
    memorySubscriptions: { count: 0 },
    bodies: new RecentBodies(settings.recentBodyBytesMax, counters),
    trimPlaces: new TrimPlaces(settings.backlogMax, counters),
    retainedPace: new RetainedPace({ settings, clock, counters, logger }),
    listings: new SessionListings(counters),
  };
}

export function createOutbound(
  context: SessionContext,
  host: SendingHost,
  link: SessionLink,
  ids: IdSource,
): Outbound {
  const { settings, bundles, inFlightTotal, bodies } = context;
  return new Outbound({
    outlet: new LinkOutlet(host, link, context),
    ids,
    countMax: Math.min(settings.inflightMax, link.receiveMaximum),
    bytesMax: settings.inflightBytesMax,
    total: inFlightTotal,
    bodies,
    durable: host.durable,
    rowRecordsMax: bundles() ? bundleRecordsMax : 1,
  });
}

class LinkOutlet implements Outlet {
  readonly #host: SendingHost;
  readonly #link: SessionLink;
  readonly #context: SessionContext;

  constructor(host: SendingHost, link: SessionLink, context: SessionContext) {
    this.#host = host;
    this.#link = link;
    this.#context = context;
  }

  publish(message: Ttv, delivery: Delivery): SendResult {
    return this.#host.isStopped ? "full" : this.#link.publish(message, delivery);
  }

  publishRun(run: MessageRun | TtvRun, count: number, delivery: RunDelivery): boolean {
    return !this.#host.isStopped && this.#link.publishRun?.(run, count, delivery) === true;
  }

  dropRun(run: MessageRun): boolean {
    if (this.#host.isStopped || this.#link.refusesRun?.(run) !== true) return false;
    this.#context.counters.qos0Dropped += run.count;
    return true;
  }

  askRoom(sizeBytes: number): boolean {
    return this.#link.askRoom?.(sizeBytes) !== false;
  }

  stillWants(message: Ttv): boolean {
    return this.#link.stillWants?.(message) !== false;
  }

  pubrel(packetId: number, reasonCode: number): void {
    if (!this.#host.isStopped) this.#link.pubrel(packetId, reasonCode);
  }

  changed(urgent: boolean): void {
    this.#host.changed(urgent);
  }

  wake(): void {
    this.#host.pump();
  }

  cut(messages: number): void {
    this.#context.logger.warn("session.inflight_cut", { clientId: this.#host.clientId, messages });
    this.#host.stop();
    this.#link.end(quotaExceeded);
  }

  count(event: OutboundEvent, times = 1): void {
    this.#context.counters[event] += times;
  }
}

/** Straight from the publisher: what finds no room is dropped and counted, and the answer is false. */
export function sendQos0(
  context: SessionContext,
  link: SessionLink,
  message: Ttv,
  choice: Choice,
): boolean {
  const { counters } = context;
  const result = link.publish(message, {
    qos: 0,
    dup: false,
    retain: choice.retain,
    packetId: 0,
    subscriptionIds: choice.identifiers,
  });
  if (result === "sent") counters.delivered++;
  else if (result === "full") dropQos0(context, link);
  else counters[eventOfResult[result]]++;
  return result !== "full";
}

export function dropQos0({ counters }: SessionContext, link: SessionLink): void {
  counters.qos0Dropped++;
  link.lost?.(1);
}
