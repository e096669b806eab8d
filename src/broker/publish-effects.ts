// What a publish does once it is known what became of it: the ack, then the fan-out to those who are
// connected, or the refusal. In which order is `publish-queue.ts`.

import type { CodedError } from "../base/index.ts";
import {
  type AckToken,
  forwardableFrame,
  type InboundPublish,
  type PublishRun,
  reason,
} from "../mqtt/index.ts";
import { messageAt } from "./live-run.ts";
import type { LiveMatch } from "./live-subscriptions.ts";
import type { PublishOwner, PublishQueueParts } from "./publish-parts.ts";
import { givenUp } from "./publish-plan.ts";
import type { Publish, Release } from "./publish-step.ts";
import { isTakenOver } from "./refusals.ts";
import type { StoredBatch } from "./stored-batch.ts";
import type { WaitingRun } from "./waiting-run.ts";

type EffectsParts = Pick<PublishQueueParts, "path" | "inbox" | "observer" | "counters">;

export class PublishEffects {
  readonly #owner: PublishOwner;
  readonly #parts: EffectsParts;
  /** A message at QoS 0 may be stored yet, nobody knows when: what is given up would pass it. */
  #isInDoubt = false;

  constructor(owner: PublishOwner, parts: EffectsParts) {
    this.#owner = owner;
    this.#parts = parts;
  }

  /** Of a message that needs no write and stands behind nothing: it is not copied for itself. */
  now(inbound: InboundPublish, token: AckToken): void {
    const { path, observer } = this.#parts;
    const matches = path.match(inbound.topic);
    this.#acknowledge(token, matches, false);
    if (matches.length === 0 && !observer?.isListening) return;
    const frame = forwardableFrame(inbound);
    const message = path.messageOf(inbound, frame, this.#owner.client.clientId);
    path.fanOut.deliver(matches, message, false);
    observer?.published(message);
  }

  /** The same for a run. */
  runNow(run: PublishRun): void {
    const { path, counters } = this.#parts;
    const matches = path.match(run.topic.text);
    const isMatched = matches.length > 0;
    if (!isMatched) counters.publishesUnmatched += run.count;
    if (run.qos > 0) {
      this.#owner.ackRun(run, isMatched ? reason.success : reason.noMatchingSubscribers);
    }
    if (isMatched) path.fanOut.deliverRun(matches, run, this.#owner.client.clientId);
    this.#observe(run);
  }

  /** Subscriptions may have changed since its topics were found to go the same way. */
  runDone(run: WaitingRun): void {
    const { path } = this.#parts;
    const { frames } = run;
    const matches = path.match(frames.topic.text);
    const isAlike =
      !frames.isMixed || frames.topics.every(({ text }) => path.match(text) === matches);
    if (!isAlike) {
      for (const step of run.steps()) this.done(step);
      return;
    }
    if (matches.length === 0) {
      for (let at = 0; at < frames.count; at++) this.#acknowledge(run.tokenAt(at), matches, false);
    } else {
      if (frames.qos > 0) this.#owner.ackRow(run.token, frames.count);
      path.fanOut.deliverRun(matches, frames, this.#owner.client.clientId);
    }
    this.#observe(frames);
  }

  #observe(run: PublishRun): void {
    const { observer } = this.#parts;
    if (!observer?.isListening) return;
    const { clientId } = this.#owner.client;
    for (let at = 0; at < run.count; at++) observer.published(messageAt(run, at, clientId));
  }

  /**
   * Of a QoS 2 message that was taken before. It is not fanned out again, and on a cluster nobody
   * knows whether it was then: its node may have died, or given it up, while it was stored.
   */
  repeated(topic: string, token: AckToken): void {
    const { path, counters } = this.#parts;
    counters.publishesRepeated++;
    if (path.isShared && path.isServedLive(topic, 2)) counters.repeatsUnsent++;
    this.#owner.ack(token, reason.success);
  }

  done({ token, plan, message, isRepeat }: Publish): void {
    if (isRepeat) return this.repeated(message.topic, token);
    if (plan === givenUp && this.#isInDoubt) return;
    const { path, observer } = this.#parts;
    if (plan !== undefined) path.count(plan);
    const stored = plan?.append?.keep === true;
    const matches = path.match(message.topic);
    this.#acknowledge(token, matches, stored);
    path.fanOut.deliver(matches, message, stored);
    observer?.published(message);
  }

  batchDone(batch: StoredBatch): void {
    const { path, observer } = this.#parts;
    if (batch.qos > 0) this.#owner.ackRow(batch.token, batch.count);
    path.deliverBatch(batch);
    if (observer?.isListening) for (const { message } of batch.steps()) observer.published(message);
  }

  released({ token, count, reasonCodes }: Release): void {
    if (reasonCodes === undefined) this.#owner.ackRow(token, count);
    else for (const [at, code] of reasonCodes.entries()) this.#owner.ack(token + at, code);
  }

  /**
   * `isEnded`: nobody is there to hear of it. `isRepeated`: behind a PUBREC that refuses it, that of
   * its repeat would leave, and say that it was taken.
   */
  refused(
    { message, token, packetId, error, isRepeat, plan }: Publish,
    { isEnded, isRepeated }: { readonly isEnded: boolean; readonly isRepeated: boolean },
  ): void {
    const { counters, inbox } = this.#parts;
    if (token === 0) {
      counters.qos0Unstored++;
      this.#isInDoubt ||= error?.code === "STORE_FATE_UNKNOWN";
      // All that follows would be fenced as well, and nobody would hear of it.
      if (!isEnded && error !== undefined && isTakenOver(error)) {
        this.#owner.refuse(token, message.topic, error);
      }
      return;
    }
    if (message.qos === 2) inbox.forget(packetId);
    if (isEnded) {
      counters.publishesAbandoned++;
      return;
    }
    counters.publishesRefused++;
    const mayBeTaken = error?.code === "STORE_FATE_UNKNOWN" && plan?.append?.evidence !== undefined;
    if (isRepeat || isRepeated || mayBeTaken)
      this.#owner.leaveOpen(message.topic, error as CodedError);
    else this.#owner.refuse(token, message.topic, error as CodedError);
  }

  /** Of a message at QoS 0 that was wanted. */
  unstored(): void {
    this.#parts.counters.qos0Unstored++;
  }

  /** It was waiting when its client went, and is not in the log. */
  abandoned({ message, packetId }: Publish): void {
    this.#parts.counters.publishesAbandoned++;
    if (message.qos === 2) this.#parts.inbox.forget(packetId);
  }

  #acknowledge(token: AckToken, matches: readonly LiveMatch[], stored: boolean): void {
    const isWanted = stored || matches.length > 0;
    if (!isWanted) this.#parts.counters.publishesUnmatched++;
    if (token === 0) return;
    this.#owner.ack(token, isWanted ? reason.success : reason.noMatchingSubscribers);
  }
}
