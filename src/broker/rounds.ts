// Publishes for a crowd are read in rounds (docs/decisions/151-rounds.md): one read of a socket may
// stand for millions of deliveries, and all other clients would wait for the last of them.
//
// A round reads what some 30 ms can deliver. The next begins in a later turn, once the
// store has taken that: what it takes together is delivered together. Meanwhile who has more for a
// crowd stands in line, with that PUBLISH unread, as if the network had brought it later.
//
// Keeps: no round waits for a client, nor longer than `roundMsMax` for a write; beyond that only for
// the turns of those who catch up. The line is in order, and each has at least one message in its
// turn. Other publishes neither count nor wait.

import type { Cancel, Clock } from "../base/index.ts";
import type { InboundPublish, PublishRun } from "../mqtt/index.ts";
import type { Store } from "../store/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { LiveTrie } from "./live-subscriptions.ts";
import type { Portions } from "./portions.ts";

/** Of the first round of a burst. Later ones grow while they take less than `roundMs`. */
export const roundDeliveriesMin = 32 * 1024;
const roundDeliveriesMax = 8 * roundDeliveriesMin;
const roundMs = 30;
/** A round that is not used up ends then too: most brokers never have a line. */
export const roundMsMax = 50;
/** So many bytes cost as much as a delivery in a run, and one by itself as much as so many. */
const deliveryBytes = 512;
const singleDeliveries = 2;
/** More count as so many: each costs a write in each round, which has to carry enough. */
const crowdMax = 512;
/** While readers are behind, a window: who acks passes the line of portions with its publishes. */
const shortRoundMessagesMax = 1000;
/** Of a round, among those in line. */
const sharesMax = 16;
/** So often those in line are asked whether they can still wait. */
const lookMs = 5;
/** A look that comes no later has had nothing in its way. */
const lateMs = 2;

export interface RoundClient {
  /** To wait would cost messages: all of it is admitted. */
  readonly isUrgent: boolean;
  /** It has stood in line, and is read now. */
  takeShare(): void;
  /** Resolves when what it has published is fanned out. */
  idle(): Promise<void>;
}

export type RoundsParts = {
  readonly clock: Clock;
  readonly live: Pick<LiveTrie, "hasCrowds" | "crowdOf">;
  readonly portions: Pick<Portions, "isShort">;
  readonly store: Pick<Store, "catchUp">;
  readonly counters: Pick<BrokerCounters, "roundWaits">;
};

type Round = {
  /** In deliveries, as `left`. */
  readonly size: number;
  readonly beganMs: number;
  readonly cancel: Cancel;
  left: number;
  /** In which it has only waited: a slow disk holds up no other client. */
  idleMs: number;
  state: "open" | "ending" | "over";
};

export class Rounds {
  readonly #parts: RoundsParts;
  readonly #line = new Set<RoundClient>();
  /** What is left for the one whose turn it is. */
  #share: number | undefined;
  /** The next begins with its first message. */
  #round: Round | undefined;
  #cancelLook: Cancel | undefined;

  constructor(parts: RoundsParts) {
    this.#parts = parts;
  }

