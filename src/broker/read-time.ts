// How long the packets of one client have taken in this turn: filters, rules and subscribers make
// them dear, not their bytes. The clock is asked only now and then, so a quiet client is hardly timed.

import type { Clock } from "../base/index.ts";
import { type Floods, shareMsMin } from "./floods.ts";

/** Packets, and topics of runs, between two looks at the clock, while they are cheap. */
const stepsPerLook = 32;
/** Two windows at QoS 2. Acks make room, and so many in a turn are not timed. */
export const freeAcksMax = 4096;

type ReadTimeParts = { readonly clock: Clock; readonly floods: Floods };

export class ReadTime {
  /** Its share of any turn so far, by time or by filters; or it has waited for its own filters. */
  hasBeenOver = false;
  readonly #parts: ReadTimeParts;
  #steps = 0;
  #stepsMax = stepsPerLook;
  #lookedMs = 0;
  /** That of the fields below. */
  #turn = 0;
  #spentMs = 0;
  #acks = 0;
  #isOver = false;
  #isOverrun = false;

  constructor(parts: ReadTimeParts) {
    this.#parts = parts;
  }

  /** It has had its share of this turn. */
  get isOver(): boolean {
    return this.#isOver && this.#turn === this.#parts.floods.turn;
  }

  /** Beyond its share, one read of its transport has taken `shareMsMin`: only a pause stops that. */
  get isOverrun(): boolean {
    return this.#isOverrun;
  }

  get spentMs(): number {
    return this.#spentMs;
  }

  /** Bytes have come. Right behind its last, the time between is its own: of TLS or WebSocket. */
  arrive(): void {
    const { floods } = this.#parts;
    if (floods.arrive(this)) this.#look();
    else if (floods.isWatched) this.begin();
  }

  /** A read begins: what has passed before was spent on others. Returns the time. */
  begin(): number {
    const { clock, floods } = this.#parts;
    if (this.#turn !== floods.turn) {
      this.#turn = floods.turn;
      this.#spentMs = 0;
      this.#acks = 0;
      this.#isOver = false;
      this.#isOverrun = false;
    }
    floods.begin(this);
    const nowMs = clock.elapsedMs();
    this.#lookedMs = nowMs;
    return nowMs;
  }

  /** They are timed with the next step. */
  countPublishes(count: number): void {
    this.#steps += count;
  }

  countAcks(count: number): void {
    this.#acks += count;
  }

  step(): void {
    if (++this.#steps >= this.#stepsMax) this.#look();
  }

  /** A read has ended. */
  end(): void {
    if (this.#acks > freeAcksMax) this.#look();
  }

  #look(): void {
    const { clock, floods } = this.#parts;
    const ms = clock.elapsedMs() - this.#lookedMs;
    // Among thousands of filters one step takes a share. A few cheap ones do not end that.
    this.#stepsMax = ms >= shareMsMin ? 1 : Math.min(stepsPerLook, this.#stepsMax + 1);
    this.#steps = 0;
    this.#lookedMs += ms;
    this.#spentMs += ms;
    floods.spend(ms);
    this.#isOverrun = this.#isOver && ms >= shareMsMin;
    this.#isOver = this.#spentMs >= floods.shareMs;
    this.hasBeenOver ||= this.#isOver;
  }
}
