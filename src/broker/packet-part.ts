// What has come of a client's packet that takes several reads. A large one counts in the inbound
// total, and waits for a large broadcast: the next would have the rest of that written in one turn.

import type { ConnectionTimers } from "./connection-timers.ts";
import type { InboundTotal, Sender } from "./inbound-total.ts";
import type { ConnectionOutput } from "./write-path.ts";

/** Reads of so many bytes that end no packet are part of a large one. */
const largeBytesMin = 16 * 1024;
/** For one packet: more than a broadcast takes, less than a takeover waits. Floods have no end. */
export const largeWaitMsMax = 500;

type Owner = Sender & { update(): void };
type WaitParts = { readonly output: ConnectionOutput; readonly timers: ConnectionTimers };

export class PacketPart {
  readonly #owner: Owner;
  readonly #inbound: InboundTotal;
  #sizeBytes = 0;
  #wait: "none" | "begun" | "over" = "none";

  constructor(owner: Owner, inbound: InboundTotal) {
    this.#owner = owner;
    this.#inbound = inbound;
  }

  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  get isLarge(): boolean {
    return this.#sizeBytes >= largeBytesMin;
  }

  add(sizeBytes: number): void {
    this.#sizeBytes += sizeBytes;
    if (this.isLarge) this.keep(0);
    else this.forget();
  }

  /** So much more waits in the transport, until the next `add`. */
  keep(keptBytes: number): void {
    this.#inbound.count(this.#owner, this.#sizeBytes + keptBytes);
  }

  forget(): void {
    this.#inbound.forget(this.#owner);
  }

  /** The first true begins the wait. */
  awaitsBroadcast({ output, timers }: WaitParts): boolean {
    if (!this.isLarge || this.#wait === "over" || !output.awaitsLarge()) return false;
    if (this.#wait === "begun") return true;
    this.#wait = "begun";
    timers.after(largeWaitMsMax, () => {
      this.#wait = "over";
      this.#owner.update();
    });
    return true;
  }
}
