// What waits for the network, of all connections together (docs/decisions/132-outbound-total.md).
//
// Keeps: a connection may always hold a little. More is admitted to one that is behind while half
// of the total is free, and to others until all is taken. Who finds no room is told, in the order
// they came. Once half is taken, all are cut whose networks have long taken nothing.
// Shared bytes count once, except towards that half: the system has its buffers for each.

import { assertPresent, type Cancel, type Clock } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { LimitedLog } from "./limited-log.ts";

/** What a connection may hold whatever the others do: about what it costs by itself. */
export const ownBytesMax = 16 * 1024;
/** A network that takes nothing for so long has stalled: TCP has tried some eight times. */
export const stallMs = 60_000;
/** The same from `nearLimitShare` on. A system takes some 25 KB at once: 5 KB a second will do. */
export const stallNearLimitMs = 5000;
const nearLimitShare = 3 / 4;
const lookMs = 1000;
/** A turn shares so many totals at most: it still makes each packet, a quarter second for a GiB. */
export const turnTotalsMax = 2;

export interface Holder {
  readonly remote: string;
  /** Its network was still busy with one write when the next was due. */
  readonly isBehind: boolean;
  /** Kept by the total. */
  countedBytes: number;
  /** Since a call first found its network where it is now; 0 where that has taken all. */
  stalledMs(nowMs: number): number;
  /** The total has room again. */
  wake(): void;
  /** Its count is given up at once. */
  cut(): void;
}

export type OutboundTotalParts = {
  readonly clock: Clock;
  readonly counters: Pick<BrokerCounters, "outboundTotalFull" | "outboundCuts">;
  readonly log: Pick<LimitedLog, "warn">;
};

export class OutboundTotal {
  readonly #bytesMax: number;
  readonly #parts: OutboundTotalParts;
  readonly #holders = new Set<Holder>();
  readonly #waiting = new Set<Holder>();
  /** Bytes that holders have in common, and how often. */
  readonly #shares = new Map<Buffer, number>();
  /** Of those that hold more than their own, each by itself. */
  #heldBytes = 0;
  /** Of that, what is no memory: each share but for its first holder. */
  #repeatedBytes = 0;
  /** Shared in this turn, for each holder. */
  #turnBytes = 0;
  #cancelLook: Cancel | undefined;

  constructor(bytesMax: number, parts: OutboundTotalParts) {
    this.#bytesMax = bytesMax;
    this.#parts = parts;
  }

  get sizeBytes(): number {
    return this.#heldBytes - this.#repeatedBytes;
  }

  get isCrowded(): boolean {
    return this.sizeBytes >= this.#bytesMax / 2;
  }

  /** Whether it may hold more than its own. The last message may pass the total. */
  admits(holder: Holder): boolean {
    if (holder.isBehind ? !this.isCrowded : this.sizeBytes < this.#bytesMax) return true;
    this.#parts.counters.outboundTotalFull++;
    // One that is behind asks again when its network has taken the write.
    if (!holder.isBehind) this.#waiting.add(holder);
    return false;
  }

  /** What it holds now; 0: no more than its own. */
  count(holder: Holder, sizeBytes: number): void {
    if (sizeBytes === holder.countedBytes) return;
    if (sizeBytes === 0) this.#holders.delete(holder);
    else if (holder.countedBytes === 0) this.#holders.add(holder);
    this.#heldBytes += sizeBytes - holder.countedBytes;
    holder.countedBytes = sizeBytes;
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
    this.#waiting.delete(holder);
    this.count(holder, 0);
  }

  /** Sessions send meanwhile: not to be called within a delivery. */
  wakeWaiting(): void {
    if (this.#waiting.size === 0) return;
    // One that is refused again goes to the end, and then there is no room.
    for (const holder of this.#waiting) {
      if (this.sizeBytes >= this.#bytesMax) return;
      this.#waiting.delete(holder);
      holder.wake();
    }
  }

  /** REQUIRES: the connections have ended. */
  stop(): void {
    this.#cancelLook?.();
  }

  #isMuchHeld(): boolean {
    return this.#heldBytes >= this.#bytesMax / 2;
  }

  #lookLater(): void {
    if (!this.#isMuchHeld()) return;
    this.#cancelLook ??= this.#parts.clock.schedule(lookMs, () => {
      if (this.#isMuchHeld()) this.#cutStalled();
      this.#cancelLook = undefined;
      this.#lookLater();
    });
  }

  #cutStalled(): void {
    const { clock, counters, log } = this.#parts;
    const nowMs = clock.elapsedMs();
    const isNearLimit = this.sizeBytes >= this.#bytesMax * nearLimitShare;
    const patienceMs = isNearLimit ? stallNearLimitMs : stallMs;
    for (const holder of this.#holders) {
      if (holder.stalledMs(nowMs) < patienceMs) continue;
      const { remote, countedBytes } = holder;
      counters.outboundCuts++;
      log.warn("broker.outbound_stalled", { remote, sizeBytes: countedBytes });
      holder.cut();
    }
    this.wakeWaiting();
  }
}
