// The wait of one client for a store that does not take its messages: since when, for how much longer,
// and what it waits for.
//
// Keeps: the time counts from when the store began to refuse, and begins anew when it has taken
// something: a client whose messages come one by one must not wait anew for each. It is the time of
// one outage: a message that meets another refusal begins it anew, so who goes to and fro between
// two full groups waits at each change. Where no gate tells of the end (writes that fail, a state
// that may not grow), two waits without a fault do.

import type { Cancel, CodedError } from "../base/index.ts";
import type { PublishQueueParts } from "./publish-parts.ts";

export interface StoreWaitOwner {
  /** What was not taken is to be tried again. */
  tryAgain(): void;
  /** The time is over. */
  waitEnded(): void;
}

/** Pause before a write that failed is tried again, when the store does not say that it is closed. */
const retryMs = 100;

export class StoreWait {
  readonly #owner: StoreWaitOwner;
  readonly #parts: Pick<PublishQueueParts, "path" | "clock" | "settings">;
  /** The store takes no writes of this client since then. */
  #sinceMs: number | undefined;
  #lastFaultMs = 0;
  #isWaiting = false;
  #topic: string | undefined;
  /** What the gate of that topic said when the time was over. */
  #refusal: CodedError | undefined;
  #cancelWait: Cancel | undefined;
  #cancelRetry: Cancel | undefined;
  #cancelDeadline: Cancel | undefined;

  constructor(
    owner: StoreWaitOwner,
    parts: Pick<PublishQueueParts, "path" | "clock" | "settings">,
  ) {
    this.#owner = owner;
    this.#parts = parts;
  }

  /** `tryAgain` will be called. */
  get isWaiting(): boolean {
    return this.#isWaiting;
  }

  get restMs(): number {
    const { clock, settings } = this.#parts;
    const nowMs = clock.elapsedMs();
    return (this.#sinceMs ?? nowMs) + settings.publishWaitMs - nowMs;
  }

  /** Something was not taken. */
  refused(): void {
    this.#lastFaultMs = this.#parts.clock.elapsedMs();
    this.#sinceMs ??= this.#lastFaultMs;
  }

  /** A write has failed. */
  failed(): void {
    this.#forgetOldFault();
    this.#lastFaultMs = this.#parts.clock.elapsedMs();
  }

  /** A message is to be written, and none is held: the time counts on if its outage is the same. */
  turnTo(topic: string): void {
    if (this.#sinceMs === undefined || topic === this.#topic) return;
    if (isSameOutage(this.#parts.path.store.refusalOf(topic), this.#refusal)) {
      this.#forgetOldFault();
    } else {
      this.taken();
    }
  }

  #forgetOldFault(): void {
    const { clock, settings } = this.#parts;
    const isOld = clock.elapsedMs() - this.#lastFaultMs > 2 * settings.publishWaitMs;
    if (isOld && !this.#isWaiting) this.taken();
  }

  /** Something was taken. */
  taken(): void {
    this.#sinceMs = undefined;
  }

  /** Waits until the store takes what is published to `topic`. */
  begin(topic: string): void {
    const { clock, path } = this.#parts;
    // The wait for a topic outlasts its refusal, and its group may stay full while others are not.
    if (!this.#isWaiting || topic !== this.#topic) {
      this.#cancelWait?.();
      this.#isWaiting = true;
      this.#topic = topic;
      if (path.store.refusalOf(topic) === undefined) {
        this.#cancelWait = clock.schedule(retryMs, () => this.#owner.tryAgain());
      } else {
        this.#cancelWait = path.store.onceWritable(() => {
          this.taken();
          this.#owner.tryAgain();
        }, topic);
      }
    }
    this.#cancelDeadline ??= clock.schedule(this.restMs, () => {
      this.#cancelDeadline = undefined;
      this.#refusal = path.store.refusalOf(this.#topic ?? topic);
      // It would end the wait, which has to see the store open for the time to begin anew.
      this.#stopRetry();
      this.#owner.waitEnded();
    });
  }

  /** Also in a moment, whether or not the store has opened. REQUIRES: `begin`. */
  retrySoon(): void {
    this.#cancelRetry ??= this.#parts.clock.schedule(retryMs, () => this.#owner.tryAgain());
  }

  end(): void {
    this.#isWaiting = false;
    this.#topic = undefined;
    this.#refusal = undefined;
    this.#cancelWait?.();
    this.#cancelWait = undefined;
    this.#cancelDeadline?.();
    this.#cancelDeadline = undefined;
    this.#stopRetry();
  }

  #stopRetry(): void {
    this.#cancelRetry?.();
    this.#cancelRetry = undefined;
  }
}

/** Not by their messages: that of a low volume says how much is left. */
function isSameOutage(one: CodedError | undefined, other: CodedError | undefined): boolean {
  return one?.code === other?.code && one?.details.group === other?.details.group;
}
