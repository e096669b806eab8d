// PUBLISHes of one client, one by one: read, their aliases resolved, held to what CONNACK offered and
// to our Receive Maximum.

import type { DecodeContext } from "../codec/decode-context.ts";
import { type InboundPublish, PublishReader } from "../codec/publish-frame.ts";
import { reason } from "../codec/reasons.ts";
import { mqttErrors } from "../errors.ts";
import { InboundAliases } from "./aliases.ts";
import { offerFault } from "./handshake.ts";
import type { ReceiveQuota } from "./receive-quota.ts";
import type { ServerConnectionSettings } from "./server-types.ts";

export class PublishIntake {
  readonly aliases: InboundAliases;
  readonly #settings: ServerConnectionSettings;
  readonly #context: DecodeContext;
  readonly #quota: ReceiveQuota;
  readonly #reader: PublishReader;

  constructor(settings: ServerConnectionSettings, context: DecodeContext, quota: ReceiveQuota) {
    this.#settings = settings;
    this.#context = context;
    this.#quota = quota;
    this.#reader = new PublishReader(context);
    this.aliases = new InboundAliases(settings.topicAliasMaximum);
  }

  /**
   * The same packet may be read again, until it is taken.
   * @throws the faults of the packet, each with the reason code to answer.
   */
  read(bytes: Buffer, start: number, bodyStart: number, end: number): InboundPublish {
    const publish = this.#reader.read(bytes, start, bodyStart, end);
    if (publish.aliasOffset > 0) publish.topic = this.#resolve(publish);
    const fault = offerFault(publish, this.#settings);
    if (fault !== undefined) throw fault;
    return publish;
  }

  /** @throws MQTT_RECEIVE_MAXIMUM_EXCEEDED */
  take({ qos, packetId }: InboundPublish): void {
    if (qos === 0 || this.#context.version !== 5 || this.#quota.take(qos, packetId)) return;
    const { receiveMaximum } = this.#quota;
    const reasonCode = reason.receiveMaximumExceeded;
    throw mqttErrors.receiveMaximumExceeded({ reasonCode, receiveMaximum });
  }

  #resolve({ topicAlias, topic, topicLength: sizeBytes }: InboundPublish): string {
    const resolved = this.aliases.resolve(topicAlias, topic);
    const sizeBytesMax = this.#settings.aliasedTopicBytesMax;
    if (sizeBytes <= sizeBytesMax) return resolved;
    const reasonCode = reason.quotaExceeded;
    throw mqttErrors.aliasedTopicTooLong({ reasonCode, sizeBytes, sizeBytesMax });
  }
}
