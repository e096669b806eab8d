// What waits for the network, of all connections together (docs/decisions/132-outbound-total.md).
//
// Keeps: a connection may always hold a little. More is admitted to one that is behind while half
// of the total is free, and to others while a quarter is. That quarter is reserved by classes (175),
// so a crowd of one class leaves room for the others. Who finds no room is called, in the order they
// came to their class, and no more at once than there is room for (176).
// Once half is taken, all are cut whose networks have long taken nothing.
// Shared bytes count once, except towards that half: the system has its buffers for each.

import { assertPresent, type Cancel, type Clock } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { LimitedLog } from "./limited-log.ts";

/** What a connection may hold whatever the others do: about what it costs by itself. */
export const ownBytesMax = 16 * 1024;
/** A network that takes nothing for so long has stalled: TCP has tried some eight times. */
export const stallMs = 60_000;
/** The same near the limit, where the system has taken little. It takes some 25 KB at once there. */
export const stallNearLimitMs = 5000;
/**
 * Linux takes more of a write when some 37 % of its buffer have left. So for each 128 bytes of that
 * buffer a line of 50 KB a second needs nearly a millisecond.
 */
export const bufferedBytesPerMs = 128;
/** What lies beyond it is reserved. */
export const nearLimitShare = 3 / 4;
/** Who gives its room back so soon keeps others from it no longer than a stall would. */
export const promptMs = stallNearLimitMs;
/** Of what a connection holds. */
const rankBytesMax = [64, 256, 1024, 4096, Infinity].map((kib) => kib * 1024);
/** Of each rank, in the order in which they get room. Proven: at that rank. */
const kinds = ["provenLoses", "loses", "provenWaits", "odd", "waits"] as const;
const classCount = kinds.length * rankBytesMax.length;
/** Of each class. One needs none: that of the crowd which has brought the total near its limit. */
const reserveShare = (1 - nearLimitShare) / (classCount - 1);
/** Of all classes: more than that of a small total, where two large messages would leave none. */
export const reserveBytesMin = 32 * 1024 * 1024;
const lookMs = 1000;
/** To close so many sockets takes some milliseconds. The rest are cut in the next turns. */
export const cutsPerTurnMax = 128;
/** Longer than a read of a busy disk: one that hangs keeps its room from others for so long. */
export const expectedMsMax = 250;
/** Between two looks at who is still reading. */
const callLookMs = 5;
/** Between two lines that say that readers find no room. */
export const fullLineMs = 60_000;
/** A turn shares so many totals at most: it still makes each packet, a quarter second for a GiB. */
export const turnTotalsMax = 2;

/** What no room means to a session: its message is on disk, or is dropped, or fills its queue. */
export type Refusal = "waits" | "loses";

export interface Holder {
  readonly remote: string;
  /** Its network was still busy with one write when the next was due. */
  readonly isBehind: boolean;
  /** Of the message with which it came to count, or would. */
  readonly refusal: Refusal;
  /** What it will send may be on its way from the store. */
  readonly isReading: boolean;
  /** Kept by the total. */
  countedBytes: number;
  /** Likewise: the most that its network has taken promptly, since it last took long. */
  provenBytes: number;
  /** By its network, so far. Not cheap. */
  readonly takenBytes: number;
  /** Since a call first found its network where it is now; 0 where that has taken all. */
  stalledMs(nowMs: number): number;
  /** Since a call first found that it owes an ack, and has sent none; else 0. */
  unackedMs(nowMs: number): number;
  /** The total has room again. */
  wake(): void;
  /** Its count is given up at once. */
  cut(): void;
}

type Kind = (typeof kinds)[number];

type HolderClass = {
  readonly kind: Kind;
  chargedBytes: number;
  expectedBytes: number;
  /** With what each would hold. */
  readonly waiting: Map<Holder, number>;
};

/** Of one that was woken from the line of this class. */
type Call = {
  readonly holderClass: HolderClass;
  readonly sizeBytes: number;
  readonly atMs: number;
};

/** Lasts while a holder has more than its own. */
type Holding = {
  readonly sinceMs: number;
  /** By its network, when this began. */
  readonly takenBeforeBytes: number;
  /** What it held when this began. */
  readonly sizeKib: number;
  readonly isOdd: boolean;
  holderClass: HolderClass;
  /** To that class: all that it does not share. */
  chargedBytes: number;
};

