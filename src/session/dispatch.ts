// What a durable session takes from the store while its connection is there: messages come from the
// store's reader in runs or one by one, go into the window, and move the cursor.
//
// Invariants
// - The cursor of a shard is the time up to which everything matching was dispatched; what is
//   unfinished below it is in flight.
// - What was recorded above the stored cursor is recognised when it comes again.
// - Owed messages come first, then live and retained ones in turn; shared groups may go before both.
// - What is not stored does not overtake what is, of the same publisher, topic and QoS.
// - What the cursor has jumped over must not come behind later ones: these wait until it is durable.
// - Nothing is taken before `open` and after `stop`.

import type {
  DeliverableTtv,
  MissedReport,
  Subscriber,
  SubscriberFilter,
  SubscriberPort,
  Ttv,
  TtvRef,
  TtvRun,
} from "../store/index.ts";
import type { MessageRun, Subscription } from "./api.ts";
import { BacklogTrim, type Return } from "./backlog-trim.ts";
import { hasRoomForRetained, sourceOfRetained } from "./bodies.ts";
import type { SessionContext } from "./context.ts";
import {
  type Choice,
  chooseDelivery,
  chooseRetained,
  hasAnyExpired,
  isExpired,
} from "./core/choose.ts";
import type { InFlight } from "./core/in-flight.ts";
import { runIdentifiersMax } from "./core/plain-sender.ts";
import {
  type CursorRecord,
  type InFlightSource,
  nowhere,
  type RetainedRef,
} from "./core/records.ts";
import type { DispatchParts } from "./dispatch-parts.ts";
import { Pump } from "./pump.ts";
import { Resends } from "./resends.ts";
import { dropQos0 } from "./sending.ts";
import { type Unstored, UnstoredLines } from "./unstored-lines.ts";

export class Dispatch implements SubscriberPort<Subscription> {
  readonly #context: SessionContext;
  readonly #parts: DispatchParts;
  readonly #pumps: Pump;
  readonly #cursor: Map<number, number>;
  /** Records above the stored cursor, as "shard:time": dispatched already. */
  #recovered: Set<string> | undefined;
  /** Their entries, until the cursor is written behind them: nothing else says that they were. */
  #held: Map<InFlight, TtvRef> | undefined;
  /** The same for retained messages at QoS 2, until the position of their job is. */
  #heldRetained: InFlight[] | undefined;
  /** Retained messages that were given up: what has taken their place comes behind the backlog. */
  #replaced: Map<string, RetainedRef> | undefined;
  #subscriber: Subscriber<Subscription> | undefined;
  #resends: Resends | undefined;
  /** From the first message on that had to wait. */
  #unstored: UnstoredLines | undefined;
  #dropped: number;
  #trim: BacklogTrim | undefined;
  /** Where the backlog ends, until it is trimmed. */
  #trimUntil: Return | undefined;
  #state: "waiting" | "open" | "stopped" = "waiting";
  /** Of the cursor, by a trim or a purge; undefined once it is durable. */
  #jump: "unwritten" | "writing" | undefined;
  #cursorChanged = false;
  #passedForGood = false;
  #liveWaits = false;
  #turn: "live" | "retained" = "live";
  #offering = false;

  constructor(context: SessionContext, parts: DispatchParts, from: CursorRecord) {
    this.#context = context;
    this.#parts = parts;
    this.#pumps = new Pump(context.clock, this.#pumpOnce.bind(this));
    this.#cursor = new Map(from.positions);
    this.#dropped = from.dropped;
    if (context.settings.backlogMax === Number.POSITIVE_INFINITY) return;
    this.#trimUntil = { tail: context.store.tail(), wallUs: context.clock.wallUs() };
  }

