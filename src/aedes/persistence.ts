// A persistence for Aedes 2.2 and 1.2 (aedes-persistence 11) on Flagstone's store: subscriptions,
// queues, retained packets, wills and QoS 2 packets, all in one shard of `state`.
//
// Every promise resolves when its change is durable. Streams read page by page and are never ahead
// of their reader by more than a page. Sessions are ended by Aedes, whose timers are not kept here:
// what is queued for a client that never comes back may stay for good.

import { Readable } from "node:stream";
import {
  type Clock,
  guardLogger,
  isCodedError,
  type Logger,
  silentLogger,
  systemClock,
} from "../base/index.ts";
import type { MapEntry, MapWrite, Store } from "../store/index.ts";
import {
  matches,
  parseTopicFilter,
  splitTopic,
  type TopicFilter,
  topicFilterFault,
  topicLimitsWidest,
} from "../topic/index.ts";
import { demand } from "./arguments.ts";
import { Bodies } from "./bodies.ts";
import { EarlyStores, isAnswered, type Stored } from "./early.ts";
import { aedesErrors } from "./errors.ts";
import { watchHandshakes } from "./handshake.ts";
import { Inbox } from "./inbox.ts";
import { KeyedLock, Turns } from "./lock.ts";
import { Queues } from "./queues.ts";
import { decodePacket, encodePacket } from "./records.ts";
import { AedesState } from "./state.ts";
import { SubscriptionTable } from "./subscriptions.ts";
import type {
  AedesBroker,
  AedesClient,
  AedesMatch,
  AedesPacket,
  AedesSubscription,
} from "./types.ts";
import { restoreWindow } from "./window.ts";

export type PersistenceOptions = {
  /** Several Aedes may use one store under different names. Default "default". */
  readonly name?: string;
  /**
   * `durable`: a publish is stored as a whole before Aedes acknowledges it, by way of its
   * `authorizePublish`. `early`: as Aedes does by itself, which answers QoS 1 first.
   */
  readonly acks?: "durable" | "early";
  readonly logger?: Logger;
};

export type PersistenceComponents = {
  /** Of one process, not of a member of a cluster. */
  readonly store: Pick<Store, "state"> & Partial<Pick<Store, "isShared">>;
  /** Called at the end of `destroy`. */
  readonly close?: () => Promise<void>;
  readonly clock?: Clock;
};

const namePattern = /^[A-Za-z0-9_-]{1,64}$/;

/** @throws AEDES_NAME_INVALID, AEDES_ARGUMENT_INVALID. */
export function checkValues({ name = "default", acks = "durable" }: PersistenceOptions): void {
  if (!namePattern.test(name)) throw aedesErrors.nameInvalid({ name: JSON.stringify(name) });
  demand(acks === "durable" || acks === "early", "a persistence", '"acks" is "durable" or "early"');
}

export class StorePersistence {
  readonly #components: PersistenceComponents;
  readonly #logger: Logger;
  readonly #acks: "durable" | "early";
  readonly #state: AedesState;
  readonly #subscriptions: SubscriptionTable;
  readonly #queues: Queues;
  readonly #inbox: Inbox;
  /** Publishes of one client are stored in their order. */
  readonly #turns = new Turns();
  /** A delete reads first: a will that is put meanwhile must not go with it. */
  readonly #willLock = new KeyedLock();
  #broker: AedesBroker | undefined;
  #early: EarlyStores | undefined;
  #destroyed: Promise<void> | undefined;

