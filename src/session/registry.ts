// All sessions of this node: who is attached under which client id, and how a connection creates,
// resumes, takes over or discards a session. One connect, close or timer at a time per client id.
//
// Takeover: the old session stops, its state is committed under its epoch, the claim is made (a new
// epoch), and only then is the old connection ended, unless its will is published with a removal.
// A connection of another user changes nothing.

import { type Clock, isCodedError, type Logger, settlesWithin } from "../base/index.ts";
import type { MapShard, Store } from "../store/index.ts";
import type { Across, AcrossParts, Cleared } from "./across/across.ts";
import type {
  ConnectOutcome,
  ConnectRequest,
  DetachCause,
  GroupsOfNode,
  LiveSubscriptions,
  Retained,
  SessionInspector,
  SessionLink,
  Sessions,
  WillPublisher,
} from "./api.ts";
import { Checkpointer } from "./checkpointer.ts";
import { Claiming } from "./claiming.ts";
import { Closing } from "./closing.ts";
import type { SessionContext } from "./context.ts";
import { willAtConnect } from "./core/deadline.ts";
import { decodeDue, decodeLive } from "./core/records.ts";
import type { DurableSession } from "./durable.ts";
import { sessionErrors } from "./errors.ts";
import { type NodeGroups, SharedGroups } from "./groups/groups.ts";
import type { Groups } from "./groups/member.ts";
import { Inspector } from "./inspect/inspector.ts";
import { readLeftStates } from "./inspect/left-states.ts";
import { SessionTable } from "./inspect/table.ts";
import { KeptWills } from "./kept-wills.ts";
import { clientOfDue, duePrefix, livePrefix } from "./keys.ts";
import { LargeSessions } from "./large-sessions.ts";
import { LeftWills } from "./left-wills.ts";
import { SessionLookUp } from "./look-up.ts";
import { MemorySession } from "./memory.ts";
import type { SessionNodes } from "./nodes.ts";
import { RetainedStore } from "./retained.ts";
import { createTotals } from "./sending.ts";
import { createSessionCounters, type SessionCounters, type SessionSettings } from "./settings.ts";
import { StateWriter } from "./state-writer.ts";
import { StoredRows } from "./stored-rows.ts";
import { readClaimAt, type StoredSession } from "./stored-session.ts";
import { Timeline } from "./timeline.ts";
import { SessionTimers } from "./timers.ts";
import { Turnstile } from "./turnstile.ts";
import { UserLimit } from "./user-limit.ts";
import { checkRoomForWill, type MarkedWill, WillFirer } from "./wills.ts";

export type SessionComponents = {
  readonly store: Store;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly live: LiveSubscriptions;
  readonly wills: WillPublisher;
  /** The others of a cluster; their sessions stand in the same store. */
  readonly nodes?: SessionNodes | undefined;
  /** Beside `nodes`: what a node by itself does not load. */
  readonly createAcross?: ((parts: AcrossParts) => Across) | undefined;
  readonly createGroups?:
    | ((context: SessionContext, nodes: SessionNodes) => NodeGroups)
    | undefined;
  /** Told each time a named phase is reached: tests stop the process there. */
  readonly phase?: (name: string) => void;
};

type Attached = DurableSession | MemorySession;

/** What came before a new connection. */
type Before = {
  readonly active: Attached | undefined;
  readonly stored: StoredSession | undefined;
  /** There was a connection until now, here or at another node. */
  readonly takenOver: boolean;
};

const nothingBefore: Before = { active: undefined, stored: undefined, takenOver: false };

/** By itself a node has nobody to wait for. */
const alone: Cleared = { releasedBy: [], hasQuorum: true, throwIfGivenUp: () => undefined };
const sessionTakenOver = 0x8e;
const shutdown: DetachCause = { kind: "shutdown" };

