// Sessions whose client ids may be in use at other nodes of a cluster (decision 093).
//
// Keeps
// - A CONNECT reads what every node has been acked, after whoever used its client id elsewhere has
//   stopped and written its state, or did not answer in time. Who did not answer is fenced before its
//   state is read: what it writes afterwards is refused. What is read of a later owner is not used.
// - A session that has left its connection for another node is closed, as a lost one, unless somebody
//   claims it in a while: no session waits for its end for ever.
// - A session here that another node has claimed ends its connection with 0x8E: at its next write,
//   which is refused, or when its row under `live/` is rewritten or deleted here.
//
// A node by itself has none of this.

import { isCodedError } from "../../base/index.ts";
import type { MapShard, MapWrite } from "../../store/index.ts";
import type { ConnectOutcome, ConnectRequest, DetachCause } from "../api.ts";
import type { Claiming } from "../claiming.ts";
import type { Closing } from "../closing.ts";
import type { SessionContext } from "../context.ts";
import {
  decodeOperation,
  decodeRelease,
  encodeOperation,
  encodeRelease,
  type Operation,
  operated,
  type Release,
  released as releasedAs,
} from "../core/node-words.ts";
import type { LiveRecord, Owner } from "../core/records.ts";
import type { DurableSession } from "../durable.ts";
import { sessionErrors } from "../errors.ts";
import type { KeptWills } from "../kept-wills.ts";
import { fenceKey, sessionKeys } from "../keys.ts";
import type { MemorySession } from "../memory.ts";
import type { SessionNodes } from "../nodes.ts";
import { readSessionOf, readStoredSession, type StoredSession } from "../stored-session.ts";
import type { Timeline } from "../timeline.ts";
import type { SessionTimers } from "../timers.ts";
import type { Turnstile } from "../turnstile.ts";
import type { UserLimit } from "../user-limit.ts";
import type { WillFirer } from "../wills.ts";
import { KnownSessions } from "./known-sessions.ts";
import { OthersWills } from "./others-wills.ts";
import { type Coming, Presence } from "./presence.ts";
import { Sweeps } from "./sweeps.ts";

export type AttachedSession = DurableSession | MemorySession;

export type AcrossParts = {
  readonly context: SessionContext;
  readonly nodes: SessionNodes;
  readonly turnstile: Turnstile;
  readonly closing: Closing;
  readonly claiming: Claiming;
  readonly timeline: Timeline;
  readonly timers: SessionTimers;
  readonly wills: WillFirer;
  readonly keptWills: KeptWills;
  readonly userLimit: UserLimit;
  readonly attached: ReadonlyMap<string, AttachedSession>;
  /** It is stopped, and attached no more; its will goes its way if it has no record. */
  readonly dropped: (session: AttachedSession) => Promise<void>;
  /** What an operator asks for at another node; undefined where the session is not attached. */
  readonly operated: (operation: Operation) => Promise<boolean | undefined>;
};

const sessionTakenOver = 0x8e;
const releaseKind = "session.release";
const operateKind = "session.operate";
/** An operator waits for a write there. */
const operateMs = 15_000;
/** Claims of one CONNECT that other nodes are faster with. */
const attemptsMax = 8;
/** A session that was left for another node is not claimed any more after it: a CONNECT waits less. */
const unclaimedMsMax = 20_000;

/** What is known of the session before that a CONNECT meets. */
export type Cleared = {
  /** Nodes at which an owner has stopped, and has written all of its state. */
  readonly releasedBy: readonly number[];
  /** Without one only a session in memory is let in. */
  readonly hasQuorum: boolean;
  /** Asked behind what may have taken long: its client may be served elsewhere by now. */
  throwIfGivenUp(): void;
};

export class Across {
  readonly #parts: AcrossParts;
  readonly #othersWills: OthersWills;
  readonly #presence: Presence;
  readonly #sweeps: Sweeps;
  readonly #known: KnownSessions;
  /** Clients whose CONNECT has failed, until their rows have been looked at. */
  readonly #failed = new Set<string>();
  #isStopped = false;

