// What waits for the network, of all connections together (docs/decisions/132-outbound-total.md).
//
// Keeps: a connection may always hold a little. More is admitted to one that is behind while half
// of the total is free, and to others while a quarter is. That quarter is reserved by classes (175),
// so a crowd of one kind leaves room for the others. Who finds no room is told, in the order they
// came to their class. Once half is taken, all are cut whose networks have long taken nothing.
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
 * Linux takes more when a third of its buffer has left, which has up to 4 MiB, as behind a proxy on
 * the same host. A line of 50 KB a second needs a millisecond for so many bytes of that buffer.
 */
export const bufferedBytesPerMs = 128;
/** What lies beyond it is reserved. */
export const nearLimitShare = 3 / 4;
/** Upper bounds of what a connection holds. Each rank has two classes: the proven, and the others. */
const rankBytes = [64, 256, 1024, 4096, Infinity].map((kib) => kib * 1024);
const classCount = 2 * rankBytes.length;
/** Of each class. Near the limit one has more than that, and the others divide the last quarter. */
const reserveShare = (1 - nearLimitShare) / (classCount - 1);
const lookMs = 1000;
/** Between two lines that say that readers find no room. */
export const fullLineMs = 60_000;
/** A turn shares so many totals at most: it still makes each packet, a quarter second for a GiB. */
export const turnTotalsMax = 2;

export interface Holder {
  readonly remote: string;
  /** Its network was still busy with one write when the next was due. */
  readonly isBehind: boolean;
  /** Kept by the total. */
  countedBytes: number;
  /** Likewise: the most that its network has taken promptly, since it last took long. */
  provenBytes: number;
  /** By its network, so far. Not cheap. */
  readonly takenBytes: number;
  /** Since a call first found its network where it is now; 0 where that has taken all. */
  stalledMs(nowMs: number): number;
  /** The total has room again. */
  wake(): void;
  /** Its count is given up at once. */
  cut(): void;
}

type HolderClass = { heldBytes: number; readonly waiting: Set<Holder> };

/** When a holder came to count, and what its network had taken by then. */
type Beginning = { readonly atMs: number; readonly takenBytes: number };

export type OutboundTotalParts = {
  readonly clock: Clock;
  readonly counters: Pick<BrokerCounters, "outboundTotalFull" | "outboundCuts">;
  readonly log: Pick<LimitedLog, "warn">;
};

