// Acknowledged means durable, under Aedes: by itself it answers a QoS 1 publish before it hands the
// message to its persistence, and notes a QoS 2 publish before it queues it. This stores all that a
// publish has to leave behind, in one entry, where Aedes asks whether the client may publish; the
// calls that come later for the same message find it stored. Wills go the same way, and so keep their
// place among the publishes of their client.
//
// A message is known again by the memory of its payload, which Aedes hands on as it is. Without
// rights nothing is stored. A message whose later calls never come is delivered from its queues.

import { isCodedError, systemClock, unpooledCopy } from "../base/index.ts";
import { aedesErrors } from "./errors.ts";
import type { AedesBroker, AedesClient, AedesPacket, AuthorizePublish } from "./types.ts";
import { noSlot, type Slot, takeSlot, windowLimitOf } from "./window.ts";

/** Reason codes of a DISCONNECT (MQTT 5, 3.14.2.1). */
const reasons = { unspecified: 0x80, receiveMaximumExceeded: 0x93, tooLarge: 0x95 } as const;

type Done = (error?: Error | null) => void;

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
      this.#admit(client, packet, done);
    });
  };

  #admit(client: AedesClient, packet: AedesPacket, done: Done): void {
    const broker = this.#broker;
    const id = packet.qos === 2 && isAnswered(packet) ? packet.messageId : undefined;
    // Its session may have ended, and an id left in the inbox would be a repeat to the next one.
    if (id !== undefined && client.closed) {
      done(null);
      return;
    }
    const slot = id === undefined ? noSlot : takeSlot(broker, client, id);
    if (slot === undefined) {
      disconnect(client, packet, reasons.receiveMaximumExceeded);
      done(aedesErrors.windowFull({ client: client.id, limit: windowLimitOf(broker, client) }));
      return;
    }
    this.#storeEarly(client, packet, slot).then(
      () => this.#handOn(client, packet, done),
      (failure: Error) => {
        slot.giveBack();
        const isTooLarge = isCodedError(failure, "STORE_ENTRY_TOO_LARGE");
        disconnect(client, packet, isTooLarge ? reasons.tooLarge : reasons.unspecified);
        done(failure);
      },
    );
  }

  /**
   * In a turn of its own, which Aedes takes by itself for a PUBACK: of two that it counts in one turn
   * the second may be delivered first, and the first then not at all. Aedes does not publish what it
   * cannot acknowledge: for a client that has left while this was stored, that is done here.
   */
  #handOn(client: AedesClient, packet: AedesPacket, done: Done): void {
    // Aedes is not told to go on: it has nothing more to read, and might publish this once more.
    const published: Done = (error) => {
      if (error) done(error);
    };
    const publish = (): void => this.#broker.publish?.(packet, client, published);
    if (packet.qos === 1 && isAnswered(packet)) {
      if (hasLeft(client)) systemClock.soon(publish);
      else done(null);
      return;
    }
    systemClock.soon(() => {
      const stored = this.of(packet);
      if (stored?.isInbound !== true || !client.closed) {
        done(null);
        return;
      }
      stored.isInbound = false;
      publish();
    });
  }

  async #storeEarly(client: AedesClient, packet: AedesPacket, slot: Slot): Promise<void> {
    // Memory of its own: the parser may give the same empty payload to several packets.
    const { payload: given = "" } = packet;
    const payload = unpooledCopy(typeof given === "string" ? Buffer.from(given) : given);
    packet.payload = payload;
    noteExpiry(packet);
    const stored = await this.#store(client, withoutWillDelay(packet));
    slot.keep();
    if (stored !== undefined) this.#stored.set(payload, stored);
  }
}

function hasLeft({ connected, connecting, conn }: AedesClient): boolean {
  return (connected === false && !connecting) || conn?.destroyed === true;
}

/**
 * Aedes tells a client of MQTT 5 of any error that it is not authorized, and goes on with its next
 * publish. This one is to be sent again, in its order.
 */
function disconnect(client: AedesClient, packet: AedesPacket, reasonCode: number): void {
  if (client.version === 5 && isAnswered(packet)) client.disconnect?.({ reasonCode });
}

/** Aedes does so only when it publishes, and keeps a time that is there. */
function noteExpiry(packet: AedesPacket): void {
  const seconds = packet.properties?.messageExpiryInterval;
  if (typeof seconds !== "number" || seconds <= 0) return;
  packet.messageExpiry ??= Math.floor(systemClock.wallUs() / 1000) + seconds * 1000;
}

/** As Aedes publishes a will: a PUBLISH with this property is malformed. */
function withoutWillDelay(packet: AedesPacket): AedesPacket {
  if (packet.properties?.willDelayInterval === undefined) return packet;
  const { willDelayInterval, ...properties } = packet.properties;
  return { ...packet, properties };
}

/** A client's publish that is acknowledged; wills and the broker's own messages are not. */
export function isAnswered({ cmd, qos, messageId }: AedesPacket): boolean {
  return cmd === "publish" && qos !== undefined && qos > 0 && messageId !== undefined;
}
