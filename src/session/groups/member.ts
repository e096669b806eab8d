// What a session is to the shared groups that it belongs to: somebody who takes messages while it is
// connected, has room and is not busy with what it is owed from before. QoS 2 that waits for its
// flushes does not make it busy: the next messages share them.
//
// Its groups take turns: room goes first to the one whose last message here is longest ago. Together
// they take turns with its own messages (docs/decisions/166-turns-of-groups.md).

import { type Cancel, type Clock, SlimMap } from "../../base/index.ts";
import type { Positions } from "../../store/index.ts";
import type { SessionLink, Subscription, Unfit } from "../api.ts";
import type { Dealt } from "../core/dealt.ts";
import type { Outbound } from "../core/outbound.ts";
import type { Outgoing } from "../core/outlet.ts";
import { type InFlightRecord, isStored } from "../core/records.ts";
import type { Candidate } from "./strategy.ts";

export interface Member extends Candidate {
  readonly durable: boolean;
  /** Owner epoch of its session; 0 for one in memory. */
  readonly sessionEpoch: number;
  /** Unfinished messages that its client takes. */
  readonly windowMax: number;
  /** A slot is free, and nothing else comes first. False: `deal` takes nothing above QoS 0. */
  readonly hasRoom: boolean;
  /** `filter`: the whole of its group. "wait": `MemberGroup.freed` is called when there is room. */
  deal(outgoing: Outgoing, filter: string): "taken" | "wait" | Unfit;
  /** QoS 0 that would be dropped, if `deal` has refused it only because other things come first. */
  takeAlthoughBusy?(outgoing: Outgoing): boolean;
  /** Of a member that can be told what its group has lost. */
  readonly hearer?: Pick<SessionLink, "lost"> | undefined;
  /** The group has it durably that this member holds the message. */
  assigned(dealt: Dealt): void;
}

/** A group, as its members see it. */
export interface MemberGroup {
  /** As `Session.isFillingUp`. */
  readonly isFillingUp: boolean;
  connect(member: Member, subscription: Subscription): void;
  disconnect(member: Member): void;
  /** A member has room that had none. True: something waits, and is offered in this turn. */
  freed(member: Member): boolean;
}

/** All shared groups, as sessions see them. Filters are whole: `$share/{name}/{filter}`. */
export interface Groups {
  /** The group of a shared filter; made if need be. */
  group(filter: string): MemberGroup;
  /** Whether a durable session may join above QoS 0, by `sharedGroupsMax`. A refusal is counted. */
  admits(filter: string): boolean;
  /** On a cluster: the row of such a member is on its way, and its group takes a place already. */
  expectRow?(filter: string): void;
  /** That write has ended, in whatever way. */
  rowSettled?(filter: string): void;
  /** A durable subscription above QoS 0 counts from now on; a group that it makes begins at `start`. */
  addInterest(clientId: string, filter: string, start: Positions): void;
  /** It counts no more. */
  removeInterest(clientId: string, filter: string): void;
  /** At a node by itself: the removal of the rows of a group that has ended, while it lasts. */
  removal?(filter: string): Promise<void> | undefined;
  /**
   * At a node by itself, before these shards go: groups count what they lose there. Resolves when
   * that is written. A dealer always reads, and hears it from the store.
   */
  giveUp?(shards: readonly number[]): Promise<void>;
  /** Resolves when what `addInterest` made is durable. */
  created(filter: string): Promise<void>;
  /**
   * A client's session was read, or has ended (nothing in flight): messages of which groups do not
   * know whether it has bound them are decided. Resolves when groups have durably forgotten what it
   * holds.
   */
  resolve(
    clientId: string,
    inFlight: ReadonlyArray<{ readonly record: InFlightRecord }>,
  ): Promise<void>;
  /** On a cluster: resolves when whoever deals knows the members here, or after a short while. */
  seated?(filter: string): Promise<void>;
  /** On a cluster: resolves when the in-flight records of a session without owner may be removed. */
  release?(clientId: string): Promise<void>;
}

/** The filter that messages are matched with; undefined for one that is not shared. */
export function sharedTopicFilter(filter: string): string | undefined {
  if (!filter.startsWith(sharePrefix)) return undefined;
  return filter.slice(filter.indexOf("/", sharePrefix.length) + 1);
}

