// What connections do, told while it happens to whoever watches: traces of the operator, and programs
// that subscribe to the `diagnostics_channel`s below. Never payloads, passwords, authentication data or
// the values of properties.
//
// Nobody watching costs a few comparisons a message, and watching one client costs the others a
// look-up: they keep their runs. Watchers are called within the turn: what they throw is theirs,
// and they must not keep what they get.

import { type Channel, channel } from "node:diagnostics_channel";
import {
  type ConnectionEnd,
  type ConnectPacket,
  type InboundPublish,
  type ReasonCode,
  reasonName,
  type SubscribeRequest,
  type UnsubscribeRequest,
} from "../mqtt/index.ts";
import type { Delivery } from "../session/index.ts";

/** Of connections: `connect` to `ended`, with subscriptions and acks of deliveries. */
export const connectionChannelName = "flagstone.connection";
/** `publish`, `publish_refused` and `deliver`. */
export const messageChannelName = "flagstone.message";

export type TapEvent = {
  readonly event:
    | "connect"
    | "login_refused"
    | "connected"
    | "ended"
    | "subscribe"
    | "suback"
    | "unsubscribe"
    | "publish"
    | "publish_refused"
    | "answer"
    | "deliver"
    | "ack";
  readonly clientId: string;
  /** Of messages. */
  readonly topic?: string;
  readonly facts: TapFacts;
};

export type TapFacts = Readonly<Record<string, string | number | boolean | readonly string[]>>;
export type TapListener = (event: TapEvent) => void;

export type AckPacket = "PUBACK" | "PUBREC" | "PUBCOMP";

const filtersShown = 20;

export class Tap {
  /** Of all clients. */
  readonly #listeners = new Set<TapListener>();
  /** Of one client, by its id. No set is empty. */
  readonly #named = new Map<string, Set<TapListener>>();
  readonly #connections: Channel = channel(connectionChannelName);
  readonly #messages: Channel = channel(messageChannelName);

  /** Of all clients. */
  get watchesConnections(): boolean {
    return this.#listeners.size > 0 || this.#connections.hasSubscribers;
  }

  /** Of all clients. */
  get watchesMessages(): boolean {
    return this.#listeners.size > 0 || this.#messages.hasSubscribers;
  }

  /** Somebody has named this client. */
  watchesClient(clientId: string): boolean {
    return this.#named.size > 0 && this.#named.has(clientId);
  }

  /** To all clients, or to one, which need not be connected yet. Returns the end of it. */
  listen(listener: TapListener, clientId?: string): () => void {
    if (clientId === undefined) {
      this.#listeners.add(listener);
      return () => void this.#listeners.delete(listener);
    }
    const listeners = this.#named.get(clientId) ?? new Set();
    this.#named.set(clientId, listeners.add(listener));
    return () => {
      if (listeners.delete(listener) && listeners.size === 0) this.#named.delete(clientId);
    };
  }

  ofConnection(event: TapEvent): void {
    this.#connections.publish(event);
    this.#tell(event);
  }

  ofMessage(event: TapEvent): void {
    this.#messages.publish(event);
    this.#tell(event);
  }

  #tell(event: TapEvent): void {
    for (const listener of this.#listeners) listener(event);
    for (const listener of this.#named.get(event.clientId) ?? []) listener(event);
  }
}

type Named = { readonly client: { readonly clientId: string }; readonly remote: string };

/** One connection's way to tell. */
export class ConnectionTap {
  readonly #tap: Tap;
  readonly #of: Named;

  constructor(tap: Tap, of: Named) {
    this.#tap = tap;
    this.#of = of;
  }

  /** Somebody wants to hear of each packet of this connection. */
  get isWatched(): boolean {
    return this.#tap.watchesMessages || this.#tap.watchesConnections || this.#isNamed();
  }

  #isNamed(): boolean {
    return this.#tap.watchesClient(this.#of.client.clientId);
  }

  connect(packet: ConnectPacket, listener: string): void {
    const { level, cleanStart, keepAliveS, will, userName, properties } = packet;
    this.#tell("connect", () => ({
      remote: this.#of.remote,
      listener,
      protocol: level,
      cleanStart,
      keepAliveS,
      expiryS: properties.sessionExpiryS ?? 0,
      hasUserName: userName !== undefined,
      ...(will === undefined ? {} : { willTopic: will.topic, willQos: will.qos }),
    }));
  }

  loginRefused(why: string): void {
    this.#tell("login_refused", () => ({ why }));
  }

  connected(sessionPresent: boolean, isDurable: boolean): void {
    this.#tell("connected", () => ({ sessionPresent, isDurable }));
  }

  subscribe({ packetId, filters }: SubscribeRequest): void {
    this.#tell("subscribe", () => ({
      packetId,
      filters: filters.slice(0, filtersShown).map(({ text, options }) => `${options.qos} ${text}`),
    }));
  }

  suback(packetId: number, codes: readonly ReasonCode[]): void {
    this.#tell("suback", () => ({
      packetId,
      reasons: codes.slice(0, filtersShown).map(reasonName),
    }));
  }

  unsubscribe({ packetId, filters }: UnsubscribeRequest): void {
    this.#tell("unsubscribe", () => ({
      packetId,
      filters: filters.slice(0, filtersShown).map(({ text }) => text),
    }));
  }

  /** The broker's answer to a publish: PUBACK, PUBREC or PUBCOMP. */
  answered(reasonCode: ReasonCode): void {
    this.#tell("answer", () => ({ reason: reasonName(reasonCode) }));
  }

  /** The client's answer to a delivery. */
  acked(packet: AckPacket, packetId: number, reasonCode: ReasonCode): void {
    this.#tell("ack", () => ({ packet, packetId, reason: reasonName(reasonCode) }));
  }

  ended({ cause, reasonCode, publishWill, error }: ConnectionEnd): void {
    this.#tell("ended", () => ({
      cause,
      reason: reasonName(reasonCode),
      publishWill,
      ...(error === undefined ? {} : { code: error.code }),
    }));
  }

  publish({ topic, qos, retain, dup, packetId, sizeBytes }: InboundPublish): void {
    if (!this.#tap.watchesMessages && !this.#isNamed()) return;
    const facts = { qos, retain, dup, packetId, sizeBytes };
    this.#tap.ofMessage({ event: "publish", clientId: this.#of.client.clientId, topic, facts });
  }

  publishRefused(topic: string, reasonCode: ReasonCode): void {
    if (!this.#tap.watchesMessages && !this.#isNamed()) return;
    const facts = { reason: reasonName(reasonCode) };
    const { clientId } = this.#of.client;
    this.#tap.ofMessage({ event: "publish_refused", clientId, topic, facts });
  }

  deliver(topic: string, sizeBytes: number, delivery: Delivery, result: string): void {
    if (!this.#tap.watchesMessages && !this.#isNamed()) return;
    const { qos, dup, retain, packetId } = delivery;
    const facts = { result, qos, dup, retain, packetId: packetId ?? 0, sizeBytes };
    this.#tap.ofMessage({ event: "deliver", clientId: this.#of.client.clientId, topic, facts });
  }

  #tell(event: TapEvent["event"], facts: () => TapFacts): void {
    if (!this.#tap.watchesConnections && !this.#isNamed()) return;
    this.#tap.ofConnection({ event, clientId: this.#of.client.clientId, facts: facts() });
  }
}
