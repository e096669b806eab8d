// A durable session while a connection is attached to it: takes subscriptions and acks, and says what
// of its state has changed. What comes from the store goes through its dispatch (dispatch.ts). Nothing
// of it outlives the connection but its records.
//
// Invariants
// - Cursor and in-flight records are collected into one write, new records before the cursor and
//   all else behind it, so that a write cut in parts loses and repeats nothing: a record above the
//   stored cursor is recognised at resume, and stays until the cursor has passed it.
// - Of a busy reader the cursor is written as it stood before its oldest message in flight, and no
//   records (docs/decisions/058): what stays unacked has them one checkpoint delay later.
// - After `stop` nothing is sent and nothing is collected; the closing write takes the exact state.

import { type Cancel, type CodedError, isCodedError, settlesWithin } from "../base/index.ts";
import type { MapWrite, Positions, PublisherClaim, SubscriberFilter, Ttv } from "../store/index.ts";
import type {
  DetachCause,
  LiveTarget,
  MessageRun,
  Session,
  SessionLink,
  SubscribeResult,
  Subscription,
  Will,
} from "./api.ts";
import { pacedBytesOfNew, spareCopies } from "./bodies.ts";
import type { Checkpointed, Checkpointer } from "./checkpointer.ts";
import type { SessionContext } from "./context.ts";
import { chooseDelivery } from "./core/choose.ts";
import { type CollectedChanges, entriesOf } from "./core/in-flight.ts";
import type { Outbound } from "./core/outbound.ts";
import {
  type ClaimRecord,
  decodeClaim,
  encodeCursor,
  encodeIds,
  type IdsRecord,
  retainedRefOf,
  type SubscriptionRecord,
} from "./core/records.ts";
import type { Reservation } from "./core/reservation.ts";
import { Dispatch } from "./dispatch.ts";
import type { DispatchHost } from "./dispatch-parts.ts";
import { DurableSubscriptions, readerOf, type SubscriptionsHost } from "./durable-subscriptions.ts";
import { sessionErrors } from "./errors.ts";
import { SharedMember, sharedTopicFilter } from "./groups/member.ts";
import type { ClosedState } from "./inspect/closed-state.ts";
import type { ConnectedState } from "./inspect/columns.ts";
import type { SessionKeys } from "./keys.ts";
import { type CollectedJobs, type JobHost, RetainedJobs } from "./retained-jobs.ts";
import { createOutbound, type SendingHost, sendQos0 } from "./sending.ts";
import type { BuiltWrites, StateOperation } from "./state-writer.ts";
import {
  type ChangedState,
  changeWrites,
  deleteKey,
  guarded,
  type StoredSession,
} from "./stored-session.ts";

/** What a claim has made of the stored session. */
export type ClaimedSession = {
  readonly stored: StoredSession;
  readonly expiryS: number;
  readonly will: Will | undefined;
  /** The reservation that was written with the claim. */
  readonly reservation: Reservation;
};

const serverTakenOver = 0x8e;
/** Messages in flight from which on a renewal is not made to write their records. */
const unrecordedMany = 16;

export type DetachDurable = (session: DurableSession, cause: DetachCause) => Promise<void>;

type Settle = (error: CodedError | undefined) => void;
/** How far a checkpoint says that the session has come. */
type Progress = Pick<ChangedState, "changes" | "cursor">;
/** Its parts call it as it is: closures for them would be a sixth of what a connection weighs. */
type Host = SendingHost & JobHost & DispatchHost & SubscriptionsHost;

export class DurableSession implements Session, LiveTarget, Checkpointed, ConnectedState, Host {
  readonly clientId: string;
  readonly durable = true;
  readonly takes = "unstored";
  readonly claim: PublisherClaim;
  readonly keys: SessionKeys;
  readonly expiryS: number;
  readonly user: string | undefined;
  readonly will: Will | undefined;
  readonly #detach: DetachDurable;
  readonly #context: SessionContext;
  readonly #checkpointer: Checkpointer;
  /** All else that was read is let go. */
  readonly #storedClaim: ClaimRecord;
  readonly #link: SessionLink;
  readonly #reservation: Reservation;
  readonly #outbound: Outbound;
  readonly #jobs: RetainedJobs;
  readonly #subscriptions: DurableSubscriptions;
  readonly #dispatch: Dispatch;
  /** From its first shared subscription on. */
  #shared: SharedMember | undefined;
  /** Looks after what the last checkpoint has left out. */
  #followUp: Cancel | undefined;
  #whenAnswered: Array<() => void> | undefined;
  #listens = false;
  #stopped = false;

