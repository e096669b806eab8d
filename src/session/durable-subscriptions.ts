// The subscriptions of one attached durable session: asked for in call order, in effect once they
// are durable. Several SUBSCRIBEs of a turn share a write; on a cluster, those that wait together.
//
// Invariants: the interest of a filter granted QoS 1 or 2 is counted before its write begins and
// until its removal is durable: by its row, and while that is on its way from here; a filter that the
// session has keeps its start; a filter granted QoS 0 has no durable interest, and starts anew with
// every connection, a shared one with every SUBSCRIBE: its group would deal all again since then.
// A new filter is read with from the very moment that is its start, although its write is under way:
// what matches in between is dispatched in its place, not passed over now and found by the reader
// of a later connection, behind newer messages. So a message may come before the SUBACK (3.8.4-3).
// Where other nodes write too, a filter starts behind what was acked anywhere before the SUBSCRIBE, and
// what is retained is taken for older than the subscription only behind a barrier that follows its row.
// A write of unknown fate is made again: to take it back here alone would part session and store.

import { type CodedError, isCodedError, SlimMap } from "../base/index.ts";
import type { MapWrite, Positions, SubscriberFilter } from "../store/index.ts";
import { filterTextMatches, splitTopic } from "../topic/index.ts";
import type { SessionLink, SubscribeResult, Subscription } from "./api.ts";
import { type BarrierParts, reachLogs, reachStates, stateTail } from "./barriers.ts";
import type { SessionContext } from "./context.ts";
import { encodeJob, encodeSubscription, type SubscriptionRecord } from "./core/records.ts";
import { sessionErrors } from "./errors.ts";
import { FilterBudget } from "./filter-budget.ts";
import { type Interest, interestOf } from "./groups/interest.ts";
import { sharedTopicFilter } from "./groups/member.ts";
import type { SessionKeys } from "./keys.ts";
import { RequestBatches } from "./request-batches.ts";
import type { RetainedJobs } from "./retained-jobs.ts";
import type { BuiltWrites, StateOperation } from "./state-writer.ts";
import { deleteKey, guarded, type StoredSession } from "./stored-session.ts";

/** The session, as its subscriptions see it. */
export interface SubscriptionsHost {
  readonly clientId: string;
  readonly keys: SessionKeys;
  readonly epoch: number;
  readonly isStopped: boolean;
  submit(operation: StateOperation): void;
  /** A new filter, whose write is under way: it is read with from now on. */
  filterAsked(record: SubscriptionRecord): void;
  /** Comes into effect: durable now. */
  filterAdded(record: SubscriptionRecord): void;
  /** A filter has risen from QoS 0. With an older cursor a crash would bring its messages again. */
  filterRaised(): void;
  /** No longer in effect, or never was. */
  filterRemoved(filter: string): void;
}

type Change = {
  readonly filter: string;
  readonly before: SubscriptionRecord | undefined;
  readonly after: SubscriptionRecord | undefined;
};

type Then = (error: CodedError | undefined) => void;

const quotaExceeded = 0x97;
const unspecifiedError = 0x83;

export class DurableSubscriptions {
  readonly #context: SessionContext;
  readonly #host: SubscriptionsHost;
  readonly #jobs: RetainedJobs;
  readonly #interest: Interest;
  /** As asked for: writes may be under way. */
  readonly #wanted = new SlimMap<string, SubscriptionRecord>();
  #budget: FilterBudget | undefined;
  /** In effect. */
  readonly #current = new SlimMap<string, SubscriptionRecord>();
  /** Given up by a write that is under way. */
  #givenUp: Map<string, SubscriptionRecord> | undefined;
  /** Where other nodes write too, and behind a SUBSCRIBE that waits for a removal. */
  #batches: RequestBatches | undefined;

