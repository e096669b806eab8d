// What a publish queue belongs to, and what it works with.

import type { Clock, CodedError } from "../base/index.ts";
import type { AckToken, PublishRun, ReasonCode } from "../mqtt/index.ts";
import type { Client } from "./access.ts";
import type { BrokerCounters } from "./counters.ts";
import type { PublishPath } from "./publish-path.ts";
import type { Message } from "./publish-plan.ts";
import type { Qos2Inbox } from "./qos2-inbox.ts";
import type { BrokerSettings } from "./settings.ts";

export interface PublishOwner {
  readonly client: Client;
  ack(token: AckToken, reasonCode: ReasonCode): void;
  /** REQUIRES: nothing before it is still to be acked. */
  ackRun(run: PublishRun, reasonCode: ReasonCode): void;
  /** Acks of a run are owed from now on: the first token; undefined where they are too many. */
  oweRun(run: PublishRun): AckToken | undefined;
  /** `ack` with success for `count` tokens from `first` on. */
  ackRow(first: AckToken, count: number): void;
  /** A message at QoS 1 or 2 will not be taken; at any QoS, the session has another owner. */
  refuse(token: AckToken, topic: string, error: CodedError): void;
  /** It cannot be answered now: a refusal would free an id whose evidence stays, or may yet come. */
  leaveOpen(topic: string, error: CodedError): void;
  /** A PUBREL cannot be made durable. */
  releaseFailed(error: CodedError): void;
  /** `blocked` may have changed. */
  blockedChanged(): void;
}

/** Of the messages of one client that were taken. */
export interface PublishObserver {
  /** False: `published` would do nothing now. */
  readonly isListening: boolean;
  /** Called behind the fan-out. Its frame is valid during the call. */
  published(message: Message): void;
}

export type PublishQueueParts = {
  readonly path: PublishPath;
  readonly inbox: Qos2Inbox;
  readonly observer?: PublishObserver | undefined;
  readonly clock: Clock;
  readonly counters: BrokerCounters;
  readonly settings: Pick<BrokerSettings, "publishWaitMs" | "publishBytesMax" | "publishesMax">;
};