export type OutboundTotalParts = {
  readonly clock: Clock;
  readonly counters: Pick<
    BrokerCounters,
    "outboundTotalFull" | "outboundCuts" | "outboundCallsLapsed"
  >;
  readonly log: Pick<LimitedLog, "warn">;
};

/**
 * Those that were told of room. One that has to read its message first is expected: else its room
 * would seem free meanwhile, and all behind it be woken for that.
 */
class Calls {
  expectedBytes = 0;
  readonly #parts: OutboundTotalParts;
  readonly #onRoom: () => void;
  /** Until they are admitted. */
  readonly #called = new Set<Holder>();
  readonly #expected = new Map<Holder, Call>();
  #cancelLook: Cancel | undefined;

  constructor(parts: OutboundTotalParts, onRoom: () => void) {
    this.#parts = parts;
    this.#onRoom = onRoom;
  }

  has(holder: Holder): boolean {
    return this.#called.has(holder);
  }

  call(holder: Holder, holderClass: HolderClass, sizeBytes: number): void {
    this.expect(holder, holderClass, sizeBytes);
    holder.wake();
    if (!holder.isReading) this.release(holder);
  }

  expect(holder: Holder, holderClass: HolderClass, sizeBytes: number): void {
    this.release(holder);
    this.#called.add(holder);
    this.#expected.set(holder, { holderClass, sizeBytes, atMs: this.#parts.clock.elapsedMs() });
    holderClass.expectedBytes += sizeBytes;
    this.expectedBytes += sizeBytes;
    this.#lookLater();
  }

  /** No room is kept for it any more. */
  release(holder: Holder): void {
    const call = this.#expected.get(holder);
    if (call === undefined) return;
    this.#expected.delete(holder);
    call.holderClass.expectedBytes -= call.sizeBytes;
    this.expectedBytes -= call.sizeBytes;
  }

  end(holder: Holder): void {
    if (this.#called.size > 0 && this.#called.delete(holder)) this.release(holder);
  }

  stop(): void {
    this.#cancelLook?.();
  }

  #lookLater(): void {
    if (this.#expected.size === 0) return;
    this.#cancelLook ??= this.#parts.clock.schedule(callLookMs, () => this.#look());
  }

  #look(): void {
    const nowMs = this.#parts.clock.elapsedMs();
    this.#cancelLook = undefined;
    for (const [holder, { atMs }] of this.#expected) {
      const isLate = nowMs - atMs >= expectedMsMax;
      if (isLate) this.#parts.counters.outboundCallsLapsed++;
      if (isLate || !holder.isReading) this.release(holder);
    }
    this.#lookLater();
    this.#onRoom();
  }
}

