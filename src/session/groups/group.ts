// A shared group on this node: its members, and the dealing of messages to those that are connected.
//
// While a durable session is a member at QoS 1 or 2 the group is durable: messages come through its
// cursor (group-store.ts) and wait for the first member to return. Otherwise it is live: messages come
// straight from their publishers, and go to who is connected. What a member that left had not finished
// is dealt again first; at QoS 2 what was half delivered never is (4.8.2). It reads only while
// somebody is connected (docs/decisions/199-groups-that-are-away.md).
//
// A group whose last durable member has gone stays durable until its backlog is dealt, if somebody is
// connected to take it; without anybody the backlog goes, as with UNSUBSCRIBE. What members still hold
// then is kept in memory only: if it comes back it is dealt again, or counted as dropped.

import { isCodedError, SlimMap, SlimSet, sleep } from "../../base/index.ts";
import type { DeliverableTtv, Positions, Ttv } from "../../store/index.ts";
import type { GroupSummary, LiveTarget, MessageRun, Subscription } from "../api.ts";
import type { SessionContext } from "../context.ts";
import { type Choice, chooseDelivery, isExpired } from "../core/choose.ts";
import type { Dealt } from "../core/dealt.ts";
import { keepMessage } from "../core/kept-message.ts";
import type { Outgoing } from "../core/outlet.ts";
import { nowhere } from "../core/records.ts";
import type { CopyOwner } from "../core/unacked-copies.ts";
import type { Assignment } from "./assignments.ts";
import { type DealOutcome, type GroupHost, GroupStore } from "./group-store.ts";
import type { Member, MemberGroup } from "./member.ts";
import { type NextReturned, Returned } from "./returned.ts";
import type { StoredGroup } from "./stored-group.ts";
import { type Candidate, MemberChoice } from "./strategy.ts";

/** A class: a literal with a getter of its own is kept as a dictionary, and slow to read. */
class Connected implements Candidate {
  readonly clientId: string;
  readonly member: Member;
  /** One, as `chooseDelivery` takes it. */
  subscriptions: readonly [Subscription];

  constructor(member: Member, subscription: Subscription) {
    this.clientId = member.clientId;
    this.member = member;
    this.subscriptions = [subscription];
  }

  get inFlightCount(): number {
    return this.member.inFlightCount;
  }
}

/** No backoff: a stop and a SUBSCRIBE to the group wait for it. */
const removalRetryMs = 1000;

export type GroupEvents = {
  readonly emptied: (group: SharedGroup) => void;
  /** It has become durable (1), or is so no more (-1). */
  readonly counted: (change: 1 | -1) => void;
  /** It has to hear from the session of a client. */
  readonly doubted: (group: SharedGroup) => void;
};

export class SharedGroup implements LiveTarget, MemberGroup, GroupHost, CopyOwner {
  /** The whole shared filter: a group publishes and subscribes as nobody. */
  readonly clientId: string;
  readonly takes = "dealt";
  readonly filter: string;
  readonly #context: SessionContext;
  readonly #choice: MemberChoice;
  readonly #events: GroupEvents | undefined;
  readonly #returned: Returned;
  readonly #connected = new SlimMap<Member, Connected>();
  /** The same by place; made anew for the first message behind a departure. */
  #places: Connected[] | undefined;
  /** Those of them that can be told of losses, each with how it says so; as a rule none. */
  readonly #hearing = new SlimMap<Member, () => void>();
  /** Stored messages whose loss none of them has acknowledged: each that comes is told. */
  #untoldCount = 0;
  /** Durable sessions with a subscription above QoS 0, by their level in keys. */
  readonly #durableMembers = new Set<string>();
  /** Client id -> what may or may not be bound in its session. */
  readonly #unsure = new Map<string, Assignment[]>();
  /** Unacked at QoS 1 when what was stored ended. It is kept meanwhile: they may come back. */
  readonly #former = new SlimSet<Assignment>();
  #stored: GroupStore | undefined;
  /** The end of what was stored before. */
  #ending: Promise<void> = Promise.resolve();
  /** Ends under way. It is kept meanwhile: a new group of its name would meet its rows. */
  #endingCount = 0;
  #created: Promise<void> = Promise.resolve();
  /** What its cursor had passed when it became live: not dealt a second time. */
  #passed: Positions = new Map();
  #pumpScheduled = false;
  #closed = false;

