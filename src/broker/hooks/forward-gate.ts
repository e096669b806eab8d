// Between a session and its connection, where hooks decide what may be delivered: in the order of the
// session, which counts a message as sent from here on. One that a hook refuses is acknowledged in
// the client's place; one that it changes is changed for this delivery only. Where a hook fails, what a
// durable session is owed stays in flight and the connection ends: the next one asks again.
//
// Bounded: with more than `bytesMax` waiting for hooks the session is told "full" until half of it has
// gone; where the connection has had no room, until all has. What was taken waits for room, at QoS 0
// too: only the session knows what may be dropped.

import { SlimMap, toError } from "../../base/index.ts";
import { createFrame } from "../../mqtt/index.ts";
import {
  type Delivery,
  keepMessage,
  keptBytes,
  leavePool,
  type SendResult,
  type SessionLink,
  type Unfit,
} from "../../session/index.ts";
import type { Ttv } from "../../store/index.ts";
import { backedUpBytesMin } from "../write-path.ts";
import { hookPublishOf } from "./content.ts";
import type { Decided, Forwarded, HookRunner } from "./runner.ts";
import type { HookClient, HookPublish } from "./types.ts";

export type ForwardGateParts = {
  readonly hooks: HookRunner;
  readonly client: HookClient;
  readonly link: SessionLink;
  readonly bytesMax: number;
  readonly isDurable: () => boolean;
  /** Acknowledges a delivery that was not made. */
  readonly complete: (delivery: Delivery) => void;
  readonly room: () => void;
  readonly failed: (error: Error) => void;
};

type Waiting = { readonly message: Ttv; readonly delivery: Delivery; isReleased: boolean };

/** What hooks have made of a message that may go; undefined: nothing else. */
type Verdict = Decided<HookPublish | undefined>;

export class ForwardGate implements SessionLink {
  readonly version: 4 | 5;
  readonly receiveMaximum: number;
  readonly #parts: ForwardGateParts;
  readonly #waiting: Waiting[] = [];
  /** Of those, by packet id. */
  readonly #atQos2 = new SlimMap<number, Waiting>();
  #bytes = 0;
  #isAsking = false;
  /** Nothing more is taken until no more than this waits. */
  #roomAtBytes: number | undefined;
  /** The session has heard so, and waits for room. */
  #wasBackedUp = false;
  #hasFailed = false;
  /** The first one as it may go, while the connection has no room for it. */
  #stuck: Ttv | undefined;

  constructor(parts: ForwardGateParts) {
    this.#parts = parts;
    this.version = parts.link.version;
    this.receiveMaximum = parts.link.receiveMaximum;
  }

  get lacksOptions(): boolean {
    return this.#parts.link.lacksOptions === true;
  }