  constructor(
    context: SessionContext,
    host: SubscriptionsHost,
    jobs: RetainedJobs,
    stored: Pick<StoredSession, "subscriptions">,
    link: Pick<SessionLink, "lacksOptions">,
  ) {
    this.#context = context;
    this.#host = host;
    this.#jobs = jobs;
    this.#interest = interestOf(context, host.clientId);
    for (const row of stored.subscriptions) {
      const record = link.lacksOptions ? withoutOptions(row) : row;
      const { subscription } = record;
      // What was published while the session was away is skipped at QoS 0.
      const known = subscription.qos === 0 ? { subscription, start: context.store.tail() } : record;
      this.#wanted.set(subscription.filter, known);
      this.#current.set(subscription.filter, known);
    }
  }

  get(filter: string): Subscription | undefined {
    return this.#current.get(filter)?.subscription;
  }

  /** Of those in effect that take retained messages: without No Local, then of the highest QoS. */
  matching(topic: string): Subscription | undefined {
    const words = splitTopic(topic);
    // Below every QoS: No Local would swallow what the client has retained itself.
    const rank = ({ qos, noLocal }: Subscription): number => (noLocal ? qos - 3 : qos);
    let best: Subscription | undefined;
    for (const { subscription } of this.#current.values()) {
      if (!asksRetained(subscription, true) || (best && rank(best) >= rank(subscription))) continue;
      if (filterTextMatches(subscription.filter, words)) best = subscription;
    }
    return best;
  }

  get size(): number {
    return this.#current.size;
  }

  current(): Iterable<SubscriptionRecord> {
    return this.#current.values();
  }

