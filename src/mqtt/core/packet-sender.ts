// Everything one connection sends: in the form its peer speaks, within the peer's Maximum Packet
// Size, with no output after it was closed.
//
// Reason Strings and user properties are left out where the client asked for it (3.1.2-29) or where
// they would make the packet too large for it (3.2.2-19, -20 and alike).

import { encodePacket } from "../codec/encode.ts";
import { type ForwardOptions, forwardSize, writeForward } from "../codec/forward.ts";
import { RunForward } from "../codec/forward-run.ts";
import { describeFrame } from "../codec/frame-layout.ts";
import type { OutputBuffer } from "../codec/output.ts";
import type { MqttVersion, Packet, PublishAckType, Qos } from "../codec/packets.ts";
import { noProperties, type Properties } from "../codec/properties.ts";
import type { StoredFrame } from "../codec/publish-frame.ts";
import { type ReasonCode, reason } from "../codec/reasons.ts";
import type { FrameRun, RunOptions } from "../codec/stored-run.ts";
import { type AliasUse, OutboundAliases } from "./aliases.ts";

export type SendOptions = {
  readonly qos: Qos;
  readonly dup: boolean;
  /** As the receiver is to see it. */
  readonly retain: boolean;
  /** 0 for QoS 0. */
  readonly packetId: number;
  readonly subscriptionIds?: readonly number[] | undefined;
  readonly remainingExpiryS?: number | undefined;
  /** Spares decoding it from the frame where topic aliases are in use. */
  readonly topic?: string | undefined;
};

/** `too_large`: the client's Maximum Packet Size forbids it; it counts as delivered (3.1.2-25). */
export type SendResult = "sent" | "too_large" | "ended";

export type PeerLimits = {
  readonly version: MqttVersion;
  readonly maxPacketSize: number;
  /** Aliases we may set at the peer. */
  readonly topicAliasMax: number;
  /** False: reasons in words only where the standard always allows them. */
  readonly problemInformation: boolean;
};

const ackFirstBytes: Record<PublishAckType, number> = {
  puback: 0x40,
  pubrec: 0x50,
  pubrel: 0x62,
  pubcomp: 0x70,
};
/** Of an ack that says nothing but success. */
const bareAckBytes = 4;
const ackTypes = new Map<number, PublishAckType>(
  Object.entries(ackFirstBytes).map(([type, first]) => [first, type as PublishAckType]),
);

/** First byte of an ack, by which `sendAck` knows it. */
export const ackFirst = ackFirstBytes;

/** Scratch of one call. */
const runForward = new RunForward();

export class PacketSender {
  readonly #output: OutputBuffer;
  #limits: PeerLimits;
  #aliases: OutboundAliases;
  #open = true;

  constructor(output: OutputBuffer, limits: PeerLimits) {
    this.#output = output;
    this.#limits = limits;
    this.#aliases = new OutboundAliases(limits.topicAliasMax);
  }

  /** What CONNECT said. REQUIRES: nothing was sent yet. */
  setLimits(limits: PeerLimits): void {
    this.#limits = limits;
    this.#aliases = new OutboundAliases(limits.topicAliasMax);
  }

  close(): void {
    this.#open = false;
  }

