// `backlogMax`: which messages that waited for a client are kept when it comes back. One pass over
// the backlog remembers the times of the newest; what lies before them is counted and passed over.
//
// The pass reads what the client would get and sends nothing. It costs a read of the whole backlog,
// once, and eight bytes for each message that may be kept. Bounded: a pass that has met more than a
// few goes on only in one of the node's places.

import { Queue } from "../base/index.ts";
import type {
  DeliverableTtv,
  MissedReport,
  Positions,
  Subscriber,
  SubscriberFilter,
  SubscriberPort,
  TtvRef,
} from "../store/index.ts";
import type { SessionLink, Subscription } from "./api.ts";
import type { SessionContext } from "./context.ts";
import { type Choice, chooseDelivery, isExpired } from "./core/choose.ts";
import type { Reservation } from "./core/reservation.ts";

/** `tail`: as far as this node had applied by then. */
export type Return = { readonly tail: Positions; readonly wallUs: number };

export type Backlog = {
  readonly clientId: string;
  readonly link: Pick<SessionLink, "unfit" | "awaitsRules">;
  readonly filters: readonly SubscriberFilter<Subscription>[];
  readonly positions: Positions;
  readonly reservation: Pick<Reservation, "inDoubt">;
  /** When the client came back: what is later has not waited for it. */
  readonly until: Return;
  /** It lies above the cursor, and is sent again from its record. */
  readonly isInFlight: (ref: TtvRef) => boolean;
};

export type Trimmed = {
  /** Of the shards that are cut: before the first message that is kept. */
  readonly positions: Positions;
  readonly dropped: number;
  /** What was gone in front of the cut: the session's own reader does not come by there. */
  readonly missed: readonly MissedReport[];
};

/** So many times cost a pass less than its connection does. */
export const timesFreeMax = 256;

export class BacklogTrim implements SubscriberPort<Subscription> {
  readonly #context: SessionContext;
  readonly #backlog: Backlog;
  readonly #done: (trimmed: Trimmed) => void;
  readonly #until: Map<number, number>;
  readonly #newest: NewestTimes;
  readonly #missed: MissedReport[] = [];
  readonly #left = new Set<number>();
  #subscriber: Subscriber<Subscription> | undefined;
  #isOver = false;
  #isClosed = false;

  /** `done` is called once, unless it is closed before. */
  constructor(context: SessionContext, backlog: Backlog, done: (trimmed: Trimmed) => void) {
    this.#context = context;
    this.#backlog = backlog;
    this.#done = done;
    const { store, settings } = context;
    this.#newest = new NewestTimes(settings.backlogMax);
    this.#until = new Map(backlog.until.tail);
    if (store.isShared) void this.#beginCaughtUp();
    else this.#begin();
  }

