// Deals what the cursor of one shared group brings to the members at all nodes that are reached, under
// one claim of the group (decision 096). A write that fails is its end: the next begins from the rows.
//
// Keeps
// - A deal at QoS 2 leaves when its record, which names who is to hold it, is durable. It is dealt
//   again only when the desk says that it was not sent and will not be, or the rows of the member's
//   session say that it is not bound and cannot be any more.
// - Any other deal goes back when its line ends.
// - A member gets deals in the order of dealing; what came back is dealt before anything new.
// - A member that is back gets nothing until what was on its way to it at QoS 2 is decided.

import { assertPresent, SlimMap } from "../../base/index.ts";
import type { Ttv } from "../../store/index.ts";
import type { Qos } from "../api.ts";
import type { SessionContext } from "../context.ts";
import { isExpired } from "../core/choose.ts";
import type { Deal, Fate, Figures, Report, Round, SeatWord } from "../core/deal-words.ts";
import { keepMessage } from "../core/kept-message.ts";
import type { Holder, Owner } from "../core/records.ts";
import type { Assignment } from "../groups/assignments.ts";
import { type DealOutcome, type GroupHost, GroupStore } from "../groups/group-store.ts";
import { sharedTopicFilter } from "../groups/member.ts";
import { Returned } from "../groups/returned.ts";
import { boundName, type StoredGroup } from "../groups/stored-group.ts";
import { MemberChoice } from "../groups/strategy.ts";
import { type OnCorrupt, readBindings } from "./bindings.ts";
import { Line } from "./line.ts";

export type DealerParts = {
  readonly context: SessionContext;
  /** This node, and those that are reached. */
  readonly present: () => readonly Owner[];
  readonly ask: (node: number, round: Round) => Promise<Report | undefined>;
  readonly onCorrupt: OnCorrupt;
  /** Asks for a look. */
  readonly stir: () => void;
};

/** A node, for as long as one line lasts. */
type Place = Owner & {
  readonly line: Line;
  /** Deals that have not left, in order. */
  readonly queue: SlimMap<Open, Deal>;
  readonly forgotten: string[];
  /** As of the last round. */
  told?: Figures;
};

type Seat = Omit<SeatWord, "dealsMax"> & {
  readonly place: Place;
  dealsMax: number;
  inFlightCount: number;
  inFlightBytes: number;
  /** Deals at QoS 2 to former connections of its client: they may come back, and are older. */
  readonly former: Set<Open>;
};

/** A deal that is not decided, or whose record is on its way out. */
type Open = {
  readonly assignment: Assignment;
  readonly clientId: string;
  readonly holder: Holder;
  readonly qos: Qos;
  readonly sizeBytes: number;
  /** Undefined: it was dealt on a line that has ended. */
  seat: Seat | undefined;
  stage: "recording" | "ready" | "out" | "ending";
  /** When it is looked into without a word of its desk. */
  dueMs: number;
};

/** Open deals of a group; at the brim its cursor waits. */
const openMax = 65_536;
/** Of the messages of a round; one is taken whatever its size. */
const roundBytesMax = 1024 * 1024;
/** Between two looks at the session of a member whose desk does not say that it has bound. */
const bindMs = 1_000;
/** Of a record that a node wrote by itself: no node and no owner of a session is that one. */
const formerHolder = { node: 0, start: "", sessionEpoch: 1 };

export class Dealer implements GroupHost {
  isClosed = false;
  /** Commit time of its claim. */
  readonly epoch: number;
  readonly #parts: DealerParts;
  readonly #name: string;
  readonly #store: GroupStore;
  readonly #returned: Returned;
  readonly #choice: MemberChoice;
  readonly #places = new Map<number, Place>();
  /** By ticket. */
  readonly #open = new SlimMap<string, Open>();
  readonly #refusedBy = new WeakMap<Assignment, Map<Seat, Fate>>();
  /** They may have been sent at QoS 0, and pass such members. */
  readonly #inDoubt = new WeakSet<Assignment>();
  /** Clients whose sessions are being read. */
  readonly #reading = new Set<string>();
  /** Nodes whose members are not known: until when what nobody else can take waits for them. */
  readonly #awaitedUntilMs = new Map<number, number>();
  #seats: Seat[] = [];
  #dealCount = 0;
  #isPumpPlanned = false;