  /** What messages are read with: in effect, or asked for. */
  read(): SubscriptionRecord[] {
    const records = [...this.#wanted.values()];
    for (const record of this.#current.values()) {
      if (!this.#wanted.has(record.subscription.filter)) records.push(record);
    }
    return records;
  }

  subscribe(subscriptions: readonly Subscription[]): Promise<readonly SubscribeResult[]> {
    if (!this.#context.store.isShared) return this.#subscribeAlone(subscriptions);
    this.#batches ??= new RequestBatches();
    return this.#batches.join("subscribe", subscriptions, async (all) => {
      await reachLogs(this.#barrierParts());
      this.#throwIfStopped();
      const sure = new Map(all.map(({ filter }) => [filter, this.#wanted.get(filter)]));
      const results = await this.#subscribe(all);
      // QoS 0 needs no group: it stands where another request for that filter is refused.
      for (const { subscription, reasonCode } of results) {
        const record = reasonCode === 0 ? this.#wanted.get(subscription.filter) : undefined;
        if (record !== undefined) sure.set(subscription.filter, { ...record, subscription });
      }
      return Promise.all(
        results.map((result) => this.#withGroup(result, sure.get(result.subscription.filter))),
      );
    });
  }

  unsubscribe(filters: readonly string[]): Promise<readonly boolean[]> {
    if (!this.#context.store.isShared && !this.#isWaiting()) return this.#unsubscribe(filters);
    this.#batches ??= new RequestBatches();
    return this.#batches.join("unsubscribe", filters, (all) => {
      this.#throwIfStopped();
      return this.#unsubscribe(all);
    });
  }

  /** Left to a later change that is under way: behind an UNSUBSCRIBE it would find no filter. */
  sendRetained(filter: string): void {
    if (this.#wanted.get(filter) === this.#current.get(filter)) this.#jobs.activate(filter);
  }

  #barrierParts(): BarrierParts {
    const { store, clock } = this.#context;
    return { store, clock, throwIfStopped: () => this.#throwIfStopped() };
  }

  #throwIfStopped(): void {
    const { isStopped, clientId } = this.#host;
    if (isStopped) throw sessionErrors.stopped({ clientId: JSON.stringify(clientId) });
  }

  #isWaiting(): boolean {
    return this.#batches?.isIdle === false;
  }

  /** A start that found a member's row beside those of a group that has ended would revive it. */
  #subscribeAlone(subscriptions: readonly Subscription[]): Promise<readonly SubscribeResult[]> {
    const mustWait = this.#isWaiting() || this.#removalFor(subscriptions) !== undefined;
    if (!mustWait) return this.#subscribe(subscriptions);
    this.#batches ??= new RequestBatches();
    return this.#batches.join("subscribe", subscriptions, async (all) => {
      // While one is removed another may end.
      while (this.#removalFor(all) !== undefined) await this.#removalFor(all);
      this.#throwIfStopped();
      return this.#subscribe(all);
    });
  }

  #removalFor(subscriptions: readonly Subscription[]): Promise<void> | undefined {
    for (const { filter, qos } of subscriptions) {
      const removal = qos > 0 ? this.#context.groups.removal?.(filter) : undefined;
      if (removal !== undefined) return removal;
    }
    return undefined;
  }

  #subscribe(subscriptions: readonly Subscription[]): Promise<readonly SubscribeResult[]> {
    const tail = this.#context.store.tail();
    const changes: Change[] = [];
    const jobs: MapWrite[] = [];
    this.#budget ??= new FilterBudget(this.#context.settings, this.#wanted.keys());
    const budget = this.#budget;
    const mayGrow = this.#context.store.growthRefusal === undefined;
    const results = subscriptions.map((subscription) => {
      const { filter } = subscription;
      const before = this.#wanted.get(filter);
      if (before === undefined && !(mayGrow && budget.hasRoomFor(filter))) {
        this.#context.counters.subscriptionsRefused++;
        return { subscription, reasonCode: quotaExceeded, isNew: false };
      }
      // Also a filter that it has at QoS 0, which then stays as it is.
      if (subscription.qos > 0 && !isLasting(before) && !this.#interest.admits(filter)) {
        return { subscription, reasonCode: quotaExceeded, isNew: false };
      }
      const isNew = before === undefined;
      const record = { subscription, start: keptStart(before) ?? tail };
      changes.push(this.#want(filter, record));
      if (isNew) this.#host.filterAsked(record);
      const job = asksRetained(subscription, isNew) ? this.#jobs.create(filter) : undefined;
      if (job !== undefined) jobs.push({ key: this.#host.keys.job(filter), value: encodeJob(job) });
      return { subscription, reasonCode: subscription.qos, isNew };
    });
    return new Promise((resolve) => {
      if (changes.length === 0) {
        resolve(results);
        return;
      }
      this.#submit(changes, jobs, (error) => {
        resolve(error === undefined ? results : results.map((result) => refused(result, error)));
      });
    });
  }

  #unsubscribe(filters: readonly string[]): Promise<readonly boolean[]> {
    const changes: Change[] = [];
    const jobs: MapWrite[] = [];
    // Given up before and not yet durably: nobody may be told so before it is.
    const leaving = new Set<string>();
    const existed = filters.map((filter) => {
      const wanted = this.#wanted.get(filter);
      if (wanted === undefined) {
        if (!this.#givenUp?.has(filter) && !this.#current.has(filter)) return false;
        leaving.add(filter);
        jobs.push(deleteKey(this.#host.keys.sub(filter)));
        return false;
      }
      this.#givenUp ??= new Map();
      this.#givenUp.set(filter, wanted);
      changes.push(this.#want(filter, undefined));
      if (this.#jobs.remove(filter)) jobs.push(deleteKey(this.#host.keys.job(filter)));
      return true;
    });
    return new Promise((resolve, reject) => {
      if (changes.length === 0 && jobs.length === 0) {
        resolve(existed);
        return;
      }
      this.#submit(changes, jobs, (error) => {
        for (const { filter, before } of changes) {
          if (this.#givenUp?.get(filter) === before) this.#givenUp?.delete(filter);
        }
        if (error !== undefined) return reject(error);
        this.#forget(leaving);
        resolve(existed);
      });
    });
  }

  /** They are gone from the store, also if the first attempt to remove them had failed. */
  #forget(leaving: ReadonlySet<string>): void {
    for (const filter of leaving) {
      const before = this.#current.get(filter);
      if (before === undefined) continue;
      if (this.#wanted.get(filter) === before) this.#setWanted(filter, undefined);
      this.#apply([{ filter, before, after: undefined }]);
    }
  }

  #want(filter: string, after: SubscriptionRecord | undefined): Change {
    const before = this.#wanted.get(filter);
    this.#setWanted(filter, after);
    if (isLasting(after)) {
      this.#interest.hold(filter, after.start);
      if (!isLasting(before)) this.#interest.join(filter, after.start);
    }
    return { filter, before, after };
  }

  #setWanted(filter: string, record: SubscriptionRecord | undefined): void {
    if (record === undefined) {
      if (this.#wanted.delete(filter)) this.#budget?.remove(filter);
      return;
    }
    if (!this.#wanted.has(filter)) this.#budget?.add(filter);
    this.#wanted.set(filter, record);
  }

  #submit(changes: readonly Change[], jobs: readonly MapWrite[], then: Then): void {
    const built = this.#build(changes, jobs);
    const grows = changes.some(({ before }) => before === undefined);
    const endWait = grows ? this.#context.store.expectGrowth?.(built.writes) : undefined;
    this.#host.submit({
      build: () => {
        endWait?.();
        return built;
      },
      done: this.#written.bind(this, changes, jobs, then),
    });
  }

  #written(
    changes: readonly Change[],
    jobs: readonly MapWrite[],
    then: Then,
    error: CodedError | undefined,
  ): void {
    if (isCodedError(error, "STORE_FATE_UNKNOWN") && !this.#host.isStopped) {
      this.#submit(changes, jobs, then);
      return;
    }
    for (const { filter, after } of changes) if (isLasting(after)) this.#interest.release(filter);
    if (error !== undefined) {
      this.#goOnWith(this.#undo(changes), () => then(error));
      return;
    }
    this.#apply(changes);
    this.#whenCounted(changes, then);
  }

