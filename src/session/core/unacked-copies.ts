// Messages that shared groups have dealt, that are not stored and not acked yet. A copy of each is
// kept, to deal it again should its member leave.
//
// Keeps: the copies of all groups share one limit. Above it the oldest are let go, which nobody
// notices unless their members then leave (docs/decisions/181-unacked-copies.md).

import type { Ttv } from "../../store/index.ts";
import type { KeptMessage } from "../api.ts";
import type { Dealt } from "./dealt.ts";
import { keepMessage, keptBytes } from "./kept-message.ts";
import { type MemoryQueueLimits, placeBytes, relievedShare } from "./memory-queues.ts";
import { SlabWatch } from "./slab-watch.ts";

export interface CopyOwner {
  /** Its member has left. `message`: undefined where the copy was let go. */
  copyReturned(message: Ttv | undefined, sent: boolean): void;
}

/** Of a node. */
export class UnackedCopies {
  /** Apart from that of the queues: no session is ended for them. A message counts once. */
  sizeBytes = 0;
  readonly #limits: MemoryQueueLimits;
  readonly #counters: { groupCopiesDropped: number };
  readonly #slabs = new SlabWatch(() => this.#messages());
  #messageCount = 0;
  #oldest: Copy | undefined;
  #newest: Copy | undefined;

  constructor(limits: MemoryQueueLimits, counters: { groupCopiesDropped: number }) {
    this.#limits = limits;
    this.#counters = counters;
  }

  /** It counts until it is done, or back. Of QoS 0 nothing is kept. */
  keep(message: Ttv, owner: CopyOwner): Dealt {
    const copy = new Copy(this, owner);
    if (message.qos === 0) return copy;
    const kept = keepMessage(message);
    copy.message = kept;
    copy.older = this.#newest;
    if (this.#newest === undefined) this.#oldest = copy;
    else this.#newest.newer = copy;
    this.#newest = copy;
    this.sizeBytes += placeBytes;
    if (kept.copyCount++ > 0) return copy;
    this.sizeBytes += keptBytes(kept);
    this.#slabs.added(kept, ++this.#messageCount);
    return copy;
  }

  /** For when a member has taken one. */
  relieve(): void {
    const bytesMax = this.#limits.memoryQueueTotalBytesMax;
    if (this.sizeBytes <= bytesMax) return;
    while (this.#oldest !== undefined && this.sizeBytes > relievedShare * bytesMax) {
      this.#counters.groupCopiesDropped++;
      this.release(this.#oldest);
    }
  }

  /** Returns what it still had. */
  release(copy: Copy): Ttv | undefined {
    const { message, older, newer } = copy;
    if (message === undefined) return undefined;
    this.sizeBytes -= placeBytes;
    if (--message.copyCount === 0) {
      this.sizeBytes -= keptBytes(message);
      this.#messageCount--;
    }
    if (older === undefined) this.#oldest = newer;
    else older.newer = newer;
    if (newer === undefined) this.#newest = older;
    else newer.older = older;
    copy.message = copy.older = copy.newer = undefined;
    return message;
  }

  /** Each once. A set of all would take longer than the sweep. */
  *#messages(): Generator<Ttv> {
    const shared = new Set<Ttv>();
    for (let copy = this.#oldest; copy?.message; copy = copy.newer) {
      const { message } = copy;
      if (message.copyCount > 1) {
        if (shared.has(message)) continue;
        shared.add(message);
      }
      yield message;
    }
  }
}

/** A link of a list: members ack in any order. */
class Copy implements Dealt {
  readonly waitsForGroup = false;
  readonly #all: UnackedCopies;
  readonly #owner: CopyOwner;
  message: KeptMessage | undefined;
  older: Copy | undefined;
  newer: Copy | undefined;

  constructor(all: UnackedCopies, owner: CopyOwner) {
    this.#all = all;
    this.#owner = owner;
  }

  done(): void {
    this.#all.release(this);
  }

  bound(then: () => void): void {
    this.done();
    then();
  }

  back(sent: boolean): void {
    this.#owner.copyReturned(this.#all.release(this), sent);
  }

  unsure(): void {
    // Not met: no member writes a record of what is not stored.
    this.done();
  }
}
