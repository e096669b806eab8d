// A shared group at one node of a cluster: the members that are connected here, and what the dealer
// has dealt to them. The desk of the dealer's own node is like any other.
//
// Keeps
// - Rounds of a dealer are refused once one with a later claim has been here.
// - A deal at QoS 2 that a member has taken is remembered until it goes back unsent, or a dealer has
//   forgotten it. A first round drops what no member has taken: so what its report does not name has
//   not been sent from here, and never will be.
// - What waits for a member is bounded by its seat, and goes back when the member takes nothing.
// - A slot that an ack frees is not for the desk of that message: the member says whose turn it is.

import { SlimMap, SlimSet } from "../../base/index.ts";
import type { Subscription } from "../api.ts";
import type { SessionContext } from "../context.ts";
import { type Choice, chooseDelivery, isExpired } from "../core/choose.ts";
import type { Deal, Fate, Figures, Report, Round, SeatWord } from "../core/deal-words.ts";
import type { Dealt } from "../core/dealt.ts";
import { type Member, type MemberGroup, stalledMsMax } from "../groups/member.ts";
import type { GroupRows } from "./group-rows.ts";
import { LiveShare } from "./live-share.ts";

export type DeskParts = {
  readonly context: SessionContext;
  readonly rows: GroupRows;
  readonly name: string;
  /** Asks the dealer at this node for a round. It may not hear it. */
  readonly knock: (node: number) => void;
  /** Asks for a look. */
  readonly stir: () => void;
};

type Seat = {
  readonly number: number;
  readonly member: Member;
  subscription: Subscription;
  readonly waiting: Deal[];
  /** Since when the first that waits has been the first. */
  sinceMs: number;
  /** It has given back what waited, and takes nothing until the dealer knows and there is room. */
  isFull: boolean;
};

/** A deal that a member has taken. */
type Hand = { readonly isRemembered: boolean; fate: Fate; onForgotten?: () => void };

/** Enough for a member to be busy between two rounds; little to go back, or to end with a node. */
const seatDealsMax = 256;

export class Desk implements MemberGroup {
  readonly live: LiveShare;
  /** As the dealer told them last. */
  figures: Figures | undefined;
  readonly #parts: DeskParts;
  readonly #seats = new Map<number, Seat>();
  readonly #seatsByMember = new SlimMap<Member, Seat>();
  /** All that are full or have deals waiting: a message costs nothing for the others. */
  readonly #unsettled = new SlimSet<Seat>();
  readonly #hands = new SlimMap<string, Hand>();
  #dealer: { readonly node: number; readonly epoch: number } | undefined;
  #fates = new Map<string, Fate>();
  #seatsChanged = false;
  #lastSeat = 0;
  /** The last seat when the last report was made, and when one was that a dealer has heard. */
  #toldSeat = 0;
  #heardSeat = 0;
  #isPlanned = false;
  #isKnockPlanned = false;
  #hasKnocked = false;

  constructor(parts: DeskParts) {
    this.#parts = parts;
    this.live = new LiveShare(parts.context, parts.rows, parts.name);
  }

  /** Of the last dealer that was here. */
  get epoch(): number | undefined {
    return this.#dealer?.epoch;
  }

  get isFillingUp(): boolean {
    return this.live.isFillingUp;
  }

  get isUnused(): boolean {
    return this.#seats.size === 0 && this.#dealer === undefined;
  }

  /** Makes the test of whether a dealer has heard of all who are members now. */
  seating(): () => boolean {
    const last = this.#lastSeat;
    return () => this.#heardSeat >= last || this.#seats.size === 0;
  }

  get hasNews(): boolean {
    return this.#dealer !== undefined && (this.#seatsChanged || this.#fates.size > 0);
  }

  // -------------------------------------------------------------- members

  connect(member: Member, subscription: Subscription): void {
    const known = this.#seatsByMember.get(member);
    if (known?.subscription.qos === subscription.qos) known.subscription = subscription;
    else {
      // What was dealt at another QoS is not for it any more.
      if (known !== undefined) this.#unseat(known);
      const number = ++this.#lastSeat;
      const seat = { number, member, subscription, waiting: [], sinceMs: 0, isFull: false };
      this.#seats.set(number, seat);
      this.#seatsByMember.set(member, seat);
      this.#changeSeats();
    }
    // Also for a durable member: the turns that it takes may be owed to members in memory.
    this.live.doubt(this.seating());
    // One that makes the group durable takes no turns until it is: its first round will say so.
    const isEarly = keepsGroup({ member, subscription });
    if (!isEarly || this.#parts.rows.isClaimed(this.#parts.name)) {
      this.live.connect(member, subscription);
    }
  }

