// The operator's view of durable sessions: find the few in trouble, look into a backlog, drop it, end a
// session. What is found comes from the table; only sessions that are returned are read.
//
// Every change is made in the turn of its client, guarded by the session's claim, and durable when the
// call resolves.

import { isCodedError, toError } from "../../base/index.ts";
import type { MapWrite, MissedReport, Positions, SubscriberPort } from "../../store/index.ts";
import type {
  BacklogPage,
  ChangeRequest,
  PageRequest,
  SessionDetail,
  SessionInspector,
  SessionPage,
  SessionQuery,
  SessionReading,
  SessionSummary,
  SessionsBehind,
  SessionsChanged,
  Subscription,
} from "../api.ts";
import { tryReachLogs } from "../barriers.ts";
import type { Closing } from "../closing.ts";
import type { SessionContext } from "../context.ts";
import type { Operation } from "../core/node-words.ts";
import {
  decodeClaim,
  decodeClosed,
  decodeSubscription,
  encodeCursor,
  type Owner,
} from "../core/records.ts";
import type { DurableSession } from "../durable.ts";
import { sessionErrors } from "../errors.ts";
import { interestOf } from "../groups/interest.ts";
import { sessionKeys } from "../keys.ts";
import { Lanes } from "../lanes.ts";
import { listAll } from "../listing.ts";
import { findUnlisted } from "../look-up.ts";
import type { BuiltWrites } from "../state-writer.ts";
import {
  closedStateOf,
  deleteKey,
  dropWrites,
  readStoredSession,
  type StoredSession,
  stateWrites,
  unchangedGuardsOf,
} from "../stored-session.ts";
import type { Turnstile } from "../turnstile.ts";
import { type Backlog, backlogPage, countBacklog, readWith } from "./backlog.ts";
import { hasBacklog, isBacklogCertain, isMatch, type TableEntry, waitingBehind } from "./entry.ts";
import { asksState, learnStates } from "./left-states.ts";
import { checkedCount } from "./page.ts";
import type { SessionTable } from "./table.ts";
import { gentleSlices, searchSlices } from "./turns.ts";

export type InspectorParts = {
  readonly context: SessionContext;
  readonly table: SessionTable;
  readonly turnstile: Turnstile;
  readonly closing: Closing;
  /** The durable session of a connected client. */
  readonly attached: (clientId: string) => DurableSession | undefined;
  /** Undefined at a node by itself. */
  readonly across: () => Owners | undefined;
};

type Owners = {
  /** Has the node that serves a session do it. Undefined: none does any more. */
  operate(owner: Owner, operation: Operation): Promise<boolean | undefined>;
  isAlive(owner: Owner | undefined): boolean;
};

const administrativeAction = 0x98;
/** Sessions read or changed at the same time. */
const lanesMax = 16;
const behindShownMax = 3;
/** Of one order. Each but the last has lost to another CONNECT: its client is in a loop. */
const attemptsMax = 8;

/** Nothing was done: the client of a session that was away has connected meanwhile. */
const cameBack = Symbol("came back");
type CameBack = typeof cameBack;

export class Inspector implements SessionInspector {
  readonly #parts: InspectorParts;

  constructor(parts: InspectorParts) {
    this.#parts = parts;
  }

