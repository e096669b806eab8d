// What a client hears of what it has published: acks, a refusal, or the end of its connection where its
// version of MQTT cannot say it.

import type { CodedError } from "../base/index.ts";
import {
  type AckToken,
  type PublishRun,
  type ReasonCode,
  reason,
  reasonName,
  type ServerConnection,
} from "../mqtt/index.ts";
import type { Client } from "./access.ts";
import type { BrokerCounters } from "./counters.ts";
import type { LimitedLog } from "./limited-log.ts";
import type { PublishOwner } from "./publish-parts.ts";
import type { Reading } from "./reading.ts";
import { isOfPeers, isTakenOver, publishReason } from "./refusals.ts";
import type { ConnectionTap } from "./tap.ts";

export type PublishAnswersParts = {
  readonly core: ServerConnection;
  readonly tap: ConnectionTap;
  readonly counters: BrokerCounters;
  readonly log: LimitedLog;
};

export interface AnsweredClient {
  /** Its rights may change with a new login. */
  readonly client: Client;
  readonly remote: string;
  readonly isDurable: boolean;
  readonly admission: Pick<Reading, "isBehind">;
  /** Its publishes may be too many now, or not any more. */
  blockedChanged(): void;
}

export class PublishAnswers implements PublishOwner {
  readonly #parts: PublishAnswersParts;
  readonly #of: AnsweredClient;

  constructor(parts: PublishAnswersParts, of: AnsweredClient) {
    this.#parts = parts;
    this.#of = of;
  }

  get client(): Client {
    return this.#of.client;
  }

  ack(token: AckToken, reasonCode: ReasonCode): void {
    this.#parts.tap.answered(reasonCode);
    this.#parts.core.completeAck(token, reasonCode);
  }

  ackRun(run: PublishRun, reasonCode: ReasonCode): void {
    this.#parts.core.ackRun(run, reasonCode);
  }

  oweRun(run: PublishRun): AckToken | undefined {
    return this.#parts.core.oweRun(run);
  }

  ackRow(first: AckToken, count: number): void {
    const { tap, core } = this.#parts;
    // It may be watched since these were taken.
    if (tap.isWatched) for (let left = count; left > 0; left--) tap.answered(reason.success);
    core.completeRun(first, count);
  }

  /** It may not publish there. */
  denied(token: AckToken, topic: string): void {
    const { counters, log, tap, core } = this.#parts;
    counters.publishesDenied++;
    log.warn("broker.publish_denied", { ...this.#names(), topic });
    tap.publishRefused(topic, reason.notAuthorized);
    if (token !== 0) core.completeAck(token, reason.notAuthorized);
  }

  /** Nobody could say whether it may. */
  undecided(token: AckToken, topic: string): void {
    this.#parts.counters.publishesDenied++;
    this.#notTaken(token, topic, reason.implementationSpecificError);
  }

  refuse(token: AckToken, topic: string, error: CodedError): void {
    if (isTakenOver(error) || this.#mayBeOvertaken(error)) this.leaveOpen(topic, error);
    else this.#refused(token, topic, error);
  }

  /**
   * Who is not read may have left unnoticed, and will send this again: behind what is unread now,
   * once that is stored (docs/decisions/155-unread-behind-a-refusal.md).
   */
  #mayBeOvertaken(error: CodedError): boolean {
    return isOfPeers(error) && this.#of.isDurable && this.#of.admission.isBehind;
  }

  leaveOpen(topic: string, error: CodedError): void {
    const { core } = this.#parts;
    // Its session is at another node: neither taken nor refused, it is to be said again there.
    if (isTakenOver(error)) return core.disconnect(reason.sessionTakenOver);
    // Without a token nothing is answered: the client says it again when it is back.
    this.#refused(0, topic, error);
    core.disconnect(publishReason(error));
  }

  #refused(token: AckToken, topic: string, error: CodedError): void {
    const fields = { ...this.#names(), topic, reason: reasonName(publishReason(error)), error };
    this.#parts.log.warn("broker.publish_refused", fields);
    this.#notTaken(token, topic, publishReason(error));
  }

  releaseFailed(error: CodedError): void {
    const { log, core } = this.#parts;
    if (isTakenOver(error)) return core.disconnect(reason.sessionTakenOver);
    log.warn("broker.release_failed", { ...this.#names(), error });
    core.disconnect(reason.implementationSpecificError);
  }

  blockedChanged(): void {
    this.#of.blockedChanged();
  }

  #notTaken(token: AckToken, topic: string, reasonCode: ReasonCode): void {
    const { tap, core } = this.#parts;
    tap.publishRefused(topic, reasonCode);
    if (token === 0) return;
    // MQTT 3.1.1 has no way to say it: acked would be a lie.
    if (core.version === 5) core.completeAck(token, reasonCode);
    else core.disconnect(reasonCode);
  }

  #names(): { readonly clientId: string; readonly remote: string } {
    return { clientId: this.client.clientId, remote: this.#of.remote };
  }
}
