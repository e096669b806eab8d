// Settings, events and answers of a server-side connection: plain data and one interface.

import type { CodedError } from "../../base/index.ts";
import type { SubscriptionFilter, TopicFault } from "../../topic/index.ts";
import type { AuthPacket, ConnectPacket, Qos, SubscriptionOptions } from "../codec/packets.ts";
import type { Properties } from "../codec/properties.ts";
import type { InboundPublish } from "../codec/publish-frame.ts";
import type { PublishRun, RunWays } from "../codec/publish-run.ts";
import type { ReasonCode } from "../codec/reasons.ts";
import type { AckToken } from "./ack-queue.ts";

export type ServerConnectionSettings = {
  /** Largest packet taken, fixed header included. */
  readonly maxPacketSize: number;
  /** Largest packet taken before the client is accepted. */
  readonly preAuthPacketBytesMax: number;
  /** From the accept of the socket to a complete CONNECT, and for each answer to a challenge. */
  readonly connectTimeoutMs: number;
  /** Bytes kept of what a client sends behind CONNECT before it has its answer. */
  readonly heldBytesMax: number;
  /** QoS 1 and 2 messages a client may have unacknowledged; MQTT 5 clients only are held to it. */
  readonly receiveMaximum: number;
  /** Topic aliases a client may set; 0 for none. */
  readonly topicAliasMaximum: number;
  /** Longest topic that a client may set an alias for: eight bytes stand for it from then on. */
  readonly aliasedTopicBytesMax: number;
  /** Topic aliases we set at a client that allows as many; 0 for none. */
  readonly topicAliasMaximumOut: number;
  /** Longest keep alive granted to MQTT 5 clients; 0 for any. */
  readonly keepAliveMaxS: number;
  readonly userPropertiesMax: number;
  readonly topicLevelsMax: number;
  /** Filters in one SUBSCRIBE or UNSUBSCRIBE. */
  readonly filtersMax: number;
  readonly refuseControlCharacters: boolean;
  /** Highest QoS that clients may publish with; SUBSCRIBEs are granted no more. */
  readonly maximumQos: Qos;
  /** False: RETAIN is refused with 0x9A, in publishes and wills. */
  readonly retainAvailable: boolean;
  /** What clients that ask for Response Information are told; empty: nothing. */
  readonly responseInformation: string;
};

export const serverConnectionSettingsDefault: ServerConnectionSettings = {
  maxPacketSize: 8 * 1024 * 1024,
  preAuthPacketBytesMax: 64 * 1024,
  connectTimeoutMs: 10_000,
  heldBytesMax: 128 * 1024,
  receiveMaximum: 1000,
  topicAliasMaximum: 16,
  aliasedTopicBytesMax: 1024,
  topicAliasMaximumOut: 16,
  keepAliveMaxS: 0,
  userPropertiesMax: 64,
  topicLevelsMax: 128,
  filtersMax: 1000,
  refuseControlCharacters: false,
  maximumQos: 2,
  retainAvailable: true,
  responseInformation: "",
};

export type RequestedFilter = {
  /** As sent: UNSUBSCRIBE compares character by character. */
  readonly text: string;
  /** Undefined for a filter that is to be refused: 0x8F, or 0x80 before MQTT 5. */
  readonly filter: SubscriptionFilter | undefined;
  readonly fault: TopicFault | undefined;
};

export type SubscribeRequest = {
  readonly packetId: number;
  readonly subscriptionId: number | undefined;
  /** A bridge (level 131, 132) gets No Local and Retain As Published for plain filters. */
  readonly filters: ReadonlyArray<RequestedFilter & { readonly options: SubscriptionOptions }>;
  readonly properties: Properties;
};

export type UnsubscribeRequest = {
  readonly packetId: number;
  readonly filters: readonly RequestedFilter[];
  readonly properties: Properties;
};

export type EndCause =
  | "client_disconnect"
  | "server_disconnect"
  | "refused"
  | "protocol_error"
  | "keep_alive"
  | "connect_timeout"
  | "transport";