const sharePrefix = "$share/";
/** Groups that are woken at first; twice as many in each turn behind which room is left. */
const wokenGroupsMin = 4;
/**
 * Without room for so long, a group may have nothing at hand: its desk gives back, later its
 * reader lets go. Longer than a binding takes; short for messages that another member could have had.
 */
export const stalledMsMax = 500;
/** Room is kept for such a group while it reads or asks its dealer, which may have nothing left. */
const keptMsMax = 250;

export type MemberHost = {
  readonly clientId: string;
  readonly durable: boolean;
  readonly sessionEpoch: number;
  readonly clock: Pick<Clock, "soon" | "schedule" | "elapsedMs">;
  readonly counters: { groupTurnsMissed: number };
  readonly link: SessionLink;
  readonly outbound: Outbound;
  /** Nothing that the session owes by itself comes first. */
  mayTake(): boolean;
  /** Messages of its own wait for a slot, or for an empty queue: groups must let it come to that. */
  ownWaits(): boolean;
  /** Something was sent or queued. */
  took(): void;
  pump(): void;
};

export class SharedMember implements Member {
  readonly #host: MemberHost;
  /** In the order of their turns. */
  readonly #groups = new SlimMap<string, MemberGroup>();
  /** Of the group that stands last. */
  #lastFilter = "";
  /** Since it was last freed. QoS 0 needs no slot, so no ack may come to wake its group. */
  #hasRefusedQos0 = false;
  #isWakePlanned = false;
  /** It is decided who goes first: all acks that come together are one turn. */
  #isInTurn = false;
  /** When the groups first found no room behind their last turn: a quiet while is no stall. */
  #fullSinceMs: number | undefined;
  /** `beginTurn` has just asked all groups, and none waits: `freed` need not ask again. */
  #hasAskedAll = false;
  /** The group that the turn waits for; no other gets a slot meanwhile. */
  #kept: { readonly filter: string; readonly cancel: Cancel } | undefined;

  constructor(host: MemberHost) {
    this.#host = host;
  }

  get clientId(): string {
    return this.#host.clientId;
  }

  get durable(): boolean {
    return this.#host.durable;
  }

  get sessionEpoch(): number {
    return this.#host.sessionEpoch;
  }

  get windowMax(): number {
    return this.#host.link.receiveMaximum;
  }

  get hearer(): SessionLink | undefined {
    const { link } = this.#host;
    return link.lost === undefined ? undefined : link;
  }

  get hasGroups(): boolean {
    return this.#groups.size > 0;
  }

  get isFillingUp(): boolean {
    for (const group of this.#groups.values()) if (group.isFillingUp) return true;
    return false;
  }

  get hasRoom(): boolean {
    return this.#host.outbound.admits(0) && !this.#isBusy();
  }

  #isBusy(): boolean {
    const host = this.#host;
    if (!host.mayTake()) return true;
    const { outbound } = host;
    return outbound.blocked && (!outbound.awaitsBinding || (!outbound.isLent && host.ownWaits()));
  }

  get inFlightCount(): number {
    return this.#host.outbound.inFlightCount;
  }

  deal(outgoing: Outgoing, filter: string): "taken" | "wait" | Unfit {
    if (filter === this.#kept?.filter) this.#stopKeeping();
    if (this.#kept !== undefined && outgoing.choice.qos > 0) return "wait";
    const outcome = this.#isBusy() ? "wait" : this.#offer(outgoing);
    if (outcome === "wait") {
      this.#hasRefusedQos0 ||= outgoing.choice.qos === 0;
      this.#fullSinceMs ??= this.#host.clock.elapsedMs();
    } else if (filter !== this.#lastFilter) this.#hadTurn(filter);
    return outcome;
  }

  /** As QoS 0 of its own: past the queue of a session in memory, behind what is sent again. */
  takeAlthoughBusy(outgoing: Outgoing): boolean {
    const isListening = !this.durable || this.#host.mayTake();
    return isListening && this.#isBusy() && this.#offer(outgoing) === "taken";
  }

  #hadTurn(filter: string): void {
    // Sending may have ended it.
    const group = this.#groups.get(filter);
    if (group !== undefined) this.#putLast(filter, group);
  }

  #putLast(filter: string, group: MemberGroup): void {
    this.#groups.delete(filter);
    this.#groups.set(filter, group);
    this.#lastFilter = filter;
  }

  #offer(outgoing: Outgoing): "taken" | "wait" | Unfit {
    const { link, outbound } = this.#host;
    const { message, choice } = outgoing;
    if (isStored(outgoing.source) && link.awaitsRules?.()) return "wait";
    const { qos, retain, identifiers } = choice;
    const delivery = { qos, dup: outgoing.dup, retain, packetId: 0, subscriptionIds: identifiers };
    const unfit = link.unfit(message, delivery);
    if (unfit !== undefined) return unfit;
    const outcome = outbound.dispatch(outgoing);
    this.#host.took();
    return outcome;
  }

