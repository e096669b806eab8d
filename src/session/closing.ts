// How durable sessions close, fire their wills and end. Every step is one guarded write that holds
// all it decides; what follows from it (publishing a marked will) comes after the write.
//
// REQUIRES, everywhere: the client's turn at the turnstile.

import { type CodedError, isCodedError, sleep } from "../base/index.ts";
import type { MapWrite } from "../store/index.ts";
import type { DetachCause, Will } from "./api.ts";
import type { SessionContext } from "./context.ts";
import { deadlines } from "./core/deadline.ts";
import { type ClosedRecord, encodeClaim, encodeClosed, encodeDue } from "./core/records.ts";
import type { DurableSession } from "./durable.ts";
import { interestOf } from "./groups/interest.ts";
import type { BuiltWrites, StateOperation } from "./state-writer.ts";
import {
  deleteKey,
  eraseStoredSession,
  fenceDamaged,
  guarded,
  guardsOf,
  hasRows,
  readSessionOf,
  removeStoredSession,
  type StoredSession,
} from "./stored-session.ts";
import type { Timeline } from "./timeline.ts";
import type { MarkedWill, WillFirer } from "./wills.ts";

export type ClosingOptions = {
  readonly context: SessionContext;
  readonly timeline: Timeline;
  readonly wills: WillFirer;
  /** A deadline was stored in the state shard of this client. */
  readonly armed: (clientId: string, dueUs: number) => void;
};

/** Attempts of a closing write before it is left to the next start, which takes it for a crash. */
const attemptsMax = 8;

export class Closing {
  readonly #options: ClosingOptions;

  constructor(options: ClosingOptions) {
    this.#options = options;
  }

