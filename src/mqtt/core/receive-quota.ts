// How many QoS 1 and 2 messages of a client are unacknowledged by us: what our Receive Maximum
// bounds (3.3.4-7, 4.9). QoS 1 counts until PUBACK, QoS 2 until PUBCOMP or a PUBREC that refuses.
// A QoS 2 message sent again under its id is the same message.

import { SerialMap } from "../../base/index.ts";
import type { PublishRun } from "../codec/publish-run.ts";

export class ReceiveQuota {
  readonly #receiveMaximum: number;
  #qos1Count = 0;
  #qos2Ids: SerialMap<true> | undefined;
  /** Released by the client, PUBCOMP not sent yet. Its id may come again, against the rules. */
  #releasingCount = 0;

  constructor(receiveMaximum: number) {
    this.#receiveMaximum = receiveMaximum;
  }

  get used(): number {
    return this.#qos1Count + (this.#qos2Ids?.size ?? 0) + this.#releasingCount;
  }

  get receiveMaximum(): number {
    return this.#receiveMaximum;
  }

  /** Room for one more. */
  get hasRoom(): boolean {
    return this.used < this.#receiveMaximum;
  }

  /** Counts a message; false when it is one too many. */
  take(qos: 1 | 2, packetId: number): boolean {
    if (qos === 2 && this.#qos2Ids?.has(packetId)) return true;
    if (this.used >= this.#receiveMaximum) return false;
    if (qos === 1) this.#qos1Count++;
    else this.#takeQos2(packetId);
    return true;
  }

  /** Counts all of a run above QoS 0, or none of them where they may be too many. */
  takeRun({ qos, packetIds, count }: Pick<PublishRun, "qos" | "packetIds" | "count">): boolean {
    if (this.used + count > this.#receiveMaximum) return false;
    if (qos === 1) {
      this.#qos1Count += count;
      return true;
    }
    for (let index = 0; index < count; index++) this.#takeQos2(packetIds[index] as number);
    return true;
  }

  #takeQos2(packetId: number): void {
    this.#qos2Ids ??= new SerialMap();
    this.#qos2Ids.set(packetId, true);
  }

  /** Nothing where nothing counts: before MQTT 5. */
  releaseQos1(count = 1): void {
    this.#qos1Count = Math.max(0, this.#qos1Count - count);
  }

  /** A PUBREC refused it. */
  releaseQos2(packetId: number): void {
    this.#qos2Ids?.delete(packetId);
  }

  /** PUBREL has come: true when its PUBCOMP will free a slot, which it does not for unknown ids. */
  beginRelease(packetId: number): boolean {
    const isCounted = this.#qos2Ids?.delete(packetId) ?? false;
    if (isCounted) this.#releasingCount++;
    return isCounted;
  }

  endRelease(): void {
    this.#releasingCount--;
  }
}
