// Acknowledged means durable, under Aedes: version 1.2 answers a QoS 1 publish before it hands the
// message to its persistence, and notes a QoS 2 publish before it queues it. This stores all that a
// publish has to leave behind, in one entry, where Aedes asks whether the client may publish; the
// calls that come later for the same message find it stored. Wills go the same way, and so keep their
// place among the publishes of their client.
//
// A message is known again by the memory of its payload, which Aedes hands on as it is. Without
// rights nothing is stored. A message whose later calls never come is delivered from its queues.

import { systemClock } from "../base/index.ts";
import { aedesErrors } from "./errors.ts";
import type { AedesBroker, AedesClient, AedesPacket, AuthorizePublish } from "./types.ts";

/** What was stored of a message; each mark is taken once. */
export type Stored = {
  isRetained: boolean;
  isInbound: boolean;
  /** Where it stands in the queue of each client. */
  orders: ReadonlyMap<string, number> | undefined;
};

/** Undefined: it came before, and is not to be stored. */
export type StoreEarly = (client: AedesClient, packet: AedesPacket) => Promise<Stored | undefined>;

export class EarlyStores {
  readonly #broker: AedesBroker;
  readonly #store: StoreEarly;
  readonly #stored = new WeakMap<Uint8Array, Stored>();
  #authorize: AuthorizePublish;
  /** What Aedes calls, also when the store is closed: without it Aedes would acknowledge unasked. */
  #outermost: AuthorizePublish;

  /** REQUIRES: the broker has `authorizePublish`. Setting another one later works as before. */
  constructor(broker: AedesBroker, store: StoreEarly) {
    this.#broker = broker;
    this.#store = store;
    this.#authorize = broker.authorizePublish as AuthorizePublish;
    this.#outermost = this.#around(this.#authorize);
    Object.defineProperty(broker, "authorizePublish", {
      configurable: true,
      enumerable: true,
      get: () => this.#outermost,
      set: (authorize: AuthorizePublish) => {
        this.#authorize = authorize;
        this.#outermost = this.#around(authorize);
      },
    });
  }

  /** What was stored of this message, if anything was. */
  of({ payload }: AedesPacket): Stored | undefined {
    return payload instanceof Uint8Array ? this.#stored.get(payload) : undefined;
  }

  /**
   * For a packet that Aedes has counted before it was stored (a retained one at QoS 0, one of the
   * program): it would drop it for each client that got a later one meanwhile. In a turn of its own,
   * so that no other is between its count and its delivery. Only one of this broker.
   */
  async countAnew(packet: AedesPacket): Promise<void> {
    const broker = this.#broker;
    if (packet.brokerId !== broker.id || broker.counter === undefined) return;
    await new Promise<void>((resolve) => systemClock.soon(resolve));
    packet.brokerCounter = ++broker.counter;
  }

  /** A program may keep the function and ask it from the next one: only the last word stores. */
  #around(authorize: AuthorizePublish): AuthorizePublish {
    const around: AuthorizePublish = (client, packet, done) => {
      if (around === this.#outermost) this.#authorizeAndStore(client, packet, done);
      else authorize.call(this.#broker, client, packet, done);
    };
    return around;
  }

  readonly #authorizeAndStore: AuthorizePublish = (client, packet, done) => {
    this.#authorize.call(this.#broker, client, packet, (error) => {
      if ((error !== undefined && error !== null) || client === null || (packet.qos ?? 0) === 0) {
        done(error);
        return;
      }
      // Before version 1 Aedes stores it ahead of its answer, and publishes it anew at the PUBREL.
      if (packet.qos === 2 && isAnswered(packet) && this.#broker.version?.startsWith("0.")) {
        done(null);
        return;
      }
      if (!this.#takeSlot(client, packet)) {
        done(aedesErrors.windowFull({ client: client.id, limit: this.#broker.maxInflightInbound }));
        return;
      }
      this.#storeEarly(client, packet).then(
        () => this.#handOn(client, packet, done),
        (failure: Error) => done(failure),
      );
    });
  };

  /**
   * In a turn of its own, which Aedes takes by itself for a PUBACK: of two that it counts in one turn
   * the second may be delivered first, and the first then not at all.
   */
  #handOn(client: AedesClient, packet: AedesPacket, done: (error?: Error | null) => void): void {
    if (packet.qos !== 1 || !isAnswered(packet)) systemClock.soon(() => done(null));
    else if (client.connected !== false || client.connecting) done(null);
    // It has left while this was stored, and Aedes does not publish what it cannot acknowledge.
    else systemClock.soon(() => this.#broker.publish?.(packet, client, done));
  }

  /**
   * Aedes bounds unreleased QoS 2 publishes only behind this store. One that it refused there would be
   * a duplicate when it comes again, and never reach who is connected: the slot is taken here.
   */
  #takeSlot(client: AedesClient, { qos, messageId }: AedesPacket): boolean {
    const { maxInflightInbound: limit = 0 } = this.#broker;
    const slots = (client as { _inboundInflight?: unknown })._inboundInflight;
    if (qos !== 2 || messageId === undefined || limit <= 0 || !(slots instanceof Set)) return true;
    if (slots.size >= limit && !slots.has(messageId)) return false;
    slots.add(messageId);
    return true;
  }

  async #storeEarly(client: AedesClient, packet: AedesPacket): Promise<void> {
    // Memory of its own: the parser may give the same empty payload to several packets.
    const payload = Buffer.from(packet.payload ?? "");
    packet.payload = payload;
    const stored = await this.#store(client, packet);
    if (stored !== undefined) this.#stored.set(payload, stored);
  }
}

/** A client's publish that is acknowledged; wills and the broker's own messages are not. */
export function isAnswered({ cmd, qos, messageId }: AedesPacket): boolean {
  return cmd === "publish" && qos !== undefined && qos > 0 && messageId !== undefined;
}