  constructor(parts: DealerParts, stored: StoredGroup) {
    const { context } = parts;
    const { name, epoch } = stored;
    this.#parts = parts;
    this.#name = name;
    this.epoch = epoch;
    this.#choice = new MemberChoice(context.settings.sharedStrategy);
    this.#returned = new Returned(context, name, {
      ready: () => this.ready(),
      lost: (count) => this.#store.lost(count),
    });
    const filter = sharedTopicFilter(name) ?? name;
    this.#store = new GroupStore({ context, name, filter, host: this }, stored);
    for (const { assignment, record } of this.#store.restored.splice(0)) {
      const { clientId, qos } = record;
      this.#inDoubt.add(assignment);
      if (qos === 1 || clientId === "") {
        this.#returned.add(assignment);
        continue;
      }
      const holder = record.holder ?? { ...formerHolder, ticket: this.#ticket() };
      const open = this.#hold({ assignment, clientId, holder, qos, sizeBytes: 0, seat: undefined });
      this.#orphan(open);
    }
    for (const { node } of parts.present()) this.#await(node);
    this.#store.begin();
    this.look();
  }

  /** Every node that is reached has said that it has no member, and no other is waited for. */
  get isDeserted(): boolean {
    const isHeard = ({ node }: Owner): boolean => this.#places.get(node)?.line.isOpen === true;
    if (this.isClosed || this.#awaitedUntilMs.size > 0) return false;
    return this.#seats.length === 0 && this.#parts.present().every(isHeard);
  }

  get figures(): Figures {
    const returned = this.#returned.size;
    const { hasWaiting, dropped } = this.#store;
    const counts = { connectedMembers: this.#seats.length, inFlight: this.#open.size };
    return { returned, dropped, backlog: returned > 0 || hasWaiting, ...counts };
  }

  /** A few times a second. True: it needs no further look until it stirs. */
  look(): boolean {
    if (this.isClosed) return true;
    const { figures } = this;
    let isAtRest = this.#awaitedUntilMs.size === 0 && this.#open.size === 0;
    for (const owner of this.#parts.present()) {
      const { line, told } = this.#places.get(owner.node) ?? this.#addPlace(owner);
      if (this.#open.size === 0 && told !== undefined && areSame(told, figures)) continue;
      line.look();
      isAtRest = false;
    }
    for (const [node, untilMs] of this.#awaitedUntilMs) {
      if (untilMs > this.#nowMs()) continue;
      this.#awaitedUntilMs.delete(node);
      this.ready();
    }
    if (this.#open.size > 0) this.#lookIntoDue();
    return isAtRest;
  }

  knocked(node: number): void {
    this.#places.get(node)?.line.want();
  }

  /** Deals and writes nothing more. */
  close(): void {
    this.isClosed = true;
    this.#parts.stir();
    this.#returned.close();
    this.#store.close();
    for (const { line } of this.#places.values()) line.close();
  }

  /**
   * Spares the next dealer its doubts, unless that one has claimed the group already.
   * REQUIRES: closed, and not for a fault or the end of its group.
   */
  handOver(): Promise<void> {
    return this.#store.writeExact();
  }

  writeFailed(): void {
    this.close();
  }

  // -------------------------------------------------------------- dealing

  get isBusy(): boolean {
    return this.#returned.size > 0 || this.#open.size >= openMax;
  }

  deal(message: Ttv, assignment: Assignment, inDoubt: boolean): DealOutcome {
    this.#parts.stir();
    const seats = this.#seats;
    if (seats.length === 0) return "wait";
    if (inDoubt) {
      assignment.sent = true;
      this.#inDoubt.add(assignment);
    }
    const { settings, counters } = this.#parts.context;
    const refusers = this.#refusedBy.get(assignment);
    const first = this.#choice.first(seats, message);
    let mayBeTaken = false;
    for (let step = 0; step < seats.length; step++) {
      const at = (first + step) % seats.length;
      const seat = seats[at] as Seat;
      const qos = Math.min(seat.qos, message.qos) as Qos;
      if (refusers?.has(seat) || (qos === 0 && this.#inDoubt.has(assignment))) continue;
      mayBeTaken = true;
      if (seat.inFlightCount >= seat.dealsMax || isInDoubt(seat)) continue;
      if (seat.inFlightBytes >= settings.inflightBytesMax) continue;
      this.#choice.took(seats, at);
      this.#give(seat, assignment, keepMessage(message), qos);
      return "taken";
    }
    if (mayBeTaken || [...this.#places.values()].some(({ line }) => !line.isOpen)) return "wait";
    if (message.qos > 0 && this.#awaitedUntilMs.size > 0) return "wait";
    // Twice is better than never, where the publisher has allowed it (3.8.4).
    if (message.qos === 1 && this.#inDoubt.delete(assignment)) {
      return this.deal(message, assignment, false);
    }
    if (refusers === undefined) this.#giveUp();
    else if ([...refusers.values()].includes("refused")) counters.tooLargeDropped++;
    else counters.deniedDropped++;
    assignment.done();
    return "refused";
  }

  /** One message that no member will get. Desks tell their members by the figure `dropped`. */
  #giveUp(): void {
    this.#parts.context.counters.groupMessagesDropped++;
    this.#store.lost(1);
  }

  #give(seat: Seat, assignment: Assignment, message: Ttv, qos: Qos): void {
    const { place, clientId, sessionEpoch } = seat;
    const ticket = this.#ticket();
    const holder = { node: place.node, start: place.start, sessionEpoch, ticket };
    const sizeBytes = message.frame.length;
    const open = this.#hold({ assignment, clientId, holder, qos, sizeBytes, seat });
    const { ref, sent: dup } = assignment;
    place.queue.set(open, { ticket, seat: seat.seat, qos, dup, ref, message });
    seat.inFlightCount++;
    seat.inFlightBytes += sizeBytes;
    this.#parts.context.counters.groupMessagesDealt++;
    assignment.taken();
    if (qos < 2) place.line.want();
  }

  #hold(deal: Omit<Open, "stage" | "dueMs">): Open {
    const { assignment, clientId, holder, qos } = deal;
    const stage = qos === 2 ? "recording" : "ready";
    const open: Open = { stage, dueMs: Number.POSITIVE_INFINITY, ...deal };
    this.#open.set(holder.ticket, open);
    const assigned = (): void => {
      if (open.stage !== "recording") return;
      open.stage = "ready";
      open.seat?.place.line.want();
    };
    // One in memory outlives this dealer too, so it has a record like a durable one.
    const taker = { clientId, durable: true, assigned };
    if (qos === 2) assignment.to({ holder, ...taker }, 2);
    else assignment.to(taker, 1);
    return open;
  }

  #ticket(): string {
    return `${this.epoch.toString(36)}.${(++this.#dealCount).toString(36)}`;
  }

  returned(assignment: Assignment): void {
    this.#parts.context.counters.groupMessagesReturned++;
    this.#returned.add(assignment);
    // Its record is to name nobody.
    if (assignment.qos === 2) this.#store.dealt(assignment);
  }

  finished(assignment: Assignment): void {
    this.#returned.remove(assignment);
  }

  unsure(): void {
    // No member has an assignment itself: desks tell their doubts.
  }

  /** At once: a member that leaves is told nothing more. */
  missed(): void {
    for (const { line } of this.#places.values()) line.want();
    this.#parts.stir();
  }

  ready(): void {
    this.#parts.stir();
    if (this.#isPumpPlanned) return;
    this.#isPumpPlanned = true;
    this.#parts.context.clock.soon(() => {
      this.#isPumpPlanned = false;
      if (!this.isClosed && this.#seats.length > 0) this.#pump();
    });
  }

  #pump(): void {
    const { clock, counters } = this.#parts.context;
    for (let next = this.#returned.take(); next !== undefined; next = this.#returned.take()) {
      const assignment = assertPresent(next.assignment, "all of them are stored");
      if (isExpired(next.message, clock.wallUs())) {
        counters.expiredDropped++;
        assignment.done();
      } else if (this.deal(next.message, assignment, false) === "wait") {
        this.#returned.putBack(next);
        return;
      }
    }
    this.#store.wake();
  }

  // -------------------------------------------------------------- nodes

  #addPlace({ node, start }: Owner): Place {
    const { context, ask } = this.#parts;
    const line = new Line({
      clock: context.clock,
      ask: (round) => ask(node, round),
      next: (isFirst) => this.#nextRound(place, isFirst),
      heard: (report, isFirst) => this.#heard(place, report, isFirst),
      refused: () => this.close(),
      failed: (error) => {
        context.logger.warn("session.group_round_failed", { group: this.#name, node, error });
        this.lost(node);
      },
    });
    const place: Place = { node, start, line, queue: new SlimMap(), forgotten: [] };
    this.#places.set(node, place);
    return place;
  }

  /** What was said to a node may not have come. */
  lost(node: number): void {
    this.#parts.stir();
    const place = this.#places.get(node);
    if (place === undefined || this.isClosed) return;
    this.#places.delete(node);
    place.line.close();
    if (this.#seats.some((seat) => seat.place === place)) this.#await(node);
    this.#setSeats(place, []);
    for (const open of this.#open.values()) {
      if (open.holder.node !== node || open.stage !== "out") continue;
      if (open.qos === 0) this.#inDoubt.add(open.assignment);
      if (open.qos === 2) this.#orphan(open);
      else this.#decide(open, "sent");
    }
  }

  #await(node: number): void {
    this.#awaitedUntilMs.set(node, this.#nowMs() + this.#parts.context.settings.restartGraceMs);
  }

  #nextRound(place: Place, isFirst: boolean): Round {
    const { queue, line, forgotten } = place;
    const deals: Deal[] = [];
    let bytes = 0;
    for (const [open, deal] of queue.entries()) {
      if (open.stage === "recording") break;
      bytes += open.sizeBytes + deal.message.topic.length + deal.message.publisher.length;
      if (deals.length > 0 && bytes > roundBytesMax) {
        line.want();
        break;
      }
      queue.delete(open);
      deals.push(deal);
      open.stage = "out";
      if (open.qos === 2 && binds(open)) open.dueMs = this.#nowMs() + bindMs;
    }
    place.told = this.figures;
    const head = { group: this.#name, epoch: this.epoch, isFirst, figures: place.told };
    return { forgotten: forgotten.splice(0), deals, ...head };
  }

  #heard(place: Place, { seats, fates }: Report, isFirst: boolean): void {
    this.#parts.stir();
    this.#awaitedUntilMs.delete(place.node);
    for (const [ticket, fate] of fates) {
      const open = this.#open.get(ticket);
      if (open === undefined) this.#forget(place.node, ticket);
      else this.#decide(open, fate);
    }
    for (const open of isFirst ? this.#open.values() : []) {
      const { node, start, ticket } = open.holder;
      if (node !== place.node || fates.has(ticket)) continue;
      if (start === place.start) this.#decide(open, "unsent");
      else open.dueMs = 0;
    }
    if (seats === undefined) return;
    this.#setSeats(place, seats);
    // The next round tells the desk that its members are known here.
    if (seats.length > 0) place.line.want();
  }

  #setSeats(place: Place, words: readonly SeatWord[]): void {
    const fresh = new Map(words.map((word) => [word.seat, word]));
    this.#seats = this.#seats.filter((seat) => {
      if (seat.place !== place) return true;
      seat.dealsMax = fresh.get(seat.seat)?.dealsMax ?? 0;
      return fresh.delete(seat.seat);
    });
    if (fresh.size > 0) this.#addSeats(place, fresh.values());
    for (const open of place.queue.keys()) {
      if (open.seat?.dealsMax !== 0) continue;
      place.queue.delete(open);
      this.#decide(open, "unsent");
    }
    this.ready();
  }

  #addSeats(place: Place, words: Iterable<SeatWord>): void {
    const byClient = new Map<string, Seat>();
    for (const word of words) {
      const seat: Seat = { place, inFlightCount: 0, inFlightBytes: 0, former: new Set(), ...word };
      this.#seats.push(seat);
      byClient.set(seat.clientId, seat);
    }
    for (const open of this.#open.values()) {
      const seat = open.qos === 2 && binds(open) ? byClient.get(open.clientId) : undefined;
      if (seat === undefined || open.holder.sessionEpoch >= seat.sessionEpoch) continue;
      seat.former.add(open);
      open.dueMs = 0;
    }
  }

  #forget(node: number, ticket: string): void {
    // Without a line it is named in the first report of the next.
    const place = this.#places.get(node);
    place?.forgotten.push(ticket);
    place?.line.want();
  }

  // -------------------------------------------------------------- what becomes of deals

  #decide(open: Open, fate: Fate): void {
    if (open.stage === "ending" || this.isClosed) return;
    if (fate === "held" || fate === "unsure") {
      open.dueMs = binds(open) ? 0 : Number.POSITIVE_INFINITY;
      return;
    }
    const { assignment, seat, holder, qos } = open;
    open.stage = "ending";
    if (seat !== undefined) {
      seat.inFlightCount--;
      seat.inFlightBytes -= open.sizeBytes;
      if (fate === "refused" || fate === "denied") {
        this.#refusedBy.set(assignment, new Map(this.#refusedBy.get(assignment)).set(seat, fate));
      }
    }
    const forget = (): void => {
      this.#open.delete(holder.ticket);
      if (qos === 2) this.#forget(holder.node, holder.ticket);
    };
    this.ready();
    if (fate === "done" && qos === 2) return assignment.bound(forget);
    forget();
    if (fate === "done") assignment.done();
    else assignment.back(fate === "sent");
  }

  #nowMs(): number {
    return this.#parts.context.clock.elapsedMs();
  }

  /** Its desk cannot be asked now. Of a member in memory nobody else knows anything. */
  #orphan(open: Open): void {
    open.seat = undefined;
    open.stage = "out";
    const graceMs = binds(open) ? 0 : this.#parts.context.settings.restartGraceMs;
    open.dueMs = Math.min(open.dueMs, this.#nowMs() + graceMs);
  }

  #lookIntoDue(): void {
    const { logger } = this.#parts.context;
    const nowMs = this.#nowMs();
    const byClient = new Map<string, Open[]>();
    for (const open of this.#open.values()) {
      if (open.stage !== "out" || open.dueMs > nowMs) continue;
      if (!binds(open)) {
        // It may have been half delivered, and must reach nobody else (4.8.2).
        this.#giveUp();
        this.#decide(open, "done");
      } else if (!this.#reading.has(open.clientId)) {
        open.dueMs = nowMs + bindMs;
        if (!byClient.has(open.clientId)) byClient.set(open.clientId, []);
        byClient.get(open.clientId)?.push(open);
      }
    }
    for (const [clientId, due] of byClient) {
      this.#reading.add(clientId);
      this.#askSession(clientId, due)
        .finally(() => this.#reading.delete(clientId))
        .catch((error: unknown) => {
          logger.warn("session.group_read_failed", { group: this.#name, clientId, error });
        });
    }
  }

  async #askSession(clientId: string, due: readonly Open[]): Promise<void> {
    const { context, onCorrupt } = this.#parts;
    const { bound, openEpoch } = await readBindings(context.store, clientId, onCorrupt);
    for (const open of due) {
      const name = boundName({ kind: "log", ref: open.assignment.ref, group: this.#name });
      if (bound.has(name)) this.#decide(open, "done");
      else if (open.holder.sessionEpoch !== openEpoch) this.#decide(open, "unsent");
    }
  }
}

function areSame(one: Figures, other: Figures): boolean {
  return (
    one.backlog === other.backlog &&
    one.connectedMembers === other.connectedMembers &&
    one.dropped === other.dropped &&
    one.inFlight === other.inFlight &&
    one.returned === other.returned
  );
}

function isInDoubt({ former }: Seat): boolean {
  for (const open of former) {
    if (open.stage !== "ending") return true;
    former.delete(open);
  }
  return false;
}

/** Its member has a stored session. */
function binds({ holder }: Open): boolean {
  return holder.sessionEpoch !== 0;
}
