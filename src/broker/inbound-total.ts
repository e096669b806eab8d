// Large packets that have come in part, of all connections together
// (docs/decisions/153-fleets-that-flush.md).
//
// Keeps: only what has really come counts, and nobody waits. Above the total those are cut that have
// fallen silent, the longest first; far above it any, but never the last.

import { type Clock, PlannedTask } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { LimitedLog } from "./limited-log.ts";

/** Of hundreds that upload together, some are not heard for five seconds and more. */
export const silentMs = 30_000;
/** Times the total: a byte every few seconds is no silence. */
export const brimTimes = 4;
/** Above the total. */
export const lookMs = 1000;

export interface Sender {
  readonly remote: string;
  /** It is the broker that does not read. */
  readonly isBehind: boolean;
  /** Ends its connection. */
  cut(): void;
}

export type InboundTotalParts = {
  readonly clock: Clock;
  readonly counters: Pick<BrokerCounters, "inboundCuts">;
  readonly log: Pick<LimitedLog, "warn">;
};

export class InboundTotal {
  readonly #bytesMax: number;
  readonly #parts: InboundTotalParts;
  /** In the order in which they were heard. */
  readonly #senders = new Map<Sender, { readonly sizeBytes: number; readonly heardMs: number }>();
  readonly #look: PlannedTask;
  #sizeBytes = 0;

  constructor(bytesMax: number, parts: InboundTotalParts) {
    this.#bytesMax = bytesMax;
    this.#parts = parts;
    // Behind the reading of what has arrived: after a long turn, timers come first.
    this.#look = new PlannedTask(parts.clock, () => parts.clock.soon(() => this.#shed()));
  }

  /** So much of its packet has come by now. */
  count(sender: Sender, partBytes: number): void {
    this.#note(sender, partBytes, this.#parts.clock.elapsedMs());
    this.#shed(sender);
  }

  forget(sender: Sender): void {
    this.#sizeBytes -= this.#senders.get(sender)?.sizeBytes ?? 0;
    this.#senders.delete(sender);
  }

  #shed(justHeard?: Sender): void {
    if (!this.#isOver()) return;
    const nowMs = this.#parts.clock.elapsedMs();
    for (const [oldest, { sizeBytes, heardMs }] of this.#senders) {
      if (!this.#isOver() || oldest === justHeard) break;
      const isAtBrim = this.#sizeBytes > brimTimes * this.#bytesMax;
      if (!isAtBrim && nowMs - heardMs < silentMs) break;
      if (!isAtBrim && oldest.isBehind) this.#note(oldest, sizeBytes, nowMs);
      else this.#cut(oldest, sizeBytes);
    }
    if (this.#isOver()) this.#look.planAfter(lookMs);
  }

  #isOver(): boolean {
    return this.#sizeBytes > this.#bytesMax && this.#senders.size > 1;
  }

  #note(sender: Sender, sizeBytes: number, heardMs: number): void {
    this.forget(sender);
    this.#sizeBytes += sizeBytes;
    this.#senders.set(sender, { sizeBytes, heardMs });
  }

  #cut(sender: Sender, sizeBytes: number): void {
    this.forget(sender);
    this.#parts.counters.inboundCuts++;
    this.#parts.log.warn("broker.inbound_cut", { remote: sender.remote, sizeBytes });
    sender.cut();
  }
}