  /** As it stands now. The positions go on moving. */
  get cursor(): CursorRecord {
    return { positions: this.#cursor, dropped: this.#dropped };
  }

  /** Nothing is left to be read. */
  get isAtTail(): boolean {
    return this.#subscriber?.atTail === true;
  }

  /** As `Session.isReading`. */
  get isReading(): boolean {
    const { outbound, jobs } = this.#parts;
    if (outbound.blocked) return this.#resends?.isReading === true;
    return !this.waits && !(this.isAtTail && jobs.isIdle);
  }

  /** A stored or a retained message waits for its turn. */
  get waits(): boolean {
    return this.#liveWaits || this.#parts.jobs.ready;
  }

  /** The cursor is to be written. */
  get hasChanges(): boolean {
    return this.#cursorChanged;
  }

  /** Since `collected` it has passed what must not be met again: lost, purged, recorded. */
  get hasPassedForGood(): boolean {
    return this.#passedForGood;
  }

  /** The cursor is being written as it stands. Before the records are collected. */
  collected(): void {
    this.#cursorChanged = false;
    this.#passedForGood = false;
    if (this.#jump === "unwritten") this.#jump = "writing";
    if (this.#heldRetained !== undefined && !this.#parts.jobs.isInDoubt) {
      for (const entry of this.#heldRetained) this.#parts.outbound.table.forgotten(entry);
      this.#heldRetained = undefined;
    }
    if (this.#held === undefined) return;
    for (const [entry, { shard, timeUs }] of this.#held) {
      if (timeUs > (this.#cursor.get(shard) ?? 0)) continue;
      this.#held.delete(entry);
      this.#recovered?.delete(`${shard}:${timeUs}`);
      this.#parts.outbound.table.forgotten(entry);
    }
  }

  /** What was collected last is durable. */
  committed(): void {
    if (this.#jump === "writing") this.#jump = undefined;
    this.pump();
  }

  wantCursorWritten(): void {
    this.#cursorChanged = true;
  }

  #jumped(): void {
    this.#jump = "unwritten";
    this.#passedForGood = true;
    this.#cursorChanged = true;
    this.#parts.host.changed(true);
  }

  /** In flight, from a record: what lies above the cursor was dispatched before an unclean end. */
  restored(entry: InFlight, ref: TtvRef): void {
    if (ref.timeUs <= (this.#cursor.get(ref.shard) ?? 0)) return;
    this.#recovered ??= new Set();
    this.#recovered.add(`${ref.shard}:${ref.timeUs}`);
    this.#held ??= new Map();
    this.#held.set(entry, ref);
    entry.isHeld = true;
  }

  /** The same for a retained message. REQUIRES: the jobs are restored. */
  restoredRetained(entry: InFlight, ref: RetainedRef): void {
    const { jobs } = this.#parts;
    jobs.restoreInFlight(ref, entry);
    if (entry.qos < 2 || !jobs.isInDoubt) return;
    this.#heldRetained ??= [];
    this.#heldRetained.push(entry);
    entry.isHeld = true;
  }

  // -------------------------------------------------------------- life

  open(): void {
    if (this.#state !== "waiting") return;
    this.#state = "open";
    this.pump();
  }

  /** Takes nothing more; the cursor stands then. */
  stop(): void {
    if (this.#state === "stopped") return;
    this.#state = "stopped";
    this.#adoptPositions();
    this.#subscriber?.close();
    this.#trim?.close();
    this.#unstored?.drop();
    this.#askAgain();
  }

  /** The store knows best how far this session has got past what does not match. */
  #adoptPositions(): void {
    // Within an offer the store does not know yet whether the message was taken.
    if (this.#subscriber === undefined || this.#offering) return;
    for (const [shard, timeUs] of this.#subscriber.positions()) {
      if (timeUs > (this.#cursor.get(shard) ?? 0)) this.#cursor.set(shard, timeUs);
    }
  }

  setFilter(filter: SubscriberFilter<Subscription>): void {
    this.#subscriber?.setFilter(filter);
  }

  removeFilter(filter: string): void {
    this.#subscriber?.removeFilter(filter);
    // What they have waited for may never be offered now.
    if (this.#unstored?.isEmpty === false) this.#pumps.soon(() => this.pump());
  }

  /** Passes over everything that was not sent yet. */
  skip(): void {
    this.#trim?.close();
    this.#trim = undefined;
    this.#trimUntil = undefined;
    this.#replaced = undefined;
    this.#subscriber?.close();
    this.#subscriber = undefined;
    for (const [shard, timeUs] of this.#context.store.tail()) this.#cursor.set(shard, timeUs);
    this.#jumped();
  }

  /** What was not sent yet of these shards is lost to it. */
  giveUp(shards: readonly number[]): void {
    if (this.#state === "stopped") return;
    const subscriber = this.#subscriber ?? this.#startLive();
    subscriber.giveUp(shards);
    if (subscriber !== this.#subscriber) subscriber.close();
    if (this.#trim === undefined) return;
    // It would count them once more: another begins behind them.
    this.#trim.close();
    this.#trim = undefined;
    this.pump();
  }

  forget(goneShards: readonly number[]): void {
    for (const shard of goneShards) this.#cursor.delete(shard);
    this.#moved();
  }

  // -------------------------------------------------------------- messages come in

  offer(ttv: DeliverableTtv, matches: readonly Subscription[]): boolean {
    if (this.#state === "stopped") return false;
    this.#offering = true;
    let taken: boolean;
    try {
      this.#unstored?.passed(ttv.ref.shard, ttv.timeUs - 1);
      taken = this.#take(ttv, matches);
    } finally {
      // A fault is the store's to count: it offers again later, and must find the session as before.
      this.#offering = false;
    }
    if (!taken) this.#liveWaits = true;
    else this.#cursor.set(ttv.ref.shard, ttv.timeUs);
    this.renewIfWanted();
    return taken;
  }

  /** What goes alike and below QoS 2, at once; all else, and what needs a second look, one by one. */
  offerRun(run: TtvRun, matches: readonly Subscription[]): number | "full" {
    const { host, link, outbound, jobs, reservation } = this.#parts;
    if (this.#state === "stopped" || this.#recovered?.size || !jobs.isIdle) return 0;
    const { shard } = run.ref;
    if (run.retain || this.#unstored?.has(shard)) return 0;
    if (matches.some(({ noLocal }) => noLocal) && run.hasAnyOf(host.clientId)) return 0;
    if (hasAnyExpired(run, this.#context.clock)) return this.#passExpired(run, matches);
    const choice = chooseDelivery(
      { publisher: "", qos: run.qos, retain: false },
      matches,
      host.clientId,
    );
    if (choice === undefined || choice.qos === 2) return 0;
    if (choice.identifiers.length > runIdentifiersMax) return 0;
    const lastUs = run.timeUs(run.count - 1);
    const dup = choice.owed && reservation.inDoubt(shard, run.timeUs(0));
    if (dup && (choice.qos === 0 || !reservation.inDoubt(shard, lastUs))) return 0;
    if (choice.owed && !reservation.allows(shard, lastUs)) return 0;
    const isAcked = choice.qos === 1;
    if (isAcked ? !outbound.admits(run.frameBytes(0)) : choice.owed && link.isBackedUp?.()) {
      this.#liveWaits = true;
      this.renewIfWanted();
      return "full";
    }
    this.#offering = true;
    let taken = 0;
    try {
      taken = outbound.dispatchStored(run, { choice, dup });
    } finally {
      this.#offering = false;
    }
    if (taken > 0) {
      this.#cursor.set(shard, run.timeUs(taken - 1));
      if (choice.owed) this.#moved();
    }
    this.renewIfWanted();
    return taken;
  }

  /** Those at its front, and how many they are. */
  #passExpired(run: TtvRun, matches: readonly Subscription[]): number {
    const nowUs = this.#context.clock.wallUs();
    let count = 0;
    while (count < run.count && run.expiryUs(count) <= nowUs) count++;
    if (count === 0) return 0;
    this.#context.counters.expiredDropped += count;
    this.#cursor.set(run.ref.shard, run.timeUs(count - 1));
    this.#pass(matches);
    return count;
  }

  moved(shard: number, positionUs: number): void {
    // Not worth a write of its own: a cursor above the last match is at the tail anyway.
    if (this.#state !== "stopped") this.#cursor.set(shard, positionUs);
    this.#unstored?.passed(shard, positionUs);
  }

  reachedTail(shard: number): void {
    this.#unstored?.passed(shard, Number.POSITIVE_INFINITY);
    // The turn of stored messages may have sent nothing, and then no ack comes.
    if (this.#parts.jobs.ready || this.#replaced) this.#pumps.soon(() => this.pump());
  }

  missed(report: MissedReport): void {
    const { counters, logger } = this.#context;
    counters.missed += report.count;
    this.#lost(report.count);
    logger.warn("session.messages_missed", { clientId: this.#parts.host.clientId, ...report });
  }

  /** A retained message, from a job. */
  retained(message: Ttv, subscription: Subscription, dup: boolean): "taken" | "wait" {
    const { host, outbound } = this.#parts;
    if (subscription.noLocal && message.publisher === host.clientId) return "taken";
    const choice = chooseRetained(message, subscription);
    // In the queue it would end with the connection.
    if (choice.qos === 0 && outbound.blocked) return "wait";
    if (choice.qos > 0 && !hasRoomForRetained(this.#context, outbound.table)) return "wait";
    const source = sourceOfRetained(this.#context, message);
    const outcome = outbound.dispatch({ message, choice, source, dup });
    this.renewIfWanted();
    return outcome;
  }

  /** True: the message is dealt with and the cursor may pass it. */
  #take(ttv: DeliverableTtv, matches: readonly Subscription[]): boolean {
    const { host, link, jobs, outbound, reservation } = this.#parts;
    const { shard, generation, stream, timeUs } = ttv.ref;
    if (this.#recovered?.size && this.#recovered.delete(`${shard}:${ttv.timeUs}`)) {
      this.#passedForGood = true;
      return this.#pass(matches);
    }
    const choice = chooseDelivery(ttv, matches, host.clientId);
    if (choice === undefined) return this.#pass(matches);
    // Two system clocks are read for the wall time: not for messages that never expire.
    if (ttv.expiryUs !== 0 && isExpired(ttv, this.#context.clock.wallUs())) {
      this.#context.counters.expiredDropped++;
      return this.#pass(matches);
    }
    if (this.#turn === "retained" && jobs.ready) return false;
    const inDoubt = reservation.inDoubt(shard, ttv.timeUs);
    // At most once: what may have been sent at QoS 0 is not sent again.
    if (choice.qos === 0 && choice.owed && inDoubt) return this.#pass(matches);
    if (choice.qos === 0 && choice.owed && link.isBackedUp?.()) return false;
    if (choice.owed && choice.qos < 2 && !reservation.allows(shard, ttv.timeUs)) return false;
    // At QoS 2 too: before its options changed it may have been sent at QoS 1.
    const source = { kind: "log", ref: { shard, generation, stream, timeUs } } as const;
    if (outbound.dispatch({ message: ttv, choice, source, dup: inDoubt }) === "wait") {
      // What is owed lies in the store, also at QoS 0: to wait costs nothing.
      if (choice.owed || outbound.blocked) return false;
      dropQos0(this.#context, link);
    } else jobs.noteLive(ttv, { shard, timeUs, matches });
    // No Local may have left only QoS 0 of it.
    if (!choice.owed) this.#pass(matches);
    this.#taken(choice);
    return true;
  }

  /** Not owed. Until the cursor is written a quota keeps the message, and all behind it. */
  #pass(matches: readonly Subscription[]): true {
    if (matches.some(({ qos }) => qos > 0)) this.#moved();
    return true;
  }

  #taken(choice: Choice): void {
    if (choice.owed) this.#moved();
    if (!this.#parts.jobs.ready) return;
    this.#turn = "retained";
    if (this.#pumps.isRunning) this.#pumps.run();
    else this.#pumps.soon(() => this.pump());
  }

  #lost(count: number): void {
    this.#dropped += count;
    this.#passedForGood = true;
    this.#parts.link.lost?.(count);
    this.#moved();
  }

  #moved(): void {
    this.#cursorChanged = true;
    this.#parts.host.changed(false);
  }

  renewIfWanted(): void {
    if (this.#parts.reservation.wanted) this.#parts.host.renew();
  }

  // -------------------------------------------------------------- what is not stored

  get unstoredCount(): number {
    return this.#unstored?.count ?? 0;
  }

  /** A message that goes at QoS 0. False: it would overtake nothing, and is the caller's to send. */
  takeUnstored(message: Ttv, subscriptions: readonly Subscription[]): boolean {
    if (this.#overtakesNothing(message.qos, subscriptions)) return false;
    if (this.#isNeverStored(message.qos)) {
      this.#sendUnstored({ message, subscriptions, afterUs: 0 });
      return true;
    }
    const { link } = this.#parts;
    const shard = this.#context.store.shardOf(message.topic, message.publisher);
    const afterUs = this.#waitingUntilUs(shard, subscriptions);
    const unstored = { message, subscriptions, afterUs };
    if (afterUs === 0 && this.#unstored?.has(shard) !== true) {
      this.#sendUnstored(unstored);
      return true;
    }
    this.#unstored ??= new UnstoredLines(this.#context, link, (next) => this.#sendUnstored(next));
    this.#unstored.add(shard, unstored);
    // The time is only a bound: no offer may come for it.
    this.#pumps.soon(() => this.pump());
    return true;
  }

  /** As `LiveTarget.deliverRun`: what goes at QoS 0 and would overtake nothing leaves together. */
  takeUnstoredRun(run: MessageRun, subscriptions: readonly Subscription[]): number {
    const { host, outbound } = this.#parts;
    const choice = chooseDelivery(run, subscriptions, host.clientId);
    if (choice?.qos !== 0 || !this.#overtakesNothing(run.qos, subscriptions)) return 0;
    return outbound.plain.sendLive(run, choice);
  }

  #isNeverStored(qos: number): boolean {
    return qos === 0 && !this.#context.settings.storeQos0;
  }

  #overtakesNothing(qos: number, subscriptions: readonly Subscription[]): boolean {
    // An older value of its topic would be the last word.
    if (this.#isNeverStored(qos)) return !this.#parts.outbound.hasQueuedRetained;
    const subscriber = this.#subscriber;
    if (subscriber === undefined || this.#parts.outbound.blocked) return false;
    for (const { filter } of subscriptions) if (subscriber.waitingOf(filter)) return false;
    return this.#unstored?.isEmpty !== false;
  }

  /** 0: nothing waits for these. Before there is a reader anything may. */
  #waitingUntilUs(shard: number, subscriptions: readonly Subscription[]): number {
    if (this.#subscriber === undefined) return this.#context.store.tail().get(shard) ?? 0;
    let untilUs = 0;
    for (const { filter } of subscriptions) {
      untilUs = Math.max(untilUs, this.#subscriber.waitingOf(filter)?.get(shard) ?? 0);
    }
    return untilUs;
  }

  /** Through the window's queue, where stored ones may stand. */
  #sendUnstored({ message, subscriptions }: Unstored): void {
    const { host, link, outbound, jobs } = this.#parts;
    const { counters, clock } = this.#context;
    const left = subscriptions.filter(({ filter }) => host.subscription(filter) !== undefined);
    const choice = chooseDelivery(message, left, host.clientId);
    if (message.expiryUs !== 0 && isExpired(message, clock.wallUs())) {
      counters.expiredDropped++;
      return;
    }
    const outcome = choice && outbound.dispatch({ message, choice, source: nowhere, dup: false });
    if (outcome === "taken") jobs.noteLive(message);
    else dropQos0(this.#context, link);
  }

  // -------------------------------------------------------------- going on

  /** Sends what may be sent: owed messages first, then live and retained ones in turn. */
  pump(): void {
    if (this.#state !== "open") return;
    if (this.#offering && !this.#pumps.isRunning) {
      this.#pumps.soon(() => this.pump());
      return;
    }
    this.#pumps.run();
    this.#parts.host.freed();
  }

  #pumpOnce(): void {
    if (this.#state === "stopped") return;
    const { outbound, jobs } = this.#parts;
    if (outbound.blocked && !outbound.awaitsBinding) outbound.pump(this.#context.clock.wallUs());
    if (outbound.lacksBody) {
      this.#resends ??= this.#createResends();
      this.#resends.read();
    }
    if (outbound.resuming) return;
    this.#parts.host.beginTurn();
    if (this.#trim !== undefined || this.#jump !== undefined) return;
    if (this.#subscriber === undefined) {
      if (this.#trimUntil !== undefined) return this.#startTrim(this.#trimUntil);
      this.#subscriber = this.#startLive();
      this.#liveWaits = true;
    }
    if (this.#replaced !== undefined && this.isAtTail) this.#askAgain();
    this.#unstored?.sendFree((shard, one) => this.#waitingUntilUs(shard, one.subscriptions) === 0);
    // Retained messages at QoS 2 share the flush that binds them.
    if (outbound.blocked && !(outbound.awaitsBinding && jobs.ready)) return;
    if (jobs.ready && (this.#turn === "retained" || !this.#liveWaits)) {
      if (jobs.sendOne()) {
        this.#turn = "live";
        this.#pumps.run();
      }
    }
    if (!this.#liveWaits) return;
    this.#liveWaits = false;
    this.#subscriber.wake();
  }

  #askAgain(): void {
    for (const ref of this.#replaced?.values() ?? []) this.#parts.jobs.askAgain(ref);
    this.#replaced = undefined;
  }

  #createResends(): Resends {
    const { host, outbound } = this.#parts;
    const bodiesGone = (sources: readonly InFlightSource[]): void => {
      // That they were sent does not say that anybody got them.
      this.#lost(sources.length);
      for (const source of sources) {
        if (source.kind !== "retained") continue;
        this.#replaced ??= new Map();
        this.#replaced.set(source.ref.topic, source.ref);
      }
    };
    const pump = (): void => this.pump();
    return new Resends(this.#context, outbound, { clientId: host.clientId, bodiesGone, pump });
  }

  #startLive(): Subscriber<Subscription> {
    return this.#context.store.subscribe({
      filters: this.#parts.host.filters(),
      positions: this.#cursor,
      port: this,
      acrossRoutes: true,
      sharesTurns: true,
    });
  }

  /** Before the first delivery of a resumed session: what is above `backlogMax` is passed over. */
  #startTrim(until: Return): void {
    const { host, link, reservation } = this.#parts;
    const backlog = {
      link,
      reservation,
      clientId: host.clientId,
      filters: host.filters(),
      positions: new Map(this.#cursor),
      until,
      isInFlight: ({ shard, timeUs }: TtvRef) =>
        this.#recovered?.has(`${shard}:${timeUs}`) === true,
    };
    this.#trim = new BacklogTrim(this.#context, backlog, ({ positions, dropped, missed }) => {
      this.#trim = undefined;
      this.#trimUntil = undefined;
      for (const [shard, timeUs] of positions) this.#cursor.set(shard, timeUs);
      for (const { shard, timeUs } of this.#held?.values() ?? []) {
        if (timeUs <= (positions.get(shard) ?? 0)) this.#recovered?.delete(`${shard}:${timeUs}`);
      }
      for (const report of missed) this.missed(report);
      if (dropped === 0) return this.pump();
      this.#lost(dropped);
      this.#jumped();
    });
  }
}
