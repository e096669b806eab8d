// Bursts for the store are read at its pace (docs/decisions/153-fleets-that-flush.md): thousands of
// clients may have one ready, and nothing is written or acked before the turn ends.
//
// Small bursts and large ones have a line each, and these go first by turns: a window of ten does not
// wait for the backlog of a fleet.
//
// Keeps: each line is in order, and moves whatever the store does. Nobody stands in one whose bytes
// begin with what needs no store, or who has little to say.

import { type Clock, PlannedTask } from "../base/index.ts";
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
/** Less than a record of TLS, which may be the first of many. */
export const smallBurstBytesMax = 12 * 1024;
/** What a PUBLISH weighs at least: kilobytes of tiny ones are as much work as a large burst. */
const publishBytesMin = 96;
/** So many fill the line of portions, where who has little to say would wait behind them. */
export const portionWaitersMax = 32;
/** A line waits so long for each who stands in it: a few cannot overrun a busy store. */
export const holdMsEach = 10;
/** Busy without a break for longer than an election: it may be one shard or group, and for good. */
export const stuckMs = 5000;
/** From then on, and for the line of portions, which others may keep full. */
export const shortHoldMs = 100;
/** So often those in line are asked whether they can still wait. */
const lookMs = 5;
/** A small read with no more is no burst. */
const lightPublishesMax = 4;

export interface IntakeClient {
  /** As `RoundClient.isUrgent`: it passes the line. */
  readonly isUrgent: boolean;
  /** It has stood in line. Returns how many bytes it may still read, whoever waits. */
  takeBurst(): number;
}

/** What was read of a client so far. */
export type ReadBefore = {
  readonly isBetweenPackets: boolean;
  /** Its acks, less its publishes. */
  readonly ackCredit: number;
  /** Its last PUBLISH. */
  readonly wasStored: boolean;
};

export type IntakeParts = {
  readonly clock: Clock;
  readonly store: Pick<Store, "room">;
  readonly portions: Pick<Portions, "waitingCount">;
  readonly path: { isWanted(topic: string | NotedTopic, qos: Qos): boolean };
  readonly counters: Pick<BrokerCounters, "intakeWaits" | "intakeHoldsOver">;
};

type Line = { readonly clients: Set<IntakeClient>; movedMs: number };

export class Intake {
  readonly #parts: IntakeParts;
  readonly #nextTurn: PlannedTask;
  readonly #small: Line = { clients: new Set(), movedMs: 0 };
  readonly #large: Line = { clients: new Set(), movedMs: 0 };
  /** The one that has not moved for longer comes first. */
  #lines = [this.#small, this.#large];
  #readBytes = 0;
  #untilMs = 0;
  #isSpent = false;
  #isStopping = false;
  #busySinceMs: number | undefined;
  #nextLookMs = 0;

  constructor(parts: IntakeParts) {
    this.#parts = parts;
    this.#nextTurn = new PlannedTask(parts.clock, () => this.#beginTurn());
  }

  get waitingCount(): number {
    return this.#small.clients.size + this.#large.clients.size;
  }

