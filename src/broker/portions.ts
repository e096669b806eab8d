// How much of its clients a turn of the event loop reads (docs/decisions/052-portions.md).
//
// Catch-up outranks reading from publishers. A reader gets one window a turn at best, and publishers,
// read to the end, bring many: one that has fallen behind would stay there, or be ended where its queue
// is in memory. So while readers catch up, a turn reads a fraction of a window, and who has more to say
// stands in line.
//
// On a cluster any turn becomes a short one once it has read very much: other nodes wait for its end.
//
// Keeps: nobody waits for a reader. For readers turns only become shorter, and only behind progress:
// one that takes nothing costs nothing further. The line is in order, and has a client once at most.

import { type Clock, PlannedTask, Queue } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";

/** One read of a TCP socket; a message of WebSocket may have megabytes. */
export const portionBytesMax = 64 * 1024;
/** The acks of a window of 1,000 are never cut. */
export const portionBytesMin = 4 * 1024;

/** What packets cost a portion beyond their bytes. */
export const costs = {
  /** Between two breaks: an alias of three bytes may stand for a topic of kilobytes. */
  max: 1024 * 1024,
  /** 256 filters between two breaks. */
  filter: 4 * 1024,
  /** Each is an entry of the log by itself. */
  retained: 1024,
  /** Sixteen of a client that is blocked: each waits as 600 bytes of objects, the rest as it came. */
  held: 64 * 1024,
} as const;
/** Among those in line; of small messages about a turn's. */
const sharedBytes = 32 * 1024;
/** A quarter of a reader's window, in messages and bytes. */
export const turnMessagesMax = 256;
export const turnBytesMax = 256 * 1024;
/**
 * Of one in line, within `sharedBytes`: each share costs writes of its own, of acks and messages.
 * Not in tight turns: publishers would be fast enough to overrun a reader that lacks a core.
 */
const shareMessagesMin = turnMessagesMax / 2;
/** Readers of the store that take fewer at a time wait for their own small windows. */
const tightMessagesMin = 64;
/** Some tenths of a second where each message goes by itself; peers give up after 2 s of silence. */
export const clusterTurnMessagesMax = 4096;
/** Turns without its progress behind which a reader is slow by itself, or has caught up. */
const yieldTurns = 16;

/** Messages that readers have taken where they are behind; in memory also queues that began. */
type Progress = { inStore(): number; inMemory(): number };

export interface PortionWaiter {
  takeTurn(): void;
}

export class Portions {
  readonly #nextTurn: PlannedTask;
  readonly #counters: Pick<BrokerCounters, "portionsCut">;
  readonly #progress: Progress;
  readonly #longTurnMessagesMax: number | undefined;
  readonly #line = new Queue<PortionWaiter>();
  #seenInStore = 0;
  #seenInMemory = 0;
  #turnsLeft = 0;
  /** Those of them that are for a queue in memory, or for readers that take much. */
  #tightTurnsLeft = 0;
  /** Read in this turn, if it is a short one or may become one. */
  #messages = 0;
  #bytes = 0;

  constructor(
    clock: Clock,
    counters: Pick<BrokerCounters, "portionsCut">,
    progress: Progress,
    longTurnMessagesMax?: number,
  ) {
    this.#nextTurn = new PlannedTask(clock, () => this.#beginTurn());
    this.#counters = counters;
    this.#progress = progress;
    this.#longTurnMessagesMax = longTurnMessagesMax;
  }

  /** Readers are catching up, or this turn has read all that a long one may. */
  get isShort(): boolean {
    const inStore = this.#progress.inStore();
    const inMemory = this.#progress.inMemory();
    const taken = inStore - this.#seenInStore;
    const isTight = inMemory !== this.#seenInMemory || taken >= tightMessagesMin;
    if (isTight) this.#tightTurnsLeft = yieldTurns;
    if (isTight || taken !== 0) this.#turnsLeft = yieldTurns;
    this.#seenInStore = inStore;
    this.#seenInMemory = inMemory;
    return this.#turnsLeft > 0;
  }

  /** On a cluster: this turn has read all that a long one may, also of those who pass the line. */
  get isOverBound(): boolean {
    return this.#messages >= (this.#longTurnMessagesMax ?? Number.POSITIVE_INFINITY);
  }

  get waitingCount(): number {
    return this.#line.size;
  }

  /**
   * How many bytes may be read now of a client that has sent so many. For the rest: `wait`.
   * `messageBytes`: of each of its last PUBLISHes.
   */
  allow(sentBytes: number, messageBytes = 0): number {
    if (!this.isShort) return Math.min(sentBytes, portionBytesMax);
    this.#nextTurn.plan();
    const shareBytes = Math.max(
      portionBytesMin,
      this.#tightTurnsLeft > 0 ? 0 : Math.min(sharedBytes, shareMessagesMin * messageBytes),
      Math.floor(sharedBytes / (this.#line.size + 1)),
    );
    const allowedBytes = this.#isFull() ? 0 : Math.min(sentBytes, shareBytes);
    if (allowedBytes < sentBytes) this.#counters.portionsCut++;
    this.#bytes += allowedBytes;
    return allowedBytes;
  }

  /** A portion had so many PUBLISHes. */
  count(messages: number): void {
    const isBounded = this.#longTurnMessagesMax !== undefined;
    if (messages === 0 || (this.#turnsLeft === 0 && !isBounded)) return;
    if (isBounded) this.#nextTurn.plan();
    this.#messages += messages;
    if (this.isOverBound) this.#turnsLeft ||= 1;
  }

  /** Has it go on in a later turn, behind those who wait already. */
  wait(waiter: PortionWaiter): void {
    this.#line.push(waiter);
    this.#nextTurn.plan();
  }

  #isFull(): boolean {
    if (this.#turnsLeft === 0) return false;
    return this.#messages >= turnMessagesMax || this.#bytes >= turnBytesMax;
  }

  #beginTurn(): void {
    this.#messages = 0;
    this.#bytes = 0;
    if (this.#turnsLeft > 0) this.#turnsLeft--;
    if (this.#tightTurnsLeft > 0) this.#tightTurnsLeft--;
    for (let left = this.#line.size; left > 0 && !this.#isFull(); left--) {
      this.#line.shift()?.takeTurn();
    }
    if (this.#line.size > 0) this.#nextTurn.plan();
  }
}

/** A portion of them. */
export function headOf(bytes: Buffer, bytesMax: number): Buffer {
  return bytes.length > bytesMax ? bytes.subarray(0, bytesMax) : bytes;
}