  async list(query: SessionQuery, page: PageRequest): Promise<SessionPage> {
    const { found, next, total } = await this.#find(query, page);
    if (!asksState(query)) await learnStates(this.#parts.context, found);
    const sessions: SessionSummary[] = [];
    // Together: each read waits for turns of the loop, which others may make long.
    for (let at = 0; at < found.length; at += lanesMax) {
      const some = found
        .slice(at, at + lanesMax)
        .map((entry) => this.#unlessDamaged(entry.clientId, this.#summaryOf(entry)));
      // Without those that have ended since they were found, or cannot be read.
      sessions.push(...(await Promise.all(some)).filter((summary) => summary !== undefined));
    }
    return { sessions, next, total };
  }

  async get(clientId: string): Promise<SessionDetail | undefined> {
    const entry = this.#parts.table.get(clientId);
    if (entry === undefined) return undefined;
    await learnStates(this.#parts.context, [entry]);
    const stored = await this.#read(clientId);
    const summary = await this.#summaryOf(entry);
    if (stored === undefined || summary === undefined) return undefined;
    const { will, claim } = stored;
    return {
      ...summary,
      protocol: claim.protocol,
      will: will && { topic: will.topic, qos: will.qos, retain: will.retain, delayS: will.delayS },
      filters: stored.subscriptions.map(({ subscription }) => subscription),
    };
  }

  async clientIds({ prefix, after, countMax }: Parameters<SessionInspector["clientIds"]>[0]) {
    await this.#parts.table.prepareOrder(searchSlices(this.#parts.context.clock));
    const clientIds: string[] = [];
    for (const { clientId } of this.#parts.table.behind(prefix, after)) {
      if (clientIds.length === countMax) return { clientIds, hasMore: true };
      clientIds.push(clientId);
    }
    return { clientIds, hasMore: false };
  }

  async subscriptionsOf(clientId: string): Promise<readonly Subscription[]> {
    const { store } = this.#parts.context;
    const read = listAll(store.state(clientId), sessionKeys(clientId).subPrefix).then((entries) =>
      entries.map(({ value }) => decodeSubscription(value).subscription),
    );
    return (await this.#unlessDamaged(clientId, read)) ?? [];
  }

  /** One session must not keep a list from showing the others. */
  #unlessDamaged<T>(clientId: string, read: Promise<T>): Promise<T | undefined> {
    return read.catch((error: unknown) => {
      if (!this.#reportDamage(clientId, error)) throw error;
      return undefined;
    });
  }

  /** False: it is another error. */
  #reportDamage(clientId: string, error: unknown): boolean {
    if (!isCodedError(error, "SESSION_RECORD_CORRUPT")) return false;
    this.#parts.context.logger.error("session.record_corrupt", { clientId, error });
    return true;
  }

  mayHave(clientId: string, isWanted: (filter: string) => boolean): boolean {
    for (const filter of this.filtersOf(clientId)) if (isWanted(filter)) return true;
    return false;
  }

  filtersOf(clientId: string): Iterable<string> {
    const entry = this.#parts.table.get(clientId);
    return entry === undefined ? [] : entry.listFilters();
  }

  async subscriptionCount(prefix: string): Promise<number> {
    const slices = gentleSlices(this.#parts.context.clock);
    let count = 0;
    await this.#parts.table.prepareOrder(slices);
    for (const entry of this.#parts.table.behind(prefix, "")) {
      count += entry.filterCount;
      const pause = slices.looked(1);
      if (pause !== undefined) await pause;
    }
    return count;
  }

  async behind(untilUs: Positions): Promise<SessionsBehind> {
    const { table, context } = this.#parts;
    const { store, clock } = context;
    let clientIds: string[] = [];
    let count = 0;
    const slices = gentleSlices(clock);
    for (const entry of table.all()) {
      const pause = slices.looked(1 + entry.counted.length);
      if (pause !== undefined) await pause;
      const waiting = waitingBehind(entry, store, clock.wallUs());
      const isBehind = [...waiting].some(([shard, atUs]) => atUs < (untilUs.get(shard) ?? 0));
      if (!isBehind) continue;
      count++;
      clientIds = [...clientIds, entry.clientId].sort().slice(0, behindShownMax);
    }
    return { count, clientIds };
  }

  async readingOf(clientId: string): Promise<SessionReading | undefined> {
    const stored = await this.#read(clientId);
    if (stored === undefined) return undefined;
    const { positions, filters } = this.#backlogOf(stored);
    return { positions, filters };
  }

  async peek(clientId: string, page: PageRequest): Promise<BacklogPage | undefined> {
    const stored = await this.#read(clientId);
    if (stored === undefined) return undefined;
    return backlogPage(this.#parts.context, this.#backlogOf(stored), page);
  }

  async *countBacklog(clientId: string): AsyncIterable<number> {
    const stored = await this.#read(clientId);
    if (stored !== undefined) yield* countBacklog(this.#parts.context, this.#backlogOf(stored));
  }

  #backlogOf(stored: StoredSession): Backlog {
    const { clientId } = stored.claim;
    const positions = this.#parts.attached(clientId)?.closedState.cursor ?? stored.cursor;
    return { clientId, inFlight: stored.inFlight, filters: readWith(stored), positions };
  }

  purge(query: SessionQuery, request: ChangeRequest): Promise<SessionsChanged> {
    return this.#change(query, request, (clientId) => this.#purgeOne(clientId));
  }

  async giveUp(shards: readonly number[]): Promise<void> {
    const { table, context } = this.#parts;
    const slices = gentleSlices(context.clock);
    const lanes = new Lanes(lanesMax);
    let failure: unknown = await context.groups.giveUp?.(shards).catch(toError);
    for (const entry of table.all()) {
      const pause = slices.looked(1 + entry.counted.length);
      if (pause !== undefined) await pause;
      await learnStates(context, [entry]);
      const waiting = waitingBehind(entry, context.store, context.clock.wallUs());
      // One that has stopped reads nothing, and shows no backlog until it is closed.
      const isStopped = this.#parts.attached(entry.clientId)?.isStopped === true;
      if (!isStopped && !shards.some((shard) => waiting.has(shard))) continue;
      const { clientId } = entry;
      await lanes.run(() =>
        this.#retried(clientId, () => this.#giveUpOne(clientId, shards)).catch((error: unknown) => {
          failure ??= error;
        }),
      );
    }
    await lanes.idle();
    if (failure !== undefined) throw failure;
  }

  async end(query: SessionQuery, request: ChangeRequest): Promise<SessionsChanged> {
    const unlisted = await findUnlisted(this.#parts.context, query);
    if (unlisted !== undefined) {
      if (!request.dryRun) await this.#retried(unlisted, () => this.#endOne(unlisted));
      return { clientIds: [unlisted], spared: [], next: undefined };
    }
    const isSure = (entry: TableEntry, backlog: boolean): Promise<boolean> => {
      const peek = () => this.peek(entry.clientId, { countMax: 1 });
      return isBacklogCertain(entry, backlog, { nowUs: this.#parts.context.clock.wallUs(), peek });
    };
    return this.#change(query, request, (clientId) => this.#endOne(clientId), isSure);
  }

  removeSubscription(clientId: string, filter: string): Promise<boolean | undefined> {
    return this.#retried(clientId, () => this.#unsubscribeOne(clientId, filter));
  }

  async #unsubscribeOne(clientId: string, filter: string): Promise<boolean | CameBack | undefined> {
    await this.#closeUnderWay(clientId);
    const attached = this.#parts.attached(clientId);
    if (attached !== undefined) return (await attached.unsubscribe([filter]))[0] ?? false;
    const handOver = () => this.#operate({ what: "unsubscribe", clientId, filter });
    const there = await handOver();
    if (there !== undefined) return there;
    return this.#inTurn(clientId, async (stored) => {
      // Its client may have come to another node since.
      const later = stored.closed === undefined ? await handOver() : undefined;
      if (later !== undefined) return later;
      const known = stored.subscriptions.find(({ subscription }) => subscription.filter === filter);
      if (known === undefined) return false;
      const { keys, cursor: positions, dropped } = stored;
      const writes = [deleteKey(keys.sub(filter)), deleteKey(keys.job(filter))];
      // As it was: a claim that has read the filter is refused by it.
      writes.push({ key: keys.cursor, value: encodeCursor({ positions, dropped }) });
      await this.#write(clientId, () => ({ writes, guards: unchangedGuardsOf(stored) }));
      if (known.subscription.qos > 0) interestOf(this.#parts.context, clientId).leave(filter);
      return true;
    });
  }

  /** Of a session that this node serves; undefined where it does not. */
  async operateHere({ what, clientId, filter }: Operation): Promise<boolean | undefined> {
    // The node that asks has caught up; this one may lag.
    if (what === "purge") await tryReachLogs(this.#parts.context.store);
    return this.#retried(clientId, async () => {
      // Others may know of its claim before it is attached.
      if (this.#parts.attached(clientId) === undefined) await this.#turnOver(clientId);
      if (this.#parts.attached(clientId) === undefined) return undefined;
      if (what === "unsubscribe") return this.removeSubscription(clientId, filter);
      return (await (what === "end" ? this.#endOne(clientId) : this.#purgeOne(clientId))) ?? true;
    });
  }

  /** @throws SESSION_CLIENT_RESTLESS. */
  async #retried<T>(clientId: string, attempt: () => Promise<T | CameBack>): Promise<T> {
    for (let count = 0; count < attemptsMax; count++) {
      const outcome = await attempt().catch((error: unknown): CameBack => {
        // It has come to another node, or was closed there.
        if (isCodedError(error, "STORE_GUARD_FAILED")) return cameBack;
        // Its connection has ended since the order looked.
        if (isCodedError(error, "SESSION_STOPPED")) return cameBack;
        throw error;
      });
      if (outcome !== cameBack) return outcome;
    }
    this.#parts.context.counters.ordersGivenUp++;
    throw sessionErrors.clientRestless({ clientId: JSON.stringify(clientId), max: attemptsMax });
  }

  async #operate(operation: Operation): Promise<boolean | undefined> {
    const { table, across } = this.#parts;
    const owner = table.get(operation.clientId)?.elsewhere;
    return owner === undefined ? undefined : across()?.operate(owner, operation);
  }

  // -------------------------------------------------------------- finding

  async #find(query: SessionQuery, page: PageRequest) {
    const { table, context } = this.#parts;
    const countMax = checkedCount(page);
    if (asksState(query)) await learnStates(context, table.unknown());
    const found: TableEntry[] = [];
    let total = 0;
    let next: string | undefined;
    const { store, clock } = context;
    const slices = searchSlices(clock);
    if (query.clientId === undefined) await table.prepareOrder(slices);
    const at = { store, nowUs: clock.wallUs() };
    for (const entry of table.among(query)) {
      const pause = slices.looked(1 + entry.counted.length);
      if (pause !== undefined) {
        await pause;
        at.nowUs = clock.wallUs();
      }
      if (!isMatch(entry, query, at)) continue;
      total++;
      if (page.after !== undefined && entry.clientId <= page.after) continue;
      if (found.length < countMax) found.push(entry);
      else next ??= found.at(-1)?.clientId;
    }
    return { found, next, total };
  }

  async #summaryOf(entry: TableEntry): Promise<SessionSummary | undefined> {
    const { clientId } = entry;
    const { store, clock } = this.#parts.context;
    const shard = store.state(clientId);
    const keys = sessionKeys(clientId);
    const claimEntry = await shard.get(keys.claim);
    if (claimEntry === undefined) return undefined;
    const claim = decodeClaim(claimEntry.value);
    const closedEntry = await shard.get(keys.closed);
    const closed = closedEntry === undefined ? undefined : decodeClosed(closedEntry.value);
    const subs = await listAll(shard, keys.subPrefix);
    const { connected, state } = entry;
    const nowUs = clock.wallUs();
    const createdUs = claim.incarnation === 0 ? claimEntry.timeUs : claim.incarnation;
    const waiting = [...waitingBehind(entry, store, nowUs).values()];
    // What is older than the session does not wait for it.
    const fromUs = Math.max(createdUs, Math.min(...waiting));
    return {
      clientId,
      user: claim.user,
      state: entry.isConnectedSomewhere ? "connected" : "offline",
      node: entry.elsewhere?.node,
      createdUs,
      closedUs: connected === undefined ? closed?.closedUs : undefined,
      expiryS: closed?.expiryS ?? claim.expiryS,
      subscriptions: subs.length,
      inFlight: state?.inFlight ?? 0,
      backlog: hasBacklog(entry, store, nowUs),
      lagMs: waiting.length === 0 ? undefined : Math.max(0, Math.round((nowUs - fromUs) / 1000)),
      dropped: state?.dropped ?? 0,
    };
  }

  // -------------------------------------------------------------- changing

  async #change(
    query: SessionQuery,
    request: ChangeRequest,
    changeOne: (clientId: string) => Promise<CameBack | undefined>,
    isSure?: (entry: TableEntry, backlog: boolean) => Promise<boolean>,
  ): Promise<SessionsChanged> {
    const { found, next } = await this.#find(query, request);
    const clientIds = found.map(({ clientId }) => clientId);
    const { table, context } = this.#parts;
    const { store, clock } = context;
    const lanes = new Lanes(lanesMax);
    const spared = new Set<string>();
    const isOfMany = query.clientId === undefined;
    let failure: unknown;
    const change = async (clientId: string): Promise<CameBack | undefined> => {
      // Who has come back, or has read on, since it was found may not be what was asked for.
      const entry = table.get(clientId);
      const isMeant =
        entry !== undefined &&
        (query.backlog === undefined || (await isSure?.(entry, query.backlog)) !== false);
      if (!isMeant || !isMatch(entry, query, { store, nowUs: clock.wallUs() })) {
        spared.add(clientId);
        return;
      }
      return request.dryRun ? undefined : changeOne(clientId);
    };
    for (const clientId of clientIds) {
      await lanes.run(() =>
        this.#retried(clientId, () => change(clientId)).catch((error: unknown) => {
          // One that cannot be read must not keep the order from the pages behind it.
          if (isOfMany && this.#reportDamage(clientId, error)) spared.add(clientId);
          else failure ??= error;
        }),
      );
    }
    await lanes.idle();
    if (failure !== undefined) throw failure;
    const changed = clientIds.filter((clientId) => !spared.has(clientId));
    return { clientIds: changed, spared: [...spared].sort(), next };
  }

  /** A session that has stopped takes no orders: it is soon a stored one, or another connection's. */
  async #closeUnderWay(clientId: string): Promise<void> {
    if (this.#parts.attached(clientId)?.isStopped) await this.#turnOver(clientId);
  }

  #turnOver(clientId: string): Promise<void> {
    return this.#parts.turnstile.run(clientId, () => Promise.resolve());
  }