  disconnect(member: Member): void {
    this.live.disconnect(member);
    const seat = this.#seatsByMember.get(member);
    if (seat !== undefined) this.#unseat(seat);
  }

  lost(node: number): void {
    if (node === this.#dealer?.node) this.live.dealerLost();
  }

  /** A node is reached anew: its dealer may have given up the members here. */
  rejoined(node: number): void {
    if (node === this.#dealer?.node) this.live.dealerSettled();
    if (this.#seats.values().every(keepsGroup)) return;
    this.#toldSeat = 0;
    this.#heardSeat = 0;
    this.#changeSeats();
    this.live.doubt(this.seating());
  }

  freed(member: Member): boolean {
    const seat = this.#seatsByMember.get(member);
    const waits = seat !== undefined && (seat.isFull || seat.waiting.length > 0);
    if (waits) this.#plan();
    return this.live.freed() || waits;
  }

  #unseat(seat: Seat): void {
    this.#seats.delete(seat.number);
    this.#seatsByMember.delete(seat.member);
    this.#unsettled.delete(seat);
    this.#giveBack(seat);
  }

  #giveBack(seat: Seat): void {
    for (const { ticket } of seat.waiting.splice(0)) this.#fates.set(ticket, "unsent");
    this.#changeSeats();
  }

  #changeSeats(): void {
    this.#seatsChanged = true;
    this.#parts.stir();
    this.#plan();
  }

  // -------------------------------------------------------------- the dealer

  /** Undefined: refused. */
  round(node: number, { epoch, isFirst, figures, forgotten, deals }: Round): Report | undefined {
    if (isFirst ? epoch < (this.epoch ?? 0) : epoch !== this.epoch) return undefined;
    this.#dealer = { node, epoch };
    this.live.dealerSettled();
    this.#parts.stir();
    // What the group had lost before this node first heard of it may have been told elsewhere.
    const missedCount = figures.dropped - (this.figures ?? figures).dropped;
    if (missedCount > 0) this.live.missed(missedCount);
    this.figures = figures;
    if (isFirst) this.#beginAnew();
    else this.#heardSeat = this.#toldSeat;
    this.#toldSeat = this.#lastSeat;
    for (const ticket of forgotten) this.#forget(ticket);
    for (const deal of deals) {
      const seat = this.#seats.get(deal.seat);
      if (seat === undefined || seat.isFull) this.#fates.set(deal.ticket, "unsent");
      else if (seat.waiting.push(deal) === 1) {
        seat.sinceMs = this.#nowMs();
        this.#unsettled.add(seat);
      }
    }
    for (const seat of this.#unsettled.values()) this.#serve(seat);
    const seats = this.#seatsChanged ? [...this.#seats.values()].map(wordOf) : undefined;
    const fates = this.#fates;
    this.#fates = new Map();
    this.#seatsChanged = false;
    this.#hasKnocked = false;
    if (seats !== undefined) this.admitAll();
    return { seats, fates };
  }

  /** The group is durable: all members take turns at what is not stored. */
  admitAll(): void {
    if (this.live.summary.connectedMembers === this.#seats.size) return;
    for (const { member, subscription } of this.#seats.values()) {
      this.live.connect(member, subscription);
    }
  }

  /** The group is not stored any more: nobody will ask. */
  ended(): void {
    this.#dealer = undefined;
    this.live.dealerSettled();
    this.#parts.stir();
    this.figures = undefined;
    for (const ticket of this.#hands.keys()) this.#forget(ticket);
    this.#beginAnew();
  }

  /** A few times a second. True: it needs no further look until it stirs. */
  look(): boolean {
    let isAtRest = !this.hasNews;
    for (const seat of this.#unsettled.values()) {
      if (seat.isFull || seat.waiting.length > 0) isAtRest = false;
      if (seat.waiting.length === 0 || this.#nowMs() - seat.sinceMs < stalledMsMax) continue;
      seat.isFull = true;
      this.#giveBack(seat);
    }
    this.#hasKnocked = false;
    if (!isAtRest) this.#plan();
    return isAtRest;
  }

  #beginAnew(): void {
    for (const seat of this.#seats.values()) seat.waiting.length = 0;
    this.#seatsChanged = true;
    this.#fates.clear();
    for (const [ticket, hand] of this.#hands.entries()) {
      if (hand.isRemembered) this.#fates.set(ticket, hand.fate);
      else this.#hands.delete(ticket);
    }
  }

  #forget(ticket: string): void {
    this.#hands.get(ticket)?.onForgotten?.();
    this.#hands.delete(ticket);
    this.#fates.delete(ticket);
  }

  // -------------------------------------------------------------- handing out

  #nowMs(): number {
    return this.#parts.context.clock.elapsedMs();
  }

  /** Once per turn, however much has happened. */
  #plan(): void {
    if (this.#isPlanned || this.#dealer === undefined) return;
    this.#isPlanned = true;
    this.#parts.context.clock.soon(() => {
      const isTold = !this.#seatsChanged;
      for (const seat of this.#unsettled.values()) {
        this.#serve(seat);
        if (!seat.isFull || !isTold || !seat.member.hasRoom) continue;
        seat.isFull = false;
        this.#seatsChanged = true;
      }
      this.#isPlanned = false;
      this.#knock();
    });
  }

