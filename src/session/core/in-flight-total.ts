// Messages in flight to all durable sessions of a node (docs/decisions/152-stalled-readers.md): one
// that stays unacked has an entry and a record, some 400 bytes of the heap.
//
// Keeps: a client may always have a few. Beyond these it is given no more than is free of the total,
// and of its second half no more than it has acked lately. Nobody is cut below three quarters.

import type { Cancel, Clock } from "../../base/index.ts";

/** Not counted: about what a connection costs by itself, and the whole window of other brokers. */
export const ownCountMax = 32;
/** Longer than a round trip: acks count in full for so long. */
export const lookMs = 1000;
/** Without an ack for so many, a client has stalled. */
export const stalledLooks = 10;
/** Of the limit. Below it no share is as large as what is free of the first half. */
const crowdedPart = 1 / 4;
/** Above it those are cut who have stalled. */
const nearPart = 3 / 4;
/** Above it others too. Only what sessions bring back from earlier connections passes the limit. */
const brimPart = 2;

export interface ShareOwner {
  /** There is room that no ack of its own has made. */
  wake(): void;
  /** Ends the connection, which has so many in flight. Its share leaves at once. */
  cut(count: number): void;
}

/** Of one connection; kept by the total. */
export type Share = {
  readonly owner: ShareOwner;
  count: number;
  /** While the total was crowded; they count half with each look behind `heardLook`. */
  acks: number;
  /** Of its last ack, or when it last had no more than its own. */
  heardLook: number;
  /** Since its last ack. Its client may wait for more before it sends one. */
  isRefused: boolean;
};

type Counters = { inflightTotalFull: number; inflightCuts: number };

export class InFlightTotal {
  /** What clients have beyond their own. */
  count = 0;
  readonly #countMax: number;
  readonly #clock: Pick<Clock, "schedule">;
  readonly #counters: Counters;
  readonly #shares = new Set<Share>();
  #looks = 0;
  #cancelLook: Cancel | undefined;

  constructor(countMax: number, clock: Pick<Clock, "schedule">, counters: Counters) {
    this.#countMax = countMax;
    this.#clock = clock;
    this.#counters = counters;
  }

  join(owner: ShareOwner, count: number): Share {
    const share = { owner, count: 0, acks: 0, heardLook: this.#looks, isRefused: false };
    this.#shares.add(share);
    this.update(share, count);
    return share;
  }

  /** REQUIRES: it is not updated again. */
  leave(share: Share): void {
    this.update(share, 0);
    this.#shares.delete(share);
    if (this.#shares.size > 0) return;
    this.#cancelLook?.();
    this.#cancelLook = undefined;
  }

  /** How many more it may be sent. Where none, its owner is woken when there is room. */
  ask(share: Share): number {
    const room = this.#roomOf(share);
    if (room > 0 || share.isRefused) return room;
    share.isRefused = true;
    this.#counters.inflightTotalFull++;
    return 0;
  }

  /** It has so many now; what has gone counts as acked. */
  update(share: Share, count: number): void {
    const acked = Math.max(0, share.count - count);
    if (acked > 0 || share.count <= ownCountMax) this.heard(share, acked);
    this.count += Math.max(count, ownCountMax) - Math.max(share.count, ownCountMax);
    share.count = count;
    this.#planLook();
  }

  /** Its client has not stalled, and has finished so many. */
  heard(share: Share, acked = 0): void {
    share.acks = this.#cancelLook === undefined ? 0 : this.#recentAcksOf(share) + acked;
    share.heardLook = this.#looks;
    share.isRefused &&= acked === 0;
  }

  #roomOf(share: Share): number {
    const free = this.#countMax - this.count;
    const earned = Math.min(this.#recentAcksOf(share), free);
    const beyondOwn = Math.max(0, free - (this.#countMax >> 1), earned);
    return Math.max(0, ownCountMax + beyondOwn - share.count);
  }

  #recentAcksOf({ acks, heardLook }: Share): number {
    return acks >> Math.min(31, this.#looks - heardLook);
  }

  #planLook(): void {
    if (this.count < crowdedPart * this.#countMax) return;
    this.#cancelLook ??= this.#clock.schedule(lookMs, () => this.#look());
  }

  #look(): void {
    this.#cancelLook = undefined;
    this.#looks++;
    this.#planLook();
    this.#cutAbove(nearPart, stalledLooks);
    this.#cutAbove(brimPart, 0);
    for (const share of this.#shares) {
      if (!share.isRefused || this.#roomOf(share) === 0) continue;
      share.isRefused = false;
      share.owner.wake();
    }
  }

  /** The largest of those that have been silent so long, and no more of them than it takes. */
  #cutAbove(part: number, silentLooks: number): void {
    const countMax = part * this.#countMax;
    if (this.count <= countMax) return;
    const silent = [...this.#shares].filter((one) => this.#looks - one.heardLook > silentLooks);
    for (const { owner, count } of silent.sort((a, b) => b.count - a.count)) {
      if (this.count <= countMax || count <= ownCountMax) return;
      this.#counters.inflightCuts++;
      owner.cut(count);
    }
  }
}
