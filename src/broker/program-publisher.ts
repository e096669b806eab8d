// What the program around publishes. It goes through a publish queue as a client's messages do, so it
// keeps their order and waits for room as they do; but it hears of each one, at QoS 0 too.
//
// Calls that the queue does not take yet, or that pass the portion of a turn, wait in a line: so a loop
// of them gives the event loop its turns. A client that is too fast is not read; a program that is
// cannot be stopped, so it is refused (docs/decisions/189-calls-that-are-not-awaited.md).
//
// Nothing is published within a call: it may come from a hook, a logger or a channel's subscriber, in
// the middle of a delivery.

import { type CodedError, fail, Queue, settlesWithin } from "../base/index.ts";
import type { AckToken } from "../mqtt/index.ts";
import type { Will } from "../session/index.ts";
import type { Client } from "./access.ts";
import { brokerErrors } from "./errors.ts";
import { turnBytesMax, turnMessagesMax } from "./portions.ts";
import type { PublishOwner, PublishQueueParts } from "./publish-parts.ts";
import type { WholeMessage } from "./publish-path.ts";
import { undecided } from "./publish-plan.ts";
import { PublishQueue } from "./publish-queue.ts";
import { createMemoryInbox } from "./qos2-inbox.ts";
import { mayPass } from "./refusals.ts";
import type { BrokerSettings } from "./settings.ts";

export type ProgramPublisherParts = Pick<PublishQueueParts, "path" | "clock" | "counters"> & {
  readonly settings: BrokerSettings;
};

type Call = {
  readonly whole: WholeMessage;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
  /** Of one that has met a refusal: asks the store again. */
  refusalNow?: () => CodedError | undefined;
};

/** What a call holds beside its frame: promise, callbacks, message, and its share of a pool. */
const callBytes = 1024;

const settled = Promise.resolve();

const bytesOf = ({ message }: WholeMessage): number => callBytes + message.frame.length;

export class ProgramPublisher implements PublishOwner {
  readonly client: Client = { clientId: "", user: undefined };
  readonly ackRun = ofPackets;
  readonly ackRow = ofPackets;
  readonly oweRun = ofPackets;
  readonly leaveOpen = ofPackets;
  readonly releaseFailed = ofPackets;
  readonly #parts: ProgramPublisherParts;
  readonly #queue: PublishQueue;
  readonly #line = new Queue<Call>();
  readonly #taken = new Map<AckToken, Call>();
  #lastToken = 0;
  /** Of the calls in line and those that are taken. */
  #heldBytes = 0;
  /** One for all: its stack would cost more than a publish. */
  #tooMany: CodedError | undefined;
  /** Small calls that this turn may still give to the queue: like a read, a portion goes in whole. */
  #portion = turnMessagesMax;
  #isTurnPlanned = false;
  #isFeedPlanned = false;
  /** Of a call that has waited in vain: while it would still be refused, no other waits. */
  #inVain: Call["refusalNow"];
  #whenIdle: (() => void) | undefined;

  constructor({ path, clock, counters, settings }: ProgramPublisherParts) {
    this.#parts = { path, clock, counters, settings };
    this.#queue = new PublishQueue(this, { inbox: createMemoryInbox(), ...this.#parts });
  }

  /**
   * Resolves when the message is durable, as far as it is wanted, and fanned out.
   * @throws BROKER_PUBLISH_DENIED, BROKER_PUBLISHES_TOO_MANY, why the store has not taken it within
   * `publishWaitMs`.
   */
  publish(message: Will): Promise<void> {
    return new Promise((resolve, reject) => {
      const { path, settings, counters } = this.#parts;
      const whole = path.ownMessageOf(message);
      const limitBytes = settings.inboundTotalBytesMax;
      if (this.#heldBytes >= limitBytes) {
        counters.publishesTooMany++;
        this.#tooMany ??= brokerErrors.publishesTooMany({ limitBytes });
        return reject(this.#tooMany);
      }
      this.#heldBytes += bytesOf(whole);
      this.#line.push({ whole, resolve, reject });
      if (this.#isFeedPlanned) return;
      this.#isFeedPlanned = true;
      void settled.then(this.#feedPlanned);
    });
  }

  /** Waits until no call has ended for `lingerMs`. What is not in the log by then ends with `error`. */
  async close(error: Error): Promise<void> {
    const { clock, settings } = this.#parts;
    const idle = new Promise<void>((resolve) => {
      this.#whenIdle = resolve;
    });
    const left = (): number => this.#line.size + this.#taken.size;
    for (let before = Number.POSITIVE_INFINITY; left() > 0 && left() < before;) {
      before = left();
      await settlesWithin(clock, settings.lingerMs, idle);
    }
    this.#rejectLine(error);
    this.#queue.end();
    void this.#queue.idle().then(() => this.abandon(error));
  }

  /** Nothing will answer the calls that are under way: they end with `error`. */
  abandon(error: Error): void {
    this.#rejectLine(error);
    for (const token of this.#taken.keys()) this.#finish(token)?.reject(error);
  }

  #rejectLine(error: Error): void {
    for (let call = this.#line.shift(); call !== undefined; call = this.#line.shift()) {
      this.#heldBytes -= bytesOf(call.whole);
      call.reject(error);
    }
  }

  ack(token: AckToken): void {
    this.#finish(token)?.resolve();
  }

  refuse(token: AckToken, _topic: string, error: CodedError): void {
    const call = this.#finish(token);
    this.#inVain = call?.refusalNow ?? this.#inVain;
    call?.reject(error);
  }

  blockedChanged(): void {
    this.#planTurn();
  }

  readonly #feedPlanned = (): void => {
    this.#isFeedPlanned = false;
    this.#feed();
  };

  #feed(): void {
    const { path } = this.#parts;
    while (this.#line.size > 0 && this.#portion > 0) {
      const call = this.#line.shift() as Call;
      const { message, isEmpty } = call.whole;
      const token = ++this.#lastToken;
      this.#taken.set(token, call);
      this.#portion -= Math.ceil((message.frame.length * turnMessagesMax) / turnBytesMax);
      this.#planTurn();
      const plan = path.planOf(message, isEmpty, undefined);
      const writes = plan !== undefined && plan !== undecided;
      const refusal = writes ? path.refusalOf(message.topic, plan) : undefined;
      if (this.#inVain?.() === undefined) this.#inVain = undefined;
      // A client would wait for a store that has failed, until its node ends.
      if (refusal !== undefined && (this.#inVain !== undefined || !mayPass(refusal, true))) {
        this.refuse(token, message.topic, refusal);
        continue;
      }
      if (writes && refusal !== undefined) {
        call.refusalNow = () => path.refusalOf(message.topic, plan);
        // What the queue holds behind it would be refused with it, whatever group that is for.
        this.#portion = 0;
      }
      this.#queue.add(message, plan, token);
    }
  }

  #planTurn(): void {
    if (this.#isTurnPlanned) return;
    this.#isTurnPlanned = true;
    this.#parts.clock.soon(() => {
      this.#isTurnPlanned = false;
      this.#portion = this.#queue.blocked ? 0 : turnMessagesMax;
      this.#feed();
    });
  }

  #finish(token: AckToken): Call | undefined {
    const call = this.#taken.get(token);
    this.#taken.delete(token);
    if (call !== undefined) this.#heldBytes -= bytesOf(call.whole);
    if (this.#line.size + this.#taken.size === 0) this.#whenIdle?.();
    return call;
  }
}

function ofPackets(): never {
  return fail("the program has no runs, packet ids or PUBRELs");
}
