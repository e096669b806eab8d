// Bursts for the store are read at its pace (docs/decisions/153-fleets-that-flush.md): thousands of
// clients may have one ready, and nothing is written or acked before the turn ends.
//
// Keeps: the line is in order, and moves at least every `busyMsMax`. Nobody stands in it whose bytes
// begin with what needs no store, or who has little to say.

import type { Clock } from "../base/index.ts";
import { peekPublish, type Qos, takeCensus } from "../mqtt/index.ts";
import type { NotedTopic, Store } from "../store/index.ts";
import { topicLimitsWidest, topicNameFault } from "../topic/index.ts";
import type { BrokerCounters } from "./counters.ts";
import { type Portions, portionBytesMin } from "./portions.ts";

/** As much again goes into applying and answering it. */
export const intakeMsMax = 16;
/** What log and slabs take in a turn. */
export const intakeBytesMax = 2 * 1024 * 1024;
/** A turn is watched once so much was read, in it or before: quiet ones need no clock. */
export const watchedBytesMin = 32 * 1024;
/** From so many on a line waits for a busy store: refused, they would go on one by one. */
export const longLineMin = 32;
/** For one turn: it may be another group of databases that is busy, and for good. */
export const busyMsMax = 100;
/** A small read with no more is no burst. */
const lightPublishesMax = 4;

export interface IntakeClient {
  /** As `RoundClient.isUrgent`: it passes the line. */
  readonly isUrgent: boolean;
  /** It has stood in line. Returns how many bytes it may still read, whoever waits. */
  takeBurst(): number;
}

export type IntakeParts = {
  readonly clock: Clock;
  readonly store: Pick<Store, "room">;
  readonly portions: Pick<Portions, "waitingCount">;
  readonly path: { isWanted(topic: string | NotedTopic, qos: Qos): boolean };
  readonly counters: Pick<BrokerCounters, "intakeWaits">;
};

export class Intake {
  /** This turn reads no more bursts. */
  isSpent = false;
  readonly #parts: IntakeParts;
  readonly #line = new Set<IntakeClient>();
  #readBytes = 0;
  #untilMs = 0;
  #busyUntilMs: number | undefined;

  constructor(parts: IntakeParts) {
    this.#parts = parts;
  }

  get waitingCount(): number {
    return this.#line.size;
  }

  /** Its time is measured, and the next turn is planned. */
  get isWatched(): boolean {
    return this.#readBytes >= watchedBytesMin;
  }

  spend(sizeBytes: number): void {
    if (this.isSpent) return;
    const wasWatched = this.isWatched;
    this.#readBytes += sizeBytes;
    if (!this.isWatched) return;
    const { clock } = this.#parts;
    const nowMs = clock.elapsedMs();
    if (!wasWatched) {
      this.#untilMs = nowMs + intakeMsMax;
      clock.soon(this.#beginTurn);
    }
    this.isSpent = this.#readBytes >= intakeBytesMax || nowMs >= this.#untilMs;
  }

  isStored(topic: string | NotedTopic, qos: Qos): boolean {
    return this.#parts.path.isWanted(topic, qos);
  }

  /**
   * Whether they are one for the store, by their first PUBLISH; where that does not tell, by the
   * client's last. Not of who acks as much as it publishes. REQUIRES: a packet begins with them.
   */
  isBurst(bytes: Buffer, before: { ackCredit: number; wasStored: boolean }): boolean {
    const { publishes, acks } = takeCensus(bytes);
    if (before.ackCredit + acks >= publishes) return false;
    if (publishes <= lightPublishesMax && bytes.length <= portionBytesMin) return false;
    const first = peekPublish(bytes);
    if (first === undefined) return before.wasStored;
    if (topicNameFault(first.topic, topicLimitsWidest) !== undefined) return before.wasStored;
    return first.retain || this.isStored(first.topic, first.qos);
  }

  /** REQUIRES: `isSpent`. */
  wait(client: IntakeClient): void {
    this.#parts.counters.intakeWaits++;
    this.#line.add(client);
  }

  leave(client: IntakeClient): void {
    this.#line.delete(client);
  }

  readonly #beginTurn = (): void => {
    if (this.#isHeldUp()) return void this.#parts.clock.schedule(1, this.#beginTurn);
    this.#busyUntilMs = undefined;
    this.#readBytes = 0;
    this.isSpent = false;
    for (const client of [...this.#line]) {
      if (this.isSpent && !client.isUrgent) continue;
      if (this.#line.delete(client)) this.spend(client.takeBurst());
    }
  };

  /** While readers catch up, those whose turn has come stand in the line of portions. */
  #isHeldUp(): boolean {
    const { clock, store, portions } = this.#parts;
    if (this.#line.size < longLineMin) return false;
    if (store.room?.isBusy !== true && portions.waitingCount < longLineMin) return false;
    const nowMs = clock.elapsedMs();
    this.#busyUntilMs ??= nowMs + busyMsMax;
    return nowMs < this.#busyUntilMs;
  }
}