export type ConnectionEnd = {
  readonly cause: EndCause;
  /** What the peer was told or told us; for log lines also where nothing was sent. */
  readonly reasonCode: ReasonCode;
  /**
   * True when an accepted client's connection ends without its DISCONNECT 0x00. A takeover or a
   * stop of the broker has rules of its own, which are the caller's.
   */
  readonly publishWill: boolean;
  /** A new Session Expiry Interval out of the client's DISCONNECT. */
  readonly sessionExpiryS: number | undefined;
  readonly error: CodedError | undefined;
};

/**
 * Asked before packets take effect or are owed anything. At one that is not admitted the call that
 * brought it returns what it has not read, as after `wantsBreak`.
 */
export interface PacketAdmission {
  admit(publish: InboundPublish): boolean;
  /** How many, from the first on. `admit` is asked only where it is 0, of the first. */
  admitRun(run: PublishRun): number;
  /** What aliases may still stand for before a break. */
  readonly aliasRoomBytes: number;
  /** Behind a run whose frames came with aliases: it has had so many bytes more than they. */
  spendAliased(sizeBytes: number): void;
  /** A SUBSCRIBE or UNSUBSCRIBE, before it is decoded. */
  admitFilters(kind: "subscribe" | "unsubscribe", sizeBytes: number): boolean;
  /** Any other packet but an ack. */
  admitOther(): boolean;
}

/**
 * What a connection tells its owner, synchronously, in the order of arrival. `InboundPublish` is
 * only valid during the call; everything else may be kept. After `onEnd` nothing follows: write
 * what the output holds, then close the transport.
 */
export interface ServerEvents extends RunWays {
  readonly admission?: PacketAdmission;
  /** Answer with `acceptConnect`, `refuseConnect` or a challenge, now or later. */
  onConnect(packet: ConnectPacket): void;
  /** `token` is owed a `completeAck`; 0 for QoS 0, which is owed nothing. */
  onPublish(publish: InboundPublish, token: AckToken): void;
  /**
   * Asked behind a run, or a packet that came by itself. True: the call that brought it returns what
   * it has not read, which the owner hands in again before anything else.
   */
  wantsBreak?(): boolean;
  /** `disconnect` was called: the last moment to hand in a DISCONNECT that the client has sent. */
  beforeDisconnect?(): void;
  /**
   * Asked for each PUBLISH outside of a run. True: it is not read, is owed no ack and takes no slot of
   * the Receive Maximum. REQUIRES: once true it stays so, and no run is taken: acks have an order.
   */
  passesOverPublish?(): boolean;
  /** Asked before a run is looked for. False: it would be declined, whatever it is. */
  takesRuns?(qos: Qos): boolean;
  /**
   * Plain PUBLISHes of one way, valid during the call. True: all of them were taken, and above QoS 0
   * acked by `ackRun` or owed by `oweRun`; false: nothing was done, and each follows by `onPublish`.
   */
  onPublishRun?(run: PublishRun): boolean;
  onPuback(packetId: number, reasonCode: ReasonCode): void;
  /** Several in a row, all of success, valid during the call. False: nothing was done, as above. */
  onPubacks?(packetIds: Uint16Array, count: number): boolean;
  onPubrec(packetId: number, reasonCode: ReasonCode): void;
  onPubrel(packetId: number, reasonCode: ReasonCode, token: AckToken): void;
  onPubcomp(packetId: number, reasonCode: ReasonCode): void;
  onSubscribe(request: SubscribeRequest): void;
  onUnsubscribe(request: UnsubscribeRequest): void;
  /** The client's part of an authentication exchange, before or after acceptance. */
  onAuth(packet: AuthPacket): void;
  onEnd(end: ConnectionEnd): void;
}

export type ConnectAnswer = {
  readonly sessionPresent: boolean;
  /**
   * Assigned identifier, granted Session Expiry and so on. The core adds its own: Receive Maximum,
   * Topic Alias Maximum, Maximum Packet Size, Server Keep Alive, Maximum QoS, Retain Available,
   * Response Information, the method.
   */
  readonly properties?: Properties;
};
