// Hands messages to those who are connected. A burst for very many of them, and what follows it
// closely, waits a moment for more of its publisher, who has its acks by then: a write costs about
// as much for one message as for sixty (docs/decisions/127-gathered-broadcasts.md).
//
// Keeps: what waits goes to those who matched when it came, before anything else of its publisher
// and before any other broadcast. One run waits at most.

import type { Cancel, Clock } from "../base/index.ts";
import { PublishRun } from "../mqtt/index.ts";
import type { AppendRunSpan, Ttv } from "../store/index.ts";
import { matches as filterMatches, splitTopic, type TopicFilter } from "../topic/index.ts";
import type { BrokerCounters } from "./counters.ts";
import { LiveRun } from "./live-run.ts";
import type { LiveMatch } from "./live-subscriptions.ts";
import type { StoredBatch } from "./stored-batch.ts";

/** From so many receivers on it is a broadcast: to serve them takes several milliseconds. */
export const broadcastReceiversMin = 500;
/** About as many are served in a millisecond, their acks included. */
const receiversPerMs = 60;
/** A broadcast waits this share of the time that serving its receivers takes. */
const waitShare = 1 / 8;
/** A publisher that has not filled a run by then is too far away to be waited for. */
const waitMsMax = 20;
/** At this size a receiver's bytes cost as much as its write: to gather more gains little. */
const gatheredBytesMax = 8 * 1024;
/** Little more than a first round reads (rounds.ts). */
const gatheredCountMax = 96;

export type FanOutParts = {
  readonly clock: Clock;
  readonly counters: BrokerCounters;
  /**
   * False where other nodes are among the receivers: they get a message before its ack leaves. And
   * within a program, which is told behind the fan-out, and whose clock may stand still.
   */
  readonly mayGather: boolean;
  /** Turns until all that is said so far is written. */
  readonly writeTurnsLeft: () => number;
};

type Gathered = {
  readonly matches: readonly LiveMatch[];
  readonly publisher: string;
  readonly frames: PublishRun;
  cancel: Cancel | undefined;
};

export class FanOut {
  readonly #parts: FanOutParts;
  readonly #run = new LiveRun();
  /** Apart: any delivery may end a client, whose last messages flush what waits. */
  readonly #broadcastRun = new LiveRun();
  /** Scratch of one call. */
  #stored: PublishRun | undefined;
  #gathered: Gathered | undefined;
  /** A broadcast before this time follows the last one. */
  #busyUntilMs = 0;

  constructor(parts: FanOutParts) {
    this.#parts = parts;
  }

  deliver(matches: readonly LiveMatch[], message: Ttv, stored: boolean): void {
    this.#flushBefore(matches, message.publisher);
    for (const { target, subscriptions } of matches) target.deliver(message, subscriptions, stored);
  }

  /** Those of a span that the store has taken, all of which have these matches. */
  deliverStored(matches: readonly LiveMatch[], batch: StoredBatch, span: AppendRunSpan): void {
    const { from, count, timeUs } = span;
    if (batch.qos === 2) {
      for (let at = 0; at < count; at++) {
        this.deliver(matches, batch.message(from + at, timeUs + at), true);
      }
      return;
    }
    this.#flushBefore(matches, batch.publisher);
    this.#stored ??= new PublishRun(batch.topicAt(from));
    this.#run.deliver(matches, batch.show(span, this.#stored), batch.publisher, timeUs);
  }

  #flushBefore(matches: readonly LiveMatch[], publisher: string): void {
    if (matches.length >= broadcastReceiversMin) this.flush();
    else this.flushOf(publisher);
  }

  /** Unstored. `frames` are valid during the call. */
  deliverRun(matches: readonly LiveMatch[], frames: PublishRun, publisher: string): void {
    if (matches.length < broadcastReceiversMin) {
      this.flushOf(publisher);
      this.#run.deliver(matches, frames, publisher);
      return;
    }
    const before = this.#gathered;
    const isSameWay = before?.matches === matches && before.publisher === publisher;
    if (isSameWay && hasRoom(before.frames, frames)) {
      before.frames.append(frames);
      this.#parts.counters.broadcastsGathered += frames.count;
      if (!hasRoom(before.frames, frames)) this.flush();
      return;
    }
    this.flush();
    if (this.#mayGetMore(frames)) this.#gather(matches, frames, publisher);
    else this.#broadcast(matches, frames, publisher);
  }

  /** Only who waits for acks sends more because of them. */
  #mayGetMore(frames: PublishRun): boolean {
    if (!this.#parts.mayGather || frames.qos === 0 || !hasRoom(frames, frames)) return false;
    return frames.count > 1 || this.#parts.clock.elapsedMs() < this.#busyUntilMs;
  }

  /** Before anything else of this publisher takes effect. */
  flushOf(publisher: string): void {
    if (this.#gathered?.publisher === publisher) this.flush();
  }

  /** Before these filters are given up: their client may be the last member of a group. */
  flushFor(filters: readonly TopicFilter[]): void {
    if (this.#gathered === undefined) return;
    // All topics of what waits match the same filters.
    const words = splitTopic(this.#gathered.frames.topic.text);
    if (filters.some((filter) => filterMatches(filter, words))) this.flush();
  }

  flush(): void {
    const gathered = this.#gathered;
    if (gathered === undefined) return;
    this.#gathered = undefined;
    gathered.cancel?.();
    this.#broadcast(gathered.matches, gathered.frames, gathered.publisher);
  }

  #gather(matches: readonly LiveMatch[], first: PublishRun, publisher: string): void {
    const { clock } = this.#parts;
    const frames = PublishRun.startedWith(first, gatheredBytesMax, gatheredCountMax);
    const gathered: Gathered = { matches, publisher, frames, cancel: undefined };
    this.#gathered = gathered;
    const waitMs = Math.min(waitMsMax, waitShare * servingMs(matches));
    // From when the acks have left, and the last broadcast: its turns are too long to gather much.
    const wait = (turnsLeft: number): void => {
      if (this.#gathered !== gathered) return;
      if (turnsLeft > 0) clock.soon(() => wait(turnsLeft - 1));
      else gathered.cancel = clock.schedule(waitMs, () => this.flush());
    };
    wait(Math.max(1, this.#parts.writeTurnsLeft()));
  }

  #broadcast(matches: readonly LiveMatch[], frames: PublishRun, publisher: string): void {
    this.#broadcastRun.deliver(matches, frames, publisher);
    // Twice, for slower machines: writes and acks are still to come.
    this.#busyUntilMs = this.#parts.clock.elapsedMs() + 2 * servingMs(matches);
  }
}

function servingMs(matches: readonly LiveMatch[]): number {
  return matches.length / receiversPerMs;
}

function hasRoom(before: PublishRun, next: PublishRun): boolean {
  if (!before.isAlike(next)) return false;
  const sizeBytes = before.end - before.start + next.end - next.start;
  return sizeBytes <= gatheredBytesMax && before.count + next.count <= gatheredCountMax;
}
