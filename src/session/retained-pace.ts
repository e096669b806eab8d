// The pace at which a node sends retained messages (docs/decisions/196-retained-pace.md). A few
// bytes of SUBSCRIBE ask for a window of them, and a fleet does so at once.
//
// Keeps: all of them share the turns of the event loop; those that in-flight records may have to
// copy share a rate too. What has to wait stays with its job: nothing is given up here.

import { type Clock, type Logger, PlannedTask } from "../base/index.ts";
import { type Account, Budget, createAccount } from "./core/budget.ts";
import type { SessionCounters, SessionSettings } from "./settings.ts";

/** Then others have a turn: some 5 ms of large messages, 20 of small ones. */
export const turnBytesMax = 4 * 1024 * 1024;
/** What a message costs a turn beside its bytes. */
const messageBytes = 1024;
/** Small messages of one session still leave in one write. */
const turnCallBytesMin = 64 * 1024;
/** So much of the rate is saved up while nobody needs it. */
const savedS = 2;
/** Of the rate, while as much waits for checkpoints: small messages still get on. */
const behindPart = 1 / 16;
/** Short beside a round trip with a flush. */
const tickMs = 10;
const toldEveryMs = 60_000;

type PaceParts = {
  readonly settings: SessionSettings;
  readonly clock: Clock;
  readonly counters: SessionCounters;
  readonly logger: Logger;
};

/** What a message takes of the turn, and of the rate. */
export type Cost = { readonly frameBytes: number; readonly recordBytes: number };

/** Of one session. */
export type Pacing = {
  readonly turn: Account;
  readonly copies: Account;
  /** Of the records of what it has sent since its last checkpoint. */
  unsettledBytes: number;
  /** A checkpoint may never come. */
  isStopped: boolean;
};

export function createPacing(wake: () => void): Pacing {
  const [turn, copies] = [createAccount(wake), createAccount(wake)];
  return { turn, copies, unsettledBytes: 0, isStopped: false };
}

export function isWaiting(pacing: Pacing | undefined): boolean {
  return (pacing?.turn.line ?? pacing?.copies.line) !== undefined;
}

export class RetainedPace {
  readonly #parts: PaceParts;
  readonly #turn = new Budget(turnBytesMax, turnCallBytesMin);
  /** None without a limit. */
  readonly #copies: Budget | undefined;
  readonly #nextTurn: PlannedTask;
  readonly #nextTick: PlannedTask;
  readonly #savedBytes: number;
  /** Of all sessions that have not stopped. */
  #unsettledBytes = 0;
  #filledMs: number;
  #toldMs = Number.NEGATIVE_INFINITY;

  constructor(parts: PaceParts) {
    const { settings, clock } = parts;
    this.#parts = parts;
    const savedBytes = savedS * settings.retainedCopyBytesPerS;
    this.#savedBytes = savedBytes;
    this.#copies = Number.isFinite(savedBytes) ? new Budget(savedBytes, 0) : undefined;
    this.#filledMs = clock.elapsedMs();
    this.#nextTurn = new PlannedTask(clock, () => this.#beginTurn());
    this.#nextTick = new PlannedTask(clock, () => this.#tick());
  }

  /** False: the session waits, and is woken. REQUIRES: it does not wait yet. */
  admits(pacing: Pacing, { frameBytes, recordBytes }: Cost): boolean {
    if (recordBytes > 0 && !this.#admitsCopy(pacing, recordBytes)) return false;
    if (this.#turn.ask(pacing.turn, messageBytes + frameBytes)) return true;
    this.#parts.counters.retainedTurnsWaited++;
    this.#nextTurn.plan();
    return false;
  }

  /** What was admitted has been taken. */
  sent(pacing: Pacing, { frameBytes, recordBytes }: Cost): void {
    pacing.turn.creditBytes -= messageBytes + frameBytes;
    pacing.copies.creditBytes -= recordBytes;
    pacing.unsettledBytes += recordBytes;
    if (!pacing.isStopped) this.#unsettledBytes += recordBytes;
  }

  /** A checkpoint writes so much of what was sent. The rest was acked before, and cost nothing. */
  settle(pacing: Pacing, writtenBytes: number): void {
    this.#copies?.add(Math.max(0, pacing.unsettledBytes - writtenBytes));
    if (!pacing.isStopped) this.#unsettledBytes -= pacing.unsettledBytes;
    pacing.unsettledBytes = 0;
  }

  stop(pacing: Pacing): void {
    this.leave(pacing);
    if (!pacing.isStopped) this.#unsettledBytes -= pacing.unsettledBytes;
    pacing.isStopped = true;
  }

  leave(pacing: Pacing): void {
    this.#turn.leave(pacing.turn);
    this.#copies?.leave(pacing.copies);
  }

  #admitsCopy(pacing: Pacing, recordBytes: number): boolean {
    if (this.#copies === undefined) return true;
    this.#fill();
    if (this.#copies.ask(pacing.copies, recordBytes)) return true;
    this.#parts.counters.retainedCopiesWaited++;
    this.#nextTick.planAfter(tickMs);
    return false;
  }

  #beginTurn(): void {
    // Its debt was paid by the time that the message took.
    this.#turn.add(Number.POSITIVE_INFINITY);
    this.#turn.call();
    if (this.#turn.waitingCount > 0) this.#nextTurn.plan();
  }

  #tick(): void {
    this.#fill();
    this.#copies?.call();
    const sessions = this.#copies?.waitingCount ?? 0;
    if (sessions === 0) return;
    this.#nextTick.planAfter(tickMs);
    const { clock, logger, settings } = this.#parts;
    if (clock.elapsedMs() - this.#toldMs < toldEveryMs) return;
    this.#toldMs = clock.elapsedMs();
    logger.warn("session.retained_paced", {
      sessions,
      bytesPerS: settings.retainedCopyBytesPerS,
      help: "look for clients that do not ack, or raise mqtt.retainedCopyRate",
    });
  }

  #fill(): void {
    const { clock, settings } = this.#parts;
    const nowMs = clock.elapsedMs();
    const passedS = (nowMs - this.#filledMs) / 1000;
    this.#filledMs = nowMs;
    // The disk is slower than the rate: all other writes of sessions would stand behind more.
    const part = this.#unsettledBytes >= this.#savedBytes ? behindPart : 1;
    this.#copies?.add(part * passedS * settings.retainedCopyBytesPerS);
  }
}
