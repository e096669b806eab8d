// An expiry-0 session: everything in memory, gone with its connection. What it needs to be sent
// messages (memory-receiver.ts) is made with its first subscription: many clients only publish.

import type {
  DetachCause,
  LiveTarget,
  Session,
  SessionLink,
  SubscribeResult,
  Subscription,
  Will,
} from "./api.ts";
import type { SessionContext } from "./context.ts";
import { MemoryReceiver } from "./memory-receiver.ts";

export type DetachMemory = (session: MemorySession, cause: DetachCause) => Promise<void>;

export class MemorySession implements Session {
  readonly clientId: string;
  readonly durable = false;
  readonly claim = undefined;
  readonly user: string | undefined;
  readonly will: Will | undefined;
  /** When its connection came, at a node of a cluster. */
  arrivedUs = 0;
  readonly #context: SessionContext;
  readonly #link: SessionLink;
  readonly #detach: DetachMemory;
  #receiver: MemoryReceiver | undefined;
  #stopped = false;

  constructor(
    context: SessionContext,
    client: { clientId: string; user: string | undefined; will: Will | undefined },
    link: SessionLink,
    detach: DetachMemory,
  ) {
    this.#context = context;
    this.clientId = client.clientId;
    this.user = client.user;
    this.will = client.will;
    this.#link = link;
    this.#detach = detach;
  }

  /** Nothing is owed from before; a SUBSCRIBE may have come with CONNECT. */
  open(): void {
    this.drained();
  }

  get target(): LiveTarget | undefined {
    return this.#receiver;
  }

  subscriptions(): Iterable<Subscription> {
    return this.#receiver?.subscriptions() ?? [];
  }

  get subscriptionCount(): number {
    return this.#receiver?.subscriptionCount ?? 0;
  }

  get unfinishedCount(): number {
    return this.#receiver?.unfinishedCount ?? 0;
  }

  get isFillingUp(): boolean {
    return this.#receiver?.isFillingUp ?? false;
  }

  subscribe(subscriptions: readonly Subscription[]): Promise<readonly SubscribeResult[]> {
    return this.#receiving().subscribe(subscriptions);
  }

  unsubscribe(filters: readonly string[]): Promise<readonly boolean[]> {
    return this.#receiving().unsubscribe(filters);
  }

  sendRetained(results: readonly SubscribeResult[]): void {
    this.#receiver?.sendRetained(results);
  }

  puback(packetId: number, _reasonCode: number): number | undefined {
    return this.#receiving().puback(packetId);
  }

  pubacks(packetIds: Uint16Array, count: number): number | undefined {
    return this.#receiving().pubacks(packetIds, count);
  }

  pubrec(packetId: number, reasonCode: number): number | undefined {
    return this.#receiving().pubrec(packetId, reasonCode);
  }

  pubcomp(packetId: number, _reasonCode: number): number | undefined {
    return this.#receiving().pubcomp(packetId);
  }

  drained(): void {
    this.#receiver?.drained();
  }

  detach(cause: DetachCause): Promise<void> {
    return this.#detach(this, cause);
  }

  get isStopped(): boolean {
    return this.#stopped;
  }

  /** Idempotent. */
  stop(): void {
    this.#stopped = true;
    this.#receiver?.stop();
  }

  endLink(reasonCode: number): void {
    this.#link.end(reasonCode);
  }

  #receiving(): MemoryReceiver {
    this.#receiver ??= new MemoryReceiver(this.#context, this.clientId, this.#link);
    if (this.#stopped) this.#receiver.stop();
    return this.#receiver;
  }
}