  /** As `#plan`, and hands nothing out. */
  #planKnock(): void {
    if (this.#isKnockPlanned) return;
    this.#isKnockPlanned = true;
    this.#parts.context.clock.soon(() => {
      this.#isKnockPlanned = false;
      this.#knock();
    });
  }

  #knock(): void {
    if (this.#dealer === undefined || this.#hasKnocked || !this.hasNews) return;
    this.#hasKnocked = true;
    this.#parts.knock(this.#dealer.node);
  }

  #serve(seat: Seat): void {
    // Taken out first: the member may leave while it is being sent to.
    for (let deal = seat.waiting.shift(); deal !== undefined; deal = seat.waiting.shift()) {
      if (this.#handOut(seat, deal)) {
        seat.sinceMs = this.#nowMs();
        continue;
      }
      seat.waiting.unshift(deal);
      if (!this.#seats.has(seat.number)) this.#giveBack(seat);
      return;
    }
    if (!seat.isFull) this.#unsettled.delete(seat);
  }

  /** False: the member has no room now. */
  #handOut({ member, subscription }: Seat, { ticket, qos, dup, ref, message }: Deal): boolean {
    const { context, name } = this.#parts;
    const hand: Hand = { isRemembered: qos === 2, fate: "held" };
    this.#hands.set(ticket, hand);
    if (isExpired(message, context.clock.wallUs())) {
      context.counters.expiredDropped++;
      this.#tell(ticket, "done");
      return true;
    }
    const choice = { ...(chooseDelivery(message, [subscription], "") as Choice), qos };
    const dealt = this.#dealt(ticket, hand);
    const source = { kind: "log", ref, group: name } as const;
    const outcome = member.deal({ message, choice, source, dup, dealt }, subscription.filter);
    if (outcome === "wait") this.#hands.delete(ticket);
    else if (outcome === "too_large") this.#tell(ticket, "refused");
    else if (outcome === "denied") this.#tell(ticket, "denied");
    else if (qos === 0) this.#tell(ticket, "done");
    // Its record was durable before it left the dealer.
    else if (qos === 2) member.assigned(dealt);
    return outcome !== "wait";
  }

  #dealt(ticket: string, hand: Hand): Dealt {
    return {
      waitsForGroup: true,
      done: () => this.#tell(ticket, "done"),
      back: (sent) => this.#tell(ticket, sent ? "sent" : "unsent"),
      unsure: () => this.#tell(ticket, "unsure"),
      bound: (then) => {
        if (!this.#hands.has(ticket)) return then();
        hand.onForgotten = then;
        this.#tell(ticket, "done");
      },
    };
  }

  #tell(ticket: string, fate: Fate): void {
    const hand = this.#hands.get(ticket);
    if (hand === undefined) return;
    hand.fate = fate;
    const stays = hand.isRemembered && (fate === "done" || fate === "unsure");
    if (!stays) this.#hands.delete(ticket);
    this.#fates.set(ticket, fate);
    this.#parts.stir();
    this.#planKnock();
  }
}

/** By its row: no group ends under it. */
function keepsGroup({ member, subscription }: Pick<Seat, "member" | "subscription">): boolean {
  return member.durable && subscription.qos > 0;
}

function wordOf({ number, member, subscription, isFull }: Seat): SeatWord {
  const { clientId, sessionEpoch, windowMax } = member;
  const dealsMax = isFull ? 0 : Math.min(windowMax, seatDealsMax);
  return { seat: number, clientId, sessionEpoch, qos: subscription.qos, dealsMax };
}
