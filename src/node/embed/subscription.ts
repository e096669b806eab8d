// A subscription of the program that a broker runs in: a session like any other, whose connection is
// a loop over messages. A message is acknowledged when the loop asks for the next one, or by
// `acknowledge`. A loop that is left has not finished its last message: whether by `break` or by an
// error in its body cannot be told apart, and what an error or a crash interrupts must come again.
// Behind one at QoS 2 the next waits until the acknowledgement is durable: a loop has no packet ids to
// know a repeat by.
//
// Back-pressure: no more than a window of messages is on its way to the loop. With a name the rest
// waits in the store, for as long as it must and while the program is away; without one it waits in
// memory, and at the brim of that queue the subscription ends with NODE_SUBSCRIPTION_OVERRUN.
// QoS 0 has a buffer, as in a connection: what finds it full is dropped, and counted.

import { type Clock, Queue, toError } from "../../base/index.ts";
import { remainingExpiryS } from "../../mqtt/index.ts";
import type { Delivery, Qos, Session, SessionLink, Sessions } from "../../session/index.ts";
import type { Ttv } from "../../store/index.ts";
import { filterTextMatches, splitTopic } from "../../topic/index.ts";
import { nodeErrors } from "../errors.ts";
import { countRule, type Rules, rules } from "./arguments.ts";
import { type InsideMessage, messageBytesOf, messageOf } from "./message.ts";

export type SubscribeOptions = {
  /** Keeps the place while nobody loops: a durable session under this name. */
  readonly name?: string;
  /** Filters that the name had before and that are not asked for now go, with what waits for them. */
  readonly dropOtherFilters?: boolean;
  /** Highest QoS of delivery. Default 1. */
  readonly qos?: Qos;
  /** How long the place is kept after the loop ended; default 7 days. Only with a name. */
  readonly expiryS?: number;
  /** Messages at QoS 1 and 2 on their way to the loop. Default 100. */
  readonly windowMax?: number;
  /** False: no retained messages at the start. Default true. */
  readonly retained?: boolean;
  /** Aborted, it ends the loop with its reason, as an error would. */
  readonly signal?: AbortSignal;
};

/** Client ids of this length are taken as keys. */
const nameBytesMax = 1000;

function isClientId(name: string): boolean {
  return Buffer.byteLength(name) <= nameBytesMax && !name.includes("\0");
}

export const subscribeRules: Rules<SubscribeOptions> = {
  name: {
    expected: `a text of 1 to ${nameBytesMax} bytes without U+0000`,
    holds: (name) => rules.name.holds(name) && isClientId(name as string),
  },
  dropOtherFilters: rules.flag,
  qos: rules.qos,
  expiryS: countRule(1, 0xffff_ffff),
  windowMax: countRule(1, 0xffff),
  retained: rules.flag,
  signal: rules.signal,
};

export type InsideSubscription = AsyncIterableIterator<InsideMessage> & {
  /**
   * Takes the message that the loop was given last, without asking for the next one: before a `break`,
   * so that it does not come again under this name. No-op where there is none.
   */
  acknowledge(): void;
  /**
   * Messages that were gone before the loop got to them, by retention, a quota, a forced drop or
   * damage, or that found no room at QoS 0: an upper bound, since the loop began. What a shared
   * group loses counts for each loop that is a member; what an operator purges, for none.
   */
  readonly lostCount: number;
  /** Ends the loop. With a name the place is kept, without one all is forgotten. Once. */
  close(): Promise<void>;
  /** Ends the loop with an error, and leaves the rest as it is: the node is gone. */
  abandon(error: Error): void;
  [Symbol.asyncDispose](): Promise<void>;
};

export type SubscriptionRequest = {
  readonly clientId: string;
  readonly filters: readonly string[];
  readonly options: SubscribeOptions;
  /** In the turn in which the program gets it. What it throws refuses the subscription. */
  readonly onOpen: (opened: InsideSubscription) => void;
  readonly onClose: (closed: InsideSubscription) => void;
};

type Arrived = {
  readonly message: InsideMessage;
  readonly expiryUs: number;
  readonly packetId: number;
  /** Of the buffer for QoS 0. */
  readonly heldBytes: number;
};

type Waiting = {
  readonly resolve: (result: IteratorResult<InsideMessage>) => void;
  readonly reject: (error: Error) => void;
};

/** User of sessions that the program has: nobody else can take them over. */
export const insideUser = "$inside";
export const insidePrefix = `${insideUser}/`;

const week = 7 * 24 * 3600;
const windowMaxDefault = 100;
/** As the outbound buffer of a connection: some ten thousand small messages. A window always fits. */
const qos0BytesMax = 4 * 1024 * 1024;
const failureMin = 0x80;

