// What an expiry-0 session subscribes to and is sent: served by direct fan-out, all in memory.
//
// Messages at QoS 1 and 2 that find no free slot wait in a bounded queue. At the brim the session
// ends with 0x97: a message must not vanish without a word, and a session that ends with its
// connection can say so only that way. QoS 0 never waits and never ends a connection.

import { Queue, SlimMap } from "../base/index.ts";
import type { Ttv } from "../store/index.ts";
import type { LiveTarget, MessageRun, SessionLink, SubscribeResult, Subscription } from "./api.ts";
import { reachStates, stateTail } from "./barriers.ts";
import type { SessionContext } from "./context.ts";
import { type Choice, chooseDelivery, chooseRetained, isExpired } from "./core/choose.ts";
import { keepMessage } from "./core/kept-message.ts";
import { type MemoryQueueLimits, QueueAccount } from "./core/memory-queues.ts";
import type { Outbound } from "./core/outbound.ts";
import { PacketIds } from "./core/packet-ids.ts";
import { type InFlightSource, nowhere } from "./core/records.ts";
import { asksRetained } from "./durable-subscriptions.ts";
import { sessionErrors } from "./errors.ts";
import { FilterBudget } from "./filter-budget.ts";
import { SharedMember, sharedTopicFilter } from "./groups/member.ts";
import { Pump } from "./pump.ts";
import { Resends, type ResendsHost } from "./resends.ts";
import { type JobHost, RetainedJobs } from "./retained-jobs.ts";
import { createOutbound, dropQos0, quotaExceeded, type SendingHost } from "./sending.ts";

/**
 * A message stands for itself where it goes as it came: the collector would have to move two objects
 * more for each session that it waits for.
 */
type Waiting = Ttv | { readonly message: Ttv; readonly choice: Choice };

const asAtQos1: Choice = { qos: 1, retain: false, identifiers: [], owed: true };
const asAtQos2: Choice = { ...asAtQos1, qos: 2 };

function waitingOf(message: Ttv, choice: Choice): Waiting {
  const isPlain = choice.qos === message.qos && !choice.retain && choice.identifiers.length === 0;
  return isPlain ? message : { message, choice };
}

function messageOf(waiting: Waiting): Ttv {
  return "choice" in waiting ? waiting.message : waiting;
}

function choiceOf(waiting: Waiting): Choice {
  if ("choice" in waiting) return waiting.choice;
  return waiting.qos === 1 ? asAtQos1 : asAtQos2;
}

export class MemoryReceiver implements LiveTarget, SendingHost, JobHost, ResendsHost {
  readonly clientId: string;
  readonly durable = false;
  readonly takes = "all";
  readonly #context: SessionContext;
  readonly #link: SessionLink;
  readonly #outbound: Outbound;
  readonly #jobs: RetainedJobs;
  /** From its first shared subscription on. */
  #shared: SharedMember | undefined;
  /** For what a durable group has dealt. */
  #resends: Resends | undefined;
  readonly #pumps: Pump;
  readonly #subscriptions = new SlimMap<string, Subscription>();
  #budget: FilterBudget | undefined;
  readonly #waiting = new Queue<Waiting>();
  /** The last of those that was published with RETAIN. */
  #lastValue: Waiting | undefined;
  /** The same as of the last SUBSCRIBE: what is retained may be newer, and goes behind it. */
  #olderValue: Waiting | undefined;
  readonly #account: QueueAccount;
  #turn: "live" | "retained" = "live";
  #stopped = false;
  /**
   * False: nothing waits, and no job or group wants a slot. With many connections each part that is
   * asked is a miss of the processor's cache.
   */
  #mayHaveMore = false;