  /** A burst that comes now has to wait. */
  get isShut(): boolean {
    if (this.#isStopping) return false;
    if (this.#isSpent || this.#busySinceMs !== undefined) return true;
    return this.waitingCount > 0 || this.#arePortionsFull();
  }

  /** Its time is measured, and the next turn is planned. */
  get isWatched(): boolean {
    return this.#readBytes >= watchedBytesMin;
  }

  spend(sizeBytes: number): void {
    if (this.#isSpent) return;
    const wasWatched = this.isWatched;
    this.#readBytes += sizeBytes;
    if (!this.isWatched) return;
    const nowMs = this.#parts.clock.elapsedMs();
    if (!wasWatched) {
      this.#untilMs = nowMs + intakeMsMax;
      this.#nextTurn.plan();
    }
    this.#isSpent = this.#readBytes >= intakeBytesMax || nowMs >= this.#untilMs;
  }

  isStored(topic: string | NotedTopic, qos: Qos): boolean {
    return this.#parts.path.isWanted(topic, qos);
  }

  /**
   * In bytes; 0 where they are none for the store: by their first PUBLISH, and where that does not
   * tell by the client's last. None is of who acks as much as it publishes.
   */
  weighBurst(bytes: Buffer, { isBetweenPackets, ackCredit, wasStored }: ReadBefore): number {
    const isLittle = bytes.length <= portionBytesMin;
    if (!isBetweenPackets) return wasStored && ackCredit === 0 && !isLittle ? bytes.length : 0;
    const { publishes, acks } = takeCensus(bytes);
    if (ackCredit + acks >= publishes || (isLittle && publishes <= lightPublishesMax)) return 0;
    const isStored = this.beginsStored(bytes) ?? wasStored;
    return isStored ? Math.max(bytes.length, publishes * publishBytesMin) : 0;
  }

  /** Of their first PUBLISH; undefined where it does not tell. */
  beginsStored(bytes: Buffer): boolean | undefined {
    const first = peekPublish(bytes);
    if (first === undefined) return undefined;
    if (topicNameFault(first.topic, topicLimitsWidest) !== undefined) return undefined;
    return first.retain || this.isStored(first.topic, first.qos);
  }

  /** A small one may become a large one by `weigh`. */
  wait(client: IntakeClient, burstBytes: number): void {
    this.#parts.counters.intakeWaits++;
    this.#join(burstBytes > smallBurstBytesMax ? this.#large : this.#small, client);
    this.#nextTurn.plan();
  }

  /** So much of it is unread by now. */
  weigh(client: IntakeClient, unreadBytes: number): void {
    if (unreadBytes <= smallBurstBytesMax || !this.#small.clients.delete(client)) return;
    this.#join(this.#large, client);
  }

  /** False: it stood in no line. */
  leave(client: IntakeClient): boolean {
    return this.#small.clients.delete(client) || this.#large.clients.delete(client);
  }

  /** Nobody joins a line any more. Who stands in one has its turn. */
  stop(): void {
    this.#isStopping = true;
  }

  #join(line: Line, client: IntakeClient): void {
    if (line.clients.size === 0) line.movedMs = this.#parts.clock.elapsedMs();
    line.clients.add(client);
  }

  #arePortionsFull(): boolean {
    return this.#parts.portions.waitingCount >= portionWaitersMax;
  }

  #beginTurn(): void {
    const { clock, store } = this.#parts;
    const nowMs = clock.elapsedMs();
    this.#readBytes = 0;
    this.#isSpent = false;
    this.#busySinceMs = store.room?.isBusy ? (this.#busySinceMs ?? nowMs) : undefined;
    if (this.waitingCount === 0) return;
    for (const line of this.#lines) if (this.#mayMove(line, nowMs)) this.#serve(line, nowMs);
    if (nowMs >= this.#nextLookMs) this.#serveUrgent(nowMs);
    if (this.waitingCount > 0) this.#nextTurn.planAfter(1);
  }

  #mayMove({ clients, movedMs }: Line, nowMs: number): boolean {
    if (this.#isSpent || clients.size === 0) return false;
    const sinceMs = this.#busySinceMs;
    if (sinceMs === undefined && !this.#arePortionsFull()) return true;
    const holdMsMax = sinceMs !== undefined && nowMs < sinceMs + stuckMs ? stuckMs : shortHoldMs;
    if (nowMs < movedMs + Math.min(holdMsMax, clients.size * holdMsEach)) return false;
    this.#parts.counters.intakeHoldsOver++;
    return true;
  }

  #serve(line: Line, nowMs: number): void {
    line.movedMs = nowMs;
    this.#lines = [line === this.#small ? this.#large : this.#small, line];
    let left = line.clients.size;
    for (const client of line.clients) {
      if (this.#isSpent || left-- === 0) return;
      line.clients.delete(client);
      this.spend(client.takeBurst());
    }
  }

  #serveUrgent(nowMs: number): void {
    this.#nextLookMs = nowMs + lookMs;
    for (const client of [...this.#small.clients, ...this.#large.clients]) {
      if (client.isUrgent && this.leave(client)) this.spend(client.takeBurst());
    }
  }
}