  constructor(
    context: SessionContext,
    claimed: ClaimedSession,
    link: SessionLink,
    detach: DetachDurable,
  ) {
    const { stored, reservation } = claimed;
    this.#context = context;
    this.keys = stored.keys;
    this.#storedClaim = stored.claim;
    this.#link = link;
    this.#detach = detach;
    this.clientId = stored.claim.clientId;
    this.user = stored.claim.user;
    this.expiryS = claimed.expiryS;
    this.will = claimed.will;
    this.claim = { incarnation: stored.incarnation, ownerEpoch: stored.epoch };
    this.#checkpointer = context.checkpointer(context.store.state(this.clientId));
    const outbound = createOutbound(context, this, link, reservation);
    const jobs = new RetainedJobs(context, this);
    this.#reservation = reservation;
    this.#outbound = outbound;
    this.#jobs = jobs;
    const from = { positions: stored.cursor, dropped: stored.dropped };
    const parts = { host: this, link, outbound, reservation, jobs };
    this.#dispatch = new Dispatch(context, parts, from);
    this.#subscriptions = new DurableSubscriptions(context, this, jobs, stored, link);
    this.#restore(stored);
  }

  get epoch(): number {
    return this.claim.ownerEpoch;
  }

  get target(): LiveTarget {
    return this;
  }

  get isStopped(): boolean {
    return this.#stopped;
  }

  /** Messages wait that were not sent yet. */
  get hasBacklog(): boolean {
    return this.#outbound.blocked || !this.#dispatch.isAtTail;
  }

  get isReading(): boolean {
    return this.#dispatch.isReading;
  }

