// A client whose CONNECT was accepted: its session, and the ways of its publishes and subscriptions.
// Each way is made when it is first taken, since most clients take one of them only, and that of
// subscriptions is let go between requests. With hooks both stay, and gates stand before them.

import type { Qos, ServerConnection } from "../mqtt/index.ts";
import type { Session } from "../session/index.ts";
import type { ConnectionParts } from "./connection-parts.ts";
import type { ClientHooks } from "./hooks/client-hooks.ts";
import type { PublishGate } from "./hooks/publish-gate.ts";
import type { AnsweredClient, PublishAnswers } from "./publish-answers.ts";
import { PublishQueue } from "./publish-queue.ts";
import { createMemoryInbox, type Qos2Inbox } from "./qos2-inbox.ts";
import { type RequestKind, SubscribePath } from "./subscribe-path.ts";
import type { ConnectionTap } from "./tap.ts";

export type Opened = {
  readonly session: Session;
  readonly sessionPresent: boolean;
  /** Of a durable session. */
  readonly inbox: Qos2Inbox | undefined;
};

export type AcceptedParts = {
  readonly connection: AnsweredClient & { readonly answers: PublishAnswers };
  readonly core: ServerConnection;
  readonly tap: ConnectionTap;
  readonly hooks: ClientHooks | undefined;
};

type Publishes = Pick<PublishQueue, "publish" | "release" | "end" | "blocked">;
type Subscribes = Pick<SubscribePath, "subscribe" | "unsubscribe" | "blocked">;

export class AcceptedClient {
  readonly session: Session;
  readonly connectedAtMs: number;
  readonly #shared: ConnectionParts;
  readonly #parts: AcceptedParts;
  readonly #inbox: Qos2Inbox | undefined;
  #queue: PublishQueue | undefined;
  #publishGate: PublishGate | undefined;
  #subscribePath: SubscribePath | undefined;
  #subscribeGate: Subscribes | undefined;
  /** Its session has filters from before, and takes nothing for them until it listens. */
  #isDeaf: boolean;

  constructor(shared: ConnectionParts, parts: AcceptedParts, { session, inbox }: Opened) {
    this.session = session;
    this.connectedAtMs = shared.clock.elapsedMs();
    this.#shared = shared;
    this.#parts = parts;
    this.#inbox = inbox;
    this.#isDeaf = session.subscriptionCount > 0;
    if (session.durable) shared.sys.countDurable(1);
    if (parts.hooks === undefined) return;
    const served = { session, queue: this.queue, subscribes: this.#pathOfSubscribes() };
    const gates = parts.hooks.accept(served);
    this.#publishGate = gates.publishes;
    this.#subscribeGate = gates.subscribes;
  }

  /** See `Session.open`. */
  open(): void {
    this.#isDeaf = false;
    this.session.open();
  }

  /** REQUIRES: its connection has not ended. */
  get queue(): PublishQueue {
    this.#queue ??= this.#createQueue();
    return this.#queue;
  }

  /** The queue, or what stands before it. */
  get publishes(): Publishes {
    return this.#publishGate ?? this.queue;
  }

  get subscribes(): Subscribes {
    return this.#subscribeGate ?? this.#pathOfSubscribes();
  }

  get isHolding(): boolean {
    return this.#subscribePath?.isHolding ?? false;
  }

  /** See `SubscribePath.admit`. */
  admit(kind: RequestKind | "other"): boolean {
    return this.#subscribePath?.admit(kind) ?? true;
  }

  admitPublish(topic: string): boolean {
    if (this.#isDeaf) {
      // This PUBLISH has come with CONNECT, and may be for its own client.
      this.#isDeaf = false;
      this.session.listen?.();
    }
    return this.#subscribePath?.admitPublish(topic) ?? true;
  }

  /** See `Heard.holdNoMore`. */
  holdNoMore(): boolean {
    return this.#subscribePath?.holdNoMore() ?? false;
  }

  takesRuns(qos: Qos): boolean {
    if (this.#isDeaf || this.#publishGate?.asks || this.#subscribePath?.isChanging) return false;
    return this.queue.takesRuns(qos);
  }

  /** What it has sent is more than may be under way. */
  get isBlocked(): boolean {
    const subscribes = this.#subscribeGate ?? this.#subscribePath;
    return (this.#queue?.blocked || this.#publishGate?.blocked || subscribes?.blocked) ?? false;
  }

  get filtersUnderWay(): number {
    return this.#subscribePath?.filtersUnderWay ?? 0;
  }

  get isReplicated(): boolean {
    return this.#shared.peers !== undefined && this.session.durable;
  }

  async idle(): Promise<void> {
    await (this.#publishGate ?? this.#queue)?.idle();
  }

  /** See `PublishQueue.flush`. */
  flush(): void {
    this.#queue?.flush();
  }

  /** Its connection has ended. */
  end(): void {
    if (this.session.durable) this.#shared.sys.countDurable(-1);
    if (this.#queue === undefined) return this.#inbox?.close();
    this.#queue.isOpen = false;
    this.publishes.end();
  }

  #createQueue(): PublishQueue {
    const { path, clock, counters, settings } = this.#shared;
    const { connection, hooks } = this.#parts;
    const inbox = this.#inbox ?? createMemoryInbox();
    const parts = { path, clock, counters, settings, inbox, observer: hooks };
    return new PublishQueue(connection.answers, parts);
  }

  #pathOfSubscribes(): SubscribePath {
    this.#subscribePath ??= this.#createSubscribePath();
    return this.#subscribePath;
  }

  #createSubscribePath(): SubscribePath {
    const { rights, clock, counters, log, sys, settings, peers, filterLine } = this.#shared;
    const { connection, core, tap, hooks } = this.#parts;
    return new SubscribePath({
      rights,
      clock,
      counters,
      log,
      sys,
      settings,
      peers,
      line: this.isReplicated ? filterLine : undefined,
      subscribed: hooks?.subscribed,
      core,
      session: this.session,
      owner: connection,
      tap,
      blockedChanged: () => connection.blockedChanged(),
      rested: () => {
        if (hooks === undefined) this.#subscribePath = undefined;
      },
    });
  }
}