  assigned(dealt: Dealt): void {
    this.#host.outbound.assigned(dealt);
    this.#host.pump();
  }

  /** A shared subscription is in effect, or its options have changed. */
  join(group: MemberGroup, subscription: Subscription): void {
    this.#putLast(subscription.filter, group);
    group.connect(this, subscription);
  }

  leave(filter: string): void {
    const group = this.#groups.get(filter);
    this.#groups.delete(filter);
    if (filter === this.#kept?.filter) this.#stopKeeping();
    group?.disconnect(this);
  }

  /**
   * Before the session takes slots for itself. Unless the groups are ahead they are lent to those
   * that wait, which come at the end of this turn of the loop; what they leave it has behind them.
   */
  beginTurn(): void {
    if (this.#isInTurn || this.#groups.size === 0) return;
    const host = this.#host;
    const { outbound, clock } = host;
    if (!outbound.admits(0) || (outbound.blocked && !outbound.awaitsBinding)) return;
    const areAhead = outbound.groupsAheadCount > 0;
    if (!areAhead || !host.ownWaits()) {
      // What it has not wanted is not made up for.
      if (areAhead) outbound.groupsAheadCount = 1;
      const sinceMs = this.#fullSinceMs;
      this.#fullSinceMs = undefined;
      const hasStalled = sinceMs !== undefined && clock.elapsedMs() - sinceMs >= stalledMsMax;
      if (hasStalled) this.#keepForFirst();
      else if (areAhead) return;
      outbound.isLent = this.#wake(wokenGroupsMin);
      this.#hasAskedAll = !outbound.isLent;
    }
    this.#isInTurn = true;
    if (this.#kept === undefined) this.#planEndOfTurn();
  }

  /** Else the slot would go to whoever is quickest, and that may be the same each time. */
  #keepForFirst(): void {
    for (const [filter, group] of this.#groups.entries()) {
      if (!group.freed(this)) continue;
      const cancel = this.#host.clock.schedule(keptMsMax, () => {
        this.#host.counters.groupTurnsMissed++;
        this.#hadTurn(filter);
        this.#stopKeeping();
      });
      this.#kept = { filter, cancel };
      return;
    }
  }

  #stopKeeping(): void {
    this.#kept?.cancel();
    this.#kept = undefined;
    this.#planEndOfTurn();
  }

  #planEndOfTurn(): void {
    const host = this.#host;
    host.clock.soon(() => {
      const wasLent = host.outbound.isLent;
      host.outbound.isLent = false;
      if (wasLent) host.pump();
      // A group that passes full members over, or has nothing at hand, is refused by none.
      if (wasLent && !this.hasRoom) this.#fullSinceMs ??= host.clock.elapsedMs();
      this.#isInTurn = false;
    });
  }

  /** There may be room. */
  freed(): void {
    const hasAskedAll = this.#hasAskedAll;
    this.#hasAskedAll = false;
    if (hasAskedAll || this.#groups.size === 0 || this.#isBusy()) return;
    this.#wake(this.#hasRefusedQos0 ? this.#groups.size : wokenGroupsMin);
    this.#hasRefusedQos0 = false;
  }

  /** So many of those that wait; more, once they have taken what they can. False: none waits. */
  #wake(count: number): boolean {
    let left = count;
    for (const group of this.#groups.values()) {
      if (left === 0) {
        this.#planWake(2 * count);
        break;
      }
      if (group.freed(this)) left--;
    }
    return left < count;
  }

  #planWake(count: number): void {
    if (this.#isWakePlanned) return;
    this.#isWakePlanned = true;
    this.#host.clock.soon(() => {
      this.#isWakePlanned = false;
      if (this.hasRoom) this.#wake(count);
    });
  }

  /** The connection has ended: nothing more is taken, and what was not finished goes back. */
  stop(): void {
    for (const filter of [...this.#groups.keys()]) this.leave(filter);
    this.#host.outbound.takeBack();
  }
}
