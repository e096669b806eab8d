// How much may be under way to one client, in messages and bytes, and to all of them together
// (docs/decisions/152-stalled-readers.md).
//
// Keeps: one message is admitted whatever its size, and a little whatever the others hold. Beyond
// that no window grows above what is free of the total. Half of it is for those who ack.

/** Of the heap, where it has an entry and a record. */
export const messageBytes = 512;
/** What a window may hold uncounted: about what its connection costs by itself. */
export const ownBytesMax = 16 * 1024;

export type WindowOwner = {
  /** There is room that no ack of its own has made. */
  wake(): void;
};

type Turns = { soon(task: () => void): void };
type Counters = { inflightTotalFull: number };

/** Of a node. */
export class WindowTotal {
  /** What windows hold beyond their own. */
  sizeBytes = 0;
  readonly #bytesMax: number;
  readonly #turns: Turns;
  readonly #counters: Counters;
  /** Refused, and without an ack since: their clients may wait for more before they send one. */
  readonly #waiting = new Set<WindowOwner>();
  #isWakePlanned = false;

  constructor(bytesMax: number, turns: Turns, counters: Counters) {
    this.#bytesMax = bytesMax;
    this.#turns = turns;
    this.#counters = counters;
  }

  /** Below, no window is as large as what is free of the first half. */
  get isCrowded(): boolean {
    return this.sizeBytes >= this.#bytesMax / 4;
  }

  /** The most that a window may hold, whose client has acked so much since the total is crowded. */
  shareOf(ackedBytes: number): number {
    const freeBytes = this.#bytesMax - this.sizeBytes;
    const earnedBytes = Math.min(ackedBytes, freeBytes);
    return ownBytesMax + Math.max(0, freeBytes - this.#bytesMax / 2, earnedBytes);
  }

  refused(owner: WindowOwner): void {
    if (!this.#waiting.has(owner)) this.#counters.inflightTotalFull++;
    this.#waiting.add(owner);
  }

  /** Its window has given something back. */
  released(owner: WindowOwner): void {
    if (this.#waiting.size === 0) return;
    this.#waiting.delete(owner);
    if (this.isCrowded || this.#isWakePlanned) return;
    this.#isWakePlanned = true;
    this.#turns.soon(() => this.#wakeWaiting());
  }

  #wakeWaiting(): void {
    this.#isWakePlanned = false;
    for (const owner of [...this.#waiting]) {
      if (this.isCrowded) return;
      if (this.#waiting.delete(owner)) owner.wake();
    }
  }
}

export class Window {
  readonly #countMax: number;
  readonly #bytesMax: number;
  readonly #owner: WindowOwner;
  #total: WindowTotal | undefined;
  #count = 0;
  #bytes = 0;
  /** As the total counts. */
  #countedBytes = 0;
  #ackedBytes = 0;

  constructor(countMax: number, bytesMax: number, owner: WindowOwner) {
    this.#countMax = countMax;
    this.#bytesMax = bytesMax;
    this.#owner = owner;
  }

  get count(): number {
    return this.#count;
  }

  /** It counts there from its next change on, until `leave`. */
  join(total: WindowTotal | undefined): void {
    this.#total = total;
  }

  leave(): void {
    const total = this.#total;
    if (total === undefined) return;
    this.#total = undefined;
    total.sizeBytes -= this.#countedBytes;
    this.#countedBytes = 0;
    total.released(this.#owner);
  }

  /** So many messages, of this size together. */
  admits(sizeBytes: number, count = 1): boolean {
    const countAfter = this.#count + count;
    const bytesAfter = this.#bytes + sizeBytes;
    if (countAfter === 1) return true;
    if (countAfter > this.#countMax || bytesAfter > this.#bytesMax) return false;
    const total = this.#total;
    if (total === undefined) return true;
    if (bytesAfter + countAfter * messageBytes <= total.shareOf(this.#ackedBytes)) return true;
    total.refused(this.#owner);
    return false;
  }

  /** How many messages of a run are admitted, from its first on. */
  admitsOf(run: { readonly count: number; frameBytes(index: number): number }): number {
    const countMax = Math.max(0, Math.min(run.count, this.#countMax - this.#count));
    let bytes = 0;
    for (let index = 0; index < countMax; index++) bytes += run.frameBytes(index);
    let count = countMax;
    while (count > 0 && !this.admits(bytes, count)) bytes -= run.frameBytes(--count);
    return count;
  }

  /** May exceed the limits: releases owed from an earlier connection hold slots too. */
  take(sizeBytes: number, count = 1): void {
    this.#count += count;
    this.#bytes += sizeBytes;
    const total = this.#total;
    if (total === undefined) return;
    if (!total.isCrowded) this.#ackedBytes = 0;
    const heldBytes = this.#count > 1 ? this.#bytes + this.#count * messageBytes : 0;
    const countedBytes = Math.max(0, heldBytes - ownBytesMax);
    total.sizeBytes += countedBytes - this.#countedBytes;
    this.#countedBytes = countedBytes;
  }

  /** Undoes a `take`: the message has not left. */
  giveBack(sizeBytes: number): void {
    this.take(-sizeBytes, -1);
  }

  /** They are finished. */
  release(sizeBytes: number, count = 1): void {
    if (count === 0) return;
    if (this.#total !== undefined) this.#ackedBytes += sizeBytes + count * messageBytes;
    this.take(-sizeBytes, -count);
    this.#total?.released(this.#owner);
  }
}