export class OutboundTotal {
  readonly #bytesMax: number;
  readonly #parts: OutboundTotalParts;
  readonly #holders = new Map<Holder, Beginning>();
  /** The small first, and of these the proven. */
  readonly #classes: HolderClass[] = [];
  /** False: nobody waits in any class. */
  #isAwaited = false;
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
    this.#parts = parts;
    for (let n = 0; n < classCount; n++) this.#classes.push({ heldBytes: 0, waiting: new Set() });
  }

  get sizeBytes(): number {
    return this.#heldBytes - this.#repeatedBytes;
  }

  get isCrowded(): boolean {
    return this.sizeBytes >= this.#bytesMax / 2;
  }

  /** Whether it may hold so much, which is more than its own. The last message may pass a bound. */
  admits(holder: Holder, sizeBytes: number): boolean {
    return holder.isBehind ? !this.isCrowded : this.#hasRoomIn(this.#classOf(holder, sizeBytes));
  }

  /** It was not admitted to hold so much, and is woken when it would be. */
  refuse(holder: Holder, sizeBytes: number): void {
    this.#parts.counters.outboundTotalFull++;
    // One that is behind asks again when its network has taken the write.
    if (holder.isBehind) return;
    this.#classOf(holder, sizeBytes).waiting.add(holder);
    this.#isAwaited = true;
  }

  /** What it holds now; 0: no more than its own. */
  count(holder: Holder, sizeBytes: number): void {
    const { countedBytes } = holder;
    if (sizeBytes === countedBytes) return;
    this.#classOf(holder, countedBytes).heldBytes -= countedBytes;
    this.#classOf(holder, sizeBytes).heldBytes += sizeBytes;
    this.#heldBytes += sizeBytes - countedBytes;
    holder.countedBytes = sizeBytes;
    if (countedBytes === 0) this.#begin(holder);
    else if (sizeBytes === 0) this.#end(holder);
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
    if (this.#isAwaited) for (const { waiting } of this.#classes) waiting.delete(holder);
    this.count(holder, 0);
  }

  /** Sessions send meanwhile: not to be called within a delivery. */
  wakeWaiting(): void {
    if (!this.#isAwaited) return;
    for (const holderClass of this.#classes) {
      // One that is refused again goes to the end, and then there is no room.
      for (const holder of holderClass.waiting) {
        if (!this.#hasRoomIn(holderClass)) break;
        holderClass.waiting.delete(holder);
        holder.wake();
      }
    }
    this.#isAwaited = this.#classes.some(({ waiting }) => waiting.size > 0);
  }

  /** REQUIRES: the connections have ended. */
  stop(): void {
    this.#cancelLook?.();
  }

  #begin(holder: Holder): void {
    const { takenBytes } = holder;
    this.#holders.set(holder, { atMs: this.#parts.clock.elapsedMs(), takenBytes });
  }

  /** Its class depends on the proof, so that changes only here, where it holds nothing. */
  #end(holder: Holder): void {
    const began = assertPresent(this.#holders.get(holder), "who counted has begun to");
    this.#holders.delete(holder);
    const isPrompt = this.#parts.clock.elapsedMs() - began.atMs < stallNearLimitMs;
    const takenBytes = holder.takenBytes - began.takenBytes;
    holder.provenBytes = isPrompt ? Math.max(holder.provenBytes, takenBytes) : 0;
  }

  #classOf({ provenBytes }: Holder, sizeBytes: number): HolderClass {
    const rank = rankOf(sizeBytes);
    const isProven = provenBytes > ownBytesMax && rankOf(provenBytes) >= rank;
    return this.#classes[2 * rank + (isProven ? 0 : 1)] as HolderClass;
  }

  #hasRoomIn({ heldBytes }: HolderClass): boolean {
    if (!this.#isNearLimit()) return true;
    return heldBytes < this.#bytesMax * reserveShare && this.sizeBytes < this.#bytesMax;
  }

  #isNearLimit(): boolean {
    return this.sizeBytes >= this.#bytesMax * nearLimitShare;
  }

  #isMuchHeld(): boolean {
    return this.#heldBytes >= this.#bytesMax / 2;
  }

  #lookLater(): void {
    if (!this.#isMuchHeld()) return;
    this.#cancelLook ??= this.#parts.clock.schedule(lookMs, () => {
      if (this.#isMuchHeld()) this.#look(this.#parts.clock.elapsedMs());
      this.#cancelLook = undefined;
      this.#lookLater();
    });
  }

  #look(nowMs: number): void {
    this.#cutStalled(nowMs);
    this.wakeWaiting();
    if (this.#isAwaited && nowMs - this.#saidFullMs >= fullLineMs) this.#sayFull(nowMs);
  }

  #cutStalled(nowMs: number): void {
    const { counters, log } = this.#parts;
    const isNearLimit = this.#isNearLimit();
    for (const [holder, began] of this.#holders) {
      const patienceMs = isNearLimit ? patienceMsOf(holder.takenBytes - began.takenBytes) : stallMs;
      if (holder.stalledMs(nowMs) < patienceMs) continue;
      const { remote, countedBytes } = holder;
      counters.outboundCuts++;
      log.warn("broker.outbound_stalled", { remote, sizeBytes: countedBytes });
      holder.cut();
    }
  }

  /** Those who read slowly, or leave before they are cut, are named nowhere else. */
  #sayFull(nowMs: number): void {
    this.#saidFullMs = nowMs;
    const holders = [...this.#holders.keys()];
    const largest = holders.reduce((a, b) => (b.countedBytes > a.countedBytes ? b : a));
    this.#parts.log.warn("broker.outbound_full", {
      outboundTotalBytesMax: this.#bytesMax,
      holders: holders.length,
      waiting: this.#classes.reduce((sum, { waiting }) => sum + waiting.size, 0),
      remote: largest.remote,
      sizeBytes: largest.countedBytes,
    });
  }
}

function rankOf(sizeBytes: number): number {
  let rank = 0;
  while (sizeBytes > (rankBytes[rank] as number)) rank++;
  return rank;
}

/** Near the limit. All that a network has taken may still lie in the system's buffer. */
function patienceMsOf(takenBytes: number): number {
  return Math.min(stallMs, Math.max(stallNearLimitMs, takenBytes / bufferedBytesPerMs));
}
