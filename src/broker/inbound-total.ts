// Large packets that have come in part, of all connections together
// (docs/decisions/153-fleets-that-flush.md).
//
// Keeps: only what has really come counts, and nobody waits. Above the total those are cut that have
// fallen silent, the longest first; far above it any, but never the last.

import type { Clock } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { LimitedLog } from "./limited-log.ts";

/** Of hundreds that upload together, some are not heard for five seconds and more. */
export const silentMs = 30_000;
/** Times the total: a byte every few seconds is no silence. */
export const brimTimes = 4;

export interface Sender {
  readonly remote: string;
  /** It is the broker that does not read. */
  readonly isBehind: boolean;
  /** Ends its connection. */
  cut(): void;
}

export type InboundTotalParts = {
  readonly clock: Pick<Clock, "elapsedMs">;
  readonly counters: Pick<BrokerCounters, "inboundCuts">;
  readonly log: Pick<LimitedLog, "warn">;
};

export class InboundTotal {
  readonly #bytesMax: number;
  readonly #parts: InboundTotalParts;
  /** In the order in which they were heard. */
  readonly #senders = new Map<Sender, { readonly sizeBytes: number; readonly heardMs: number }>();
  #sizeBytes = 0;

  constructor(bytesMax: number, parts: InboundTotalParts) {
    this.#bytesMax = bytesMax;
    this.#parts = parts;
  }

  /** So much of its packet has come by now. */
  count(sender: Sender, partBytes: number): void {
    const nowMs = this.#parts.clock.elapsedMs();
    this.#note(sender, partBytes, nowMs);
    if (this.#sizeBytes <= this.#bytesMax) return;
    for (const [oldest, { sizeBytes, heardMs }] of this.#senders) {
      if (this.#sizeBytes <= this.#bytesMax || oldest === sender) return;
      const isAtBrim = this.#sizeBytes > brimTimes * this.#bytesMax;
      if (!isAtBrim && nowMs - heardMs < silentMs) return;
      if (!isAtBrim && oldest.isBehind) this.#note(oldest, sizeBytes, nowMs);
      else this.#cut(oldest, sizeBytes);
    }
  }

  forget(sender: Sender): void {
    this.#sizeBytes -= this.#senders.get(sender)?.sizeBytes ?? 0;
    this.#senders.delete(sender);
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