  /** What was acked elsewhere before the return has waited too. */
  async #beginCaughtUp(): Promise<void> {
    const { store } = this.#context;
    await Promise.all(store.logShards.map((shard) => this.#reach(shard)));
    if (this.#isClosed) return;
    for (const [shard, tailUs] of store.tail()) {
      const untilUs = Math.min(tailUs, this.#backlog.until.wallUs);
      this.#until.set(shard, Math.max(untilUs, this.#until.get(shard) ?? 0));
    }
    this.#begin();
  }

  /** As long as it gets on: a shard that is out of reach must not hold up the others. */
  async #reach(shard: number): Promise<void> {
    const { store } = this.#context;
    while (!this.#isClosed) {
      const beforeUs = store.tail().get(shard);
      try {
        return await store.barrier(shard);
      } catch {
        if (store.tail().get(shard) === beforeUs) return;
      }
    }
  }

  #begin(): void {
    const { store } = this.#context;
    for (const shard of store.tail().keys()) this.#left.add(shard);
    const { filters, positions } = this.#backlog;
    this.#subscriber = store.subscribe({ filters, positions, port: this, sharesTurns: true });
  }

  offer(ttv: DeliverableTtv, matches: readonly Subscription[]): boolean {
    const { clock, trimPlaces } = this.#context;
    const { shard } = ttv.ref;
    if (ttv.timeUs > (this.#until.get(shard) ?? 0)) {
      this.reachedTail(shard);
      return true;
    }
    if (this.#backlog.isInFlight(ttv.ref)) return true;
    const choice = chooseDelivery(ttv, matches, this.#backlog.clientId);
    if (choice === undefined || !choice.owed || isExpired(ttv, clock.wallUs())) return true;
    // What may have been sent at QoS 0 is not sent again.
    if (choice.qos === 0 && this.#backlog.reservation.inDoubt(shard, ttv.timeUs)) return true;
    if (this.#isDenied(ttv, choice)) return true;
    if (this.#newest.size > timesFreeMax && !trimPlaces.take(this)) return false;
    this.#newest.add(shard, ttv.timeUs);
    return true;
  }

  /** Not by rules that may be stale: what lies before the cut would be lost without a count. */
  #isDenied(ttv: DeliverableTtv, { qos, retain, identifiers }: Choice): boolean {
    const { link } = this.#backlog;
    const delivery = { qos, retain, dup: false, packetId: 1, subscriptionIds: identifiers };
    return link.unfit(ttv, delivery) === "denied" && link.awaitsRules?.() !== true;
  }

  moved(shard: number, positionUs: number): void {
    if (positionUs >= (this.#until.get(shard) ?? 0)) this.reachedTail(shard);
  }

  missed(report: MissedReport): void {
    this.#missed.push(report);
  }

  reachedTail(shard: number): void {
    if (!this.#left.delete(shard) || this.#isOver) return;
    // Shards may have gone meanwhile, with their database.
    for (const other of this.#context.store.tail().keys()) if (this.#left.has(other)) return;
    this.#isOver = true;
    // Within a call of the reader, which must not be closed there.
    this.#context.clock.soon(() => this.#finish());
  }

  wake(): void {
    // Another pass may have been closed within a call of a reader.
    this.#context.clock.soon(() => {
      if (!this.#isClosed) this.#subscriber?.wake();
    });
  }

  close(): void {
    this.#isClosed = true;
    this.#subscriber?.close();
    this.#context.trimPlaces.leave(this);
  }

  #finish(): void {
    if (this.#isClosed) return;
    this.close();
    const trimmed = this.#cut();
    const { counters, logger } = this.#context;
    if (trimmed.dropped > 0) {
      counters.backlogDropped += trimmed.dropped;
      const { clientId } = this.#backlog;
      logger.warn("session.backlog_dropped", { clientId, count: trimmed.dropped });
    }
    this.#done(trimmed);
  }

  #cut(): Trimmed {
    const { positions, dropped } = this.#newest;
    const tail = this.#context.store.tail();
    const missed = this.#missed.filter(
      ({ shard, fromUs }) => fromUs < (positions.get(shard) ?? 0) || !tail.has(shard),
    );
    return { positions, dropped, missed };
  }
}

/** The last times over all shards, of which each gives its own in order, and what came before them. */
class NewestTimes {
  /** By shard: the last time that is not among the newest. */
  readonly positions = new Map<number, number>();
  dropped = 0;
  size = 0;
  readonly #max: number;
  readonly #times = new Map<number, Queue<number>>();

  constructor(max: number) {
    this.#max = max;
  }

  add(shard: number, timeUs: number): void {
    let times = this.#times.get(shard);
    if (times === undefined) {
      times = new Queue();
      this.#times.set(shard, times);
    }
    times.push(timeUs);
    if (this.size < this.#max) this.size++;
    else this.#dropOldest();
  }

  #dropOldest(): void {
    let oldest = 0;
    let oldestUs = Number.POSITIVE_INFINITY;
    for (const [shard, { first }] of this.#times) {
      if (first === undefined || first >= oldestUs) continue;
      oldest = shard;
      oldestUs = first;
    }
    this.#times.get(oldest)?.shift();
    this.positions.set(oldest, oldestUs);
    this.dropped++;
  }
}