  /** @throws as `checkValues`; AEDES_ARGUMENT_INVALID for the store of a cluster. */
  constructor(components: PersistenceComponents, options: PersistenceOptions = {}) {
    const { name = "default", acks = "durable" } = options;
    checkValues(options);
    // There a write that has failed may be applied later, behind its repeat or another node's.
    const isAlone = components.store.isShared !== true;
    demand(isAlone, "a persistence", "it cannot use the store of a cluster; see `openPersistence`");
    const logger = guardLogger(options.logger ?? silentLogger);
    this.#components = components;
    this.#logger = logger;
    this.#acks = acks;
    this.#state = new AedesState(components.store, name);
    const bodies = new Bodies(this.#state);
    this.#subscriptions = new SubscriptionTable(this.#state, logger);
    this.#queues = new Queues(this.#state, bodies, logger);
    this.#inbox = new Inbox(this.#state, bodies, logger);
  }

  /** The broker that `setup` was given. */
  get broker(): AedesBroker | undefined {
    return this.#broker;
  }

  /** Called by Aedes before it listens. */
  async setup(broker: AedesBroker): Promise<void> {
    this.#broker = broker;
    if (!this.#state.isOpen) {
      await this.#state.open();
      await this.#subscriptions.load();
    }
    watchHandshakes(broker);
    if (this.#acks === "early" || typeof broker.authorizePublish !== "function") return;
    this.#early = new EarlyStores(broker, (client, packet) => this.#storeEarly(client, packet));
  }

  // -------------------------------------------------------------- retained

  async storeRetained(packet: AedesPacket): Promise<void> {
    const early = this.#early?.of(packet);
    if (early?.isRetained === true) {
      early.isRetained = false;
      return;
    }
    await this.#state.write([this.#retainedWrite(packet)]);
    await this.#early?.countAnew(packet);
  }

  /**
   * All that match, each once even when several patterns do. Aedes lets patterns pass that are no
   * filters, which match nothing, and does not listen for errors of this stream, which are logged.
   */
  createRetainedStreamCombi(patterns: readonly string[]): Readable {
    const filters = patterns.filter(
      (each) => topicFilterFault(each, topicLimitsWidest) === undefined,
    );
    return Readable.from(this.#retained(filters)).on("error", (error) => {
      this.#logger.warn("aedes.retained_unread", { error });
    });
  }

  createRetainedStream(pattern: string): Readable {
    return this.createRetainedStreamCombi([pattern]);
  }

  #retainedWrite(packet: AedesPacket): MapWrite {
    const { payload, topic = "" } = packet;
    const isEmpty = payload === undefined || payload.length === 0;
    const key = this.#state.keys.retained + topic;
    return { key, value: isEmpty ? undefined : encodePacket(packet) };
  }

