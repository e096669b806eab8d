// Messages of a shared group that are not stored and that members have not acked yet. The group keeps
// a copy of each, to deal it again should its member leave.
//
// Keeps: the copies of all groups share one limit. Above it the largest group lets go of its oldest,
// which nobody notices unless that member then leaves (docs/decisions/181-unacked-copies.md).

import type { Ttv } from "../../store/index.ts";
import type { SessionContext } from "../context.ts";
import type { Dealt } from "../core/dealt.ts";
import { keepMessage } from "../core/kept-message.ts";
import { QueueAccount } from "../core/memory-queues.ts";

/** `message`: undefined where it was let go. */
type Back = (message: Ttv | undefined, sent: boolean) => void;

export class Unacked {
  readonly back: Back;
  readonly #account: QueueAccount;
  #oldest: Copy | undefined;
  #newest: Copy | undefined;

  constructor({ unackedCopies, counters }: SessionContext, back: Back) {
    this.back = back;
    this.#account = new QueueAccount(unackedCopies, () => {
      counters.groupCopiesDropped++;
      this.release(this.#oldest as Copy);
    });
  }

  /** It counts until it is done, or back. Of QoS 0 nothing is kept. */
  keep(message: Ttv): Dealt {
    const copy = new Copy(this);
    if (message.qos === 0) return copy;
    copy.message = keepMessage(message);
    this.#account.add(copy.message);
    copy.older = this.#newest;
    if (this.#newest === undefined) this.#oldest = copy;
    else this.#newest.newer = copy;
    this.#newest = copy;
    return copy;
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
  readonly #all: Unacked;
  message: Ttv | undefined;
  older: Copy | undefined;
  newer: Copy | undefined;

  constructor(all: Unacked) {
    this.#all = all;
  }

  done(): void {
    this.#all.release(this);
  }

  bound(then: () => void): void {
    this.done();
    then();
  }

  back(sent: boolean): void {
    this.#all.back(this.#all.release(this), sent);
  }

  unsure(): void {
    // Not met: no member writes a record of what is not stored.
    this.done();
  }
}
