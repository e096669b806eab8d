// Between a client's PUBLISHes and its publish queue, where hooks decide about them: in order of
// arrival, one at a time, in memory of their own while they wait.
//
// Bounded: with too many or too large ones waiting the client is not read. When the connection ends,
// QoS 0 goes on and the others, which nobody acknowledged, are dropped; the queue ends after them.

import { toError } from "../../base/index.ts";
import {
  type AckToken,
  canonicalFrame,
  createFrame,
  type InboundPublish,
  reopenFrame,
  type StoredFrame,
} from "../../mqtt/index.ts";
import type { PublishQueue } from "../publish-queue.ts";
import { hookPublishIn, hookPublishOf, type StoredMessage } from "./content.ts";
import type { Decided, HookRunner } from "./runner.ts";
import type { HookClient, HookPublish } from "./types.ts";

export type PublishGateParts = {
  readonly hooks: HookRunner;
  readonly client: HookClient;
  readonly queue: PublishQueue;
  readonly bytesMax: number;
  /** A topic that a hook chose is one of the broker's own. */
  readonly isClosed: (topic: string) => boolean;
  readonly refuse: (token: AckToken, topic: string) => void;
  /** No decision could be had. */
  readonly undecided: (token: AckToken, topic: string) => void;
  /** The client cannot be served on. */
  readonly failed: (error: Error) => void;
  /** `blocked` may have changed. */
  readonly blockedChanged: () => void;
  /** The connection has ended, and all that waited has gone on. */
  readonly ended: () => void;
};

type Waiting = {
  readonly publish: HookPublish;
  readonly frame: StoredFrame;
  readonly packetId: number;
  readonly token: AckToken;
  /** As a repeat, whatever the hook says. */
  isAnswered: boolean;
  /** Of its PUBREL, where that has come before its PUBREC. */
  releaseToken?: AckToken;
};

/** PUBLISHes before hooks, and observers that are behind. */
const waitingMax = 100;
const observedMax = 1000;

export class PublishGate {
  readonly #parts: PublishGateParts;
  readonly #waiting: Waiting[] = [];
  #bytes = 0;
  #observed = 0;
  #observing: Promise<void> = Promise.resolve();
  #isAsking = false;
  #isEnded = false;
  #isOver = false;
  #idleWaiters: Array<() => void> = [];

  constructor(parts: PublishGateParts) {
    this.#parts = parts;
  }

  get isOpen(): boolean {
    return !this.#isEnded;
  }

  get blocked(): boolean {
    const { length } = this.#waiting;
    const isFull = length >= waitingMax || (length > 1 && this.#bytes > this.#parts.bytesMax);
    return isFull || this.#observed >= observedMax;
  }

  /** Each publish has to come here by itself; else it may go straight to the queue, also in runs. */
  get asks(): boolean {
    return this.#waiting.length > 0 || this.#parts.hooks.has("authorizePublish");
  }

  publish(inbound: InboundPublish, token: AckToken): void {
    if (!this.asks) {
      this.#parts.queue.publish(inbound, token);
      return;
    }
    const frame = canonicalFrame(inbound);
    const publish = hookPublishIn(inbound, frame);
    this.#waiting.push({ publish, frame, packetId: inbound.packetId, token, isAnswered: false });
    this.#bytes += frame.bytes.length;
    this.#next();
    if (this.blocked) this.#parts.blockedChanged();
  }

  /**
   * A PUBREL overtakes no PUBLISH of its id, which would take that for good. Repeats are answered
   * without the hook; for a new one it waits.
   */
  release(packetId: number, token: AckToken): void {
    const { queue } = this.#parts;
    let last: Waiting | undefined;
    let mayRepeat = true;
    for (const waiting of this.#waiting) {
      if (waiting.packetId !== packetId || waiting.publish.qos < 2) continue;
      if (mayRepeat && !waiting.isAnswered) {
        waiting.isAnswered = queue.ackRepeat({ ...waiting.publish, packetId }, waiting.token);
      }
      if (!waiting.isAnswered) last = waiting;
      // What stands behind a release that waits is no repeat of what has the id now.
      mayRepeat &&= waiting.isAnswered && waiting.releaseToken === undefined;
    }
    if (last === undefined || last.releaseToken !== undefined) queue.release(packetId, token);
    else last.releaseToken = token;
  }

  /** A message of the client was taken: tells the observers, in order. */
  published(message: StoredMessage): void {
    const { hooks, client } = this.#parts;
    if (!hooks.has("published")) return;
    const publish = hookPublishOf(message);
    this.#observed++;
    this.#observing = this.#observing
      .then(() => hooks.tell("published", (set) => set.published?.(client, publish)))
      .then(() => {
        const wasBlocked = this.blocked;
        this.#observed--;
        if (wasBlocked) this.#parts.blockedChanged();
      });
  }

  /** The connection has ended. */
  end(): void {
    this.#isEnded = true;
    for (let at = this.#waiting.length - 1; at >= 0; at--) {
      const { publish } = this.#waiting[at] as Waiting;
      // The first one is with a hook; it is dropped when that has answered.
      if (publish.qos > 0 && (at > 0 || !this.#isAsking)) this.#waiting.splice(at, 1);
    }
    this.#endIfIdle();
  }

  /** Resolves when nothing waits for a hook, and what was handed on is over. */
  async idle(): Promise<void> {
    if (this.#waiting.length > 0) await new Promise<void>((go) => this.#idleWaiters.push(go));
    await this.#parts.queue.idle();
  }

  #next(): void {
    while (!this.#isAsking) {
      const first = this.#waiting[0];
      if (first === undefined) break;
      this.#isAsking = true;
      const decided = this.#parts.hooks.authorizePublish(this.#parts.client, first.publish);
      if (decided instanceof Promise) {
        decided
          .then((later) => {
            this.#decided(first, later);
            this.#next();
          })
          // A hook's error is a refusal already: this one is ours.
          .catch((error: unknown) => this.#parts.failed(toError(error)));
        return;
      }
      this.#decided(first, decided);
    }
    this.#endIfIdle();
  }

  #decided(waiting: Waiting, decided: Decided<HookPublish>): void {
    const wasBlocked = this.blocked;
    this.#isAsking = false;
    this.#waiting.shift();
    this.#bytes -= waiting.frame.bytes.length;
    const { publish, frame, packetId, token } = waiting;
    if (!waiting.isAnswered && (!this.#isEnded || publish.qos === 0)) {
      if (!("refusal" in decided || this.#parts.isClosed(decided.value.topic))) {
        const changed = decided.value === publish ? frame : createFrame(decided.value);
        const inbound = reopenFrame(changed.bytes, changed.version);
        inbound.packetId = packetId;
        this.#parts.queue.publish(inbound, token);
      } else if (!this.#parts.queue.ackRepeat({ ...publish, packetId }, token)) {
        const hasFailed = "refusal" in decided && decided.refusal === "failed";
        if (hasFailed) this.#parts.undecided(token, publish.topic);
        else this.#parts.refuse(token, publish.topic);
      }
    }
    if (waiting.releaseToken !== undefined && !this.#isEnded) {
      this.#parts.queue.release(packetId, waiting.releaseToken);
      this.#parts.queue.flush();
    }
    if (wasBlocked) this.#parts.blockedChanged();
  }

  #endIfIdle(): void {
    if (this.#waiting.length > 0) return;
    for (const resolve of this.#idleWaiters.splice(0)) resolve();
    if (!this.#isEnded || this.#isOver) return;
    this.#isOver = true;
    this.#parts.queue.end();
    this.#parts.ended();
  }
}