  constructor(parts: AcrossParts) {
    this.#parts = parts;
    const { nodes, attached } = parts;
    this.#presence = new Presence({
      context: parts.context,
      nodes,
      arrivedUs: (clientId) => attached.get(clientId)?.arrivedUs,
      inMemory: function* () {
        for (const session of attached.values()) if (!session.durable) yield session;
      },
      displaced: (clientId) => this.#displace(clientId),
    });
    this.#othersWills = new OthersWills(parts);
    this.#sweeps = new Sweeps(parts);
    this.#known = new KnownSessions({
      context: parts.context,
      isOwn: (owner) => this.#isOwn(owner),
      owned: (shard, record) => this.#owned(shard, record),
      disowned: (clientId) => this.#disowned(clientId),
    });
    nodes.handle(releaseKind, (from, bytes) => this.#onRelease(from, bytes));
    nodes.handle(operateKind, (_, bytes) => this.#onOperate(bytes));
    nodes.onPeersChanged((node, isReached) => {
      if (!isReached) return;
      this.#presence.settle(node);
      this.#sweeps.reached(node);
    });
  }

  /** Before the store serves: resolves when the sessions of the shard are known. */
  async follow(shard: MapShard): Promise<void> {
    await this.#known.follow(shard);
    const { keptWills, attached } = this.#parts;
    await keptWills.follow(shard, {
      owned: (shard, owner) => this.#sweeps.owned(shard, owner),
      taken: (session) => {
        if (attached.get(session.clientId) === session) this.#displace(session.clientId);
      },
    });
  }

  start(): void {
    this.#sweeps.start();
  }

  stop(): void {
    this.#isStopped = true;
    this.#sweeps.stop();
    this.#othersWills.stop();
  }

  /** Runs `connect` as often as another node is faster with its claim. REQUIRES: the client's turn. */
  async connect(
    request: ConnectRequest,
    connect: (cleared: Cleared) => Promise<ConnectOutcome>,
  ): Promise<ConnectOutcome> {
    const { context, attached } = this.#parts;
    const { clientId } = request;
    // Before other nodes hear of it: they are not told its user, and would let it overtake the owner's.
    const held = attached.get(clientId);
    if (held !== undefined && held.user !== request.user) throw this.#mismatch(clientId);
    if (context.table.isOfOtherUser(clientId, request.user)) await this.#checkStoredUser(request);
    const coming = this.#presence.comes(clientId);
    try {
      for (let attempt = 1; ; attempt++) {
        const cleared = await this.#clear(coming, request);
        if (cleared.hasQuorum) await this.#othersWills.markLeft(clientId);
        try {
          const outcome = await connect(cleared);
          const session = attached.get(clientId);
          const taken = { ...outcome, tookOver: cleared.releasedBy.length > 0 };
          if (session === undefined) return taken;
          session.arrivedUs = coming.arrivedUs;
          if (session.durable) await this.#checkClaim(session);
          else await this.#parts.keptWills.keep(session, cleared);
          if (!coming.isOvertaken) return taken;
          await this.#leave(session);
        } catch (error) {
          const isLost = isCodedError(error, "STORE_GUARD_FAILED");
          // What is refused for its user or a limit has written nothing.
          const isRefused = isCodedError(error) && ["invalid", "limit"].includes(error.kind);
          if (!isLost && !isRefused) this.#closeIfLeft(clientId);
          if (!isLost || attempt === attemptsMax) throw error;
          context.counters.claimsLost++;
          continue;
        }
        throw this.#overtaken(clientId);
      }
    } finally {
      this.#presence.left(coming);
    }
  }

  /**
   * Makes sure of a session that is read as having a connection: its owner has stopped, or whatever it
   * writes is refused. Returns it as it stands then.
   * @throws STORE_GUARD_FAILED when another node has claimed it meanwhile.
   */
  async secured(
    stored: StoredSession,
    { releasedBy }: Cleared,
  ): Promise<StoredSession | undefined> {
    // Another owner may have come since the release: only a last write is exact.
    const isReleased =
      stored.ids?.exact === true && releasedBy.some((node) => node === stored.claim.owner?.node);
    const { context, claiming } = this.#parts;
    const { clientId } = stored.claim;
    if (stored.closed !== undefined || stored.claim.removing || isReleased) {
      // Closed by a leader who took its owner for dead, or by an owner with a put in doubt.
      if (stored.claim.owner === undefined) await this.#fencePuts(clientId);
      return stored;
    }
    context.counters.takeoversUnanswered++;
    const { incarnation, claim, keys, epoch } = stored;
    const { owner } = context;
    // Whoever looks for sessions of dead nodes finds it with this one from now on.
    const fenced = await claiming.fence({ keys, epoch, claim: { ...claim, incarnation, owner } });
    this.#closeUnlessClaimed(clientId, fenced);
    await this.#fencePuts(clientId);
    return readSessionOf(context, clientId, fenced);
  }

  /** Retained messages that the former owner has under way are put no more, in whatever shard. */
  async #fencePuts(clientId: string): Promise<void> {
    const write = { key: fenceKey(clientId), value: Uint8Array.of(1) };
    await Promise.all(this.#parts.context.store.stateShards.map((one) => writeTo(one, [write])));
  }

  /** What the retained puts of a client wait for; undefined where they need not. */
  afterWills(clientId: string): Promise<void> | undefined {
    const session = this.#parts.attached.get(clientId);
    return session && this.#othersWills.afterFormer(session);
  }

  /** Whether the process that made this claim can be asked: then its connection was taken over. */
  isAlive(owner: Owner | undefined): boolean {
    const { nodes } = this.#parts;
    if (owner === undefined) return false;
    return this.#isOwn(owner) || nodes.startOf(owner.node) === owner.start;
  }

  /**
   * Undefined: its node serves it no more, or is gone for good. Rejects where the node that may still
   * serve it cannot be asked.
   */
  async operate(owner: Owner, operation: Operation): Promise<boolean | undefined> {
    const { nodes } = this.#parts;
    const start = nodes.startOf(owner.node);
    if (start !== undefined && start !== owner.start) return undefined;
    const bytes = encodeOperation(operation);
    const [answer] = await nodes.ask(owner.node, operateKind, bytes, operateMs);
    return answer === operated.elsewhere ? undefined : answer === operated.done;
  }

  async #onOperate(bytes: Uint8Array): Promise<Uint8Array> {
    const operation = decodeOperation(bytes);
    const done = operation && (await this.#parts.operated(operation));
    if (done === undefined) return Uint8Array.of(operated.elsewhere);
    return Uint8Array.of(done ? operated.done : operated.nothing);
  }

  // -------------------------------------------------------------- coming

  /** @throws SESSION_USER_MISMATCH unless the session has ended, or is this user's after all. */
  async #checkStoredUser({ clientId, user }: ConnectRequest): Promise<void> {
    const { context, closing } = this.#parts;
    await context.store.state(clientId).barrier();
    const stored = await this.#read(clientId);
    if (stored === undefined || closing.isExpired(stored)) return;
    if (stored.claim.user !== user) throw this.#mismatch(clientId);
  }

  /** Nobody else uses the client id, as far as others can be asked, and reads see what they wrote. */
  async #clear(coming: Coming, request: ConnectRequest): Promise<Cleared> {
    const { context } = this.#parts;
    const { clientId, user } = request;
    const shard = context.store.state(clientId);
    const throwIfGivenUp = (): void => {
      if (coming.isOvertaken || request.isGivenUp?.() === true) throw this.#overtaken(clientId);
    };
    throwIfGivenUp();
    const known = shard.barrier()?.then(
      () => undefined,
      (error: unknown) => error,
    );
    const users = await this.#presence.users(coming);
    throwIfGivenUp();
    let failure = await known;
    let releasedBy: number[] = [];
    if (users.length > 0) {
      // Who is refused takes nothing over.
      if (failure !== undefined && !(await this.#isInMemory(request))) throw failure;
      if (this.#lacksRoom(request)) await this.#refuseIfNew(request);
      const { arrivedUs } = coming;
      const release = { clientId, arrivedUs, user };
      const asking = Promise.all(users.map((node) => this.#ask(node, release)));
      // Who has overtaken it may be waiting for it in turn.
      const answers = await Promise.race([asking, overtaken(coming)]);
      if (answers === undefined) throw this.#overtaken(clientId);
      if (answers.includes(releasedAs.refused)) throw this.#mismatch(clientId);
      coming.passedOver.push(...users.filter((_, at) => answers[at] === undefined));
      releasedBy = users.filter((_, at) => answers[at] === releasedAs.released);
      failure = await shard.barrier()?.then(
        () => undefined,
        (error: unknown) => error,
      );
    }
    throwIfGivenUp();
    // Without a quorum a session in memory is let in where nothing is known of another one.
    if (failure !== undefined && !(await this.#isInMemory(request))) throw failure;
    return { releasedBy, hasQuorum: failure === undefined, throwIfGivenUp };
  }

  #lacksRoom({ user, expiryS }: ConnectRequest): boolean {
    const { context, userLimit } = this.#parts;
    return expiryS > 0 && (context.store.growthRefusal !== undefined || !userLimit.hasRoom(user));
  }

  /** @throws what a new durable session is refused with. REQUIRES: a barrier has passed. */
  async #refuseIfNew({ clientId, user }: ConnectRequest): Promise<void> {
    const { store } = this.#parts.context;
    if ((await store.state(clientId).get(sessionKeys(clientId).claim)) !== undefined) return;
    const { growthRefusal } = store;
    if (growthRefusal !== undefined) throw growthRefusal;
    this.#parts.userLimit.check(user);
  }

  async #isInMemory({ clientId, expiryS }: ConnectRequest): Promise<boolean> {
    if (expiryS > 0 || this.#parts.attached.get(clientId)?.durable) return false;
    const shard = this.#parts.context.store.state(clientId);
    return (await shard.get(sessionKeys(clientId).claim)) === undefined;
  }

  async #ask(node: number, release: Release): Promise<number | undefined> {
    const { nodes, context } = this.#parts;
    const { takeoverWaitMs } = context.settings;
    try {
      const answer = await nodes.ask(node, releaseKind, encodeRelease(release), takeoverWaitMs);
      return answer[0];
    } catch (error) {
      if (!isCodedError(error)) throw error;
      const { clientId } = release;
      context.logger.warn("session.takeover_unanswered", { clientId, node, error });
      return undefined;
    }
  }

  #overtaken(clientId: string): Error {
    return sessionErrors.overtaken({ clientId: JSON.stringify(clientId) });
  }

  #mismatch(clientId: string): Error {
    this.#parts.context.counters.usersRefused++;
    return sessionErrors.userMismatch({ clientId: JSON.stringify(clientId) });
  }

  /** Undefined too where it is damaged: that is told when its client is admitted. */
  #read(clientId: string): Promise<StoredSession | undefined> {
    return readStoredSession(this.#parts.context, clientId).catch((error: unknown) => {
      if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      return undefined;
    });
  }

  // -------------------------------------------------------------- leaving

  async #onRelease(from: number, bytes: Uint8Array): Promise<Uint8Array> {
    const release = decodeRelease(bytes);
    if (release === undefined) return Uint8Array.of(releasedAs.none);
    const { clientId, user } = release;
    const isClaimable = this.#presence.claimable(release, from);
    const { wills, retained, settings } = this.#parts.context;
    // The rest of the other node's patience is for the last writes.
    const hearing = wills.hearOut?.(clientId, user, settings.takeoverWaitMs / 4);
    if (hearing !== undefined) await hearing;
    const answer = await this.#parts.turnstile.run(clientId, async () => {
      const session = this.#parts.attached.get(clientId);
      if (session === undefined || this.#isStopped) return releasedAs.none;
      if (!isClaimable(session.arrivedUs)) return releasedAs.none;
      if (session.user !== user) return releasedAs.refused;
      await this.#leave(session);
      return releasedAs.released;
    });
    // Nothing of it may come behind what it publishes at the other node.
    await wills.idleOf?.(clientId);
    // Who is not told of a release leaves fences.
    const isInDoubt = answer === releasedAs.released && retained.owned.isInDoubt(clientId);
    return Uint8Array.of(isInDoubt ? releasedAs.none : answer);
  }

  /** Stops a session, writes its state and ends its connection. REQUIRES: the client's turn. */
  async #leave(session: AttachedSession): Promise<void> {
    const { closing, context, dropped } = this.#parts;
    const { clientId } = session;
    session.stop();
    try {
      if (session.durable) await closing.commit(session);
    } finally {
      context.counters.sessionsTakenOver++;
      session.endLink(sessionTakenOver);
      if (session.durable) this.#closeUnlessClaimed(clientId, session.epoch);
      await dropped(session);
    }
  }

  /** It was sent to another node, and may come there. REQUIRES: it is stopped; the client's turn. */
  async moved(session: DurableSession): Promise<void> {
    const { closing, context } = this.#parts;
    const { clientId, epoch } = session;
    // Who finds it open leaves fences.
    if (context.retained.owned.isInDoubt(clientId)) await closing.commit(session);
    else await closing.closeForNow(session);
    context.table.closed(clientId, session.closedState);
    this.#closeUnlessClaimed(clientId, epoch);
  }

  #displace(clientId: string): void {
    const { turnstile, attached, context } = this.#parts;
    const session = attached.get(clientId);
    if (session === undefined) return;
    const leaving = turnstile.run(clientId, async () => {
      if (attached.get(clientId) === session) await this.#leave(session);
    });
    leaving.catch((error: unknown) => {
      context.logger.warn("session.close_failed", { clientId, error });
    });
  }

  /** Its end could not be written, and no leader looks after the sessions of a node that lives. */
  closeLater(session: DurableSession, cause: DetachCause): void {
    const { clientId, epoch } = session;
    if (cause.kind !== "disconnect") return this.#closeUnlessClaimed(clientId, epoch);
    this.#lookLater(clientId, async (stored) => {
      if (stored?.epoch !== epoch || stored.closed !== undefined) return;
      await this.#parts.closing.close(session, cause);
    });
  }

  /** `epoch`: of the claim whose connection is gone. */
  #closeUnlessClaimed(clientId: string, epoch: number): void {
    const { closing } = this.#parts;
    const lostUs = closing.nowUs();
    this.#lookLater(clientId, async (stored) => {
      // Closed for now has nothing that is due.
      if (stored?.epoch !== epoch || (stored.closed?.dueUs ?? 0) > 0) return;
      await closing.settle(stored, lostUs);
    });
  }

  /** A CONNECT that failed may have ended the connection before it, or claimed without knowing. */
  #closeIfLeft(clientId: string): void {
    if (this.#failed.has(clientId)) return;
    this.#failed.add(clientId);
    const { context, attached } = this.#parts;
    this.#lookLater(clientId, async () => {
      // Its claim may still be on its way. A barrier passes that; a write of this node does not.
      await writeTo(context.store.state(clientId), []);
      const stored = attached.has(clientId) ? undefined : await this.#read(clientId);
      this.#failed.delete(clientId);
      if (stored === undefined || stored.closed !== undefined) return;
      // Not at once: it may be a later connection's, which has just left for another node.
      if (this.#isOwn(stored.claim.owner)) this.#closeUnlessClaimed(clientId, stored.epoch);
    });
  }

  /** In the client's turn, until it has worked. Undefined: it is gone, damaged, or served here. */
  #lookLater(clientId: string, look: (stored: StoredSession | undefined) => Promise<void>): void {
    const { context, turnstile, attached } = this.#parts;
    const shard = context.store.state(clientId);
    const attempt = async (): Promise<void> => {
      await shard.barrier();
      await turnstile.run(clientId, async () => {
        if (this.#isStopped) return;
        await look(attached.has(clientId) ? undefined : await this.#read(clientId));
      });
    };
    if (this.#isStopped) return;
    context.clock.schedule(unclaimedMsMax, () => {
      if (this.#isStopped) return;
      attempt().catch((error: unknown) => {
        context.logger.warn("session.close_failed", { clientId, error });
        if (!isCodedError(error, "STORE_GUARD_FAILED")) this.#lookLater(clientId, look);
      });
    });
  }

  // -------------------------------------------------------------- other claims

  #owned(shard: MapShard, { clientId, owner }: LiveRecord): void {
    this.#sweeps.owned(shard, owner);
    const { attached, context } = this.#parts;
    const session = attached.get(clientId);
    if (session === undefined || !session.durable || this.#isOwn(owner)) return;
    // Not within the apply.
    context.clock.soon(() => {
      if (attached.get(clientId) === session) this.#fence(session);
    });
  }

  /** A leader may have taken this node for dead. An idle session would not hear of it by a write. */
  #disowned(clientId: string): void {
    const { attached, context, turnstile } = this.#parts;
    const session = attached.get(clientId);
    if (session === undefined || !session.durable) return;
    // Not within the apply, and behind its own close, if that is what it was.
    context.clock.soon(() => {
      const checked = turnstile.run(clientId, async () => {
        if (attached.get(clientId) === session && !session.isFenced)
          await this.#checkClaim(session);
      });
      checked.catch((error: unknown) => {
        context.logger.warn("session.close_failed", { clientId, error });
      });
    });
  }

  async #checkClaim(session: DurableSession): Promise<void> {
    const { attached, context } = this.#parts;
    const { clientId, keys, epoch } = session;
    const entry = await context.store.state(clientId).get(keys.claim);
    if (entry?.timeUs !== epoch && attached.get(clientId) === session) this.#fence(session);
  }

  #fence(session: DurableSession): void {
    const { counters, logger } = this.#parts.context;
    counters.sessionsFenced++;
    logger.warn("session.fenced", { clientId: session.clientId });
    session.fenced();
  }

  #isOwn(owner: Owner | undefined): boolean {
    const { node, start } = this.#parts.nodes;
    return owner?.node === node && owner.start === start;
  }
}

function writeTo(shard: MapShard, writes: readonly MapWrite[]): Promise<void> {
  return new Promise((resolve, reject) => {
    shard.write(writes, [], (error) => (error ? reject(error) : resolve()), "admitted");
  });
}

function overtaken(coming: Coming): Promise<undefined> {
  return new Promise((resolve) => {
    const tell = (): void => resolve(undefined);
    coming.onOvertaken = tell;
    if (coming.isOvertaken) tell();
  });
}
