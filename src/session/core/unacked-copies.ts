// Messages that shared groups have dealt, that are not stored and not acked yet. A copy of each is
// kept, to deal it again should its member leave.
//
// Keeps: the copies of all groups share one limit. Above it the oldest are let go, which nobody
// notices unless their members then leave (docs/decisions/181-unacked-copies.md).

import type { Ttv } from "../../store/index.ts";
import type { Dealt } from "./dealt.ts";
import { keepMessage } from "./kept-message.ts";
import { type MemoryQueueLimits, MemoryQueues, QueueAccount } from "./memory-queues.ts";

export interface CopyOwner {
  /** Its member has left. `message`: undefined where the copy was let go. */
  copyReturned(message: Ttv | undefined, sent: boolean): void;
}

/** Of a node. */
export class UnackedCopies {
  /** Not that of the queues: no session is ended for them. */
  readonly #total: MemoryQueues;
  readonly #account: QueueAccount;
  #oldest: Copy | undefined;
  #newest: Copy | undefined;

  constructor(limits: MemoryQueueLimits, counters: { groupCopiesDropped: number }) {
    this.#total = new MemoryQueues(limits);
    this.#account = new QueueAccount(this.#total, () => {
      counters.groupCopiesDropped++;
      this.release(this.#oldest as Copy);
    });
  }

  get sizeBytes(): number {
    return this.#total.sizeBytes;
  }

  /** It counts until it is done, or back. Of QoS 0 nothing is kept. */
  keep(message: Ttv, owner: CopyOwner): Dealt {
    const copy = new Copy(this, owner);
    if (message.qos === 0) return copy;
    copy.message = keepMessage(message);
    this.#account.add(copy.message);
    copy.older = this.#newest;
    if (this.#newest === undefined) this.#oldest = copy;
    else this.#newest.newer = copy;
    this.#newest = copy;
    return copy;
  }

  /** For when a member has taken one. */
  relieve(): void {
    this.#total.relieve();
  }

  /** Returns what it still had. */
  release(copy: Copy): Ttv | undefined {
    const { message, older, newer } = copy;
    if (message === undefined) return undefined;
    this.#account.remove(message);
    if (older === undefined) this.#oldest = newer;
    else older.newer = newer;
    if (newer === undefined) this.#newest = older;
    else newer.older = older;
    copy.message = copy.older = copy.newer = undefined;
    return message;
  }
}

/** A link of a list: members ack in any order. */
class Copy implements Dealt {
  readonly waitsForGroup = false;
  readonly #all: UnackedCopies;
  readonly #owner: CopyOwner;
  message: Ttv | undefined;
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
