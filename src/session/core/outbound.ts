// Sending to one client: window, packet ids, QoS 1 and 2 exchanges, resends in order. Sans-IO: time
// comes in with the calls, what is to be sent goes out through `Outlet` at once, because whether a
// connection took a message decides what happens next.
//
// Invariants
// - Messages leave in the order they were taken; nothing new before the last resend.
// - A QoS 2 message is sent only once its record is durable (`bound`), and PUBREL only once the
//   release is (`releaseBound`); in memory-only use both hold at once.
// - A message is sent again only by a new `Outbound`, that is on a new connection (4.4.0-1).
// What must be durable, and when the cursor moves, is the owner's business.

import { assert, SlimMap } from "../../base/index.ts";
import type { Ttv, TtvRun } from "../../store/index.ts";
import type { Delivery, MessageRun, SendResult } from "../api.ts";
import { type Choice, isExpired } from "./choose.ts";
import type { Dealt } from "./dealt.ts";
import { type CollectedChanges, type InFlight, InFlightTable } from "./in-flight.ts";
import { type InFlightTotal, ownCountMax, type Share } from "./in-flight-total.ts";
import {
  keepMessage,
  keptBytes,
  leavePool,
  ownBodyBytesMax,
  type RecentBodies,
} from "./kept-message.ts";
import type { Outgoing, Outlet } from "./outlet.ts";
import type { IdSource } from "./packet-ids.ts";
import { eventOfResult, PlainSender, runIdentifiersMax } from "./plain-sender.ts";
import { isStored } from "./records.ts";
import { Window } from "./window.ts";

export type OutboundOptions = {
  readonly outlet: Outlet;
  readonly ids: IdSource;
  readonly countMax: number;
  readonly bytesMax: number;
  readonly total: InFlightTotal;
  readonly bodies: RecentBodies;
  /** False: nothing is kept, so nothing has to be durable before it is sent. */
  readonly durable: boolean;
  /** Records that may share a row. */
  readonly rowRecordsMax: number;
};

type QueuedQos0 = { readonly kind: "qos0"; readonly message: Ttv; readonly delivery: Delivery };
type Queued = QueuedQos0 | InFlight;

/** Result codes of the ack calls: a protocol error of the client, or nothing to complain of. */
const protocolError = 0x82;
const idNotFound = 0x92;
const refusedFrom = 0x80;
/** Of a window of messages that have many: each keeps its own, and may have a thousand. */
const windowIdentifiersMax = 16_000;

export class Outbound {
  readonly table: InFlightTable;
  /** Sent at QoS 1 and without an entry: of a session that keeps nothing, or not recorded yet. */
  readonly plain: PlainSender;
  /** It is the turn of shared groups: a new message of the session's own gets no slot. */
  isLent = false;
  /** Slots that shared groups have had more than the session itself; a window at most. */
  groupsAheadCount = 0;
  readonly #outlet: Outlet;
  readonly #ids: IdSource;
  readonly #durable: boolean;
  readonly #window: Window;
  readonly #bytesMax: number;
  readonly #bodies: RecentBodies;
  /** Until `stop`. None where nothing is kept: what it held back would wait in memory too. */
  #total: InFlightTotal | undefined;
  /** From when it first wants more than its own. */
  #share: Share | undefined;
  #queue: Queued[] = [];
  #queuedQos0Bytes = 0;
  #hasQueuedRetained = false;
  #resendsLeft = 0;
  #isStopped = false;
  /** Of the messages in the window that have many. These all have entries. */
  #identifierCount = 0;
  /** Messages whose groups have not said yet that they may be bound. */
  #unassigned: SlimMap<Dealt, InFlight> | undefined;
  /** PUBRELs that wait for their record, in the order of the PUBRECs (4.6.0-4). */
  #releases: InFlight[] = [];