  /** The connection has ended. REQUIRES: the session is stopped and still the owner. */
  async close(session: DurableSession, cause: DetachCause): Promise<void> {
    if (cause.kind === "shutdown") {
      await this.closeForNow(session);
      return;
    }
    const isLost = cause.kind !== "disconnect";
    const expiryS = (cause.kind === "moved" ? undefined : cause.expiryS) ?? session.expiryS;
    if (expiryS === 0) {
      await this.commit(session);
      const { clientId, epoch } = session;
      await this.#options.context.largeSessions.run(clientId, async () => {
        const stored = await readSessionOf(this.#options.context, clientId, epoch);
        if (stored === undefined) return;
        await this.#remove(stored, { fireWill: isLost, isUnasked: isLost && session.expiryS > 0 });
      });
      return;
    }
    await this.#closeWith(session, expiryS, isLost ? session.will : undefined);
  }

  /** Writes the exact state of a session that is stopped and about to be taken over or ended. */
  commit(session: DurableSession): Promise<void> {
    return this.#commitWith(session, () => []);
  }

  /** Removes a session; its will, if there is one and `fireWill` says so, is published. */
  remove(stored: StoredSession, fireWill: boolean): Promise<void> {
    return this.#remove(stored, { fireWill, isUnasked: false });
  }

  /** Removes a session that its client may take to live on, and publishes its will. */
  end(stored: StoredSession): Promise<void> {
    return this.#remove(stored, { fireWill: true, isUnasked: true });
  }

  async #remove(
    stored: StoredSession,
    { fireWill, isUnasked }: { fireWill: boolean; isUnasked: boolean },
  ): Promise<void> {
    const { context, wills } = this.#options;
    const { clientId } = stored.claim;
    const fire =
      fireWill && stored.will !== undefined
        ? wills.mark(stored.claim, stored.epoch, stored.will)
        : undefined;
    await removeStoredSession({
      isShared: context.owner !== undefined,
      isUnasked,
      dropsWill: !fireWill,
      store: context.store,
      listings: context.listings,
      interest: interestOf(context, clientId),
      groups: context.groups,
      writer: this.#writer(clientId),
      session: stored,
      lastWrites: fire === undefined ? [] : [fire.write],
    });
    context.counters.sessionsRemoved++;
    context.table.removed(clientId);
    await context.groups.resolve(clientId, []);
    if (fire !== undefined) await wills.publish(fire.marked);
  }

  /**
   * Removes what damage has left of a session, if anything. `why`: for the log.
   * @throws STORE_GUARD_FAILED when another node has made it anew since it was read.
   */
  async erase(clientId: string, why: { error: Error } | { reason: string }): Promise<void> {
    const { context } = this.#options;
    const writer = this.#writer(clientId);
    if (context.table.get(clientId) === undefined && !(await hasRows(writer.shard, clientId)))
      return;
    const guards = context.owner === undefined ? [] : await fenceDamaged(context, writer, clientId);
    if (guards === undefined) return;
    context.counters.recordsCorrupt++;
    context.logger.error("session.discarded_corrupt", { clientId, ...why });
    if (context.owner !== undefined) await context.groups.release?.(clientId);
    const interest = interestOf(context, clientId);
    await eraseStoredSession(interest, writer, clientId, guards);
    await context.groups.resolve(clientId, []);
    context.table.removed(clientId);
  }

  /**
   * Does what has fallen due for a session without connection: fires its will, removes it, or stores
   * its next deadline. `lostUs`: when its connection ended, where nothing says so; the start, if not
   * given.
   */
  async settle(stored: StoredSession, lostUs?: number): Promise<void> {
    const { timeline, context } = this.#options;
    if (stored.claim.removing) {
      await this.remove(stored, true);
      return;
    }
    const { closed } = stored;
    const closedUs = closed ? this.#closedUs(stored, closed) : (lostUs ?? timeline.startedUs);
    const expiryS = closed?.expiryS ?? stored.claim.expiryS;
    const due = deadlines(closedUs, expiryS, stored.will?.delayS);
    if (timeline.hasPassed(due.expireUs)) {
      context.counters.sessionsExpired++;
      // Behind a crash the grace of the start would let it be resumed.
      await this.#remove(stored, { fireWill: true, isUnasked: await this.#mayRepeat(stored) });
      return;
    }
    const isWillDue = due.willUs !== undefined && timeline.hasPassed(due.willUs);
    await this.#storeClosed(stored, { closedUs, expiryS }, isWillDue ? stored.will : undefined);
  }

  /**
   * Its client has not released all that it published at QoS 2, or that cannot be read here. Worth the
   * read: a mark is due at 0, and makes the next sweep go over all deadlines that are gone.
   */
  async #mayRepeat({ claim: { clientId }, incarnation, epoch }: StoredSession): Promise<boolean> {
    const { evidence, isShared } = this.#options.context.store;
    if (isShared) return true;
    const claim = { incarnation, ownerEpoch: epoch };
    try {
      await evidence.open(clientId, claim);
    } catch (error) {
      // Damage has left an older claim: the session has to go all the same.
      if (isCodedError(error, "STORE_OWNER_FENCED")) return true;
      throw error;
    }
    const packetIds = evidence.list(clientId, claim);
    evidence.close(clientId, claim);
    return packetIds.length > 0;
  }

  /** By the clock of wills and expiries. */
  nowUs(): number {
    return this.#options.timeline.nowUs();
  }

  /** The session is past its expiry: nobody may resume it. */
  isExpired(stored: StoredSession): boolean {
    const { closed, claim, will } = stored;
    if (claim.removing) return true;
    if (closed === undefined) return false;
    const { expireUs } = deadlines(this.#closedUs(stored, closed), closed.expiryS, will?.delayS);
    return this.#options.timeline.hasPassed(expireUs);
  }

  /** By the timeline. At a node by itself the record may be by a wall clock that is ahead of it. */
  #closedUs({ claim, will }: StoredSession, { closedUs, expiryS, dueUs }: ClosedRecord): number {
    const { context, timeline } = this.#options;
    if (context.owner !== undefined) return closedUs;
    if (claim.bootUs !== timeline.startedUs) return Math.min(closedUs, timeline.startedUs);
    // Its deadline was set by this timeline.
    return dueUs === 0 ? closedUs : dueUs - deadlines(0, expiryS, will?.delayS).nextUs;
  }

  /**
   * The client is to come back soon. It stays under `live/`: the next start gives it its grace, and who
   * sends it to another node settles it in a while.
   */
  async closeForNow(session: DurableSession): Promise<void> {
    const { timeline } = this.#options;
    const closedUs = timeline.forNextStartUs(timeline.nowUs());
    const value = encodeClosed({ closedUs, expiryS: session.expiryS, dueUs: 0 });
    await this.#commitWith(session, () => [{ key: session.keys.closed, value }]);
  }

  async #closeWith(
    session: DurableSession,
    expiryS: number,
    will: Will | undefined,
  ): Promise<void> {
    const { timeline, wills, armed, context } = this.#options;
    const { clientId, user, keys } = session;
    const nowUs = timeline.nowUs();
    const closedUs = timeline.forNextStartUs(nowUs);
    const isDueNow = will !== undefined && will.delayS === 0;
    const fire = isDueNow ? wills.mark(session, session.epoch, will) : undefined;
    const waits = will !== undefined && !isDueNow;
    const { nextUs } = deadlines(nowUs, expiryS, waits ? will.delayS : undefined);
    const { incarnation } = session.claim;
    // Without an owner, as a leader closes it: who resumes it leaves fences.
    const disowned = context.retained.owned.isInDoubt(clientId)
      ? [{ key: keys.claim, value: encodeClaim({ ...session.claimRecord, owner: undefined }) }]
      : [];
    await this.#commitWith(session, () => [
      // First: a huge will cuts the write in parts.
      ...(fire === undefined ? [] : [fire.write]),
      ...(waits || session.will === undefined ? [] : [deleteKey(keys.will)]),
      {
        key: keys.due(nextUs),
        value: encodeDue({ clientId, user, incarnation, ...session.closedState }),
      },
      deleteKey(keys.live),
      // Last: what it is guarded by.
      ...disowned,
      { key: keys.closed, value: encodeClosed({ closedUs, expiryS, dueUs: nextUs }) },
    ]);
    context.table.closed(clientId, session.closedState);
    if (!waits && session.isBare) context.table.leftBare(clientId);
    armed(clientId, nextUs);
    if (fire !== undefined) await wills.publish(fire.marked);
  }

  async #storeClosed(
    stored: StoredSession,
    close: { closedUs: number; expiryS: number },
    dueWill: Will | undefined,
  ): Promise<void> {
    const { timeline, wills, armed, context } = this.#options;
    const { keys, claim, epoch, incarnation, cursor, dropped } = stored;
    const state = { cursor, inFlight: stored.inFlight.length, dropped };
    const { clientId, user } = claim;
    let marked: MarkedWill | undefined;
    const writes: MapWrite[] = [];
    if (dueWill !== undefined) {
      const fire = wills.mark(claim, epoch, dueWill);
      marked = fire.marked;
      writes.push(fire.write, deleteKey(keys.will));
    }
    const delayS = dueWill === undefined ? stored.will?.delayS : undefined;
    const { expiryS } = close;
    const { nextUs } = deadlines(close.closedUs, expiryS, delayS);
    const closedUs = stored.closed?.closedUs ?? timeline.forNextStartUs(close.closedUs);
    writes.push({ key: keys.closed, value: encodeClosed({ closedUs, expiryS, dueUs: nextUs }) });
    if (stored.closed !== undefined) writes.push(deleteKey(keys.due(stored.closed.dueUs)));
    writes.push(
      { key: keys.due(nextUs), value: encodeDue({ clientId, user, incarnation, ...state }) },
      deleteKey(keys.live),
    );
    // Its owner counts as dead: should it be alive, it hears so from its next write.
    if (stored.closed === undefined && claim.owner !== undefined) {
      const value = encodeClaim({ ...claim, incarnation, owner: undefined });
      writes.push({ key: keys.claim, value });
    }
    await this.#writer(clientId).write(() => ({ writes, guards: guardsOf(stored), isWhole: true }));
    context.table.closed(clientId, state);
    armed(clientId, nextUs);
    if (marked !== undefined) await wills.publish(marked);
  }

  /** The exact state of a stopped session and more, in one write; tried again while it may help. */
  async #commitWith(session: DurableSession, more: () => MapWrite[]): Promise<void> {
    const { clock, settings, counters, logger } = this.#options.context;
    for (let attempt = 1; ; attempt++) {
      try {
        await this.#commitOnce(session, more);
        return;
      } catch (error) {
        if (attempt > 1 && isCodedError(error, "STORE_GUARD_FAILED")) {
          // It may have met the close of an attempt whose fate was not known.
          const { clientId, keys } = session;
          const wanted = more().find(({ key }) => key === keys.closed)?.value;
          const found = await this.#shard(clientId).get(keys.closed);
          if (wanted !== undefined && found?.value.equals(wanted)) return;
        }
        if (attempt >= attemptsMax || isFinal(error)) throw error;
        counters.writesFailed++;
        logger.warn("session.close_failed", { clientId: session.clientId, attempt, error });
        const delayMs = settings.retryDelayMs * 2 ** (attempt - 1);
        await sleep(clock, Math.min(delayMs, settings.retryDelayMsMax));
      }
    }
  }

  #commitOnce(session: DurableSession, more: () => MapWrite[]): Promise<void> {
    const isShared = this.#options.context.owner !== undefined;
    return new Promise((resolve, reject) => {
      const writer = this.#writer(session.clientId);
      writer.submit(new LastWrite({ session, more, isShared, resolve, reject }));
    });
  }

  #shard(clientId: string) {
    return this.#options.context.store.state(clientId);
  }

  #writer(clientId: string) {
    return this.#options.context.checkpointer(this.#shard(clientId)).writer;
  }
}