  constructor(context: SessionContext, clientId: string, link: SessionLink) {
    this.#context = context;
    this.clientId = clientId;
    this.#link = link;
    this.#account = new QueueAccount(context.memoryQueues, () =>
      this.#endFull("memoryQueueTotalBytesMax"),
    );
    this.#outbound = createOutbound(context, this, link, new PacketIds());
    this.#pumps = new Pump(context.clock, () => this.#pumpOnce());
    this.#jobs = new RetainedJobs(context, this);
  }

  get isStopped(): boolean {
    return this.#stopped;
  }

  subscription(filter: string): Subscription | undefined {
    return this.#subscriptions.get(filter);
  }

  subscriptions(): Iterable<Subscription> {
    return this.#subscriptions.values();
  }

  get subscriptionCount(): number {
    return this.#subscriptions.size;
  }

  get unfinishedCount(): number {
    return this.#waiting.size + this.#outbound.inFlightCount;
  }

  get isFillingUp(): boolean {
    return this.#account.isFillingUp || this.#shared?.isFillingUp === true;
  }

  subscribe(subscriptions: readonly Subscription[]): Promise<readonly SubscribeResult[]> {
    const { settings, counters } = this.#context;
    this.#budget ??= new FilterBudget(settings, this.#subscriptions.keys());
    const budget = this.#budget;
    const results = subscriptions.map((subscription) => {
      const { filter } = subscription;
      const isNew = !this.#subscriptions.has(filter);
      if (isNew && !budget.hasRoomFor(filter)) {
        counters.subscriptionsRefused++;
        return { subscription, reasonCode: quotaExceeded, isNew: false };
      }
      if (isNew) budget.add(filter);
      if (isNew && !this.#stopped) this.#context.memorySubscriptions.count++;
      this.#subscriptions.set(filter, subscription);
      if (!this.#stopped) this.#listen(subscription);
      if (asksRetained(subscription, isNew)) {
        this.#jobs.create(filter);
        this.#olderValue = this.#lastValue;
      }
      return { subscription, reasonCode: subscription.qos, isNew };
    });
    this.#mayHaveMore = true;
    return this.#retainedReached(results);
  }

  /**
   * What was retained before, at whatever node, is read behind the SUBACK. What is put later comes
   * live, and is left out: its put may be far ahead of the fan-out of older ones.
   */
  async #retainedReached(results: readonly SubscribeResult[]): Promise<readonly SubscribeResult[]> {
    const { store, clock, live } = this.#context;
    if (store.isShared && !this.#jobs.isIdle) {
      await live.settled?.();
      await reachStates({ store, clock, throwIfStopped: () => this.#throwIfStopped() });
      const start = stateTail(store);
      for (const filter of this.#standing(results)) this.#jobs.subscribed(filter, start);
    }
    const { groups } = this.#context;
    if (groups.seated !== undefined) {
      await Promise.all(results.map(({ subscription }) => groups.seated?.(subscription.filter)));
    }
    return results;
  }

  /** Not filters that were subscribed again since: their jobs wait for the later barrier. */
  #standing(results: readonly SubscribeResult[]): string[] {
    return results
      .filter(({ subscription }) => this.#subscriptions.get(subscription.filter) === subscription)
      .map(({ subscription }) => subscription.filter);
  }

  #throwIfStopped(): void {
    if (this.#stopped) throw sessionErrors.stopped({ clientId: JSON.stringify(this.clientId) });
  }

  unsubscribe(filters: readonly string[]): Promise<readonly boolean[]> {
    const existed = filters.map((filter) => {
      if (!this.#subscriptions.delete(filter)) return false;
      this.#budget?.remove(filter);
      if (!this.#stopped) this.#context.memorySubscriptions.count--;
      if (sharedTopicFilter(filter) === undefined) this.#context.live.remove(this, filter);
      else this.#shared?.leave(filter);
      this.#jobs.remove(filter);
      return true;
    });
    return Promise.resolve(existed);
  }

  #listen(subscription: Subscription): void {
    const { filter } = subscription;
    this.#mayHaveMore = true;
    if (sharedTopicFilter(filter) === undefined) this.#context.live.set(this, subscription);
    else this.#member().join(this.#context.groups.group(filter), subscription);
  }

  #member(): SharedMember {
    this.#shared ??= new SharedMember({
      clientId: this.clientId,
      durable: false,
      clock: this.#context.clock,
      counters: this.#context.counters,
      link: this.#link,
      outbound: this.#outbound,
      sessionEpoch: 0,
      mayTake: () => !this.#stopped && (this.#waiting.size === 0 || this.#outbound.isLent),
      ownWaits: () => this.#waiting.size > 0 || this.#jobs.ready,
      took: () => undefined,
      pump: () => this.pump(),
    });
    return this.#shared;
  }

  sendRetained(results: readonly SubscribeResult[]): void {
    for (const filter of this.#standing(results)) this.#jobs.activate(filter);
  }

  puback(packetId: number): number | undefined {
    return this.#acked(this.#outbound.puback(packetId));
  }

  pubacks(packetIds: Uint16Array, count: number): number | undefined {
    const fault = this.#outbound.pubacks(packetIds, count);
    this.pump();
    return fault;
  }

  pubrec(packetId: number, reasonCode: number): number | undefined {
    return this.#acked(this.#outbound.pubrec(packetId, reasonCode));
  }

  pubcomp(packetId: number): number | undefined {
    return this.#acked(this.#outbound.pubcomp(packetId));
  }

  drained(): void {
    this.pump();
  }

  /** Idempotent. */
  stop(): void {
    if (this.#stopped) return;
    this.#stopped = true;
    this.#context.memorySubscriptions.count -= this.#subscriptions.size;
    this.#jobs.stop();
    this.#outbound.stop();
    while (this.#waiting.size > 0) this.#shift();
    this.#context.live.removeAll(this);
    this.#shared?.stop();
  }

  deliver(message: Ttv, subscriptions: readonly Subscription[], _stored: boolean): void {
    if (this.#stopped) return;
    const choice = chooseDelivery(message, subscriptions, this.clientId);
    if (choice === undefined) return;
    if (choice.qos === 0) {
      if (this.#send(message, choice) === "taken") this.#jobs.noteLive(message);
      else dropQos0(this.#context, this.#link);
      return;
    }
    this.#jobs.noteLive(message);
    const mayGo = this.#waiting.size === 0 && !(this.#turn === "retained" && this.#jobs.ready);
    if (mayGo && this.#send(message, choice) === "taken") {
      if (this.#jobs.ready) this.#turn = "retained";
      return;
    }
    // Sending may have ended it.
    if (!this.#stopped) this.#wait(message, choice);
  }

  deliverRun(run: MessageRun, subscriptions: readonly Subscription[]): number {
    if (this.#stopped) return run.count;
    const choice = chooseDelivery(run, subscriptions, this.clientId);
    if (choice === undefined) return run.count;
    // QoS 0 overtakes what waits, also when it comes one by one.
    const isBehind = this.#mayHaveMore && (this.#waiting.size > 0 || this.#jobs.ready);
    return choice.qos > 0 && isBehind ? 0 : this.#outbound.dispatchRun(run, choice);
  }

  #wait(passing: Ttv, choice: Choice): void {
    const message = keepMessage(passing);
    this.#mayHaveMore = true;
    if (this.#waiting.size === 0) this.#context.counters.memoryQueuesBegun++;
    const waiting = waitingOf(message, choice);
    this.#waiting.push(waiting);
    if (message.retain) this.#lastValue = waiting;
    this.#account.add(message, choice.identifiers.length);
    const limit = this.#account.limitPassed();
    if (limit === undefined) this.#context.memoryQueues.relieve();
    else this.#endFull(limit);
  }

  #endFull(limit: keyof MemoryQueueLimits): void {
    const { counters, logger } = this.#context;
    const { count: messages, sizeBytes: bytes } = this.#account;
    counters.memoryQueueFull++;
    logger.warn("session.memory_queue_full", { clientId: this.clientId, messages, bytes, limit });
    this.stop();
    this.#link.end(quotaExceeded);
  }

  /** Nothing where it has stopped meanwhile. */
  #shift(): void {
    const first = this.#waiting.shift();
    if (first === undefined) return;
    if (first === this.#lastValue) this.#lastValue = undefined;
    if (first === this.#olderValue) this.#olderValue = undefined;
    this.#account.remove(messageOf(first), choiceOf(first).identifiers.length);
  }

  #send(message: Ttv, choice: Choice): "taken" | "wait" {
    const outcome = this.#outbound.dispatch({ message, choice, source: nowhere, dup: false });
    this.#mayHaveMore ||= this.#outbound.blocked;
    return outcome;
  }

  bodiesGone(sources: readonly InFlightSource[]): void {
    this.#link.lost?.(sources.length);
  }

  changed(): void {
    // It has no records.
  }

  offerRetained(message: Ttv, subscription: Subscription): "taken" | "wait" {
    if (subscription.noLocal && message.publisher === this.clientId) return "taken";
    return this.#send(message, chooseRetained(message, subscription));
  }

  #acked(fault: number | undefined): number | undefined {
    if (fault === undefined) this.pump();
    return fault;
  }

  pump(): void {
    if (this.#stopped || !this.#mayHaveMore) return;
    this.#pumps.run();
    this.#shared?.freed();
    const isWaiting = this.#waiting.size > 0 || this.#outbound.blocked;
    this.#mayHaveMore = isWaiting || !this.#jobs.isIdle || this.#shared?.hasGroups === true;
  }

  #pumpOnce(): void {
    if (this.#stopped) return;
    this.#outbound.pump(this.#context.clock.wallUs());
    if (this.#outbound.lacksBody) {
      this.#resends ??= new Resends(this.#context, this.#outbound, this);
      this.#resends.read();
    }
    this.#shared?.beginTurn();
    if (!this.#outbound.blocked) this.#sendByTurns();
  }

  /** Waiting messages and retained ones in turn, while there are slots. */
  #sendByTurns(): void {
    for (;;) {
      const hasTurn = this.#turn === "retained" && this.#olderValue === undefined;
      if (this.#jobs.ready && (hasTurn || this.#waiting.size === 0)) {
        // It may have passed over the rest of its page: then no ack comes for those that wait.
        if (this.#jobs.sendOne()) this.#turn = "live";
        else if (this.#jobs.ready) break;
        continue;
      }
      const next = this.#waiting.first;
      if (next === undefined) break;
      if (!this.#sendWaiting(messageOf(next), choiceOf(next))) break;
      this.#shift();
      this.#context.counters.memoryQueueTaken++;
      if (this.#jobs.ready) this.#turn = "retained";
    }
  }

  #sendWaiting(message: Ttv, choice: Choice): boolean {
    if (isExpired(message, this.#context.clock.wallUs())) {
      this.#context.counters.expiredDropped++;
    } else if (this.#send(message, choice) === "wait") {
      return false;
    }
    return true;
  }
}