  /** What a look at all sessions needs of it once it is closed. */
  get closedState(): ClosedState {
    const { positions, dropped } = this.#dispatch.cursor;
    return { cursor: new Map(positions), inFlight: this.#outbound.inFlightCount, dropped };
  }

  /** No job, nothing in flight, and no record of either. REQUIRES: its last state is written. */
  get isBare(): boolean {
    return this.#jobs.isIdle && !this.#jobs.hasChanges && this.#outbound.table.isEmpty;
  }

  /** Passes over what was not sent yet. Resolves when that is durable. */
  skipBacklog(): Promise<void> {
    if (this.#stopped) return Promise.reject(this.#stoppedError());
    this.#dispatch.skip();
    const jobs = this.#jobs.purge().map((filter) => deleteKey(this.keys.job(filter)));
    // As it stands now: what is sent until it is written has no record yet.
    const cursor = { key: this.keys.cursor, value: encodeCursor(this.#dispatch.cursor) };
    // Behind it nothing older is on its way.
    return new Promise((resolve, reject) => {
      this.submit({
        build: () => guarded(this.keys, this.epoch, [...jobs, cursor]),
        done: (error) => (error === undefined ? resolve() : reject(error)),
      });
    });
  }

  giveUp(shards: readonly number[]): void {
    this.#dispatch.giveUp(shards);
  }

  /** Its places in these, which are gone. */
  forget(shards: readonly number[]): void {
    this.#dispatch.forget(shards);
  }

  /** What is refused for a newer claim ends the connection. */
  submit({ build, done }: StateOperation): void {
    this.#checkpointer.writer.submit({ build, done: this.#written.bind(this, done) });
  }

  #written(done: StateOperation["done"], error: CodedError | undefined, timeUs: number): void {
    done(error, timeUs);
    if (isCodedError(error, "STORE_GUARD_FAILED") && !this.#stopped) this.fenced();
  }

  /** As it stands in the store, the incarnation spelled out. */
  get claimRecord(): ClaimRecord {
    return { ...this.#storedClaim, incarnation: this.claim.incarnation };
  }

  /** Its last state is not waited for any more and must not be written. */
  abandoned = false;
  /** Somebody else has claimed the session: nothing is written of it here any more. */
  isFenced = false;
  /** When its connection came, at a node of a cluster. */
  arrivedUs = 0;

  // -------------------------------------------------------------- the connection's calls

  /** A removal is marked before it ends the evidence: whoever opened that later finds the mark. */
  async confirm(): Promise<void> {
    const { store } = this.#context;
    if (!store.isShared) return;
    const shard = store.state(this.clientId);
    await shard.barrier();
    const row = await shard.get(this.keys.claim);
    if (row?.timeUs === this.epoch) return;
    const { incarnation } = this.claim;
    const later = row && decodeClaim(row.value);
    // It lives on, and the evidence goes with its end.
    if (later?.incarnation === incarnation && !later.removing) return;
    this.isFenced = true;
    await store.evidence.end(this.clientId, incarnation);
    throw sessionErrors.overtaken({ clientId: JSON.stringify(this.clientId) });
  }

  listen(): void {
    if (this.#listens || this.#stopped) return;
    this.#listens = true;
    this.#tellAnswered();
    for (const { subscription } of this.#subscriptions.current()) this.#listenTo(subscription);
    this.#outbound.open();
    this.#jobs.open();
  }

  open(): void {
    this.listen();
    this.#dispatch.open();
  }

  /** Waits until its CONNACK is out, or it has stopped; no longer than a takeover would. */
  async answered(): Promise<void> {
    if (this.#listens || this.#stopped) return;
    const { clock, settings } = this.#context;
    const told = new Promise<void>((resolve) => {
      this.#whenAnswered ??= [];
      this.#whenAnswered.push(resolve);
    });
    await settlesWithin(clock, settings.takeoverWaitMs, told);
  }

  #tellAnswered(): void {
    if (this.#whenAnswered === undefined) return;
    for (const tell of this.#whenAnswered.splice(0)) tell();
  }

  #listenTo(subscription: Subscription): void {
    if (!this.#listens || this.#stopped) return;
    const { live, groups } = this.#context;
    const { filter } = subscription;
    if (sharedTopicFilter(filter) === undefined) live.set(this, subscription);
    else this.#member().join(groups.group(filter), subscription);
  }

  get subscriptionCount(): number {
    return this.#subscriptions.size;
  }

  get unfinishedCount(): number {
    return this.#dispatch.unstoredCount + this.#outbound.queuedQos0Count;
  }

  *subscriptions(): Iterable<Subscription> {
    for (const { subscription } of this.#subscriptions.current()) yield subscription;
  }

  subscribe(subscriptions: readonly Subscription[]): Promise<readonly SubscribeResult[]> {
    if (this.#stopped) return Promise.reject(this.#stoppedError());
    return this.#subscriptions.subscribe(subscriptions);
  }

  unsubscribe(filters: readonly string[]): Promise<readonly boolean[]> {
    if (this.#stopped) return Promise.reject(this.#stoppedError());
    return this.#subscriptions.unsubscribe(filters);
  }

  sendRetained(results: readonly SubscribeResult[]): void {
    for (const { subscription } of results) this.#subscriptions.sendRetained(subscription.filter);
  }

  puback(packetId: number, _reasonCode: number): number | undefined {
    return this.#acked(this.#outbound.puback(packetId));
  }

  pubacks(packetIds: Uint16Array, count: number): number | undefined {
    return this.#acked(this.#outbound.pubacks(packetIds, count));
  }

  pubrec(packetId: number, reasonCode: number): number | undefined {
    return this.#acked(this.#outbound.pubrec(packetId, reasonCode));
  }

  pubcomp(packetId: number, _reasonCode: number): number | undefined {
    return this.#acked(this.#outbound.pubcomp(packetId));
  }

  drained(): void {
    this.#dispatch.pump();
  }

  detach(cause: DetachCause): Promise<void> {
    return this.#detach(this, cause);
  }

  /** No more deliveries, no more acks. Idempotent. */
  stop(): void {
    if (this.#stopped) return;
    this.#stopped = true;
    this.#tellAnswered();
    this.#dispatch.stop();
    this.#outbound.stop();
    this.#jobs.stop();
    this.#followUp?.();
    this.#checkpointer.forget(this);
    this.#context.live.removeAll(this);
    this.#shared?.stop();
  }

  /** A write behind the closing one would leave records that a removal does not know. */
  #stoppedError(): CodedError {
    return sessionErrors.stopped({ clientId: JSON.stringify(this.clientId) });
  }

  endLink(reasonCode: number): void {
    this.#link.end(reasonCode);
  }

  // -------------------------------------------------------------- messages come in

  /** Unstored messages, straight from the publisher: only QoS 0 is left to be served that way. */
  deliver(message: Ttv, subscriptions: readonly Subscription[], stored: boolean): void {
    if (stored || this.#stopped || !this.#listens) return;
    const choice = chooseDelivery(message, subscriptions, this.clientId);
    if (choice === undefined) return;
    if (choice.qos > 0) {
      // Published before the interest of those above QoS 0 was counted: it is for the others.
      const others = subscriptions.filter(({ qos }) => qos === 0);
      return this.deliver(message, others, false);
    }
    if (this.#dispatch.takeUnstored(message, subscriptions)) return;
    if (sendQos0(this.#context, this.#link, message, choice)) this.#jobs.noteLive(message);
  }

  deliverRun(run: MessageRun, subscriptions: readonly Subscription[]): number {
    if (run.isStored || this.#stopped || !this.#listens) return run.count;
    return this.#dispatch.takeUnstoredRun(run, subscriptions);
  }

  // -------------------------------------------------------------- state goes out

  collect(): (BuiltWrites & { settle: Settle }) | undefined {
    if (this.#stopped || !this.#hasChanges()) return undefined;
    this.#followUp?.();
    const { changes, cursor } = this.#isFlowing() ? this.#collectBehind() : this.#collectAll();
    const jobs = this.#jobs.collect();
    const ids = this.#reservation.wanted ? this.#renewal(cursor.positions) : undefined;
    const writes = this.#writesOf({ changes, jobs, ids, cursor });
    const settle: Settle = (error) => this.#settle(error, { changes, jobs, ids });
    return { settle, ...guarded(this.keys, this.epoch, writes) };
  }

  #writesOf(changed: ChangedState): MapWrite[] {
    spareCopies(this.#context, changed.changes);
    this.#jobs.recorded(pacedBytesOfNew(changed.changes));
    return changeWrites(this.keys, changed);
  }

  /** Nothing has happened since the last checkpoint that would do harm if it happened again. */
  #isFlowing(): boolean {
    const { table, plain } = this.#outbound;
    if (table.hasPuts || this.#dispatch.hasPassedForGood) return false;
    return this.#jobs.isIdle && !this.#jobs.hasChanges && plain.isFlowing;
  }

  #collectAll(): Progress {
    this.#dispatch.collected();
    return { changes: this.#outbound.collect(), cursor: this.#dispatch.cursor };
  }

  /** As if what is in flight without a record had not been sent yet. */
  #collectBehind(): Progress {
    const { clock, settings } = this.#context;
    const { table, plain } = this.#outbound;
    const { positions, dropped } = this.#dispatch.cursor;
    this.#followUp = clock.schedule(settings.checkpointDelayMs, () => this.changed(plain.lingers));
    return { changes: table.collect(), cursor: { positions: plain.leaveOut(positions), dropped } };
  }

  /** The exact state at an orderly end, and what settles it. REQUIRES: stopped. */
  collectExact(): { writes: MapWrite[]; settle: Settle } {
    this.#dispatch.collected();
    const changes = this.#outbound.collectExact();
    const jobs = this.#jobs.collect();
    const { cursor } = this.#dispatch;
    const ids = this.#reservation.exact(cursor.positions);
    const all = jobs.filter(({ record }) => record === undefined).concat(this.#jobs.exact());
    const writes = this.#writesOf({ changes, jobs: all, ids, cursor });
    const settle: Settle = (error) => {
      if (error === undefined) {
        this.#outbound.tellGroups(changes);
        return;
      }
      this.#outbound.table.failed(changes);
      this.#jobs.failed(jobs);
    };
    return { writes, settle };
  }

  fenced(): void {
    this.isFenced = true;
    this.stop();
    this.#link.end(serverTakenOver);
  }

  // -------------------------------------------------------------- what its parts ask

  subscription(filter: string): Subscription | undefined {
    return this.#subscriptions.get(filter);
  }

  subscriptionFor(topic: string): Subscription | undefined {
    return this.#subscriptions.matching(topic);
  }

  filters(): SubscriberFilter<Subscription>[] {
    return this.#subscriptions
      .read()
      .filter(({ subscription }) => sharedTopicFilter(subscription.filter) === undefined)
      .map(readerOf);
  }

  filterAsked(record: SubscriptionRecord): void {
    if (this.#stopped || sharedTopicFilter(record.subscription.filter) !== undefined) return;
    this.#dispatch.setFilter(readerOf(record));
  }

  filterAdded(record: SubscriptionRecord): void {
    this.filterAsked(record);
    this.#listenTo(record.subscription);
  }

  filterRaised(): void {
    this.#dispatch.wantCursorWritten();
    this.changed(true);
  }

  filterRemoved(filter: string): void {
    if (this.#stopped) return;
    if (sharedTopicFilter(filter) !== undefined) {
      this.#shared?.leave(filter);
      return;
    }
    this.#dispatch.removeFilter(filter);
    this.#context.live.remove(this, filter);
  }

  offerRetained(message: Ttv, subscription: Subscription, inDoubt: boolean): "taken" | "wait" {
    return this.#dispatch.retained(message, subscription, inDoubt);
  }

  pump(): void {
    this.#dispatch.pump();
  }

  beginTurn(): void {
    this.#shared?.beginTurn();
  }

  freed(): void {
    this.#shared?.freed();
  }

  // -------------------------------------------------------------- making the parts

  #member(): SharedMember {
    this.#shared ??= new SharedMember({
      clientId: this.clientId,
      durable: true,
      clock: this.#context.clock,
      counters: this.#context.counters,
      link: this.#link,
      outbound: this.#outbound,
      sessionEpoch: this.epoch,
      mayTake: () => this.#listens && !this.#stopped,
      ownWaits: () => this.#dispatch.waits,
      took: () => this.#dispatch.renewIfWanted(),
      pump: () => this.#dispatch.pump(),
    });
    return this.#shared;
  }

  #restore({ ids, jobs, inFlight }: StoredSession): void {
    for (const job of jobs) this.#jobs.restore(job);
    for (const entry of entriesOf(inFlight, ids?.exact ?? false)) {
      this.#outbound.restore(entry);
      const { source } = entry;
      if (source.kind !== "log") {
        this.#dispatch.restoredRetained(entry, retainedRefOf(source));
      } else if (source.group === undefined) {
        // That of a group is nothing of its own: the cursor of the group has passed it.
        this.#dispatch.restored(entry, source.ref);
      }
    }
  }

  #acked(fault: number | undefined): number | undefined {
    if (fault === undefined) this.#dispatch.pump();
    return fault;
  }

  // -------------------------------------------------------------- changes of state

  changed(urgent: boolean): void {
    if (!this.#stopped) this.#checkpointer.mark(this, urgent);
  }

  /** By itself where a checkpoint would record many messages that are about to be acked. */
  renew(): void {
    const { plain } = this.#outbound;
    if (plain.size < unrecordedMany || this.#checkpointer.writer.failing) {
      this.changed(this.#reservation.urgent);
    } else if (plain.hasStraggler) {
      // Its id needs a record before the reservation comes round to it.
      this.changed(true);
    } else {
      this.#renewAlone();
    }
  }

  #renewAlone(): void {
    // No cursor is written with it: no doubt is settled.
    const ids = this.#renewal(new Map());
    const writes = [{ key: this.keys.ids, value: encodeIds(ids) }];
    this.submit({
      build: () => (this.#stopped ? undefined : guarded(this.keys, this.epoch, writes)),
      done: (error) => {
        if (this.#stopped) return;
        if (error === undefined) {
          this.#reservation.committed(ids);
          this.#dispatch.pump();
        } else {
          this.#reservation.failed();
          this.changed(true);
        }
      },
    });
  }

  #renewal(cursor: Positions): IdsRecord {
    const { store, clock } = this.#context;
    return this.#reservation.renewal({ tail: store.tail(), wallUs: clock.wallUs() }, cursor);
  }

  #hasChanges(): boolean {
    return (
      this.#dispatch.hasChanges ||
      this.#outbound.hasChanges ||
      this.#jobs.hasChanges ||
      this.#reservation.wanted
    );
  }

  #settle(
    error: CodedError | undefined,
    collected: { changes: CollectedChanges; jobs: CollectedJobs; ids: IdsRecord | undefined },
  ): void {
    const { changes, jobs, ids } = collected;
    if (error === undefined) {
      if (ids !== undefined) this.#reservation.committed(ids);
      this.#outbound.committed(changes);
      this.#jobs.committed(jobs);
      this.#dispatch.committed();
      return;
    }
    this.#outbound.table.failed(changes);
    this.#jobs.failed(jobs);
    this.#dispatch.wantCursorWritten();
    if (ids !== undefined) this.#reservation.failed();
  }
}
