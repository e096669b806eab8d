// What comes straight from publishers to the members that a shared group has at this node: all that
// the cursor of the group does not bring.
//
// Keeps: a stored message is dealt here or by the cursor, never by both. Where this replica knows no
// start of the group, the group may have begun a moment ago: the message waits for a barrier, and
// those behind it wait in order, bounded: at the brim what comes is dropped and counted.

import { sleep } from "../../base/index.ts";
import type { Positions, Ttv } from "../../store/index.ts";
import type { Subscription } from "../api.ts";
import type { SessionContext } from "../context.ts";
import { keepMessage } from "../core/kept-message.ts";
import { SharedGroup } from "../groups/group.ts";
import { type Member, sharedTopicFilter } from "../groups/member.ts";
import { groupKeys } from "../keys.ts";
import { readStart } from "./group-life.ts";
import type { GroupRows } from "./group-rows.ts";

type Waiting = { readonly message: Ttv; readonly stored: boolean };

export class LiveShare extends SharedGroup {
  readonly #context: SessionContext;
  readonly #rows: GroupRows;
  readonly #startKey: string;
  readonly #waiting: Waiting[] = [];
  #waitingBytes = 0;

  constructor(context: SessionContext, rows: GroupRows, name: string) {
    super(context, { name, filter: sharedTopicFilter(name) ?? name });
    this.#context = context;
    this.#rows = rows;
    this.#startKey = groupKeys(name).start;
  }

  /** A stored session cannot bind what was on its way when the group began: it gets it at QoS 1. */
  override connect(member: Member, subscription: Subscription): void {
    const binds = member.durable && subscription.qos === 2;
    super.connect(member, binds ? { ...subscription, qos: 1 } : subscription);
  }

  override deliver(message: Ttv, _subscriptions: readonly Subscription[], stored: boolean): void {
    const start = stored ? this.#rows.start(this.#startKey) : undefined;
    const isKnown = !stored || start !== undefined;
    const mayPass = this.#waiting.length === 0 || (!stored && message.qos === 0);
    if (isKnown && mayPass) return this.#deal({ message, stored }, start);
    const { settings, counters } = this.#context;
    const { memoryQueueMax, memoryQueueBytesMax } = settings;
    if (this.#waiting.length >= memoryQueueMax || this.#waitingBytes > memoryQueueBytesMax) {
      counters.groupMessagesDropped++;
      return;
    }
    this.#waitingBytes += message.frame.length;
    if (this.#waiting.push({ message: keepMessage(message), stored }) === 1) void this.#decide();
  }

  #deal({ message, stored }: Waiting, start: Positions | undefined): void {
    if (stored && start !== undefined) {
      const shard = this.#context.store.shardOf(message.topic, message.publisher);
      if (message.timeUs > (start.get(shard) ?? 0)) return;
    }
    super.deliver(message, [], false);
  }

  /** Never rejects. */
  async #decide(): Promise<void> {
    const { store, clock, settings } = this.#context;
    while (this.#waiting.length > 0) {
      const count = this.#waiting.length;
      // Without a quorum it is asked again, for as long as somebody is here.
      const found = await readStart(store, this.clientId).catch(() => "unknown" as const);
      const isOpen = found === "beginning" || found === "unknown";
      if (isOpen && this.summary.connectedMembers > 0) {
        await sleep(clock, settings.retryDelayMs);
        continue;
      }
      for (const waiting of this.#waiting.slice(0, count)) {
        this.#waitingBytes -= waiting.message.frame.length;
        this.#deal(waiting, typeof found === "string" ? undefined : found);
      }
      this.#waiting.splice(0, count);
    }
  }
}