  async *#retained(patterns: readonly string[]): AsyncGenerator<AedesPacket> {
    const prefix = this.#state.keys.retained;
    const done: TopicFilter[] = [];
    for (const pattern of patterns) {
      const filter = parseTopicFilter(pattern, topicLimitsWidest);
      for await (const entry of this.#state.matching(prefix, pattern)) {
        const { key, value } = entry;
        const words = splitTopic(key.slice(prefix.length));
        if (done.some((before) => matches(before, words))) continue;
        const packet = this.#readable(key, value);
        if (packet === undefined) continue;
        if (isExpired(packet)) await this.#deleteExpired(entry);
        else yield packet;
      }
      done.push(filter);
    }
  }

  /** Aedes would delete whatever the topic has by then, and a page may have been read long before. */
  async #deleteExpired({ key, timeUs }: MapEntry): Promise<void> {
    try {
      await this.#state.write([{ key, value: undefined }], [{ key, timeUs }]);
    } catch (error) {
      // A newer one has taken its place, or another reader was first.
      if (!isCodedError(error) || error.code !== "STORE_GUARD_FAILED") throw error;
    }
  }

  /** One damaged record must not keep its readers from all the others. */
  #readable(key: string, value: Buffer): AedesPacket | undefined {
    try {
      return decodePacket(key, value);
    } catch (error) {
      if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      this.#logger.error("aedes.record_skipped", { key, error });
      return undefined;
    }
  }

  // -------------------------------------------------------------- subscriptions

  /** @throws TOPIC_FILTER_INVALID, STORE_KEY_INVALID; nothing is written then. */
  async addSubscriptions(
    client: AedesClient,
    subscriptions: readonly AedesSubscription[],
  ): Promise<void> {
    this.#queues.checkClient(client.id);
    await this.#subscriptions.add(client.id, subscriptions);
  }

  async removeSubscriptions(client: AedesClient, filters: readonly string[]): Promise<void> {
    await this.#subscriptions.remove(client.id, filters);
  }

  async cleanSubscriptions(client: AedesClient): Promise<void> {
    await this.#subscriptions.removeAll(client.id);
  }

  /** Aedes asks when a client resumes its session, of which the window is a part. */
  async subscriptionsByClient(client: AedesClient): Promise<AedesSubscription[]> {
    const broker = this.#broker;
    // The inbox of a clean connection that is being taken over ends with that.
    const isOfClean = broker?.clients?.[client.id]?.clean === true;
    if (broker?._inboundWindows?.has(client.id) === false && !isOfClean) {
      restoreWindow(broker, client.id, await this.#inbox.listIds(client.id));
    }
    return this.#subscriptions.ofClient(client.id);
  }

  /** Those above QoS 0 that match the topic. */
  async subscriptionsByTopic(topic: string): Promise<AedesMatch[]> {
    return this.#subscriptions.matching(topic);
  }

  async countOffline(): Promise<{ readonly subsCount: number; readonly clientsCount: number }> {
    return this.#subscriptions.counts();
  }

  /** Clients that subscribed exactly this filter. */
  getClientList(filter: string): Readable {
    return Readable.from(this.#subscriptions.clientsOf(filter));
  }

  // -------------------------------------------------------------- queues

  async outgoingEnqueue(receiver: { clientId: string }, packet: AedesPacket): Promise<void> {
    await this.#enqueueLate([receiver.clientId], packet);
  }

  /** A packet or a PUBREL as another persistence had queued it, with the id that it was sent under. */
  async restoreQueued(clientId: string, packet: AedesPacket): Promise<void> {
    await this.#queues.restore(clientId, packet);
  }

  /** One body for all, one copy for each client. */
  async outgoingEnqueueCombi(
    receivers: ReadonlyArray<{ clientId: string }>,
    packet: AedesPacket,
  ): Promise<void> {
    const early = this.#early?.of(packet);
    if (early?.orders !== undefined) {
      this.#queues.rename(early.orders, packet);
      early.orders = undefined;
      return;
    }
    await this.#enqueueLate(
      receivers.map(({ clientId }) => clientId),
      packet,
    );
  }

  async #enqueueLate(clients: readonly string[], packet: AedesPacket): Promise<void> {
    const orders = await this.#queues.enqueue(clients, packet);
    await this.#early?.countAnew(packet);
    // Not before: a copy that the program publishes comes under the name of one that is on its way.
    this.#queues.rename(orders, packet);
  }

  /**
   * Aedes sends the packet when this resolves, and ends the connection when it rejects. So for one that
   * is not to be sent it does neither, and tells Aedes by the packet's own callback to go on.
   * @throws AEDES_PACKET_UNKNOWN, but not for a connection.
   */
  async outgoingUpdate(client: AedesClient, packet: AedesPacket): Promise<void> {
    const { writeCallback, messageId, brokerId, brokerCounter } = packet;
    if (writeCallback !== undefined) {
      if (await this.#queues.send(client, packet)) return;
      systemClock.soon(() => writeCallback());
      return new Promise(() => undefined);
    }
    // A PUBREC is owed its PUBREL: Aedes sends retained messages without a word to its persistence.
    if ((await this.#queues.update(client.id, packet)) || client.conn !== undefined) return;
    const name = messageId ?? `${brokerId}:${brokerCounter}`;
    throw aedesErrors.packetUnknown({ client: client.id, packet: name });
  }

  async outgoingClearMessageId(
    client: AedesClient,
    packet: AedesPacket,
  ): Promise<AedesPacket | undefined> {
    return this.#queues.clear(client, packet);
  }

  outgoingStream(client: AedesClient): Readable {
    return Readable.from(this.#queues.packets(client));
  }

  // -------------------------------------------------------------- QoS 2

  async incomingStorePacket(client: AedesClient, packet: AedesPacket): Promise<void> {
    const early = this.#early?.of(packet);
    if (early?.isInbound === true) {
      early.isInbound = false;
      return;
    }
    await this.#inbox.store(client.id, packet);
  }

  /** @throws AEDES_PACKET_UNKNOWN. */
  async incomingGetPacket(client: AedesClient, packet: AedesPacket): Promise<AedesPacket> {
    // Stored a moment ago by this very call of Aedes: to it the packet is new.
    if (this.#early?.of(packet)?.isInbound === true) {
      throw aedesErrors.packetUnknown({ client: client.id, packet: packet.messageId });
    }
    return this.#inbox.get(client.id, packet);
  }

  /** @throws AEDES_PACKET_UNKNOWN. */
  async incomingDelPacket(client: AedesClient, packet: AedesPacket): Promise<void> {
    await this.#inbox.remove(client.id, packet);
  }

  async cleanIncoming(client: AedesClient): Promise<void> {
    await this.#inbox.removeAll(client.id);
  }

  /** All that a publish leaves behind, in one entry of the log. */
  async #storeEarly(client: AedesClient, packet: AedesPacket): Promise<Stored | undefined> {
    const isRetained = packet.retain === true;
    const isInbound = packet.qos === 2 && isAnswered(packet);
    const store = async (writes: MapWrite[]): Promise<Stored> => {
      if (isRetained) writes.push(this.#retainedWrite(packet));
      const receivers = this.#subscriptions.matching(packet.topic ?? "");
      const isWanted = ({ clientId, nl }: AedesMatch) => !nl || clientId !== client.id;
      const clients = receivers.filter(isWanted).map(({ clientId }) => clientId);
      const orders = await this.#queues.enqueue(clients, packet, writes);
      return { isRetained, isInbound, orders };
    };
    const turn = this.#turns.take(client.id);
    if (isInbound) return this.#inbox.storeWith(client.id, packet, turn, store);
    if (turn.before !== undefined) await turn.before;
    const stored = store([]);
    turn.begun();
    return stored;
  }

  // -------------------------------------------------------------- wills

  /** Notes the broker and the client in the packet too, as Aedes expects. */
  async putWill(client: AedesClient, packet: AedesPacket): Promise<void> {
    packet.brokerId = this.#broker?.id;
    packet.clientId = client.id;
    await this.restoreWill(client.id, packet);
  }

  /** A will as another persistence had it: the broker that it names is that of then. */
  async restoreWill(clientId: string, packet: AedesPacket): Promise<void> {
    const value = encodePacket({ ...packet, clientId });
    const key = this.#state.keys.will(clientId);
    await this.#willLock.run(clientId, () => this.#state.write([{ key, value }]));
  }

  async getWill(client: AedesClient): Promise<AedesPacket | undefined> {
    const found = await this.#state.get(this.#state.keys.will(client.id));
    return found === undefined ? undefined : decodePacket(found.key, found.value);
  }

  /**
   * A will that another broker has put since then stays. So does one that cannot be deleted now, which
   * is logged: at a CONNECT Aedes would leave a rejection unhandled.
   */
  async delWill(client: AedesClient): Promise<AedesPacket | undefined> {
    try {
      return await this.#willLock.run(client.id, () => this.#deleteWill(client));
    } catch (error) {
      if (!isCodedError(error)) throw error;
      this.#logger.error("aedes.will_kept", { clientId: client.id, error });
      return undefined;
    }
  }

  async #deleteWill({ id, brokerId }: AedesClient): Promise<AedesPacket | undefined> {
    const key = this.#state.keys.will(id);
    const found = await this.#state.get(key);
    if (found === undefined) return undefined;
    const will = this.#readable(key, found.value);
    if (will !== undefined && brokerId !== undefined && will.brokerId !== brokerId)
      return undefined;
    await this.#state.write([{ key, value: undefined }]);
    return will;
  }

  /** Wills of brokers that are not among those given. */
  streamWill(brokers: Readonly<Record<string, unknown>> = {}): Readable {
    return Readable.from(this.#wills(brokers));
  }

  async *#wills(brokers: Readonly<Record<string, unknown>>): AsyncGenerator<AedesPacket> {
    for await (const { key, value } of this.#state.entries(this.#state.keys.wills)) {
      const will = this.#readable(key, value);
      if (will === undefined || isAlive(brokers, will.brokerId)) continue;
      yield will;
    }
  }

  // -------------------------------------------------------------- the end

  /** Gives writes under way 10 s, then the store back. Once; later calls wait with it. */
  async destroy(): Promise<void> {
    this.#destroyed ??= this.#destroy();
    await this.#destroyed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.destroy();
  }

  async #destroy(): Promise<void> {
    await this.#state.close(this.#components.clock ?? systemClock);
    await this.#components.close?.();
  }
}

function isExpired({ messageExpiry }: AedesPacket): boolean {
  return messageExpiry !== undefined && messageExpiry * 1000 <= systemClock.wallUs();
}

function isAlive(brokers: Readonly<Record<string, unknown>>, id: string | undefined): boolean {
  return id !== undefined && Object.hasOwn(brokers, id) && Boolean(brokers[id]);
}