  /** False when the packet cannot be made small enough; nothing is sent then. */
  send(packet: Packet): boolean {
    if (!this.#open) return true;
    if (this.#limits.version !== 5 || !("properties" in packet)) return this.#sendIfFits(packet);
    const always = packet.type === "connack" || packet.type === "disconnect";
    const maySay = this.#limits.problemInformation || always;
    if (maySay && this.#sendIfFits(packet)) return true;
    const { userProperties: _users, ...withoutPairs } = packet.properties;
    if (maySay && this.#sendIfFits({ ...packet, properties: withoutPairs })) return true;
    const { reasonString: _reason, ...needed } = withoutPairs;
    return this.#sendIfFits({ ...packet, properties: needed });
  }

  /** PUBACK, PUBREC, PUBREL, PUBCOMP. Before MQTT 5 the reason is not said. */
  sendAck(
    firstByte: number,
    packetId: number,
    reasonCode: ReasonCode,
    properties: Properties,
  ): boolean {
    if (!this.#open) return true;
    const { version, maxPacketSize } = this.#limits;
    const bare = version !== 5 || (reasonCode === reason.success && properties === noProperties);
    if (!bare && properties !== noProperties) {
      const type = ackTypes.get(firstByte) ?? "puback";
      return this.send({ type, packetId, reasonCode, properties });
    }
    const sizeBytes = bare ? bareAckBytes : bareAckBytes + 1;
    if (sizeBytes > maxPacketSize) return false;
    const at = this.#output.reserve(sizeBytes);
    const chunk = this.#output.chunk;
    chunk[at] = firstByte;
    chunk[at + 1] = sizeBytes - 2;
    chunk[at + 2] = packetId >>> 8;
    chunk[at + 3] = packetId & 0xff;
    if (!bare) chunk[at + 4] = reasonCode;
    return true;
  }

  /** PUBACKs for a whole run; false when the peer takes no packet of that size. */
  sendPubacks(packetIds: Uint16Array, count: number, reasonCode: ReasonCode): boolean {
    if (!this.#open) return true;
    const { version, maxPacketSize } = this.#limits;
    const bare = version !== 5 || reasonCode === reason.success;
    const sizeBytes = bare ? bareAckBytes : bareAckBytes + 1;
    if (sizeBytes > maxPacketSize) return false;
    let at = this.#output.reserve(sizeBytes * count);
    const chunk = this.#output.chunk;
    for (let index = 0; index < count; index++) {
      const packetId = packetIds[index] as number;
      chunk[at] = ackFirst.puback;
      chunk[at + 1] = sizeBytes - 2;
      chunk[at + 2] = packetId >>> 8;
      chunk[at + 3] = packetId & 0xff;
      if (!bare) chunk[at + 4] = reasonCode;
      at += sizeBytes;
    }
    return true;
  }

  /**
   * Sends the first `count` frames of a run, in the peer's form. False, and nothing is sent, where a
   * new alias or its packet size ask for each by itself. REQUIRES: `wallUs` where they expire.
   */
  sendRun(run: FrameRun, count: number, options: RunOptions, wallUs?: number): boolean {
    const { version, maxPacketSize } = this.#limits;
    const aliases = this.#aliases.enabled ? this.#aliases : undefined;
    if (!this.#open || !runForward.plan(run, count, version, options, aliases)) return false;
    if (runForward.frameBytesMax > maxPacketSize) return false;
    const at = this.#output.reserve(runForward.sizeBytes);
    try {
      runForward.write(run, options, this.#output.chunk, at, wallUs);
    } catch (error) {
      this.#output.takeBack(at);
      throw error;
    }
    return true;
  }

  /** Whether `sendPublish` would send it, now or later on this connection. */
  fitsPublish(stored: StoredFrame, options: Omit<SendOptions, "topic">): boolean {
    return forwardSize(stored, this.#formOf(options, undefined)) <= this.#limits.maxPacketSize;
  }

  sendPublish(stored: StoredFrame, options: SendOptions): SendResult {
    if (!this.#open) return "ended";
    if (!this.#aliases.enabled) return this.#write(stored, this.#formOf(options, undefined));
    const topic = options.topic ?? describeFrame(stored.bytes, stored.version).topic;
    const topicAlias = this.#aliases.find(topic);
    const result = this.#write(stored, this.#formOf(options, topicAlias));
    if (topicAlias === undefined) return result;
    // An alias has three bytes, beside the topic or for a shorter one: they may be what is too much.
    if (result !== "sent") return this.#write(stored, this.#formOf(options, undefined));
    if (topicAlias.sendTopic) this.#aliases.confirm(topic, topicAlias);
    return result;
  }

  // Spelled out: a spread for every message shows in profiles.
  #formOf(options: SendOptions, topicAlias: AliasUse | undefined): ForwardOptions {
    const { qos, dup, retain, packetId, subscriptionIds, remainingExpiryS } = options;
    const { version } = this.#limits;
    return { version, qos, dup, retain, packetId, subscriptionIds, remainingExpiryS, topicAlias };
  }

  #write(stored: StoredFrame, options: ForwardOptions): SendResult {
    const sizeBytes = forwardSize(stored, options);
    if (sizeBytes > this.#limits.maxPacketSize) return "too_large";
    const at = this.#output.reserve(sizeBytes);
    try {
      writeForward(stored, options, this.#output.chunk, at);
    } catch (error) {
      this.#output.takeBack(at);
      throw error;
    }
    return "sent";
  }

  #sendIfFits(packet: Packet): boolean {
    const bytes = encodePacket(packet, this.#limits.version);
    if (bytes.length > this.#limits.maxPacketSize) return false;
    this.#output.write(bytes);
    return true;
  }
}