type LastWriteParts = {
  readonly session: DurableSession;
  readonly more: () => MapWrite[];
  /** Other nodes write too. */
  readonly isShared: boolean;
  readonly resolve: () => void;
  readonly reject: (error: CodedError) => void;
};

/** The exact state of a stopped session, as it is when the write has its turn. */
class LastWrite implements StateOperation {
  readonly #parts: LastWriteParts;
  #settle: ((error: CodedError | undefined) => void) | undefined;

  constructor(parts: LastWriteParts) {
    this.#parts = parts;
  }

  build(): BuiltWrites | undefined {
    const { session, more, isShared } = this.#parts;
    if (session.abandoned) return undefined;
    const exact = session.collectExact();
    this.#settle = exact.settle;
    const { keys, epoch } = session;
    const writes = [...exact.writes, ...more()];
    if (!isShared) return guarded(keys, epoch, writes);
    // Never twice: a will that another node has published since would be marked again.
    return { writes, guards: guardsOf({ keys, epoch, closedAtUs: undefined }) };
  }

  done(error: CodedError | undefined): void {
    this.#settle?.(error);
    if (error === undefined) this.#parts.resolve();
    else this.#parts.reject(error);
  }
}

/** Trying again cannot help: the claim is lost, or the store takes nothing more before a restart. */
function isFinal(error: unknown): boolean {
  if (!isCodedError(error)) return false;
  if (error.kind === "closed" || error.kind === "conflict") return true;
  return error.code === "STORE_GUARD_FAILED" || error.code === "STORE_FAILED";
}