/** @throws what the session room refuses with; NODE_SUBSCRIBE_REFUSED; the reason of `signal`. */
export async function openSubscription(
  sessions: Sessions,
  clock: Clock,
  { clientId, filters, options, onOpen, onClose }: SubscriptionRequest,
): Promise<InsideSubscription> {
  const { name, qos = 1, expiryS = week, windowMax = windowMaxDefault, retained = true } = options;
  options.signal?.throwIfAborted();
  const link = new LoopLink(clock, windowMax, onClose);
  const { session, sessionPresent } = await sessions.connect(
    {
      clientId,
      user: insideUser,
      cleanStart: name === undefined,
      expiryS: name === undefined ? 0 : expiryS,
      protocol: 5,
      will: undefined,
    },
    link,
  );
  link.attach(session);
  try {
    const results = await session.subscribe(
      filters.map((filter) => ({
        filter,
        qos,
        noLocal: false,
        retainAsPublished: true,
        identifier: 0,
        retainHandling: !retained ? 2 : sessionPresent ? 1 : 0,
      })),
    );
    const refused = results.find(({ reasonCode }) => reasonCode >= failureMin);
    if (refused !== undefined) {
      const { filter } = refused.subscription;
      throw nodeErrors.subscribeRefused({ filter, reasonCode: refused.reasonCode });
    }
    if (options.dropOtherFilters === true) {
      const had = [...session.subscriptions()].map(({ filter }) => filter);
      await session.unsubscribe(had.filter((filter) => !filters.includes(filter)));
    }
    options.signal?.throwIfAborted();
    onOpen(link);
    session.open();
    session.sendRetained(results);
    link.handOver(options.signal);
    return link;
  } catch (error) {
    await link.close();
    throw error;
  }
}

class LoopLink implements SessionLink, InsideSubscription {
  readonly version = 5;
  readonly receiveMaximum: number;
  lostCount = 0;
  readonly #clock: Clock;
  readonly #onClose: (closed: InsideSubscription) => void;
  readonly #released = new Set<number>();
  #arrived = new Queue<Arrived>();
  #qos0Bytes = 0;
  /** Packet id of an acknowledged message at QoS 2 that a crash would still bring again; else 0. */
  #unreleased = 0;
  #session: Session | undefined;
  /** Given to the loop and not acknowledged yet. */
  #current: Pick<Delivery, "packetId" | "qos"> | undefined;
  /** Calls of `next`, in their order; bounded by the loop, which as a rule makes one at a time. */
  readonly #waiting: Waiting[] = [];
  #forgetSignal: () => void = () => undefined;
  /** End the reports that are acknowledged like a message: of a dropped database, of each group. */
  readonly #heard = new Set<() => void>();
  #isHandedOver = false;
  #isFull = false;
  #end: { readonly error: Error | undefined } | undefined;
  #closed: Promise<void> | undefined;
  /** A node that has died never finishes the last write. */
  #abandonClose: (() => void) | undefined;

  constructor(clock: Clock, windowMax: number, onClose: (closed: InsideSubscription) => void) {
    this.#clock = clock;
    this.receiveMaximum = windowMax;
    this.#onClose = onClose;
  }

  attach(session: Session): void {
    this.#session = session;
  }