  async #purgeOne(clientId: string): Promise<CameBack | undefined> {
    await this.#closeUnderWay(clientId);
    const attached = this.#parts.attached(clientId);
    if (attached !== undefined) {
      await attached.skipBacklog();
      return;
    }
    const hasCome = this.#watchAway(clientId);
    const isHandedOver = async (): Promise<boolean> =>
      (await this.#operate({ what: "purge", clientId, filter: "" })) !== undefined;
    if (await isHandedOver()) return;
    const { context, table } = this.#parts;
    return this.#inTurn(clientId, async (stored): Promise<CameBack | undefined> => {
      const { keys, dropped } = stored;
      if (hasCome()) return cameBack;
      // Its client may have gone on to another node since.
      if (stored.closed === undefined && (await isHandedOver())) return;
      if (context.store.isShared) await context.groups.release?.(clientId);
      const cursor = context.store.tail();
      // This replica may be behind what another node has dispatched.
      for (const [shard, timeUs] of stored.cursor) {
        cursor.set(shard, Math.max(timeUs, cursor.get(shard) ?? 0));
      }
      // An exchange that has begun at QoS 2 has to be completed; behind an unclean end any may have.
      const isExact = stored.ids?.exact === true;
      const gone = stored.inFlight.filter(
        ({ record }) => record.qos === 1 || (isExact && !record.sent),
      );
      const state = { cursor, inFlight: stored.inFlight.length - gone.length, dropped };
      const writes: MapWrite[] = [
        ...stored.jobs.map(({ filter }) => deleteKey(keys.job(filter))),
        ...dropWrites(stored, new Set(gone)),
        // Last: behind the guarded cursor nothing is cut into parts.
        ...stateWrites(stored, state),
      ];
      await this.#write(clientId, () => ({ writes, guards: unchangedGuardsOf(stored) }));
      table.closed(clientId, state);
      return undefined;
    });
  }

  /** Tells whether a client that is away now has connected to another node since. */
  #watchAway(clientId: string): () => boolean {
    const isElsewhere = (): boolean => this.#parts.table.get(clientId)?.elsewhere !== undefined;
    return isElsewhere() ? () => false : isElsewhere;
  }

  async #giveUpOne(clientId: string, shards: readonly number[]): Promise<CameBack | undefined> {
    const { context, table, attached, across } = this.#parts;
    const { store, counters, logger } = context;
    const outcome = await this.#inTurn(clientId, async (stored) => {
      // Its node counts for it when the shards go.
      if (stored.closed === undefined && across()?.isAlive(stored.claim.owner)) return;
      const state = { ...closedStateOf(stored), cursor: new Map(stored.cursor) };
      const reports: MissedReport[] = [];
      const port: SubscriberPort<Subscription> = {
        offer: () => false,
        moved: (shard, positionUs) => void state.cursor.set(shard, positionUs),
        missed: (report) => void reports.push(report),
      };
      const reader = store.subscribe({ filters: readWith(stored), positions: stored.cursor, port });
      reader.giveUp(shards);
      reader.close();
      if (reports.length === 0) return;
      for (const { count } of reports) state.dropped += count;
      const writes = stateWrites(stored, state);
      // A node that is not reached may still move the cursor.
      await this.#write(clientId, () => ({ writes, guards: unchangedGuardsOf(stored) }));
      table.closed(clientId, state);
      counters.missed += state.dropped - stored.dropped;
      for (const report of reports) logger.warn("session.messages_missed", { clientId, ...report });
    });
    const session = attached(clientId);
    // One that has stopped counts nothing: it is soon a stored one, or another connection's.
    if (session?.isStopped !== false) return outcome === cameBack ? cameBack : undefined;
    session.giveUp(shards);
    // Behind the drop nothing could say again what it has lost.
    await context.checkpointer(store.state(clientId)).flush(session);
    return undefined;
  }

  async #endOne(clientId: string): Promise<CameBack | undefined> {
    const attached = this.#parts.attached(clientId);
    // Of one that is damaged only the connection ends there.
    if (attached && (await this.#unlessDamaged(clientId, this.#endAttached(attached)))) return;
    const hasCome = this.#watchAway(clientId);
    // Where its node cannot be asked, what that still writes is refused.
    const ended = this.#operate({ what: "end", clientId, filter: "" }).catch(() => undefined);
    if ((await ended) !== undefined) return;
    return this.#whileAway(clientId, () => this.#endStored(clientId, hasCome));
  }

  /** What damage has left goes as by a clean start. */
  async #endStored(clientId: string, hasCome: () => boolean): Promise<CameBack | undefined> {
    const { closing } = this.#parts;
    const stored = await this.#unlessDamaged(clientId, this.#read(clientId));
    if (hasCome()) return cameBack;
    if (stored !== undefined) await closing.end(stored);
    else await closing.erase(clientId, { reason: "an operator has ended it" });
    return undefined;
  }

  /** A close or a takeover that came first has let it live on: then it is ended where it is now. */
  async #endAttached(first: DurableSession): Promise<true> {
    let session = first;
    const { attached, closing } = this.#parts;
    const { clientId } = session;
    const { incarnation } = session.claim;
    await this.#retried(clientId, async () => {
      // A CONNACK has no reason for this, and would say that the server is unavailable.
      await session.answered();
      const done = session.detach({ kind: "lost", expiryS: 0 });
      session.endLink(administrativeAction);
      await done;
      await this.#inTurnOfAny(clientId, async (stored) => {
        if (stored.incarnation === incarnation) await closing.end(stored);
      });
      const next = attached(clientId);
      if (next?.claim.incarnation !== incarnation) return;
      session = next;
      return cameBack;
    });
    return true;
  }

  /** Undefined when the session is gone. */
  #inTurn<T>(
    clientId: string,
    task: (stored: StoredSession) => Promise<T>,
  ): Promise<T | CameBack | undefined> {
    return this.#inTurnOfAny(clientId, async (stored) =>
      stored.claim.removing ? undefined : task(stored),
    );
  }

  /** Also of one whose removal has begun, and may have failed. */
  #inTurnOfAny<T>(
    clientId: string,
    task: (stored: StoredSession) => Promise<T>,
  ): Promise<T | CameBack | undefined> {
    return this.#whileAway(clientId, async () => {
      const stored = await this.#read(clientId);
      return stored === undefined ? undefined : task(stored);
    });
  }

  #whileAway<T>(clientId: string, task: () => Promise<T>): Promise<T | CameBack> {
    const { turnstile, attached, context } = this.#parts;
    return turnstile.run(clientId, async () =>
      attached(clientId) === undefined ? context.largeSessions.run(clientId, task) : cameBack,
    );
  }

  #read(clientId: string): Promise<StoredSession | undefined> {
    return readStoredSession(this.#parts.context, clientId);
  }

  #write(clientId: string, build: () => BuiltWrites): Promise<number> {
    const { context } = this.#parts;
    return context.checkpointer(context.store.state(clientId)).writer.write(build);
  }
}
