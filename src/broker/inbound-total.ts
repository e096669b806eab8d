// Large packets that have come in part, of all connections together
// (docs/decisions/153-fleets-that-flush.md).
//
// Keeps: only what has really come counts, and nobody waits. Above the total those are cut of whom
// nothing has been read for longest, but never the last.

import type { BrokerCounters } from "./counters.ts";
import type { LimitedLog } from "./limited-log.ts";

export interface Sender {
  readonly remote: string;
  /** Ends its connection. */
  cut(): void;
}

export type InboundTotalParts = {
  readonly counters: Pick<BrokerCounters, "inboundCuts">;
  readonly log: Pick<LimitedLog, "warn">;
};

export class InboundTotal {
  readonly #parts: InboundTotalParts;
  /** With their bytes, in the order of their last reads. */
  readonly #senders = new Map<Sender, number>();
  #freeBytes: number;

  constructor(bytesMax: number, parts: InboundTotalParts) {
    this.#freeBytes = bytesMax;
    this.#parts = parts;
  }

  /** So much of its packet has come by now. */
  count(sender: Sender, partBytes: number): void {
    this.forget(sender);
    this.#freeBytes -= partBytes;
    this.#senders.set(sender, partBytes);
    for (const [oldest, sizeBytes] of this.#senders) {
      if (this.#freeBytes >= 0 || oldest === sender) return;
      this.forget(oldest);
      this.#parts.counters.inboundCuts++;
      this.#parts.log.warn("broker.inbound_cut", { remote: oldest.remote, sizeBytes });
      oldest.cut();
    }
  }

  forget(sender: Sender): void {
    this.#freeBytes += this.#senders.get(sender) ?? 0;
    this.#senders.delete(sender);
  }
}