  /**
   * On a cluster: when what retained messages are compared with is known. At a node by itself: when
   * the shared groups that the subscriptions need are durable.
   */
  #whenCounted(changes: readonly Change[], then: Then): void {
    const { store } = this.#context;
    const done = (): void => then(undefined);
    if (store.isShared) {
      this.#startJobs(changes).then(done, done);
      return;
    }
    // An UNSUBSCRIBE is done at once: it must not forget what a later change has brought.
    const waits = changes.map(({ filter, after }) => after && this.#interest.settled(filter));
    if (waits.every((wait) => wait === undefined)) done();
    else Promise.all(waits).then(done, done);
  }

  /** One whose group cannot be made is refused, and its row is as `before` again. */
  async #withGroup(
    result: SubscribeResult,
    before: SubscriptionRecord | undefined,
  ): Promise<SubscribeResult> {
    const { filter, qos } = result.subscription;
    if (qos === 0 || result.reasonCode >= 0x80) return result;
    try {
      await this.#groupMade(filter);
      return result;
    } catch (error) {
      // Without a SUBACK it may stand: whoever leads makes its group.
      this.#throwIfStopped();
      await new Promise((resolve) => this.#submit([this.#want(filter, before)], [], resolve));
      if (!isCodedError(error)) throw error;
      return refused(result, error);
    }
  }

  /** Nothing is kept for a group of a cluster before that: waited for while the client is here. */
  async #groupMade(filter: string): Promise<void> {
    for (;;) {
      try {
        return await this.#interest.settled(filter);
      } catch (error) {
        if (!isCodedError(error, "SESSION_GROUP_UNSETTLED")) throw error;
        this.#throwIfStopped();
      }
    }
  }

  #build(changes: readonly Change[], jobs: readonly MapWrite[]): BuiltWrites {
    const { keys, epoch } = this.#host;
    const writes = changes.map(({ filter, after }) => ({
      key: keys.sub(filter),
      value: after === undefined ? undefined : encodeSubscription(after),
    }));
    return guarded(keys, epoch, [...writes, ...jobs]);
  }

  #apply(changes: readonly Change[]): void {
    for (const { filter, before, after } of changes) {
      // Who has asked for it again meanwhile has joined anew, and stays.
      if (!isLasting(after) && !isLasting(this.#wanted.get(filter))) this.#interest.leave(filter);
      if (after === undefined) {
        this.#current.delete(filter);
        // Asked for again meanwhile: it is the new one that is read with.
        if (!this.#wanted.has(filter)) this.#host.filterRemoved(filter);
      } else {
        this.#current.set(filter, after);
        this.#host.filterAdded(after);
        if (before?.subscription.qos === 0 && isLasting(after)) this.#host.filterRaised();
      }
    }
    if (!this.#context.store.isShared) this.#noteStarts(changes);
  }

  async #startJobs(changes: readonly Change[]): Promise<void> {
    if (!changes.some(({ filter, after }) => after !== undefined && this.#jobs.has(filter))) return;
    await Promise.all([reachStates(this.#barrierParts()), reachLogs(this.#barrierParts())]);
    this.#noteStarts(changes);
  }

  /** Everything that is retained from now on comes live. */
  #noteStarts(changes: readonly Change[]): void {
    const { store } = this.#context;
    const start = stateTail(store);
    const tail = store.tail();
    for (const { filter, after } of changes) {
      if (after !== undefined) this.#jobs.subscribed(filter, start, tail);
    }
  }

  /**
   * Back to what is in effect: what a change has replaced may have failed too. Gives those whose
   * retained messages an earlier SUBSCRIBE has asked for.
   */
  #undo(changes: readonly Change[]): Change[] {
    const owed: Change[] = [];
    for (const { filter, before, after } of [...changes].reverse()) {
      // A later change builds on this one and on its interest: it stays counted.
      if (this.#wanted.get(filter) !== after) continue;
      // Asked for and given up again since.
      if (after === undefined && (this.#givenUp?.get(filter) ?? before) !== before) continue;
      const current = this.#current.get(filter);
      if (isLasting(current)) this.#interest.join(filter, current.start);
      else this.#interest.leave(filter);
      this.#setWanted(filter, current);
      if (current === undefined) this.#host.filterRemoved(filter);
      else if (current !== before) this.#host.filterAsked(current);
      if (after === undefined) continue;
      if (current === undefined || !this.#jobs.isOwed(filter)) this.#jobs.remove(filter);
      else owed.push({ filter, before: current, after });
    }
    return owed;
  }

  /** Their jobs begin anew, and on a cluster behind a barrier like any other. */
  #goOnWith(owed: readonly Change[], then: () => void): void {
    const goOn = (): void => {
      for (const { filter } of owed) this.#jobs.activate(filter);
      then();
    };
    if (this.#context.store.isShared && owed.length > 0) {
      this.#startJobs(owed).then(goOn, goOn);
      return;
    }
    this.#noteStarts(owed);
    goOn();
  }
}

/** Retain Handling (3.3.1-9 to 3.3.1-11). Groups get no retained messages. */
export function asksRetained(subscription: Subscription, isNew: boolean): boolean {
  if (sharedTopicFilter(subscription.filter) !== undefined) return false;
  return subscription.retainHandling === 0 || (subscription.retainHandling === 1 && isNew);
}

/** RETAIN is 0 for such a client (311:3.3.1-9). The row stays, for a return with MQTT 5. */
function withoutOptions(record: SubscriptionRecord): SubscriptionRecord {
  const { subscription, start } = record;
  if (!subscription.noLocal && !subscription.retainAsPublished) return record;
  return { subscription: { ...subscription, noLocal: false, retainAsPublished: false }, start };
}

function isLasting(record: SubscriptionRecord | undefined): record is SubscriptionRecord {
  return record !== undefined && record.subscription.qos > 0;
}

/** The start that a new SUBSCRIBE of its filter inherits; undefined: it starts at the tail. */
function keptStart(record: SubscriptionRecord | undefined): Positions | undefined {
  if (record === undefined) return undefined;
  const { filter, qos } = record.subscription;
  return qos === 0 && sharedTopicFilter(filter) !== undefined ? undefined : record.start;
}

function refused(result: SubscribeResult, error: CodedError): SubscribeResult {
  if (result.reasonCode >= 0x80) return result;
  const reasonCode = error.kind === "limit" ? quotaExceeded : unspecifiedError;
  return { ...result, reasonCode };
}

/** As the store reads with it. REQUIRES: not a shared one. */
export function readerOf({
  subscription,
  start,
}: SubscriptionRecord): SubscriberFilter<Subscription> {
  return { filter: subscription.filter, start, context: subscription };
}
