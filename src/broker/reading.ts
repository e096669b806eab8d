// When one client is read. Its transport is paused while CONNECT waits for its answer, while its
// publishes or subscriptions are too many, while it sends faster than its rates, and while it does not
// read what it asked for, or says DISCONNECT in a crowd; and within a large packet while a large
// broadcast is being written. A PUBLISH for a crowd may wait unread for its round (rounds.ts), a
// burst for the store for its turn (intake.ts), a large packet for room (uploads.ts), a flood for its
// share of the time (floods.ts), many filters for those of others (filter-line.ts).
// The keep alive stands still while the broker is the cause.
//
// These limits are looked at between portions, so a portion is bounded: in bytes, and in what its
// packets cost beyond their bytes (docs/decisions/052-portions.md). What came with it waits here, in
// order but for acks, and the end of the transport behind it; also behind what came with CONNECT and
// waits for its answer, since a client may send its message and DISCONNECT, and leave.

import {
  type InboundPublish,
  type PacketAdmission,
  type PublishRun,
  peekSize,
  reason,
  takeCensus,
} from "../mqtt/index.ts";
import type { FilterLine } from "./filter-line.ts";
import { type Floods, turnMsMax } from "./floods.ts";
import type { Heard } from "./hearings.ts";
import type { Sender } from "./inbound-total.ts";
import type { Intake, IntakeClient } from "./intake.ts";
import { PacketPart } from "./packet-part.ts";
import { costs, headOf, type PortionWaiter, portionBytesMax, portionBytesMin } from "./portions.ts";
import { ReadTime } from "./read-time.ts";
import type { ReadingOwner, ReadingParts, SharedReading } from "./reading-parts.ts";
import type { RoundClient, Rounds } from "./rounds.ts";
import type { RequestKind } from "./subscribe-path.ts";
import { Unread } from "./unread.ts";
import type { Uploads } from "./uploads.ts";

/** In one turn of the intake: a gateway has more than a device. A larger packet is an upload. */
const burstBytesMax = 512 * 1024;
/** What stands in line when the transport is paused, but for a large message of WebSocket. */
const aheadBytesMax = 2 * portionBytesMax;
/** A window. */
const ackCreditMax = 1000;
/** Before an end: each may get no further than one large request. */
const lastReadsMax = 8;