  constructor(options: OutboundOptions) {
    this.table = new InFlightTable(options.rowRecordsMax);
    this.#outlet = options.outlet;
    this.#ids = options.ids;
    this.#durable = options.durable;
    this.#bytesMax = options.bytesMax;
    this.#bodies = options.bodies;
    this.#total = options.durable ? options.total : undefined;
    this.#window = new Window(options.countMax, options.bytesMax);
    const { outlet, ids, durable } = options;
    this.plain = new PlainSender({ outlet, ids, durable, window: this.#window, table: this.table });
  }

  /** Messages wait to be sent: nothing new may overtake them. */
  get blocked(): boolean {
    return this.#queue.length > 0;
  }

  /** From when a retained message waits until nothing does. */
  get hasQueuedRetained(): boolean {
    return this.#hasQueuedRetained;
  }

  /** What holds the others up is a flush, not the client. */
  get awaitsBinding(): boolean {
    const first = this.#queue[0];
    if (first === undefined || isQos0(first) || this.#mayLeave(first)) return false;
    return first.stage === "waiting" && first.isCurrent;
  }

  /** Messages at QoS 0 that wait behind others. */
  get queuedQos0Count(): number {
    return this.#queuedQos0Bytes === 0 ? 0 : this.#queue.filter(isQos0).length;
  }

  /** Messages of an earlier connection are still to be sent. */
  get resuming(): boolean {
    return this.#resendsLeft > 0;
  }

  /** A slot is free for a message of this size. */
  admits(sizeBytes: number): boolean {
    return this.#window.admits(sizeBytes) && this.#roomInTotal(1) > 0;
  }

  /** Takes over what an earlier connection left, in send order. Call before `open`. */
  restore(entry: InFlight): void {
    this.table.restore(entry);
  }

  /** Owed PUBRELs leave at once; owed messages wait for their bodies and for slots. */
  open(): void {
    for (const entry of this.table.values()) {
      if (entry.stage === "released") {
        this.#enterWindow(entry);
        // A PUBREC that came with CONNECT is not durable yet: `committed` sends its PUBREL.
        if (entry.releaseBound) this.#outlet.pubrel(entry.packetId, 0);
      } else {
        this.#enqueue(entry);
        this.#resendsLeft++;
      }
    }
    const { size } = this.table;
    if (size > ownCountMax) this.#share ??= this.#total?.join(this.#outlet, size);
  }

  /** The connection has ended: its room is for others. */
  stop(): void {
    if (this.#share !== undefined) this.#total?.leave(this.#share);
    this.#total = undefined;
    this.#isStopped = true;
    for (const item of this.#queue) if (!isQos0(item)) item.message = undefined;
  }

  /** The first that waits has to be read before it can leave. */
  get lacksBody(): boolean {
    return this.blocked && this.#queue[0]?.message === undefined && !this.awaitsBinding;
  }

  /** Entries with slots whose bodies are needed next. A large one asks for room, and goes alone. */
  askForBodies(countMax: number): InFlight[] {
    const wanted: InFlight[] = [];
    let bytes = 0;
    for (const item of this.#queue) {
      if (wanted.length >= countMax || bytes > this.#bytesMax) break;
      if (isQos0(item) || !item.isCurrent || item.stage !== "waiting") continue;
      if (!item.inWindow && wanted.length >= this.#window.free) break;
      if (item.message === undefined && item.sizeBytes > ownBodyBytesMax) {
        return item === this.#queue[0] && this.#outlet.askRoom(item.sizeBytes) ? [item] : wanted;
      }
      bytes += item.sizeBytes;
      if (item.message === undefined) wanted.push(item);
    }
    return wanted;
  }

  /** The body of an entry, or word that it is gone. True: the entry is given up for that. */
  provide(entry: InFlight, message: Ttv | undefined): boolean {
    if (this.#isStopped || !entry.isCurrent || entry.stage !== "waiting") return false;
    if (message !== undefined) {
      this.#keepBody(entry, message);
      return false;
    }
    this.#outlet.count("bodyGone");
    this.#giveUp(entry);
    return true;
  }

  /** Sends or queues a new message. "wait": no room now; nothing was changed. */
  dispatch(outgoing: Outgoing): "taken" | "wait" {
    const { qos } = outgoing.choice;
    if (qos === 0) return this.#dispatchQos0(outgoing);
    const isDealt = outgoing.dealt !== undefined;
    if (this.isLent && !isDealt) return "wait";
    const outcome = this.#dispatchAcked(outgoing, qos);
    if (outcome === "taken") this.#countAhead(isDealt ? 1 : -1);
    this.#recount();
    return outcome;
  }

  /**
   * Sends what it can of a run, from the first message on, and returns how many are dealt with.
   * The others are to be dispatched one by one. REQUIRES: the session keeps nothing.
   */
  dispatchRun(run: MessageRun, choice: Choice): number {
    assert(!this.#durable, "what is owed stands somewhere");
    if (this.blocked || (this.isLent && choice.qos > 0)) return 0;
    const count = this.plain.sendLive(run, choice);
    if (choice.qos > 0) this.#countAhead(-count);
    return count;
  }

  /** The same for what is stored, below QoS 2. REQUIRES: the session keeps what it owes. */
  dispatchStored(run: TtvRun, { choice, dup }: Pick<Outgoing, "choice" | "dup">): number {
    assert(this.#durable, "nothing is owed");
    if (this.blocked) return 0;
    if (choice.qos === 0) return this.plain.sendLive(run, choice);
    if (this.isLent) return 0;
    const manner = { dup, subscriptionIds: choice.identifiers };
    const count = this.plain.sendOwed(run, manner, this.#roomInTotal(run.count));
    this.#countAhead(-count);
    this.#recount();
    return count;
  }

  /** Sends what can be sent of what waits. */
  pump(nowUs: number): void {
    let done = 0;
    while (done < this.#queue.length && this.#sendQueued(this.#queue[done] as Queued, nowUs)) {
      done++;
    }
    if (done === 0) return;
    this.#queue.splice(0, done);
    this.#hasQueuedRetained &&= this.blocked;
    this.#resendsLeft = Math.max(0, this.#resendsLeft - done);
  }

  puback(packetId: number): number | undefined {
    if (this.plain.acked(packetId)) {
      this.#recount();
      return undefined;
    }
    const entry = this.table.get(packetId);
    // An id of before a crash is not known any more; its message is sent again under another.
    if (entry === undefined) return undefined;
    if (entry.qos !== 1) return protocolError;
    this.#finish(entry);
    return undefined;
  }

  /** The id at which it stopped for a protocol error. */
  pubacks(packetIds: Uint16Array, count: number): number | undefined {
    for (let index = 0; index < count; index++) {
      index = this.plain.ackedEach(packetIds, index, count);
      const packetId = packetIds[index] as number;
      if (index < count && this.puback(packetId) !== undefined) return packetId;
    }
    this.#recount();
    return undefined;
  }

  pubrec(packetId: number, reasonCode: number): number | undefined {
    if (this.plain.has(packetId)) return protocolError;
    const entry = this.table.get(packetId);
    if (entry === undefined) {
      if (reasonCode < refusedFrom) this.#outlet.pubrel(packetId, idNotFound);
      return undefined;
    }
    if (entry.qos !== 2) return protocolError;
    if (entry.stage === "released") {
      if (entry.releaseBound) this.#outlet.pubrel(packetId, 0);
      return undefined;
    }
    if (reasonCode >= refusedFrom) {
      this.#finish(entry);
      return undefined;
    }
    entry.stage = "released";
    entry.message = undefined;
    this.#enterWindow(entry);
    if (!this.#durable) {
      entry.releaseBound = true;
      this.#outlet.pubrel(packetId, 0);
      return undefined;
    }
    if (this.#share !== undefined) this.#total?.heard(this.#share);
    this.#releases.push(entry);
    this.table.changed(entry);
    this.#outlet.changed(true);
    return undefined;
  }

  pubcomp(packetId: number): number | undefined {
    if (this.plain.has(packetId)) return protocolError;
    const entry = this.table.get(packetId);
    if (entry === undefined) return undefined;
    if (entry.qos !== 2 || !entry.releaseBound) return protocolError;
    this.#finish(entry);
    return undefined;
  }

  /** Messages at QoS 1 and 2 that are not finished. */
  get inFlightCount(): number {
    return this.table.size + this.plain.size;
  }

  get hasChanges(): boolean {
    return this.table.hasChanges || (this.#durable && this.plain.size > 0);
  }

  /** What has to be written, for one write. REQUIRES: the session keeps what it owes. */
  collect(): CollectedChanges {
    this.plain.record();
    return this.table.collect();
  }

  /** As `collect`, with every record exact about what was sent. */
  collectExact(): CollectedChanges {
    this.plain.record();
    return this.table.collectExact();
  }

  /** The changes are durable: bindings and releases among them take effect. */
  committed(changes: CollectedChanges): void {
    for (const { puts } of changes.rows) {
      for (const { entry, record } of puts) {
        entry.bound = true;
        if (record.released) entry.releaseBound = true;
      }
    }
    this.tellGroups(changes);
    let sent = 0;
    for (const entry of this.#releases) {
      if (entry.isCurrent) {
        if (!entry.releaseBound) break;
        this.#outlet.pubrel(entry.packetId, 0);
      }
      sent++;
    }
    this.#releases.splice(0, sent);
  }

  /** The records are durable: what was dealt at QoS 2 is this client's from now on. */
  tellGroups(changes: CollectedChanges): void {
    for (const { puts } of changes.rows) {
      // It has a row to itself.
      const entry = puts[0]?.entry;
      if (entry?.dealt === undefined) continue;
      const { dealt } = entry;
      entry.dealt = undefined;
      entry.isHeld = true;
      dealt.bound(() => {
        if (this.table.forgotten(entry)) this.#outlet.changed(false);
      });
    }
  }

  /** Its group has it durably that this client holds it: it may be bound, or sent. */
  assigned(dealt: Dealt): void {
    const entry = this.#unassigned?.get(dealt);
    this.#unassigned?.delete(dealt);
    if (entry === undefined || !entry.isCurrent) return;
    if (!this.#durable) {
      entry.bound = true;
      return;
    }
    entry.kept = true;
    this.table.changed(entry);
    this.#outlet.changed(true);
  }

  /** The connection has ended: what shared groups have dealt and nobody else holds goes back. */
  takeBack(): void {
    this.#unassigned = undefined;
    for (const entry of [...this.table.values()]) {
      const { dealt } = entry;
      if (dealt === undefined) continue;
      if (entry.row !== undefined) {
        dealt.unsure();
        continue;
      }
      this.table.remove(entry);
      const sent = entry.stage !== "waiting";
      // Half delivered at QoS 2 it must reach nobody else (4.8.2).
      if (entry.qos === 2 && sent) dealt.done();
      else dealt.back(sent || entry.dup);
    }
  }

  #dispatchQos0(outgoing: Outgoing): "taken" | "wait" {
    const { message, choice } = outgoing;
    const { retain, identifiers } = choice;
    const delivery = {
      qos: 0,
      dup: false,
      retain,
      packetId: 0,
      subscriptionIds: identifiers,
    } as const;
    if (this.blocked) {
      const size = keptBytes(message);
      const admitted =
        this.#queuedQos0Bytes === 0 || this.#queuedQos0Bytes + size <= this.#bytesMax;
      if (!admitted) return "wait";
      this.#queuedQos0Bytes += size;
      const kept = keepMessage(message);
      leavePool(kept);
      this.#queue.push({ kind: "qos0", message: kept, delivery });
      return "taken";
    }
    const result = this.#outlet.publish(message, delivery);
    if (result === "full") return "wait";
    this.#outlet.count(eventOfResult[result]);
    return "taken";
  }

  #dispatchAcked(outgoing: Outgoing, qos: 1 | 2): "taken" | "wait" {
    const sizeBytes = outgoing.message.frame.length;
    if (!this.admits(sizeBytes) || !this.#admitsIdentifiers(outgoing.choice)) return "wait";
    const position = this.#ids.next;
    const packetId = this.#ids.take(this.plain.inUse);
    if (packetId === undefined) return "wait";
    const { dealt } = outgoing;
    if (qos === 1 && !this.blocked && this.plain.takes(outgoing)) {
      if (this.plain.send(outgoing, packetId)) return "taken";
      this.#ids.rewind(position);
      return "wait";
    }
    const entry = this.table.newEntry(outgoing, { packetId, qos, durable: this.#durable });
    if (qos === 2 && dealt?.waitsForGroup) {
      this.#unassigned ??= new SlimMap();
      this.#unassigned.set(dealt, entry);
    }
    this.#enterWindow(entry);
    if (this.blocked || !this.#mayLeave(entry)) {
      const { source, message } = outgoing;
      this.#keepBody(entry, source.kind === "log" ? keepMessage(message) : message);
      this.table.add(entry);
      this.#enqueue(entry);
      this.#outlet.changed(qos === 2 && entry.kept);
      return "taken";
    }
    // Known before it is sent: the ack may come while the call is still under way.
    this.table.add(entry);
    const result = this.#send(entry, outgoing.message);
    if (result === "full") {
      this.table.remove(entry);
      this.#window.takeBack(entry.sizeBytes);
      this.#identifierCount -= countedIdentifiers(entry);
      this.#ids.rewind(position);
      return "wait";
    }
    this.#outlet.changed(false);
    return "taken";
  }

  #keepBody(entry: InFlight, message: Ttv): void {
    entry.message = message;
    entry.expiryUs = message.expiryUs;
    if (entry.sizeBytes > ownBodyBytesMax && isStored(entry.source)) this.#bodies.add(entry);
  }

  #enqueue(entry: InFlight): void {
    this.#queue.push(entry);
    this.#hasQueuedRetained ||= entry.source.kind !== "log";
  }

  /** How many of so many more are admitted. */
  #roomInTotal(count: number): number {
    const total = this.#total;
    if (total === undefined || this.inFlightCount + count <= ownCountMax) return count;
    this.#share ??= total.join(this.#outlet, this.inFlightCount);
    return Math.min(count, total.ask(this.#share));
  }

  #countAhead(slots: number): void {
    const count = this.groupsAheadCount + slots;
    this.groupsAheadCount = count > 0 ? Math.min(count, this.#window.count) : 0;
  }

  #recount(): void {
    if (this.#share !== undefined) this.#total?.update(this.#share, this.inFlightCount);
  }

  #admitsIdentifiers(choice: Choice): boolean {
    return this.#identifierCount < windowIdentifiersMax || countedIdentifiers(choice) === 0;
  }

  /** True: the item is dealt with. */
  #sendQueued(item: Queued, nowUs: number): boolean {
    if (isQos0(item)) return this.#sendQueuedQos0(item, nowUs);
    if (!item.isCurrent || item.stage !== "waiting") return true;
    if (!item.inWindow && !this.#window.admits(item.sizeBytes)) return false;
    if (!this.#mayLeave(item)) return false;
    // QoS 2 that may have been sent once has to be completed, whatever its expiry.
    if (isExpired(item, nowUs) && !(item.qos === 2 && item.dup)) {
      this.#outlet.count("expiredDropped");
      this.#finish(item);
      return true;
    }
    if (item.message === undefined) return false;
    const isOfGroup = item.source.kind === "log" && item.source.group !== undefined;
    if (!isOfGroup && this.#outlet.stillWants?.(item.message) === false) {
      this.#finish(item);
      return true;
    }
    this.#enterWindow(item);
    return this.#send(item, item.message) !== "full";
  }

  #sendQueuedQos0(item: QueuedQos0, nowUs: number): boolean {
    if (isExpired(item.message, nowUs)) {
      this.#outlet.count("expiredDropped");
    } else {
      const result = this.#outlet.publish(item.message, item.delivery);
      if (result === "full") return false;
      this.#outlet.count(eventOfResult[result]);
    }
    this.#queuedQos0Bytes -= keptBytes(item.message);
    return true;
  }

  #send(entry: InFlight, message: Ttv): SendResult {
    const { qos, retain, dup, packetId, identifiers } = entry;
    entry.stage = "sent";
    const result = this.#outlet.publish(message, {
      qos,
      dup,
      retain,
      packetId,
      subscriptionIds: identifiers,
    });
    if (result === "full") {
      entry.stage = "waiting";
      return result;
    }
    entry.message = undefined;
    if (result !== "sent") {
      this.#outlet.count(eventOfResult[result]);
      if (entry.isCurrent) this.#giveUp(entry);
    } else {
      this.#outlet.count(dup ? "resent" : "delivered");
    }
    return result;
  }

  #giveUp(entry: InFlight): void {
    // The client may hold the id since an earlier connection, and take its next use for a repeat.
    if (entry.qos === 2 && entry.dup) this.pubrec(entry.packetId, 0);
    else this.#finish(entry);
  }

  #mayLeave(entry: InFlight): boolean {
    return entry.qos === 1 || entry.bound;
  }

  #finish(entry: InFlight): void {
    entry.message = undefined;
    this.table.remove(entry);
    this.#leaveWindow(entry);
    this.#recount();
    if (entry.row !== undefined) this.#outlet.changed(false);
    const { dealt } = entry;
    entry.dealt = undefined;
    dealt?.done();
  }

  #enterWindow(entry: InFlight): void {
    if (entry.inWindow) return;
    entry.inWindow = true;
    this.#window.take(entry.sizeBytes);
    this.#identifierCount += countedIdentifiers(entry);
  }

  #leaveWindow(entry: InFlight): void {
    if (!entry.inWindow) return;
    entry.inWindow = false;
    this.#window.release(entry.sizeBytes);
    this.#identifierCount -= countedIdentifiers(entry);
  }
}

function countedIdentifiers({ identifiers: { length } }: Pick<Choice, "identifiers">): number {
  return length > runIdentifiersMax ? length : 0;
}

function isQos0(item: Queued): item is QueuedQos0 {
  return "kind" in item;
}