  /** The program gets it, and `signal` ends it. */
  handOver(signal: AbortSignal | undefined): void {
    this.#isHandedOver = true;
    if (signal === undefined) return;
    const end = (): void => queueMicrotask(() => this.#finish(toError(signal.reason)));
    signal.addEventListener("abort", end, { once: true });
    this.#forgetSignal = () => signal.removeEventListener("abort", end);
  }

  // -------------------------------------------------------------- the session's side

  unfit(): undefined {
    return undefined;
  }

  isBackedUp(): boolean {
    const isBackedUp = this.#arrived.size >= this.receiveMaximum;
    this.#isFull ||= isBackedUp;
    return isBackedUp;
  }

  /** Above QoS 0 the session's window bounds what comes. */
  publish(ttv: Ttv, delivery: Delivery): "sent" | "full" {
    const { qos, packetId } = delivery;
    if (this.#end !== undefined) return "full";
    if (qos === 0 && this.#qos0Bytes >= qos0BytesMax && this.isBackedUp()) return "full";
    const heldBytes = qos === 0 ? messageBytesOf(ttv) : 0;
    this.#qos0Bytes += heldBytes;
    const message = messageOf(ttv, delivery);
    this.#arrived.push({ message, expiryUs: ttv.expiryUs, packetId, heldBytes });
    // Not at once: a session must not be called back from within.
    if (this.#waiting.length > 0) queueMicrotask(() => this.#give());
    return "sent";
  }

  /** Not what was on its way under a filter that is dropped. */
  stillWants({ topic }: Ttv): boolean {
    const words = splitTopic(topic);
    for (const { filter } of this.#session?.subscriptions() ?? []) {
      if (filterTextMatches(filter, words)) return true;
    }
    return false;
  }

  pubrel(packetId: number): void {
    this.#released.add(packetId);
    queueMicrotask(() => this.#complete(packetId));
  }

  lost(count: number, heard?: () => void): void {
    if (this.#end === undefined) this.lostCount += count;
    if (heard !== undefined) this.#heard.add(heard);
  }

  end(reasonCode: number): void {
    const error = nodeErrors.subscriptionOverrun({ reasonCode });
    queueMicrotask(() => this.#finish(error));
  }

  // -------------------------------------------------------------- the loop's side

  [Symbol.asyncIterator](): this {
    return this;
  }

  next(): Promise<IteratorResult<InsideMessage>> {
    this.acknowledge();
    return new Promise((resolve, reject) => {
      this.#waiting.push({ resolve, reject });
      this.#give();
    });
  }

  acknowledge(): void {
    const delivery = this.#current;
    this.#current = undefined;
    if (delivery !== undefined) this.#acknowledgeReport();
    if (delivery === undefined || delivery.qos === 0 || this.#end !== undefined) return;
    const { packetId, qos } = delivery;
    if (qos === 1) return void this.#session?.puback(packetId, 0);
    this.#unreleased = packetId;
    this.#session?.pubrec(packetId, 0);
  }

  #acknowledgeReport(): void {
    if (this.#heard.size === 0 || !this.#isHandedOver || this.#end !== undefined) return;
    for (const heard of this.#heard) heard();
    this.#heard.clear();
  }

  async return(): Promise<IteratorResult<InsideMessage>> {
    await this.close();
    return { done: true, value: undefined };
  }

  close(): Promise<void> {
    this.#closed ??= this.#close();
    return this.#closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #close(): Promise<void> {
    this.#acknowledgeReport();
    this.#finish(undefined);
    const detached = this.#session?.detach({ kind: "disconnect", expiryS: undefined });
    const abandoned = new Promise<void>((resolve) => {
      this.#abandonClose = resolve;
    });
    await Promise.race([detached, abandoned]).finally(() => this.#onClose(this));
  }

  abandon(error: Error): void {
    this.#closed ??= Promise.resolve();
    this.#abandonClose?.();
    this.#finish(error);
  }

  #give(): void {
    while (this.#waiting.length > 0) {
      if (this.#end === undefined && !this.#mayGive()) return;
      const arrived = this.#arrived.shift();
      const waiting = this.#waiting.shift() as Waiting;
      if (arrived !== undefined) {
        this.#qos0Bytes -= arrived.heldBytes;
        this.#current = { packetId: arrived.packetId, qos: arrived.message.qos };
        waiting.resolve({ done: false, value: this.#asOfNow(arrived) });
        this.#makeRoom();
        continue;
      }
      const error = this.#end?.error;
      if (error === undefined) waiting.resolve({ done: true, value: undefined });
      else waiting.reject(error);
    }
  }

  #mayGive(): boolean {
    if (this.#arrived.size === 0) return false;
    // The next one may have been asked for before the last was given.
    this.acknowledge();
    return this.#unreleased === 0;
  }

  /** With what is left of its Message Expiry Interval, as any receiver is told (MQTT-3.3.2-6). */
  #asOfNow({ message, expiryUs }: Arrived): InsideMessage {
    if (expiryUs === 0) return message;
    const messageExpiryS = remainingExpiryS(expiryUs, this.#clock.wallUs());
    return { ...message, properties: { ...message.properties, messageExpiryS } };
  }

  #makeRoom(): void {
    if (!this.#isFull || this.#arrived.size > this.receiveMaximum / 2) return;
    this.#isFull = false;
    this.#session?.drained();
  }

  #complete(packetId: number): void {
    if (this.#released.delete(packetId)) this.#session?.pubcomp(packetId, 0);
    if (packetId !== this.#unreleased) return;
    this.#unreleased = 0;
    this.#give();
  }

  #finish(error: Error | undefined): void {
    if (this.#end !== undefined) return;
    this.#end = { error };
    this.#forgetSignal();
    this.#arrived = new Queue();
    this.#give();
    // A session that was ended from its side is let go of as well.
    if (error !== undefined) this.close().catch(() => undefined); // told by the loop already
  }
}