export class Reading
  implements PortionWaiter, Heard, PacketAdmission, RoundClient, IntakeClient, Sender
{
  onReadable: Heard["onReadable"];
  readonly #parts: ReadingParts;
  readonly #shared: SharedReading;
  readonly #owner: ReadingOwner;
  readonly #time: ReadTime;
  #isTooFast = false;
  /** It waits until `goOn`. */
  #isInLine = false;
  /** In whose line it stands. */
  #awaited: Rounds | Intake | Uploads | Floods | FilterLine | undefined;
  /** What it may still read of the burst whose turn has come. */
  #burstBytes = 0;
  /** Of its last PUBLISH in a turn that the intake has watched; assumed until there is one. */
  #wasStored = true;
  #isReadAhead = false;
  /** Acks of it may stand where they cannot be read ahead. */
  #mayHideAcks = false;
  #isPaused = false;
  /** The transport is paused while this is much, or may not be read. */
  readonly #unread = new Unread();
  #cost = 0;
  /** What aliases have stood for since the last charge. */
  #aliasedBytes = 0;
  /** Its acks, less its publishes. */
  #ackCredit = 0;
  /** The mean of the last portion that had PUBLISHes. */
  #messageBytes = 0;
  /** Of the last reads, where they have all ended within one packet. */
  #part: PacketPart | undefined;
  /** The size of that packet, if it is an upload. `free`: it has nothing to ask of the uploads. */
  #upload: "unknown" | number | "free" = "unknown";
  /** Of the uploads, until the store takes its last one; in a stop, for what stood behind it too. */
  #takesRoom = false;
  #isTurnPlanned = false;
  /** The transport has closed behind what is unread. */
  #close: (() => void) | undefined;

  constructor(parts: ReadingParts, shared: SharedReading, owner: ReadingOwner) {
    this.#parts = parts;
    this.#shared = shared;
    this.#owner = owner;
    this.#time = new ReadTime(shared);
  }

  get user(): string | undefined {
    return this.#owner.client.user;
  }

  get remote(): string {
    return this.#parts.transport.remote;
  }

  get isPaused(): boolean {
    return this.#isPaused;
  }

  get isBehind(): boolean {
    return this.#isPaused || !this.#unread.isEmpty || this.isHolding;
  }

  /** A change of its filters is under way that no end of the connection shall overtake. */
  get isHolding(): boolean {
    return this.#owner.accepted?.isHolding === true && !this.#owner.hasEnded();
  }

  get isReplicated(): boolean {
    return this.#owner.accepted?.isReplicated === true;
  }

  get filtersUnderWay(): number {
    return this.#owner.accepted?.filtersUnderWay ?? 0;
  }

  /** The next byte of the transport begins a packet. */
  get isBetweenPackets(): boolean {
    return this.#unread.isEmpty && this.#parts.core.framing.isBetweenPackets;
  }

  /** Nothing more is to be read in this turn. */
  #isSpent(): boolean {
    return this.#cost >= costs.max || this.#isOverTime();
  }

  #isOverTime(): boolean {
    if (!this.#time.isOver || this.#isReadAhead || this.onReadable !== undefined) return false;
    return !this.#hasAcksOverdue() || this.#time.spentMs >= turnMsMax;
  }

  spendPublish({ topic, aliasOffset, aliasedBytes, retain }: InboundPublish): void {
    this.#aliasedBytes += aliasedBytes;
    if (aliasOffset > 0) this.#cost += topic.length;
    if (retain) this.#cost += costs.retained;
    if (this.#owner.accepted?.isBlocked) this.#cost += costs.held;
  }

  get aliasRoomBytes(): number {
    return this.#parts.traffic.bytesMax - this.#aliasedBytes;
  }

  spendAliased(sizeBytes: number): void {
    this.#aliasedBytes += sizeBytes;
    this.#cost += this.#owner.accepted?.isBlocked ? costs.max : sizeBytes;
  }

  /** The time, from which on it is charged. */
  markMs(): number {
    return this.#time.begin();
  }

  /** Asked behind a packet, a run, or a topic of a run. */
  wantsBreak(): boolean {
    this.#time.step();
    return this.#isSpent() || this.aliasRoomBytes <= 0;
  }

  /** Where they have blocked the client, the portion ends with them. */
  spendFilters(count: number): void {
    this.#cost += this.#owner.accepted?.isBlocked ? costs.max : count * costs.filter;
  }

  admit(publish: InboundPublish): boolean {
    // What came with CONNECT is behind no pause of the transport.
    if (this.#isTooFast || this.#owner.published >= this.#parts.traffic.messagesMax) return false;
    const { rounds, intake } = this.#shared;
    const { topic, qos, retain } = publish;
    if (this.#owner.accepted?.admitPublish(topic) === false) {
      // A stop waits for what stands behind it.
      this.#time.hasBeenOver = true;
      return false;
    }
    if (intake.isWatched) this.#wasStored = retain || intake.isStored(topic, qos);
    if (rounds.admit(this, publish)) return true;
    this.#awaitShare(rounds);
    return false;
  }

  admitOther(): boolean {
    return this.#owner.accepted?.admit("other") !== false;
  }

  admitFilters(kind: RequestKind, sizeBytes: number): boolean {
    if (this.#owner.accepted?.admit(kind) === false) return false;
    const { filterLine } = this.#shared;
    if (filterLine.admit(this, sizeBytes)) return true;
    // A stop waits for what stands behind it, as behind a flood.
    this.#time.hasBeenOver = true;
    this.#awaitShare(filterLine, sizeBytes);
    return false;
  }

  #awaitShare(line: Rounds | Intake | FilterLine, sizeBytes = 0): void {
    this.#awaited = line;
    this.#unread.siftAnew();
    line.wait(this, sizeBytes);
  }

  admitRun(run: PublishRun): number {
    const room = this.#parts.traffic.messagesMax - this.#owner.published;
    if (this.#isTooFast || room <= 0 || !this.admitOther()) return 0;
    if (run.count > room) run.cut(room);
    const { rounds, intake } = this.#shared;
    if (intake.isWatched) this.#wasStored = intake.isStored(run.topic, run.qos);
    const count = rounds.admitRun(this, run);
    this.#time.countPublishes(count);
    return count;
  }

  /** It is about to be ended, or its own acks are overdue. */
  get isUrgent(): boolean {
    return this.#isReadAhead || this.onReadable !== undefined || this.#hasAcksOverdue();
  }

  #hasAcksOverdue(): boolean {
    return this.#mayHideAcks && this.#isFillingUp();
  }

  #isFillingUp(): boolean {
    return this.#owner.accepted?.session.isFillingUp === true;
  }

  takeShare(): void {
    this.#awaited = undefined;
    this.#cost = 0;
    // Something in any case: between the two lines it would never be read.
    this.#readUnread(Math.max(portionBytesMin, this.#allow()));
  }

  takeBurst(): number {
    this.#burstBytes = this.#isPaused ? burstBytesMax : this.#unread.sizeBytes;
    this.#awaited = undefined;
    this.#readUnread(this.#allow());
    return this.#burstBytes;
  }

  /** Of a stop: it stands in line, or has had a flood or an upload and is not read to its end. */
  get holdsStop(): boolean {
    if (this.#awaited === this.#shared.intake) return true;
    return (this.#time.hasBeenOver || this.#takesRoom) && !this.isBetweenPackets;
  }

  /** Stands in a line, if these have to wait. Within a large packet only in one of uploads. */
  #joinIntake(bytes: Buffer): boolean {
    const { intake } = this.#shared;
    if (this.#upload === "unknown" && this.#findUpload(bytes)) return this.#joinUploads("begin");
    if (this.#upload !== "unknown") return this.#endsUpload(bytes) && this.#joinUploads("finish");
    if (!intake.isShut || this.#burstBytes > 0 || this.#part?.isLarge) return false;
    if (!this.#mayWait()) return false;
    const { isBetweenPackets } = this.#parts.core.framing;
    const before = { isBetweenPackets, ackCredit: this.#ackCredit, wasStored: this.#wasStored };
    const burstBytes = intake.weighBurst(headOf(bytes, portionBytesMax), before);
    if (burstBytes > 0) this.#awaitShare(intake, burstBytes);
    return burstBytes > 0;
  }

  /** Whether these begin an upload, or go on with one that was not known as such. */
  #findUpload(bytes: Buffer): boolean {
    const { framing } = this.#parts.core;
    if ((this.#part?.sizeBytes ?? 0) + bytes.length <= portionBytesMin) return false;
    const sizeBytes = framing.isBetweenPackets ? peekSize(bytes) : framing.announcedBytes;
    if (sizeBytes <= burstBytesMax || sizeBytes > framing.sizeBytesMax) return false;
    const isStored = this.#shared.intake.beginsStored(framing.pending ?? bytes) ?? this.#wasStored;
    this.#upload = isStored ? sizeBytes : "free";
    return isStored;
  }

  #endsUpload({ length }: Buffer): boolean {
    if (typeof this.#upload !== "number") return false;
    const { pendingBytes } = this.#parts.core.framing;
    return pendingBytes + Math.min(length, portionBytesMax) >= this.#upload;
  }

  #joinUploads(step: "begin" | "finish"): boolean {
    const { uploads } = this.#shared;
    const sizeBytes = this.#upload as number;
    if (step === "finish") this.#upload = "free";
    if (!this.#mayWait()) return false;
    this.#takesRoom = true;
    if (uploads[step](this, sizeBytes)) return false;
    this.#awaited = uploads;
    this.#unread.siftAnew();
    return true;
  }

  #joinFloods(): void {
    if (this.#awaited !== undefined) return;
    this.#awaited = this.#shared.floods;
    this.#awaited.wait(this, this.#time.spentMs);
  }

  #mayWait(): boolean {
    return this.#owner.accepted !== undefined && !this.#owner.hasEnded() && !this.isUrgent;
  }

  #endUpload(): void {
    const { uploads } = this.#shared;
    this.#takesRoom = uploads.isStopping && !this.#owner.hasEnded();
    uploads.leave(this);
  }

  async idle(): Promise<void> {
    await this.#owner.accepted?.idle();
  }

  #leaveLines(): void {
    this.#awaited?.leave(this);
    this.#awaited = undefined;
  }

  creditAcks(count: number): void {
    this.#parts.output.acked();
    this.#time.countAcks(count);
    this.#ackCredit = Math.min(ackCreditMax, this.#ackCredit + count);
  }

  /** The next bytes of the transport, valid during the call. */
  take(bytes: Buffer): void {
    this.#time.arrive();
    if (bytes.length >= portionBytesMin) this.onReadable?.(true);
    const waits = !this.#unread.isEmpty || this.#isSpent() || this.#isInLine;
    this.#mayHideAcks &&= waits || this.#isFillingUp();
    const readBytes = waits || this.#joinIntake(bytes) ? 0 : this.#readPortion(bytes);
    if (readBytes < bytes.length && !this.#owner.hasEnded()) {
      this.#unread.add(bytes.subarray(readBytes));
    }
    this.#readAcksAhead();
    this.update();
  }

  /** Where all of a crowd publish, the queues of all would fill while they stand in line. */
  #readAcksAhead(): void {
    if (this.#awaited === undefined || this.#isFlood() || !this.#mayRead()) return;
    const session = this.#owner.accepted?.session;
    if (session?.durable !== false || session.unfinishedCount === 0) return;
    if (!this.#parts.core.framing.isBetweenPackets || this.#unread.sizeBytes > aheadBytesMax) {
      this.#mayHideAcks = true;
      return;
    }
    const { acks, isBarred } = this.#unread.takeAcks();
    this.#mayHideAcks ||= isBarred;
    // Also beyond a break: they have no place to wait in.
    for (let at = 0; at < acks.length;) at += this.#owner.read(acks.subarray(at));
  }

  #readPortion(bytes: Buffer): number {
    const { portions } = this.#shared;
    const passes = portions.isShort && bytes.length <= portionBytesMax && this.#passesLine(bytes);
    const bytesMax = passes ? bytes.length : this.#allow(bytes.length);
    return bytesMax === 0 ? 0 : this.#read(bytes, bytesMax);
  }

  #allow(sentBytes = this.#unread.sizeBytes): number {
    return this.#shared.portions.allow(sentBytes, this.#messageBytes);
  }

  /** No rate slows a login down, so none cuts it up. */
  #read(bytes: Buffer, bytesMax: number): number {
    const shareBytes = this.#owner.accepted === undefined ? bytesMax : this.#parts.traffic.bytesMax;
    return this.#owner.read(headOf(bytes, Math.min(bytesMax, shareBytes)));
  }

  /** Who makes more room in windows than it takes, and a little that takes none. */
  #passesLine(bytes: Buffer): boolean {
    // CONNECTs of one client keep their order, whatever follows them.
    if (this.#parts.core.state === "opening") return true;
    if (this.#hasAcksOverdue()) return true;
    if (!this.isBetweenPackets) return this.#ackCredit > 0;
    const { publishes, ackedPublishes, acks } = takeCensus(bytes);
    const credit = Math.min(ackCreditMax, this.#ackCredit + acks);
    const waiting = this.#shared.portions.isOverBound ? publishes : ackedPublishes;
    return credit > publishes || (waiting === 0 && bytes.length <= portionBytesMin);
  }

  /** Nothing is read until `goOn`. REQUIRES: the next packet is DISCONNECT. */
  standInLine(): void {
    this.#isInLine = true;
  }

  /** No limit holds DISCONNECT back, and nothing else is read: a fan-out may be under way. */
  goOn(): void {
    if (!this.#isInLine) return;
    // A hook may have let a SUBSCRIBE through meanwhile.
    this.holdNoMore();
    this.#isInLine = false;
    for (const bytes of this.#unread.takeAll()) this.#owner.read(bytes);
    this.update();
  }

  /** What came with CONNECT is read before all else. REQUIRES: nobody changes it. */
  putBack(bytes: Buffer): void {
    this.#parts.traffic.notePaid(bytes.length);
    this.#unread.putBack(bytes);
  }

  closeBehindUnread(close: () => void): void {
    if (this.#isAllRead()) return close();
    this.#close = close;
    this.update();
  }

  /** What was read counts for intake and rates, and each alias as if its topic had come. */
  charge(messages: number, readBytes: number): void {
    const sizeBytes = readBytes + this.#aliasedBytes;
    this.#aliasedBytes = 0;
    const { core, traffic } = this.#parts;
    const { clock, portions, intake } = this.#shared;
    const { isBetweenPackets } = core.framing;
    if (messages > 0 || isBetweenPackets) this.#endPart();
    else this.#beginPart().add(sizeBytes);
    // Reads of a burst end within packets, but for the last: nothing is saved for the next one.
    const isOver = this.#burstBytes <= sizeBytes || (isBetweenPackets && !this.isBehind);
    this.#burstBytes = isOver ? 0 : this.#burstBytes - sizeBytes;
    this.#time.end();
    intake.spend(sizeBytes);
    portions.count(messages);
    if (messages > 0) this.#messageBytes = Math.floor(readBytes / messages);
    this.#ackCredit = Math.max(0, this.#ackCredit - messages);
    if (traffic.isLimited) this.#slowDown(traffic.charge(messages, sizeBytes, clock.elapsedMs()));
  }

  /** For a newcomer, who may come anew for each message. Not before: its login is timed. */
  awaitDebts(): void {
    this.#slowDown(this.#parts.traffic.owedMs(this.#shared.clock.elapsedMs()));
  }

  #slowDown(waitMs: number): void {
    if (waitMs === 0 || this.#isTooFast || this.#owner.hasEnded()) return;
    if (this.#owner.accepted === undefined) return;
    this.#isTooFast = true;
    this.#shared.counters.ratePauses++;
    this.#parts.timers.after(waitMs, () => {
      this.#isTooFast = false;
      this.update();
    });
  }

  /** So much waits in the transport until its message is whole. */
  takePart(keptBytes: number): void {
    if (!this.#owner.hasEnded()) this.#beginPart().keep(keptBytes);
  }

  #beginPart(): PacketPart {
    this.#part ??= new PacketPart(this, this.#shared.inbound);
    return this.#part;
  }

  #endPart(): void {
    this.#part?.forget();
    this.#part = undefined;
    this.#upload = "unknown";
  }

  cut(): void {
    this.#parts.core.disconnect(reason.quotaExceeded);
  }

  /** One of the reasons to be read or not may have changed. */
  update(): void {
    if (this.#owner.hasEnded()) return;
    const { core, output, transport, timers } = this.#parts;
    const { clock, counters, intake } = this.#shared;
    if (this.#awaited === intake) intake.weigh(this, this.#unread.sizeBytes);
    const isLimited = this.#isTooFast || this.#isBlocked();
    if (this.#takesRoom && this.#upload === "unknown" && !isLimited) this.#endUpload();
    const mayRead = this.#mayRead();
    const hasUnread = !this.#unread.isEmpty;
    const isHeld = isLimited || this.#isInLine || (mayRead && hasUnread);
    if (isHeld) {
      core.pauseKeepAlive(clock.elapsedMs());
    } else if (output.isUnheard) {
      core.resumeKeepAlive(clock.elapsedMs());
      // Also where it stays paused: who does not read its answers is timed again.
      timers.watch();
    }
    output.isUnheard = isHeld;
    if (mayRead && hasUnread && this.#isOverTime()) this.#joinFloods();
    const mayGoOn = mayRead && hasUnread && this.#awaited === undefined;
    const mayClose = this.#close !== undefined && this.#isAllRead();
    // Left spent, it would put off its next read: a DISCONNECT, to a turn whose share it is not in.
    if (mayGoOn || mayClose || this.#cost >= costs.max) this.#planTurn();
    if ((mayRead && (hasUnread || !this.isHolding)) || this.#isInLine) this.onReadable?.();
    // Until then what follows in the transport joins what stands in line: it may be DISCONNECT.
    const isOverrun = this.#isFlood() && (this.#isPaused || this.#time.isOverrun);
    const isMuch = isOverrun || this.#unread.isMuch;
    this.#mayHideAcks ||= isMuch || this.#isFlood();
    const isPaused = !mayRead || isMuch;
    if (isPaused === this.#isPaused) return;
    this.#isPaused = isPaused;
    if (isPaused) {
      if (isLimited) counters.readPauses++;
      return transport.pause();
    }
    if (this.#part !== undefined) this.#shared.inbound.excuse(this);
    transport.resume();
    timers.watch();
  }

  /** The connection has ended. A transport that is not read does not learn that its peer has closed. */
  end(): void {
    if (this.#isPaused) this.#parts.transport.resume();
    this.#isPaused = false;
    this.#unread.takeAll();
    this.#endPart();
    if (this.#takesRoom) this.#endUpload();
    this.#leaveLines();
    if (this.#close !== undefined) this.#planTurn();
    this.onReadable?.();
  }

  #isFlood(): boolean {
    return this.#awaited === this.#shared.floods;
  }

  #isAllRead(): boolean {
    if (!this.#unread.isEmpty || this.isHolding) return false;
    return !this.#parts.core.holdsBytesBehindConnect;
  }

  #isBlocked(): boolean {
    if (this.#owner.accepted?.isBlocked) return true;
    return this.#part?.awaitsBroadcast(this.#parts) === true;
  }

  #mayRead(): boolean {
    const { core, output } = this.#parts;
    if (this.#isTooFast || this.#isInLine || this.#isBlocked() || !core.readingWanted) return false;
    // Answers to a peer that has gone never leave.
    return this.#close !== undefined || !output.isOver();
  }

  #planTurn(): void {
    if (this.#isTurnPlanned) return;
    this.#isTurnPlanned = true;
    this.#shared.portions.wait(this);
  }

  takeTurn(): void {
    this.#isTurnPlanned = false;
    this.#cost = 0;
    if (this.#hasAcksOverdue()) return this.#readUnread(aheadBytesMax);
    const shareBytes = this.#allow();
    this.#readUnread(shareBytes);
    // Acks bring more acks: a reader that left some of them here would never get out of the line.
    for (let bytes = shareBytes; bytes < portionBytesMax; bytes += portionBytesMin) {
      if (this.#ackCredit === 0 || this.#unread.isEmpty) return;
      this.#readUnread(portionBytesMin);
    }
  }

  /** As much as may stand in line without a pause of the transport. No line holds it back. */
  readAhead(): void {
    this.goOn();
    this.#leaveLines();
    this.#cost = 0;
    this.#isReadAhead = true;
    this.#readUnread(aheadBytesMax);
    this.#isReadAhead = false;
  }

  /** No answer will leave any more, so nothing waits for one: QoS 0 would be lost behind it. */
  readBeforeEnd(): void {
    if (this.isBehind) this.readAhead();
    if (!this.isReplicated && !this.isHolding) return;
    for (let left = lastReadsMax; left > 0 && !this.#unread.isEmpty; left--) {
      this.holdNoMore();
      this.readAhead();
    }
  }

  holdNoMore(): boolean {
    return this.#owner.accepted?.holdNoMore() ?? false;
  }

  #readUnread(bytesMax: number): void {
    const unread = this.#unread;
    let left = bytesMax;
    while (left > 0 && !this.#isSpent() && this.#awaited === undefined && this.#mayRead()) {
      // It stays in its place meanwhile: what the transport brings must come behind it.
      const bytes = unread.first;
      if (bytes === undefined || this.#joinIntake(bytes)) break;
      const readBytes = this.#read(bytes, left);
      left -= readBytes;
      const isDone = readBytes === bytes.length || this.#owner.hasEnded();
      unread.advance(isDone ? undefined : bytes.subarray(readBytes));
    }
    this.#readAcksAhead();
    const close = this.#close;
    if (close === undefined || !this.#isAllRead()) return this.update();
    this.#close = undefined;
    close();
  }
}
