// What comes straight from publishers to the members that a shared group has at this node: all that
// the cursor of the group does not bring.
//
// Keeps: a stored message is dealt here or by the cursor, never by both. Where this replica knows no
// start of the group, the group may have begun a moment ago: the message waits for a barrier, and
// those behind it wait in order, bounded by itself and with all queues in memory: at the brim the
// newest are dropped and counted. Were it the oldest, a slow barrier would find none left to deal.
// A message waits likewise where the start that is known may be of a group that has ended.

import { sleep } from "../../base/index.ts";
import type { Positions, ShardNumber, Ttv } from "../../store/index.ts";
import type { Subscription } from "../api.ts";
import type { SessionContext } from "../context.ts";
import { keepMessage } from "../core/kept-message.ts";
import { QueueAccount } from "../core/memory-queues.ts";
import { SharedGroup } from "../groups/group.ts";
import { type Member, sharedTopicFilter } from "../groups/member.ts";
import { groupKeys } from "../keys.ts";
import { readStart } from "./group-life.ts";
import type { GroupRows } from "./group-rows.ts";

type Waiting = {
  readonly message: Ttv;
  /** Of one that is stored, by the routes when it came. They may change while it waits. */
  readonly shard: ShardNumber | undefined;
  /** It is stored, and the members have left or may be given up: its group may have dealt it. */
  isLeft?: boolean;
};

export class LiveShare extends SharedGroup {
  readonly #context: SessionContext;
  readonly #rows: GroupRows;
  readonly #startKey: string;
  readonly #waiting: Waiting[] = [];
  readonly #account: QueueAccount;
  /** Of the first that wait: they came before the barrier that is under way. */
  #askedCount = 0;
  #isDeciding = false;
  /** The dealer is not reached, and may end the group under the members here. */
  #isCut = false;
  /** The last reason to doubt the start that this replica shows, until a barrier has ended it. */
  #doubt: { readonly isHeard: () => boolean } | undefined;

  constructor(context: SessionContext, rows: GroupRows, name: string) {
    super(context, { name, filter: sharedTopicFilter(name) ?? name });
    this.#context = context;
    this.#rows = rows;
    this.#startKey = groupKeys(name).start;
    this.#account = new QueueAccount(context.memoryQueues, () => this.#dropNewest());
  }

  /** A stored session cannot bind what was on its way when the group began: it gets it at QoS 1. */
  override connect(member: Member, subscription: Subscription): void {
    const binds = member.durable && subscription.qos === 2;
    super.connect(member, binds ? { ...subscription, qos: 1 } : subscription);
  }

  override disconnect(member: Member): void {
    super.disconnect(member);
    if (!this.isAway) return;
    for (const waiting of this.#waiting) waiting.isLeft = waiting.shard !== undefined;
  }

  /**
   * The group may have ended without a member here, and this replica may not know yet. Until a dealer
   * has heard of them it may still end, also behind a barrier.
   */
  doubt(isHeard: () => boolean): void {
    this.#doubt = { isHeard };
  }

  dealerLost(): void {
    this.#isCut = true;
  }

  /** A dealer is reached, or the group has ended: what comes from now on is not in doubt. */
  dealerSettled(): void {
    this.#passWhileCut();
    this.#isCut = false;
  }

  /** At QoS 1 twice is better than never. */
  #passWhileCut(): void {
    if (!this.#isCut) return;
    for (const waiting of this.#waiting) {
      waiting.isLeft ||= waiting.shard !== undefined && waiting.message.qos !== 1;
    }
  }

  override deliver(message: Ttv, _subscriptions: readonly Subscription[], stored: boolean): void {
    const { store } = this.#context;
    const shard = stored ? store.shardOf(message.topic, message.publisher) : undefined;
    const start =
      stored && this.#doubt === undefined ? this.#rows.start(this.#startKey) : undefined;
    // Not into the line: a steady stream would keep the barriers going.
    if (isDealtByCursor({ message, shard }, start)) return;
    const isKnown = !stored || start !== undefined;
    const mayPass = !this.#isDeciding || (!stored && message.qos === 0);
    if (isKnown && mayPass) return this.#deal({ message, shard }, start);
    const kept = keepMessage(message);
    this.#waiting.push({ message: kept, shard });
    this.#account.add(kept);
    if (this.#account.limitPassed() !== undefined) this.#dropNewest();
    this.#context.memoryQueues.relieve();
    if (!this.#isDeciding) void this.#decide();
  }

  #dropNewest(): void {
    this.#account.remove((this.#waiting.pop() as Waiting).message);
    this.#askedCount = Math.min(this.#askedCount, this.#waiting.length);
    this.dropped();
  }

  #deal(waiting: Waiting, start: Positions | undefined): void {
    if (isDealtByCursor(waiting, start)) return;
    if (waiting.isLeft) this.dropped();
    else super.deliver(waiting.message, [], false);
  }

  /** Never rejects. */
  async #decide(): Promise<void> {
    const { store, clock, settings } = this.#context;
    this.#isDeciding = true;
    while (this.#waiting.length > 0) {
      this.#askedCount = this.#waiting.length;
      const ending = this.#doubt?.isHeard() ? this.#doubt : undefined;
      // Without a quorum it is asked again, for as long as somebody is here.
      const found = await readStart(store, this.clientId).catch(() => "unknown" as const);
      const isOpen = found === "beginning" || found === "unknown";
      if (isOpen && this.summary.connectedMembers > 0) {
        await sleep(clock, settings.retryDelayMs);
        continue;
      }
      if (!isOpen && this.#doubt === ending) this.#doubt = undefined;
      this.#passWhileCut();
      // Out of the account first: dealing may make queues give way, this one too.
      const decided = this.#waiting.splice(0, this.#askedCount);
      for (const { message } of decided) this.#account.remove(message);
      const start = typeof found === "string" ? undefined : found;
      for (const waiting of decided) this.#deal(waiting, start);
    }
    this.#isDeciding = false;
  }
}

function isDealtByCursor({ message, shard }: Waiting, start: Positions | undefined): boolean {
  return shard !== undefined && start !== undefined && message.timeUs > (start.get(shard) ?? 0);
}
