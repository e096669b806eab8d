// What comes straight from its publisher for a durable session, at QoS 0, where an earlier message of
// the topic may still wait at the cursor (docs/decisions/129-stored-or-not.md).
//
// Keeps: by shard, in the order of arrival, each behind what was stored before it and before what is
// stored later. Bounded as a queue in memory: at the brim the oldest is dropped and counted.

import { Queue } from "../base/index.ts";
import type { ShardNumber, Ttv } from "../store/index.ts";
import type { SessionLink, Subscription } from "./api.ts";
import type { SessionContext } from "./context.ts";
import { keepMessage } from "./core/kept-message.ts";
import { QueueAccount } from "./core/memory-queues.ts";
import { dropQos0 } from "./sending.ts";

export type Unstored = {
  readonly message: Ttv;
  /** Those that it matched when it came. */
  readonly subscriptions: readonly Subscription[];
  /** It follows what its shard has stored up to this time. */
  readonly afterUs: number;
};

export class UnstoredLines {
  readonly #context: SessionContext;
  readonly #link: SessionLink;
  readonly #send: (unstored: Unstored) => void;
  /** None is empty. */
  readonly #lines = new Map<ShardNumber, Queue<Unstored>>();
  readonly #account: QueueAccount;

  constructor(context: SessionContext, link: SessionLink, send: (unstored: Unstored) => void) {
    this.#context = context;
    this.#link = link;
    this.#send = send;
    this.#account = new QueueAccount(context.memoryQueues, () => this.#dropOldest());
  }

  get isEmpty(): boolean {
    return this.#lines.size === 0;
  }

  get count(): number {
    return this.#account.count;
  }

  has(shard: ShardNumber): boolean {
    return this.#lines.has(shard);
  }

  add(shard: ShardNumber, { message: passing, subscriptions, afterUs }: Unstored): void {
    const message = keepMessage(passing);
    const line = this.#lines.get(shard) ?? new Queue();
    this.#lines.set(shard, line);
    line.push({ message, subscriptions, afterUs });
    this.#account.add(message, subscriptions.length);
    while (this.#account.limitPassed() !== undefined) this.#dropOldest();
    this.#context.memoryQueues.relieve();
  }

  /** The session has been given all that a shard has for it up to this time. */
  passed(shard: ShardNumber, timeUs: number): void {
    this.#sendWhile(shard, ({ afterUs }) => afterUs <= timeUs);
  }

  /** Sends the first ones of each shard, as far as they have nothing to wait for. */
  sendFree(isFree: (shard: ShardNumber, unstored: Unstored) => boolean): void {
    for (const shard of this.#lines.keys()) this.#sendWhile(shard, (one) => isFree(shard, one));
  }

  drop(): void {
    while (!this.isEmpty) this.#dropOldest();
  }

  #sendWhile(shard: ShardNumber, mayGo: (unstored: Unstored) => boolean): void {
    for (;;) {
      const first = this.#lines.get(shard)?.first;
      if (first === undefined || !mayGo(first)) return;
      this.#shift(shard);
      this.#send(first);
    }
  }

  /** Of the line that has waited longest. */
  #dropOldest(): void {
    const [shard] = this.#lines.keys();
    if (shard === undefined) return;
    this.#shift(shard);
    dropQos0(this.#context, this.#link);
  }

  #shift(shard: ShardNumber): void {
    const line = this.#lines.get(shard);
    const first = line?.shift();
    if (first !== undefined) this.#account.remove(first.message, first.subscriptions.length);
    if (line?.size === 0) this.#lines.delete(shard);
  }
}