  constructor(
    context: SessionContext,
    names: { readonly name: string; readonly filter: string },
    events?: GroupEvents,
  ) {
    this.#context = context;
    this.clientId = names.name;
    this.filter = names.filter;
    this.#events = events;
    this.#choice = new MemberChoice(context.settings.sharedStrategy);
    this.#returned = new Returned(context, names.name, {
      ready: () => this.ready(),
      lost: (count) => (this.#stored ? this.#stored.lost(count) : this.missed(count)),
      dropped: () => this.#tell(1),
    });
  }

  get isDurable(): boolean {
    return this.#stored !== undefined;
  }

  /** Resolves when what makes the group durable is durable itself. */
  get created(): Promise<void> {
    return this.#created;
  }

  /** As `Groups.removal`. */
  get removal(): Promise<void> | undefined {
    return this.#endingCount > 0 ? this.#ending : undefined;
  }

  /** Messages that wait in memory only. */
  get unstoredCount(): number {
    let count = this.#returned.liveCount;
    for (const { member } of this.#former.values()) if (member === undefined) count++;
    return count;
  }

  get isFillingUp(): boolean {
    return this.#returned.isFillingUp;
  }

  /** As an operator sees it. */
  get summary(): GroupSummary {
    const store = this.#stored;
    const returned = this.#returned.size;
    return {
      group: this.clientId,
      durable: store !== undefined,
      connectedMembers: this.#connected.size,
      durableMembers: this.#durableMembers.size,
      inFlight: Math.max(0, (store?.assignments.size ?? 0) - returned),
      returned,
      backlog: returned > 0 || store?.hasWaiting === true,
      dropped: store?.dropped ?? 0,
    };
  }

  // -------------------------------------------------------------- durable members

  /** A durable session's subscription counts from now on. `start`: where a new group begins. */
  durableJoined(member: string, start: Positions): void {
    this.#durableMembers.add(member);
    if (this.#stored !== undefined) return;
    const store = this.#open({ start });
    this.#created = this.#ending.then(() => store.create());
  }

  durableLeft(member: string): void {
    this.#durableMembers.delete(member);
    this.#endIfOver();
  }

  /** A stored subscription, before the store serves: nothing is written or read yet. */
  durableLoaded(member: string): void {
    this.#durableMembers.add(member);
  }

  /** What the store has of this group; `start` where it has nothing. Before the store serves. */
  load(from: StoredGroup | { readonly start: Positions }): void {
    if ("epoch" in from) this.#untoldCount = from.untoldCount ?? 0;
    for (const { assignment, record } of this.#open(from).restored) {
      if (record.qos === 2 && record.clientId !== "") this.#doubt(record.clientId, assignment);
      else this.#returned.add(assignment);
    }
  }

  get isSure(): boolean {
    return this.#unsure.size === 0;
  }

  isUnsureOf(clientId: string): boolean {
    return this.#unsure.has(clientId);
  }

  /** Clients whose sessions have to say what they have bound. */
  get unsureClients(): string[] {
    return [...this.#unsure.keys()];
  }

  /** The store serves. */
  start(): void {
    const store = this.#stored;
    if (store === undefined) return;
    this.#created = store.create();
  }

  /**
   * What a client's session says of the messages of this group: `isBound` are its own. Resolves when
   * the group has durably forgotten those; until then the client must not finish them.
   */
  async resolve(clientId: string, isBound: (assignment: Assignment) => boolean): Promise<void> {
    const unsure = this.#unsure.get(clientId) ?? [];
    this.#unsure.delete(clientId);
    const forgotten = unsure.map((assignment) => {
      if (!isBound(assignment)) {
        assignment.back(false);
        return undefined;
      }
      return new Promise<void>((resolve) => {
        assignment.bound(resolve);
      });
    });
    await Promise.all(forgotten);
  }

  #open(from: StoredGroup | { readonly start: Positions }): GroupStore {
    const { clientId: name, filter } = this;
    const store = new GroupStore({ context: this.#context, name, filter, host: this }, from);
    this.#stored = store;
    this.#events?.counted(1);
    this.#context.store.interest.add(filter, store.cursor);
    return store;
  }

  // -------------------------------------------------------------- connected members

  connect(member: Member, subscription: Subscription): void {
    const known = this.#connected.get(member);
    if (known !== undefined) {
      known.subscriptions = [subscription];
      return;
    }
    const isFirst = this.#connected.size === 0;
    const connected = new Connected(member, subscription);
    this.#connected.set(member, connected);
    this.#places?.push(connected);
    if (member.hearer !== undefined) {
      const heard = (): void => this.#heardBy(member);
      this.#hearing.set(member, heard);
      if (this.#untoldCount > 0) member.hearer.lost?.(this.#untoldCount, heard);
    }
    if (isFirst) {
      const everything = { noLocal: false, retainAsPublished: true, retainHandling: 2 } as const;
      const own = { filter: this.filter, qos: 2, identifier: 0, ...everything } as const;
      this.#context.live.set(this, own);
      this.#stored?.begin();
    }
    this.ready();
  }

  disconnect(member: Member): void {
    if (!this.#connected.delete(member)) return;
    this.#hearing.delete(member);
    this.#places = undefined;
    // What waited for this one is for the others now, or for nobody.
    if (this.#connected.size > 0) return void this.freed();
    this.#context.live.removeAll(this);
    this.#returned.passOnLive(this);
    this.#returned.dropBodies();
    this.#endIfOver();
    // It rests behind this turn: a member may leave in the middle of an offer.
    if (this.#stored !== undefined) this.ready();
  }

  freed(): boolean {
    const waits = this.#returned.size > 0 || this.#stored?.waits === true;
    if (waits) this.ready();
    return waits;
  }

  // -------------------------------------------------------------- messages come in

  /** Each is dealt by itself. What is stored comes by the cursor, as a rule, and is not kept. */
  deliverRun(run: MessageRun): number {
    if (run.qos > 0 && !run.isStored) run.keepAll?.();
    return 0;
  }

  deliver(message: Ttv, _subscriptions: readonly Subscription[], stored: boolean): void {
    if (stored && this.#comesByCursor(message)) return;
    if (this.#connected.size === 0) {
      this.#context.counters.groupMessagesDropped++;
      return;
    }
    // QoS 0 needs no slot and never waits: it passes those that do.
    if (this.#returned.hasLive && message.qos > 0) return this.#wait(message);
    if (this.#dealLive(message, false) !== "wait") return;
    if (message.qos > 0 || !this.#dealToBusy(message)) this.#wait(message);
  }

  #dealToBusy(message: Ttv): boolean {
    const members = this.#places ?? [];
    const first = members.length === 0 ? 0 : this.#choice.first(members, message);
    for (let step = 0; step < members.length; step++) {
      const at = (first + step) % members.length;
      const { member, subscriptions } = members[at] as Connected;
      const choice = chooseDelivery(message, subscriptions, "") as Choice;
      if (!member.takeAlthoughBusy?.({ message, choice, source: nowhere, dup: false })) continue;
      this.#choice.took(members, at);
      this.#context.counters.groupMessagesDealt++;
      return true;
    }
    return false;
  }

  get isBusy(): boolean {
    return this.#returned.size > 0 || this.#closed;
  }

  get isAway(): boolean {
    return this.#connected.size === 0;
  }

  /** From the cursor. */
  deal(message: DeliverableTtv, assignment: Assignment, inDoubt: boolean): DealOutcome {
    if (inDoubt) assignment.sent = true;
    return this.#dealStored(message, assignment, inDoubt);
  }

  #dealStored(message: Ttv, assignment: Assignment, inDoubt: boolean): DealOutcome {
    const source = { kind: "log", ref: assignment.ref, group: this.clientId } as const;
    const outgoing = { message, source, dup: assignment.sent, dealt: assignment };
    const assign = (member: Member, { qos }: Choice): "ask" => {
      if (qos !== 0) assignment.to(member, qos);
      return "ask";
    };
    const outcome = this.#deal(outgoing, assign, inDoubt);
    if (outcome === "wait") assignment.kept();
    else if (outcome === "acked") assignment.taken();
    else assignment.done();
    return outcome === "acked" ? "taken" : outcome;
  }

  #dealLive(message: Ttv, sent: boolean): DealOutcome {
    const dealt = this.#context.unackedCopies.keep(message, this);
    const outgoing = { message, source: nowhere, dup: sent, dealt };
    // Made before the group was durable: there is nothing that a stored session could bind.
    const outcome = this.#deal(outgoing, (member, { qos }) =>
      qos === 2 && member.durable ? "skip" : "ask",
    );
    if (outcome === "acked") this.#context.unackedCopies.relieve();
    else dealt.done();
    return outcome === "acked" ? "taken" : outcome;
  }

  /**
   * Asks the members in turn. "acked": whoever took it has to ack it. `before` is called for each, and
   * may leave it out ("skip": but for a lower QoS); it comes before the message is sent, since the
   * ack may come at once. What is `inDoubt` may have been sent at QoS 0, and passes such members.
   *
   * Once one has said "wait" the message cannot be refused by all, so those without room for it
   * have nothing to add and are passed over. QoS 0 needs no slot.
   */
  #deal(
    outgoing: Omit<Outgoing, "choice"> & { readonly dealt: Dealt },
    before: (member: Member, choice: Choice) => "skip" | "ask",
    inDoubt = false,
  ): DealOutcome | "acked" {
    this.#places ??= [...this.#connected.values()];
    const members = this.#places;
    if (members.length === 0) return "wait";
    const { message, source, dup, dealt } = outgoing;
    const first = this.#choice.first(members, message);
    let tooLarge = 0;
    let denied = 0;
    let skipped = 0;
    let passed = 0;
    let passesFull = false;
    for (let step = 0; step < members.length; step++) {
      const at = (first + step) % members.length;
      const { member, subscriptions } = members[at] as Connected;
      if (passesFull && !member.hasRoom && subscriptions[0].qos > 0) continue;
      const choice = chooseDelivery(message, subscriptions, "") as Choice;
      const decided = inDoubt && choice.qos === 0 ? "pass" : before(member, choice);
      if (decided === "pass") passed++;
      if (decided === "skip") skipped++;
      if (decided !== "ask") continue;
      const isAcked = choice.qos > 0;
      const offer = { message, choice, source, dup, dealt: isAcked ? dealt : undefined };
      const outcome = member.deal(offer, subscriptions[0].filter);
      if (outcome === "too_large") tooLarge++;
      if (outcome === "denied") denied++;
      if (outcome === "wait") passesFull = message.qos > 0;
      if (outcome !== "taken") continue;
      this.#choice.took(members, at);
      this.#context.counters.groupMessagesDealt++;
      return isAcked ? "acked" : "taken";
    }
    if (tooLarge + denied + skipped + passed < members.length) return "wait";
    // Twice is better than never, where the publisher has allowed it (3.8.4).
    if (passed > 0 && message.qos === 1) return this.#deal(outgoing, before);
    if (skipped > 0) {
      // To wait would be for ever, and hold up all behind it: they get it at QoS 1, as on a cluster.
      const lowered = { ...keepMessage(message), qos: 1 } as const;
      return this.#deal({ message: lowered, source, dup, dealt }, before);
    }
    if (tooLarge > 0) this.#context.counters.tooLargeDropped++;
    else if (denied > 0) this.#context.counters.deniedDropped++;
    else this.dropped();
    return "refused";
  }

  /** Live, and nobody has room now. */
  #wait(message: Ttv): void {
    const { counters } = this.#context;
    if (message.qos === 0) {
      counters.qos0Dropped++;
      this.#tell(1);
    } else {
      if (!this.#returned.hasLive) counters.memoryQueuesBegun++;
      this.#returned.addLive(keepMessage(message), false);
    }
    this.#context.memoryQueues.relieve();
  }

  /** Stored messages come through the cursor, but for those from before there was one. */
  #comesByCursor(message: Ttv): boolean {
    const shard = this.#context.store.shardOf(message.topic, message.publisher);
    const bounds = this.#stored === undefined ? this.#passed : this.#stored.start;
    const isBefore = message.timeUs <= (bounds.get(shard) ?? 0);
    return this.#stored === undefined ? isBefore : !isBefore;
  }

  // -------------------------------------------------------------- what becomes of messages

  finished(assignment: Assignment): void {
    this.#returned.remove(assignment);
    if (this.#former.delete(assignment)) this.ready();
  }

  returned(assignment: Assignment): void {
    this.#context.counters.groupMessagesReturned++;
    this.#returned.add(assignment);
    this.ready();
  }

  unsure(assignment: Assignment): void {
    const { member } = assignment;
    if (this.#former.delete(assignment)) this.ready();
    if (member !== undefined) this.#doubt(member.clientId, assignment);
  }

  copyReturned(message: Ttv | undefined, sent: boolean): void {
    if (message === undefined) return this.dropped();
    if (this.#connected.size === 0) return this.#returned.passOn(this, message);
    this.#context.counters.groupMessagesReturned++;
    this.#returned.addLive(message, sent);
    this.ready();
  }

  get untoldCount(): number {
    return this.#untoldCount;
  }

  missed(count: number): void {
    this.#untoldCount += count;
    for (const [{ hearer }, heard] of this.#hearing.entries()) hearer?.lost?.(count, heard);
  }

  /** One that is still here has been told of all. */
  #heardBy(member: Member): void {
    if (this.#untoldCount === 0 || !this.#hearing.has(member)) return;
    this.#untoldCount = 0;
    this.#stored?.told();
  }

  /** As `Groups.giveUp`. */
  async giveUp(shards: readonly number[]): Promise<void> {
    await this.#stored?.giveUp(shards);
  }

  /** One message that no member will get. */
  dropped(): void {
    this.#context.counters.groupMessagesDropped++;
    this.#tell(1);
  }

  /** Any of them might have got these. */
  #tell(count: number): void {
    for (const { hearer } of this.#hearing.keys()) hearer?.lost?.(count);
  }

  #doubt(clientId: string, assignment: Assignment): void {
    const unsure = this.#unsure.get(clientId);
    if (unsure === undefined) this.#unsure.set(clientId, [assignment]);
    else unsure.push(assignment);
    this.#events?.doubted(this);
  }

  // -------------------------------------------------------------- going on

  /** Once per turn, however many members got room. */
  ready(): void {
    if (this.#pumpScheduled || this.#closed) return;
    this.#pumpScheduled = true;
    this.#context.clock.soon(() => {
      this.#pumpScheduled = false;
      if (this.#closed) return;
      this.#pump();
      // What has come back and found no room waits too, though nothing more may be published.
      this.#context.memoryQueues.relieve();
    });
  }

  #pump(): void {
    while (this.#connected.size > 0) {
      const next = this.#returned.take();
      if (next === undefined) break;
      if (!this.#dealReturned(next)) return this.#returned.putBack(next);
      if (next.assignment === undefined) this.#context.counters.memoryQueueTaken++;
    }
    if (this.isAway) this.#stored?.rest();
    else if (this.#returned.size === 0) this.#stored?.wake();
    this.#endIfOver();
  }

  /** True: it is dealt with. */
  #dealReturned({ message, assignment, sent }: NextReturned): boolean {
    const { clock, counters } = this.#context;
    if (isExpired(message, clock.wallUs())) {
      counters.expiredDropped++;
      assignment?.done();
      return true;
    }
    const outcome =
      assignment === undefined
        ? this.#dealLive(message, sent)
        : this.#dealStored(message, assignment, false);
    return outcome !== "wait";
  }

  #endIfOver(): void {
    const store = this.#stored;
    if (this.#closed || this.#durableMembers.size > 0) return;
    if (store !== undefined) {
      const mayBeDealt = this.#connected.size > 0;
      if (mayBeDealt && !(store.isDrained && this.#returned.size === 0)) return;
      this.#end(store);
    }
    if (this.#connected.size > 0) return;
    this.#dropReturned();
    if (this.#endingCount === 0 && this.#former.size === 0) this.#events?.emptied(this);
  }

  #dropReturned(): void {
    this.#context.counters.groupMessagesDropped += this.#returned.clear();
    for (const assignment of [...this.#former.values()]) {
      if (assignment.member === undefined) this.#former.delete(assignment);
    }
  }

  #end(store: GroupStore): void {
    store.close();
    this.#stored = undefined;
    this.#events?.counted(-1);
    this.#passed = new Map(store.cursor);
    for (const assignment of store.assignments.values()) {
      if (assignment.qos === 1) this.#former.add(assignment);
    }
    this.#dropReturned();
    this.#unsure.clear();
    this.#untoldCount = 0;
    this.#context.store.interest.remove(this.filter);
    this.#endingCount++;
    this.#ending = this.#created
      .then(() => this.#remove(store))
      .then(() => {
        store.assignments.release();
        this.#endingCount--;
        this.#endIfOver();
      });
  }

  /** Never rejects. What is left is removed by who makes the group again, or by the next start. */
  async #remove(store: GroupStore): Promise<void> {
    const { clock, logger } = this.#context;
    do {
      try {
        return await store.remove();
      } catch (error) {
        logger.warn("session.group_not_removed", { group: this.clientId, error });
        if (!isCodedError(error) || !["retry", "limit"].includes(error.kind)) return;
      }
      await sleep(clock, removalRetryMs);
    } while (!this.#closed);
  }

  /** At the end of the broker. REQUIRES: no member is connected. */
  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    this.#returned.close();
    const store = this.#stored;
    store?.close();
    await this.#ending;
    await store?.writeExact();
  }
}