  publish(message: Ttv, delivery: Delivery): SendResult {
    // Taken, it would stand in the way of QoS 0.
    if (delivery.qos > 0 && this.#parts.isDurable() && this.awaitsRules()) return "full";
    if (this.#waiting.length === 0) {
      const decided = this.#ask(message);
      if (!(decided instanceof Promise) && !this.#staysOwed(decided, delivery)) {
        // Refused: to the session it is as good as done.
        if ("refusal" in decided) return "denied";
        return this.#parts.link.publish(changed(message, decided.value), delivery);
      }
      this.#wait(message, delivery);
      // Also a failure: no connection ends within a call of its session.
      this.#await(Promise.resolve(decided));
      return "sent";
    }
    const { bytesMax } = this.#parts;
    if (this.#bytes + keptBytes(message) > bytesMax) this.#roomAtBytes ??= bytesMax / 2;
    if (this.#roomAtBytes !== undefined) return "full";
    this.#wait(message, delivery);
    return "sent";
  }

  askRoom(sizeBytes: number): boolean {
    return this.#roomAtBytes === undefined && this.#parts.link.askRoom?.(sizeBytes) !== false;
  }

  isBackedUp(): boolean {
    if (this.#bytes < backedUpBytesMin) return this.#parts.link.isBackedUp?.() === true;
    this.#wasBackedUp = true;
    return true;
  }

  awaitsRules(): boolean {
    return this.#parts.link.awaitsRules?.() === true;
  }

  /** Hooks are asked when it is sent. */
  unfit(message: Ttv, delivery: Delivery): Unfit | undefined {
    return this.#parts.link.unfit(message, delivery);
  }

  /** A client may repeat its PUBREC unasked: behind PUBREL it would take the resend for new. */
  pubrel(packetId: number, reasonCode: number): void {
    const waiting = this.#atQos2.get(packetId);
    if (waiting !== undefined) waiting.isReleased = true;
    this.#parts.link.pubrel(packetId, reasonCode);
  }

  end(reasonCode: number): void {
    this.#parts.link.end(reasonCode);
  }

  /** The connection has room again. */
  drained(): void {
    if (this.#stuck === undefined) return;
    this.#send(this.#stuck);
    this.#next();
  }

  #ask(message: Ttv): Verdict | Promise<Verdict> {
    const { hooks, client } = this.#parts;
    const { publisher } = message;
    const shown = Object.freeze({ publisher, ...hookPublishOf(message) });
    const verdictOf = (decided: Decided<Forwarded>): Verdict =>
      "value" in decided && decided.value === shown ? { value: undefined } : decided;
    const decided = hooks.authorizeForward(client, shown);
    return decided instanceof Promise ? decided.then(verdictOf) : verdictOf(decided);
  }

  #wait(lent: Ttv, delivery: Delivery): void {
    const message = keepMessage(lent);
    leavePool(message);
    const waiting = { message, delivery: { ...delivery }, isReleased: false };
    this.#waiting.push(waiting);
    if (delivery.qos === 2) this.#atQos2.set(delivery.packetId, waiting);
    this.#bytes += keptBytes(message);
  }

  #await(decided: Promise<Verdict>): void {
    this.#isAsking = true;
    decided
      .then((later) => {
        this.#isAsking = false;
        this.#decided(later);
        this.#next();
      })
      .catch((error: unknown) => this.#parts.failed(toError(error)));
  }

  #next(): void {
    while (!this.#isAsking && this.#stuck === undefined && !this.#hasFailed) {
      const first = this.#waiting[0];
      if (first === undefined) break;
      const decided = this.#ask(first.message);
      if (decided instanceof Promise) this.#await(decided);
      else this.#decided(decided);
    }
    if (this.#roomAtBytes === undefined && !this.#wasBackedUp) return;
    if (this.#bytes > (this.#roomAtBytes ?? backedUpBytesMin / 2)) return;
    this.#roomAtBytes = undefined;
    this.#wasBackedUp = false;
    this.#parts.room();
  }

  #decided(decided: Verdict): void {
    const { message, delivery } = this.#waiting[0] as Waiting;
    if (this.#staysOwed(decided, delivery)) {
      this.#hasFailed = true;
      this.#parts.failed(new Error("authorizeForward gave no answer for a message that is owed"));
    } else if ("refusal" in decided) this.#leave("refused");
    else this.#send(changed(message, decided.value));
  }

  #staysOwed(decided: Verdict, { qos }: Delivery): boolean {
    const isFailure = "refusal" in decided && decided.refusal === "failed";
    return isFailure && qos > 0 && this.#parts.isDurable();
  }

  /** The first one, which may go. */
  #send(message: Ttv): void {
    const { delivery, isReleased } = this.#waiting[0] as Waiting;
    const result = isReleased ? "sent" : this.#parts.link.publish(message, delivery);
    this.#stuck = result === "full" ? message : undefined;
    if (this.#stuck === undefined) this.#leave(result === "sent" ? "sent" : "refused");
    else this.#roomAtBytes = 0;
  }

  #leave(how: "sent" | "refused"): void {
    const { message, delivery, isReleased } = this.#waiting.shift() as Waiting;
    this.#atQos2.delete(delivery.packetId);
    this.#bytes -= keptBytes(message);
    if (how === "refused" && delivery.qos > 0 && !isReleased) this.#parts.complete(delivery);
  }
}

function changed(message: Ttv, content: HookPublish | undefined): Ttv {
  if (content === undefined) return message;
  const { topic, timeUs, publisher, qos, retain, expiryUs } = message;
  const { bytes: frame, expiryOffset } = createFrame(content);
  return { topic, timeUs, publisher, form: "v5", qos, retain, expiryUs, expiryOffset, frame };
}