export class SessionRegistry implements Sessions {
  readonly retained: Retained;
  readonly counters: SessionCounters = createSessionCounters();
  readonly totals: Sessions["totals"];
  readonly #context: SessionContext;
  readonly #timeline: Timeline;
  readonly #turnstile = new Turnstile();
  readonly inspector: SessionInspector;
  readonly sharedGroups: GroupsOfNode;
  readonly #table: SessionTable;
  readonly #wills: WillFirer;
  readonly #keptWills: KeptWills;
  readonly #leftWills: LeftWills;
  readonly #groups: NodeGroups;
  readonly #rows: StoredRows;
  readonly #lookUp: SessionLookUp;
  readonly #closing: Closing;
  readonly #claiming: Claiming;
  /** Undefined at a node by itself. */
  readonly #across: Across | undefined;
  readonly #timers: SessionTimers;
  readonly #userLimit: UserLimit;
  readonly #active = new Map<string, Attached>();
  readonly #checkpointers = new Map<MapShard, Checkpointer>();
  readonly #phase: (name: string) => void;
  #closed = false;

  constructor(settings: SessionSettings, components: SessionComponents) {
    const { store, clock, logger, live, wills, nodes } = components;
    this.#table = new SessionTable(store.interest);
    this.#phase = components.phase ?? (() => undefined);
    this.#userLimit = new UserLimit(settings.sessionsPerUserMax, this.#table, this.counters);
    this.#timeline = new Timeline(clock, { graceMs: settings.restartGraceMs, isShared: !!nodes });
    const retained = new RetainedStore(store, {
      clock,
      onCorrupt: (key, error) => {
        this.counters.recordsCorrupt++;
        logger.error("session.record_corrupt", { key, error });
      },
      onUnlisted: (shard, reason) => logger.info("session.retained_unlisted", { shard, reason }),
      settings,
      live,
      counters: this.counters,
      owns: (clientId) => this.#owns(clientId),
      afterWills: (clientId) => this.#across?.afterWills(clientId),
    });
    this.retained = retained;
    this.#context = {
      store,
      clock,
      owner: nodes && { node: nodes.node, start: nodes.start },
      logger,
      live,
      wills,
      retained,
      settings,
      counters: this.counters,
      table: this.#table,
      ...createTotals({ settings, clock, logger, counters: this.counters }),
      largeSessions: new LargeSessions(clock, this.counters, (id) => this.#filterCountOf(id)),
      bundles: () => nodes?.readsBundles() ?? true,
      retainedRefs: () => nodes?.readsRetainedRefs() ?? true,
      checkpointer: (shard) => this.#checkpointer(shard),
      get groups(): Groups {
        return groups;
      },
    };
    this.totals = this.#context;
    const groups: NodeGroups =
      (nodes && components.createGroups?.(this.#context, nodes)) ?? new SharedGroups(this.#context);
    this.#groups = groups;
    this.#rows = new StoredRows({
      context: this.#context,
      shared: (level, { subscription, start }) => {
        groups.loadInterest(level, subscription.filter, start);
      },
    });
    this.sharedGroups = groups;
    this.#lookUp = new SessionLookUp(this.#context);
    this.#wills = new WillFirer(this.#context, this.#turnstile);
    const willParts = { context: this.#context, turnstile: this.#turnstile, wills: this.#wills };
    this.#keptWills = new KeptWills({
      ...willParts,
      owner: this.#context.owner ?? { node: 0, start: String(this.#timeline.startedUs) },
      keeps: () => nodes?.keepsWills() ?? true,
    });
    this.#leftWills = new LeftWills({ ...willParts, kept: this.#keptWills });
    this.#closing = new Closing({
      context: this.#context,
      timeline: this.#timeline,
      wills: this.#wills,
      armed: (clientId, dueUs) => this.#timers.arm(clientId, dueUs),
    });
    this.#claiming = new Claiming({
      context: this.#context,
      timeline: this.#timeline,
      wills: this.#wills,
      lookUp: this.#lookUp,
      detach: this.#detachDurable,
    });
    const inspector = new Inspector({
      context: this.#context,
      table: this.#table,
      turnstile: this.#turnstile,
      closing: this.#closing,
      attached: (clientId) => {
        const session = this.#active.get(clientId);
        return session?.durable ? session : undefined;
      },
      across: () => this.#across,
    });
    this.inspector = inspector;
    this.#timers = new SessionTimers({
      context: this.#context,
      timeline: this.#timeline,
      turnstile: this.#turnstile,
      closing: this.#closing,
      wills: this.#wills,
      leftWills: this.#leftWills,
      lookUp: this.#lookUp,
      leads: (shard) => nodes?.leads(shard.number) ?? true,
      isConnected: (clientId) => this.#active.has(clientId),
    });
    this.#across = nodes && components.createAcross?.(this.#acrossParts(nodes, inspector));
  }

  #acrossParts(nodes: SessionNodes, inspector: Inspector): AcrossParts {
    return {
      context: this.#context,
      nodes,
      turnstile: this.#turnstile,
      closing: this.#closing,
      claiming: this.#claiming,
      timeline: this.#timeline,
      timers: this.#timers,
      wills: this.#wills,
      keptWills: this.#keptWills,
      userLimit: this.#userLimit,
      attached: this.#active,
      dropped: (session) => this.#dropped(session),
      operated: (operation) => inspector.operateHere(operation),
    };
  }

  async #owns(clientId: string): Promise<boolean> {
    const session = this.#active.get(clientId);
    if (session === undefined || !session.durable) return session !== undefined;
    const shard = this.#context.store.state(clientId);
    await shard.barrier();
    return (await shard.get(session.keys.claim))?.timeUs === session.epoch;
  }

  async load(): Promise<void> {
    const { stateShards } = this.#context.store;
    const across = this.#across;
    if (across === undefined) {
      const loadShard = (one: MapShard) => [this.#loadDurable(one), this.#leftWills.load(one)];
      await Promise.all([this.#rows.load(), ...stateShards.flatMap(loadShard)]);
    } else {
      await this.#rows.load();
      await Promise.all(stateShards.map((one) => across.follow(one)));
    }
    await this.#groups.load();
    await this.#wills.load();
  }

  /** Every durable session has exactly one key under one of the two. */
  async #loadDurable(shard: MapShard): Promise<void> {
    const damaged: string[] = [];
    await shard.scan(livePrefix, (key, value) => {
      const record = this.#readable(() => decodeLive(value));
      if (record === undefined) damaged.push(key.slice(livePrefix.length));
      else this.#table.load(record.clientId, record.user, undefined);
    });
    await shard.scan(duePrefix, (key, value) => {
      const record = this.#readable(() => decodeDue(value));
      if (record === undefined) damaged.push(clientOfDue(key));
      else this.#table.load(record.clientId, record.user, record);
    });
    for (const level of damaged) {
      const claim = await readClaimAt(shard, level);
      if (claim !== undefined) this.#table.load(claim.clientId, claim.user, undefined);
    }
  }

  /** Damage is told by whoever needs the record. */
  #readable<T>(read: () => T): T | undefined {
    try {
      return read();
    } catch (error) {
      if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      this.#lookUp.doubt();
      return undefined;
    }
  }

  start(): void {
    this.#claiming.start();
    this.#groups.start();
    this.#timers.start();
    if (this.#across !== undefined) return this.#across.start();
    // Before an operator asks for the few of them that are in trouble; no client waits for it.
    readLeftStates(this.#context.store, this.#table.unknown(), 1).catch((error: unknown) => {
      this.#context.logger.error("session.states_unread", { error });
    });
  }

  connect(request: ConnectRequest, link: SessionLink): Promise<ConnectOutcome> {
    if (this.#closed) return Promise.reject(sessionErrors.closed());
    return this.#turnstile.run(request.clientId, () => this.#connect(request, link));
  }

  counts(): { readonly durable: number; readonly connected: number } {
    return { durable: this.#table.size, connected: this.#active.size };
  }

  listMaybeOwed(shards: readonly number[]): Promise<string[] | undefined> {
    return this.#lookUp.listMaybeOwed(shards);
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#timers.stop();
    this.#wills.stop();
    this.#keptWills.stop();
    this.#across?.stop();
    // Twice: a claim that is under way attaches its session behind the first round.
    for (let round = 0; round < 2; round++) {
      await Promise.allSettled([...this.#active.values()].map((one) => one.detach(shutdown)));
      await this.#turnstile.idle();
    }
    this.#wills.dropUnstored();
    await this.#groups.close();
    for (const checkpointer of this.#checkpointers.values()) {
      checkpointer.stop();
      await checkpointer.writer.idle();
    }
  }

  // -------------------------------------------------------------- connecting

  async #connect(request: ConnectRequest, link: SessionLink): Promise<ConnectOutcome> {
    if (this.#closed) throw sessionErrors.closed();
    checkRoomForWill(this.#context.store, request);
    const { clientId } = request;
    const admit = (cleared: Cleared) =>
      this.#context.largeSessions.run(clientId, () => this.#admit(request, link, cleared));
    if (this.#across !== undefined) return this.#across.connect(request, admit);
    if (this.#leftWills.has(clientId)) await this.#leftWills.fire(clientId);
    if (this.#keptWills.hasOverdue(clientId)) await this.#keptWills.finishOverdue(clientId);
    const outcome = await admit(alone);
    const session = this.#active.get(clientId);
    if (isInMemoryWithWill(session)) await this.#keptWills.keep(session, alone);
    return outcome;
  }

  async #admit(
    request: ConnectRequest,
    link: SessionLink,
    cleared: Cleared,
  ): Promise<ConnectOutcome> {
    if (this.#closed) throw sessionErrors.closed();
    const { clientId } = request;
    const active = this.#active.get(clientId);
    if (active !== undefined) this.#checkUser(request, active.user);
    await this.#wills.finishPending(clientId);
    if (active === undefined && this.#lookUp.isAbsent(clientId)) {
      try {
        return await this.#attach(request, link, nothingBefore);
      } catch (error) {
        // Damage has taken the row that the table knew it by.
        if (!isCodedError(error, "STORE_GUARD_FAILED")) throw error;
        this.#lookUp.doubt();
      }
    }
    if (active === undefined) {
      const before = await this.#before(request, cleared);
      cleared.throwIfGivenUp();
      return this.#attach(request, link, before);
    }
    if (!active.durable && request.expiryS > 0) {
      // Who is refused for a limit takes nothing over.
      const { growthRefusal } = this.#context.store;
      if (growthRefusal !== undefined) throw growthRefusal;
      this.#userLimit.check(request.user);
    }
    try {
      return await this.#takeOver(request, link, active);
    } catch (error) {
      // The old session has stopped already: its connection must not go on without one.
      if (this.#active.get(clientId) === active) this.#active.delete(clientId);
      active.endLink(sessionTakenOver);
      if (active.durable) this.#table.closed(clientId, undefined);
      else await this.#keptWills.end(active, "publish");
      throw error;
    }
  }

  /** What is stored, and written to by nobody else any more. */
  async #before(request: ConnectRequest, cleared: Cleared): Promise<Before> {
    const active = undefined;
    const stored = await this.#readOrErase(request);
    const isReleased = cleared.releasedBy.length > 0;
    if (stored === undefined) return { active, stored, takenOver: isReleased };
    this.#checkUser(request, stored.claim.user);
    if (this.#across === undefined) return { active, stored, takenOver: false };
    cleared.throwIfGivenUp();
    const wasOpen = stored.closed === undefined && this.#across.isAlive(stored.claim.owner);
    return {
      active,
      takenOver: wasOpen || isReleased,
      stored: await this.#across.secured(stored, cleared),
    };
  }

  async #takeOver(
    request: ConnectRequest,
    link: SessionLink,
    active: Attached,
  ): Promise<ConnectOutcome> {
    active.stop();
    this.#phase("takeover.stopped");
    const epoch = active.durable ? await this.#lastCommit(active) : 0;
    this.#phase("takeover.committed");
    const stored = active.durable ? await this.#lookUp.readStopped(active, epoch) : undefined;
    this.counters.sessionsTakenOver++;
    return this.#attach(request, link, { active, stored, takenOver: true });
  }

  /**
   * Without the answer of the old owner the claim goes ahead, and what it writes later is refused.
   * Resolves with the epoch under which nothing is written any more.
   */
  async #lastCommit(active: DurableSession): Promise<number> {
    const { clock, settings, logger } = this.#context;
    const commit = this.#closing.commit(active);
    if (await settlesWithin(clock, settings.takeoverWaitMs, commit)) return active.epoch;
    this.counters.takeoversUnanswered++;
    const { clientId, keys, epoch } = active;
    logger.warn("session.takeover_unanswered", { clientId });
    active.abandoned = true;
    commit.catch(() => undefined); // refused by the fence, as it should be
    return this.#claiming.fence({ keys, epoch, claim: active.claimRecord });
  }

  /** Makes the new session; then the old connection ends and the old will goes its way. */
  async #attach(
    request: ConnectRequest,
    link: SessionLink,
    before: Before,
  ): Promise<ConnectOutcome> {
    const { active, stored, takenOver } = before;
    const present = stored !== undefined && continues(request, before);
    let marked: MarkedWill | undefined;
    let session: Attached;
    if (present) {
      const { will } = stored;
      const fate = will && willAtConnect({ takenOver, delayS: will.delayS });
      const fire = fate === "publish" ? will : undefined;
      ({ session, marked } = await this.#claiming.resume(request, link, stored, fire));
    } else {
      const { growthRefusal } = this.#context.store;
      // Read on, it would keep its will waiting, and publish behind it.
      if (stored?.will !== undefined) active?.endLink(sessionTakenOver);
      if (stored !== undefined) await this.#closing.remove(stored, true);
      else if (request.expiryS > 0 && growthRefusal !== undefined) throw growthRefusal;
      session =
        request.expiryS === 0
          ? new MemorySession(this.#context, request, link, this.#detachMemory)
          : await this.#create(request, link);
    }
    this.#active.set(request.clientId, session);
    if (session.durable) this.#table.connected(request.clientId, request.user, session);
    if (active !== undefined) this.#phase("takeover.claimed");
    active?.endLink(sessionTakenOver);
    if (marked !== undefined) await this.#wills.publish(marked);
    if (isInMemoryWithWill(active)) await this.#keptWills.end(active, "publish");
    return { session, sessionPresent: present };
  }

  #create(request: ConnectRequest, link: SessionLink): Promise<DurableSession> {
    return this.#userLimit.within(request.user, async () => {
      const session = await this.#claiming.create(request, link);
      this.#table.connected(request.clientId, request.user, session);
      return session;
    });
  }

  /** What cannot be read is discarded by a clean start; what has lost its claim, by any. */
  async #readOrErase({ clientId, cleanStart }: ConnectRequest): Promise<StoredSession | undefined> {
    try {
      const stored = await this.#readCurrent(clientId);
      if (stored !== undefined || !this.#lookUp.isKnown(clientId)) return stored;
      await this.#closing.erase(clientId, { reason: "its claim is missing" });
    } catch (error) {
      if (!cleanStart || !isCodedError(error) || error.kind !== "corrupt") throw error;
      await this.#closing.erase(clientId, { error });
    }
    return undefined;
  }

  /** The stored session, after what has fallen due for it. */
  async #readCurrent(clientId: string): Promise<StoredSession | undefined> {
    const stored = await this.#lookUp.read(clientId);
    if (stored === undefined || !this.#closing.isExpired(stored)) return stored;
    await this.#closing.settle(stored);
    return this.#lookUp.read(clientId);
  }

  #checkUser(request: ConnectRequest, owner: string | undefined): void {
    if (request.user === owner) return;
    this.counters.usersRefused++;
    throw sessionErrors.userMismatch({ clientId: JSON.stringify(request.clientId) });
  }

  // -------------------------------------------------------------- closing

  readonly #detachDurable = (session: DurableSession, cause: DetachCause): Promise<void> => {
    session.stop();
    return this.#turnstile.run(session.clientId, async () => {
      if (this.#active.get(session.clientId) !== session) return;
      if (session.isFenced) return this.#dropped(session);
      await this.#finishPublishes(session.clientId, cause);
      if (session.isFenced) return this.#dropped(session);
      try {
        if (cause.kind === "moved" && this.#across) await this.#across.moved(session);
        else await this.#closing.close(session, cause);
      } catch (error) {
        // Its records say "connected": the next start takes it for an end without notice.
        this.#table.closed(session.clientId, undefined);
        const { clientId } = session;
        const { logger } = this.#context;
        // Its client was faster, at another node: nothing is wrong.
        if (isCodedError(error, "STORE_GUARD_FAILED")) logger.warn("session.fenced", { clientId });
        else logger.error("session.close_failed", { clientId, error });
        this.#across?.closeLater(session, cause);
      } finally {
        this.#active.delete(session.clientId);
      }
    });
  };

  /**
   * On a cluster a session is not closed while something that its client has published is under way:
   * that could come behind what the client publishes at the node where it goes on. Until then another
   * node asks for the session, or fences it.
   */
  async #finishPublishes(clientId: string, { kind }: DetachCause): Promise<void> {
    if (this.#across !== undefined && kind !== "shutdown")
      await this.#context.wills.idleOf?.(clientId);
  }

  /** Another node has its client now. */
  async #dropped(session: Attached): Promise<void> {
    if (this.#active.get(session.clientId) === session) this.#active.delete(session.clientId);
    if (session.durable) this.#table.closed(session.clientId, undefined);
    if (isInMemoryWithWill(session)) await this.#keptWills.end(session, "publish");
  }

  readonly #detachMemory = (session: MemorySession, cause: DetachCause): Promise<void> => {
    session.stop();
    return this.#turnstile.run(session.clientId, async () => {
      if (this.#active.get(session.clientId) !== session) return;
      await this.#finishPublishes(session.clientId, cause);
      if (this.#active.get(session.clientId) !== session) return;
      const fate = cause.kind === "lost" || cause.kind === "moved" ? "publish" : "cancel";
      // Still attached: a node that its client comes to meanwhile asks for it, and so waits.
      if (session.will !== undefined) await this.#keptWills.end(session, fate);
      this.#active.delete(session.clientId);
    });
  };

  // -------------------------------------------------------------- parts

  #filterCountOf(id: string): number {
    return this.#active.get(id)?.subscriptionCount ?? this.#table.get(id)?.filterCount ?? 0;
  }

  #checkpointer(shard: MapShard): Checkpointer {
    const known = this.#checkpointers.get(shard);
    if (known !== undefined) return known;
    const { clock, logger, settings } = this.#context;
    const writer = new StateWriter(shard, clock, this.counters);
    const components = { clock, logger, counters: this.counters, phase: this.#phase };
    const checkpointer = new Checkpointer(writer, components, settings);
    this.#checkpointers.set(shard, checkpointer);
    return checkpointer;
  }
}

/** Creates the session room over a store. Call `load` before the store starts, `start` after. */
export function createSessions(
  settings: SessionSettings,
  components: SessionComponents,
): SessionRegistry {
  return new SessionRegistry(settings, components);
}

/** Whether the stored session lives on in the new connection. */
function continues(request: ConnectRequest, { active, stored }: Before): boolean {
  if (request.cleanStart) return false;
  // Resumed with expiry 0, it ended with its connection: taken over now, or cut off by a crash.
  const expiryS = active?.durable ? active.expiryS : (stored?.closed ?? stored?.claim)?.expiryS;
  return expiryS !== 0;
}

function isInMemoryWithWill(session: Attached | undefined): session is MemorySession {
  return session !== undefined && !session.durable && session.will !== undefined;
}
