// Large packets that have come in part, of all connections together
// (docs/decisions/153-fleets-that-flush.md).
//
// Keeps: only what has really come counts, and nobody waits. Above the total those are cut that have
// fallen silent, the longest first; far above it any, but never the last. Silence is judged as
// deadlines are (connection-timers.ts): nobody pays for a long turn.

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
    this.#look = new PlannedTask(parts.clock, () => {
      const rungMs = parts.clock.elapsedMs();
      parts.clock.soon(() => this.#cutSilent(rungMs));
    });
  }

  /** So much of its packet has come by now. */
  count(sender: Sender, partBytes: number): void {
    this.#note(sender, partBytes);
    if (!this.#isOver(1)) return;
    this.#look.planAfter(lookMs);
    for (const [oldest, { sizeBytes }] of this.#senders) {
      if (!this.#isOver(brimTimes)) return;
      this.#cut(oldest, sizeBytes);
    }
  }

  /** The broker has not read it: its silence counts from now. */
  excuse(sender: Sender): void {
    const known = this.#senders.get(sender);
    if (known !== undefined) this.#note(sender, known.sizeBytes);
  }

  forget(sender: Sender): void {
    this.#sizeBytes -= this.#senders.get(sender)?.sizeBytes ?? 0;
    this.#senders.delete(sender);
  }

  #cutSilent(asOfMs: number): void {
    for (const [oldest, { sizeBytes, heardMs }] of this.#senders) {
      if (!this.#isOver(1) || asOfMs - heardMs < silentMs) break;
      if (oldest.isBehind) this.excuse(oldest);
      else this.#cut(oldest, sizeBytes);
    }
    if (this.#isOver(1)) this.#look.planAfter(lookMs);
  }

  #isOver(times: number): boolean {
    return this.#sizeBytes > times * this.#bytesMax && this.#senders.size > 1;
  }

  #note(sender: Sender, sizeBytes: number): void {
    this.forget(sender);
    this.#sizeBytes += sizeBytes;
    this.#senders.set(sender, { sizeBytes, heardMs: this.#parts.clock.elapsedMs() });
  }

  #cut(sender: Sender, sizeBytes: number): void {
    this.forget(sender);
    this.#parts.counters.inboundCuts++;
    this.#parts.log.warn("broker.inbound_cut", { remote: sender.remote, sizeBytes });
    sender.cut();
  }
}