  /** False: it is not to be read now. */
  admit(client: RoundClient, { topic, sizeBytes, aliasedBytes }: InboundPublish): boolean {
    const crowd = this.#parts.live.hasCrowds ? this.#countedCrowdOf(topic) : 0;
    if (crowd === 0) return true;
    if (this.#room() <= 0) return client.isUrgent;
    this.#spend(client, costOf(crowd, singleDeliveries, sizeBytes + aliasedBytes));
    return true;
  }

  /** How many of them are to be read now. */
  admitRun(client: RoundClient, run: PublishRun): number {
    if (!this.#parts.live.hasCrowds) return run.count;
    const { topics, starts, qos } = run;
    const weight = qos === 2 ? singleDeliveries : 1;
    let room: number | undefined;
    let [count, cost, crowd] = [0, 0, 0];
    for (; count < run.count; count++) {
      const isOther = count === 0 || topics[count] !== topics[count - 1];
      if (isOther) crowd = this.#countedCrowdOf(run.topicAt(count).text);
      if (crowd === 0) continue;
      room ??= this.#room();
      if (cost >= room) break;
      cost += costOf(crowd, weight, (starts[count + 1] as number) - (starts[count] as number));
    }
    if (cost > 0) this.#spend(client, cost);
    return count < run.count && client.isUrgent ? run.count : count;
  }

  /** REQUIRES: something of it was not admitted just now. */
  wait(client: RoundClient): void {
    this.#parts.counters.roundWaits++;
    this.#line.add(client);
    this.#planLook();
  }

  leave(client: RoundClient): void {
    this.#line.delete(client);
  }

  /** REQUIRES: the connections have ended. */
  stop(): void {
    this.#round?.cancel();
    this.#cancelLook?.();
  }

  #planLook(): void {
    if (this.#cancelLook !== undefined) return;
    const { clock } = this.#parts;
    const [round, dueMs] = [this.#current(), clock.elapsedMs() + lookMs];
    this.#cancelLook = clock.schedule(lookMs, () => {
      this.#cancelLook = undefined;
      if (clock.elapsedMs() < dueMs + lateMs) round.idleMs += lookMs;
      for (const client of [...this.#line]) {
        if (client.isUrgent && this.#line.delete(client)) client.takeShare();
      }
      if (this.#line.size > 0) this.#planLook();
    });
  }

  #countedCrowdOf(topic: string): number {
    const { live, portions } = this.#parts;
    const size = Math.min(live.crowdOf(topic), crowdMax);
    if (size === 0 || !portions.isShort) return size;
    return Math.max(size, this.#current().size / shortRoundMessagesMax);
  }

  /** A small run is not cut for what is left: its receivers would have two writes for one. */
  #room(): number {
    const { left } = this.#current();
    return left <= 0 ? 0 : (this.#share ?? Math.max(left, roundDeliveriesMin / 2));
  }

  #current(): Round {
    const last = this.#round;
    if (last !== undefined && last.state !== "over") return last;
    const { clock } = this.#parts;
    const beganMs = clock.elapsedMs();
    const size = last === undefined ? roundDeliveriesMin : nextRoundSize(last, beganMs);
    const cancel = clock.schedule(roundMsMax, () => this.#end(round));
    const round: Round = { size, beganMs, cancel, left: size, idleMs: 0, state: "open" };
    this.#round = round;
    return round;
  }

  #spend(client: RoundClient, cost: number): void {
    const round = this.#current();
    round.left -= cost;
    if (this.#share !== undefined) this.#share -= cost;
    if (round.left > 0) return;
    const { clock } = this.#parts;
    const end = (): void => clock.soon(() => this.#end(round));
    // Behind its read. The log has an order: those before it are mostly done when it is.
    clock.soon(() => void client.idle().then(end));
  }

  #end(round: Round): void {
    if (round.state !== "open") return;
    round.state = "ending";
    round.cancel();
    const goOn = (): void => {
      round.state = "over";
      this.#serveLine();
    };
    // Catch-up outranks publishers: a crowd that is behind takes several turns for one window each.
    const { catchUp } = this.#parts.store;
    if (catchUp === undefined) goOn();
    else catchUp.behindLine(goOn);
  }

  #serveLine(): void {
    const line = this.#line;
    for (const client of line) {
      const { size, left } = this.#current();
      if (left <= 0) break;
      this.#share = Math.min(left, size / Math.min(line.size, sharesMax));
      line.delete(client);
      client.takeShare();
    }
    this.#share = undefined;
  }
}

/** At the pace of the last one: some deliveries cost thirty times what others do. */
function nextRoundSize({ size, left, beganMs, idleMs }: Round, nowMs: number): number {
  const fitting = (size - left) * Math.min(2, roundMs / Math.max(1, nowMs - beganMs - idleMs));
  return Math.min(roundDeliveriesMax, Math.max(roundDeliveriesMin, fitting));
}

function costOf(crowd: number, weight: number, sizeBytes: number): number {
  return crowd * (weight + sizeBytes / deliveryBytes);
}