export class OutboundTotal {
  readonly #bytesMax: number;
  /** Where the reserves end. */
  readonly #brimBytes: number;
  readonly #parts: OutboundTotalParts;
  readonly #holdings = new Map<Holder, Holding>();
  /** How many of them began with each size: those of a fleet are alike. */
  readonly #countsByKib = new Map<number, number>();
  readonly #calls: Calls;
  /** In the order in which they get room. */
  readonly #classes: readonly HolderClass[] = rankBytesMax.flatMap(() =>
    kinds.map((kind) => ({ kind, chargedBytes: 0, expectedBytes: 0, waiting: new Map() })),
  );
  /** False: nobody waits in any class. */
  #mayHaveWaiting = false;
  /** Bytes that holders have in common, and how often. */
  readonly #shares = new Map<Buffer, number>();
  /** Of those that hold more than their own, each by itself. */
  #heldBytes = 0;
  /** Of that, what is no memory: each share but for its first holder. */
  #repeatedBytes = 0;
  /** Shared in this turn, for each holder. */
  #turnBytes = 0;
  #cancelLook: Cancel | undefined;
  #saidFullMs = -Infinity;

  constructor(bytesMax: number, parts: OutboundTotalParts) {
    this.#bytesMax = bytesMax;
    this.#brimBytes = Math.max(bytesMax, bytesMax * nearLimitShare + reserveBytesMin);
    this.#parts = parts;
    this.#calls = new Calls(parts, () => this.wakeWaiting());
  }

  get sizeBytes(): number {
    return this.#heldBytes - this.#repeatedBytes;
  }

  get isCrowded(): boolean {
    return this.sizeBytes >= this.#bytesMax / 2;
  }

  /** Whether it may hold so much, which is more than its own. The last message may pass a bound. */
  admits(holder: Holder, sizeBytes: number, refusal = holder.refusal): boolean {
    if (holder.isBehind) return !this.isCrowded;
    const holderClass = this.#classOf(holder, sizeBytes);
    // Also where it is late: else each would find its room kept for the next, and none get any.
    if (this.#calls.has(holder) || refusal === "loses") return this.#hasRoom(holderClass);
    return this.#hasUnkeptRoom(holderClass);
  }

  /** It is admitted to hold so much, and goes to read it. Once: its reads may fail for long. */
  expect(holder: Holder, sizeBytes: number): void {
    if (this.#calls.has(holder)) return;
    this.#calls.expect(holder, this.#classOf(holder, sizeBytes), sizeBytes);
  }

  /** It was not admitted to hold so much, and is woken when it would be. */
  refuse(holder: Holder, sizeBytes: number): void {
    this.#parts.counters.outboundTotalFull++;
    this.#calls.release(holder);
    // One that is behind asks again when its network has taken the write.
    if (holder.isBehind) return;
    this.#classOf(holder, sizeBytes).waiting.set(holder, sizeBytes);
    this.#mayHaveWaiting = true;
  }

  /** What it holds now, and how much of that it shares; 0: no more than its own. */
  count(holder: Holder, sizeBytes: number, sharedBytes = 0): void {
    if (sizeBytes === 0 && holder.countedBytes === 0) return;
    if (sizeBytes > holder.countedBytes) this.#calls.end(holder);
    const holding = this.#holdings.get(holder) ?? this.#beginHolding(holder, sizeBytes);
    this.#heldBytes += sizeBytes - holder.countedBytes;
    holder.countedBytes = sizeBytes;
    if (sizeBytes === 0) return this.#endHolding(holder, holding);
    this.#charge(holder, holding, sizeBytes - sharedBytes);
    this.#lookLater();
  }

  /** One more holder has these very bytes in its count. False: they count as its own. */
  share(bytes: Buffer): boolean {
    if (this.#turnBytes >= this.#bytesMax * turnTotalsMax) return false;
    this.#turnBytes += bytes.length;
    const count = this.#shares.get(bytes) ?? 0;
    this.#shares.set(bytes, count + 1);
    if (count > 0) this.#repeatedBytes += bytes.length;
    return true;
  }

  unshare(bytes: Buffer): void {
    const count = assertPresent(this.#shares.get(bytes), "what is given up was shared") - 1;
    if (count === 0) return void this.#shares.delete(bytes);
    this.#shares.set(bytes, count);
    this.#repeatedBytes -= bytes.length;
  }

  endTurn(): void {
    this.#turnBytes = 0;
  }

  forget(holder: Holder): void {
    if (this.#mayHaveWaiting) for (const { waiting } of this.#classes) waiting.delete(holder);
    this.#calls.end(holder);
    this.count(holder, 0);
  }

  /** Sessions send meanwhile: not to be called within a delivery. */
  wakeWaiting(): void {
    if (!this.#mayHaveWaiting) return;
    for (const holderClass of this.#classes) {
      // One that is refused again goes to the end, and then there is no room.
      for (const [holder, sizeBytes] of holderClass.waiting) {
        if (!this.#hasUnkeptRoom(holderClass)) break;
        holderClass.waiting.delete(holder);
        if (canWait(holderClass)) this.#calls.call(holder, holderClass, sizeBytes);
        else holder.wake();
      }
    }
    this.#mayHaveWaiting = this.#classes.some(({ waiting }) => waiting.size > 0);
  }

  /** REQUIRES: the connections have ended. */
  stop(): void {
    this.#cancelLook?.();
    this.#calls.stop();
  }

  #beginHolding(holder: Holder, sizeBytes: number): Holding {
    const sizeKib = kibOf(sizeBytes);
    const holding = {
      sinceMs: this.#parts.clock.elapsedMs(),
      takenBeforeBytes: holder.takenBytes,
      sizeKib,
      isOdd: this.#isOdd(holder, sizeBytes),
      holderClass: this.#classOf(holder, sizeBytes),
      chargedBytes: 0,
    };
    this.#countsByKib.set(sizeKib, (this.#countsByKib.get(sizeKib) ?? 0) + 1);
    this.#holdings.set(holder, holding);
    return holding;
  }

  /** To the class that it has now. */
  #charge(holder: Holder, holding: Holding, chargedBytes: number): void {
    holding.holderClass.chargedBytes -= holding.chargedBytes;
    holding.holderClass = this.#classOf(holder, holder.countedBytes);
    holding.chargedBytes = chargedBytes;
    holding.holderClass.chargedBytes += chargedBytes;
  }

  #endHolding(holder: Holder, holding: Holding): void {
    const { sinceMs, takenBeforeBytes, sizeKib } = holding;
    holding.holderClass.chargedBytes -= holding.chargedBytes;
    this.#holdings.delete(holder);
    const count = assertPresent(this.#countsByKib.get(sizeKib), "a holding is counted") - 1;
    if (count === 0) this.#countsByKib.delete(sizeKib);
    else this.#countsByKib.set(sizeKib, count);
    const isPrompt = this.#parts.clock.elapsedMs() - sinceMs < promptMs;
    const takenBytes = holder.takenBytes - takenBeforeBytes;
    holder.provenBytes = isPrompt ? Math.max(holder.provenBytes, takenBytes) : 0;
  }

  #classOf(holder: Holder, sizeBytes: number): HolderClass {
    return this.#classAt(this.#kindOf(holder, sizeBytes), sizeBytes);
  }

  #classAt(kind: Kind, sizeBytes: number): HolderClass {
    return this.#classes[kinds.length * rankOf(sizeBytes) + kinds.indexOf(kind)] as HolderClass;
  }

  #kindOf(holder: Holder, sizeBytes: number): Kind {
    const isProven = this.#isProven(holder, sizeBytes);
    if (holder.refusal === "loses") return isProven ? "provenLoses" : "loses";
    if (isProven) return "provenWaits";
    return this.#isOdd(holder, sizeBytes) ? "odd" : "waits";
  }

  /** The system's buffer takes much for a client that reads nothing: its acks tell. */
  #isProven(holder: Holder, sizeBytes: number): boolean {
    if (!hasTaken(holder, sizeBytes)) return false;
    if (holder.unackedMs(this.#parts.clock.elapsedMs()) < promptMs) return true;
    // Each that leaves its class lets in the next: a crowd would come to have all reserves.
    const kind = this.#holdings.get(holder)?.holderClass.kind;
    if (kind !== "provenLoses" && kind !== "provenWaits") return false;
    return this.sizeBytes >= (this.#bytesMax * nearLimitShare + this.#brimBytes) / 2;
  }

  /** It comes near the limit, with a size that nobody holds: it is none of the fleet. */
  #isOdd(holder: Holder, sizeBytes: number): boolean {
    if (holder.countedBytes > 0) return this.#holdings.get(holder)?.isOdd === true;
    return this.#isNearLimit(this.#calls.expectedBytes) && !this.#countsByKib.has(kibOf(sizeBytes));
  }

  /** What is expected keeps out only who can wait. */
  #hasUnkeptRoom(holderClass: HolderClass): boolean {
    if (!canWait(holderClass)) return this.#hasRoom(holderClass);
    return this.#hasRoom(holderClass, this.#calls.expectedBytes, holderClass.expectedBytes);
  }

  #hasRoom({ chargedBytes }: HolderClass, keptBytes = 0, keptInClassBytes = 0): boolean {
    const allBytes = this.sizeBytes + keptBytes;
    const classBytes = chargedBytes + keptInClassBytes;
    if (allBytes < this.#bytesMax * nearLimitShare) return true;
    return classBytes < this.#bytesMax * reserveShare && allBytes < this.#brimBytes;
  }

  #isNearLimit(comingBytes = 0): boolean {
    return this.sizeBytes + comingBytes >= this.#bytesMax * nearLimitShare;
  }

  #isMuchHeld(): boolean {
    return this.#heldBytes >= this.#bytesMax / 2;
  }

  #lookLater(): void {
    if (!this.#isMuchHeld()) return;
    this.#cancelLook ??= this.#parts.clock.schedule(lookMs, () => {
      if (this.#isMuchHeld()) this.#look(this.#stalled(this.#isNearLimit()));
      else this.#cancelLook = undefined;
    });
  }

  /** It goes on to the last of them, however much room the first have made. */
  #look(stalled: Iterator<Holder, void>): void {
    const { clock, counters, log } = this.#parts;
    for (let count = 0; count < cutsPerTurnMax; count++) {
      const { done, value: holder } = stalled.next();
      if (done) return this.#endLook(clock.elapsedMs());
      const { remote, countedBytes } = holder;
      counters.outboundCuts++;
      log.warn("broker.outbound_stalled", { remote, sizeBytes: countedBytes });
      holder.cut();
    }
    this.#cancelLook = clock.schedule(0, () => this.#look(stalled));
  }

  #endLook(nowMs: number): void {
    // A proof may have run out.
    for (const [holder, held] of this.#holdings) this.#charge(holder, held, held.chargedBytes);
    this.wakeWaiting();
    if (this.#mayHaveWaiting && nowMs - this.#saidFullMs >= fullLineMs) this.#sayFull(nowMs);
    this.#cancelLook = undefined;
    this.#lookLater();
  }

  /** Each is judged when its turn has come. */
  *#stalled(isNearLimit: boolean): Generator<Holder, void> {
    const { clock } = this.#parts;
    for (const [holder, holding] of this.#holdings) {
      const patienceMs = isNearLimit ? this.#patienceMsOf(holder, holding) : stallMs;
      if (holder.stalledMs(clock.elapsedMs()) >= patienceMs) yield holder;
    }
  }

  /** Near the limit. All that its network has taken may still lie in the system's buffer. */
  #patienceMsOf(holder: Holder, { holderClass, takenBeforeBytes }: Holding): number {
    const { countedBytes, refusal } = holder;
    // It may have left that class for a late ack: its room is wanted there no less.
    const wasProven = hasTaken(holder, countedBytes);
    const former = wasProven ? this.#classAt("provenLoses", countedBytes) : holderClass;
    const isAnyWaiting = holderClass.waiting.size > 0 || former.waiting.size > 0;
    if (refusal === "loses" && isAnyWaiting) return stallNearLimitMs;
    const bufferMs = (holder.takenBytes - takenBeforeBytes) / bufferedBytesPerMs;
    return Math.min(stallMs, Math.max(stallNearLimitMs, bufferMs));
  }

  /** Those who read slowly, or leave before they are cut, are named nowhere else. */
  #sayFull(nowMs: number): void {
    this.#saidFullMs = nowMs;
    let largest: Holder | undefined;
    for (const holder of this.#holdings.keys()) {
      if (holder.countedBytes > (largest?.countedBytes ?? 0)) largest = holder;
    }
    this.#parts.log.warn("broker.outbound_full", {
      outboundTotalBytesMax: this.#bytesMax,
      holders: this.#holdings.size,
      refused: new Set(this.#classes.flatMap(({ waiting }) => [...waiting.keys()])).size,
      remote: largest?.remote,
      sizeBytes: largest?.countedBytes,
    });
  }
}

function canWait({ kind }: HolderClass): boolean {
  return kind !== "provenLoses" && kind !== "loses";
}

/** Packets with the same payload differ by less, in their topics and identifiers. */
function kibOf(sizeBytes: number): number {
  return Math.floor(sizeBytes / 1024);
}

function rankOf(sizeBytes: number): number {
  let rank = 0;
  while (sizeBytes > (rankBytesMax[rank] as number)) rank++;
  return rank;
}

/** Promptly, and as much as is of that rank. */
function hasTaken({ provenBytes }: Holder, sizeBytes: number): boolean {
  return provenBytes > ownBytesMax && rankOf(provenBytes) >= rankOf(sizeBytes);
}
