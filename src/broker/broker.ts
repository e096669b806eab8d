// The broker: accepts connections, gives each its limits before login, and lets all of them go when
// it stops. It builds the paths that connections share and owns the session room.
//
// Order at start: `load` (filters of stored sessions), then the store's own start, then `start`, then
// connections. `close` goes the other way: nothing new is accepted, what was acked has a short time to
// reach sessions in memory, clients are told 0x8B in paced batches, and the sessions commit.

import {
  type ByteConnection,
  type Clock,
  type ConnectionHandlers,
  type ListenAddress,
  type Listener,
  type ListenOptions,
  type Logger,
  type Network,
  type Random,
  settlesWithin,
  sleep,
} from "../base/index.ts";
import { RunReader } from "../mqtt/index.ts";
import type { LiveSubscriptions, Sessions, Will, WillPublisher } from "../session/index.ts";
import type { Store } from "../store/index.ts";
import { type AccessPort, allowAll, Rights } from "./access.ts";
import { RightsService, type RightsSource } from "./acl/rights-service.ts";
import { LoginThrottle, ThrottledAuth } from "./auth/throttle.ts";
import { ClientDirectory } from "./clients.ts";
import { ClientConnection, type ConnectionOwner } from "./connection.ts";
import type { ConnectionParts } from "./connection-parts.ts";
import { type BrokerCounters, createBrokerCounters } from "./counters.ts";
import { DisconnectLine } from "./disconnect-line.ts";
import { FilterLine } from "./filter-line.ts";
import { Floods } from "./floods.ts";
import { Hearings } from "./hearings.ts";
import { HookedAuth } from "./hooks/auth.ts";
import { HookRunner } from "./hooks/runner.ts";
import type { Hooks } from "./hooks/types.ts";
import { InboundTotal } from "./inbound-total.ts";
import { Intake } from "./intake.ts";
import { LimitedLog } from "./limited-log.ts";
import { Admission } from "./limits/admission.ts";
import { Flapping } from "./limits/flapping.ts";
import { Openings } from "./limits/openings.ts";
import { Overload } from "./limits/overload.ts";
import { type ListenerTerms, openTerms } from "./listener-terms.ts";
import { LiveTrie } from "./live-subscriptions.ts";
import { Moves, type References } from "./moves.ts";
import { OutboundTotal } from "./outbound-total.ts";
import type { LivePeers, LivePeersParts } from "./peers/ports.ts";
import { clusterTurnMessagesMax, Portions } from "./portions.ts";
import { ProgramPublisher } from "./program-publisher.ts";
import { PublishPath } from "./publish-path.ts";
import { Rounds } from "./rounds.ts";
import type { BrokerSettings } from "./settings.ts";
import { type SysOfNodes, SysTopics } from "./sys-topics.ts";
import type { SysFacts } from "./sys-values.ts";
import { Tap } from "./tap.ts";
import { Uploads } from "./uploads.ts";
import { createChunkPool, WriteTurn } from "./write-path.ts";

/** What sessions need of the broker. */
export type SessionPorts = { readonly live: LiveSubscriptions; readonly wills: WillPublisher };

export type BrokerComponents = {
  readonly network: Network;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  readonly store: Store;
  /** Default: everybody may do everything outside the closed prefixes. */
  readonly access?: AccessPort;
  /** A service that tells rules of each client, which `access` then finds with the client. */
  readonly rightsSource?: RightsSource | undefined;
  /** Of the program around, asked in this order. */
  readonly hooks?: readonly Hooks[];
  /** The program's own user: nobody may log in as it, nor have a client id under `USER/`. */
  readonly reservedUser?: string;
  /** Told in `$SYS/broker/version`. */
  readonly version?: string;
  /** Of a member of a cluster: the way to the clients of the other nodes. */
  readonly peers?: (parts: LivePeersParts) => LivePeers;
  /** Of a member of a cluster: where clients of a listener find another node. */
  readonly references?: References;
  /** Of a member of a cluster: `$SYS` of all nodes. */
  readonly sysOfNodes?: SysOfNodes | undefined;
  /** Nothing is written, and nobody knows for how long: a member of a cluster without a majority. */
  readonly isStuck?: () => boolean;
  /** Memory that the process uses, for `overload`; default: not known. */
  readonly memoryBytes?: () => number;
  /** Of that, objects and buffers; default: not known. */
  readonly heapBytes?: (() => number) | undefined;
  readonly collectGarbage?: (() => void) | undefined;
  /** The broker owns what this returns. */
  readonly createSessions: (ports: SessionPorts) => Sessions;
};

const nothing: ConnectionHandlers = {
  onData: () => undefined,
  onDrain: () => undefined,
  onClose: () => undefined,
};

const drainTellMs = 1000;
/** An allowance for what a connection holds outside the heap, as TLS does. */
const connectionBytes = 32 * 1024;
/** Between two looks at all connections, while a stop waits for their messages. */
const deliveryLookMs = 10;
/** Longer than an election. */
const strandedMs = 10_000;

export class Broker implements ConnectionOwner {
  readonly counters: BrokerCounters;
  readonly sessions: Sessions;
  /** For who wants to watch. */
  readonly tap = new Tap();
  readonly rights: Rights;
  readonly #moves: Moves;
  readonly #settings: BrokerSettings;
  readonly #components: BrokerComponents;
  readonly #parts: ConnectionParts;
  readonly #live: LiveTrie;
  readonly #peers: LivePeers | undefined;
  readonly #listeners: Listener[] = [];
  readonly #connections = new Set<ClientConnection>();
  readonly #admission: Admission;
  readonly #overload: Overload;
  readonly #throttle: LoginThrottle;
  readonly #hooks: HookRunner | undefined;
  readonly #sys: SysTopics;
  readonly #startedMs: number;
  #clientsMax = 0;
  readonly #detaching = new Set<Promise<void>>();
  #closing: Promise<void> | undefined;
  #whenEmpty: (() => void) | undefined;

  constructor(settings: BrokerSettings, components: BrokerComponents) {
    const { clock, random, logger, store, access = allowAll, rightsSource } = components;
    this.#settings = settings;
    this.#components = components;
    const counters = createBrokerCounters();
    this.counters = counters;
    const log = new LimitedLog(logger, clock, settings.logLinesPerSMax);
    const service = rightsSource && new RightsService(rightsSource, { clock, counters, log });
    const rights = new Rights(access, settings, service);
    this.rights = rights;
    const live = new LiveTrie(settings.topicCacheMax, counters);
    this.#live = live;
    const { storeQos0, serverReference } = settings;
    const { references } = components;
    const other = serverReference === "" ? undefined : serverReference;
    this.#moves = new Moves({
      of: (listener) => references?.of(listener) ?? other,
      refresh: async () => references?.refresh(),
    });
    const retained = () => this.sessions.retained;
    const { hooks: sets = [] } = components;
    const timeoutMs = settings.hookTimeoutMs;
    const hooks =
      sets.length === 0 ? undefined : new HookRunner(sets, { clock, counters, logger, timeoutMs });
    this.#hooks = hooks;
    const peers = components.peers?.({
      trie: live,
      clock,
      counters,
      log,
      isClosed: (topic) => rights.isClosed(topic),
      onRoom: () => path.roomAgain(),
      retainedOver: (): Promise<void> => path.steps.retainedOver(),
    });
    this.#peers = peers;
    const hearings = new Hearings({ clock, counters });
    const path = new PublishPath({
      hearings,
      store,
      retained,
      live,
      rights,
      clock,
      counters,
      log,
      storeQos0,
      hooks,
      peers,
      publishWaitMs: settings.publishWaitMs,
      writeTurnsLeft: () => turn.turnsLeft,
    });
    this.sessions = components.createSessions({ live: peers?.live ?? live, wills: path });
    const runs = new RunReader(clock);
    const total = new OutboundTotal(settings.outboundTotalBytesMax, { clock, counters, log });
    const pool = createChunkPool();
    const turn = new WriteTurn({ clock, pool, total, counters }, peers && (() => peers.flush()));
    const sessions = this.sessions;
    const { counters: queues } = sessions;
    const caughtUp = {
      inStore: () => store.catchUpTtvs ?? 0,
      inMemory: () => queues.memoryQueuesBegun + queues.memoryQueueTaken,
    };
    const portions = new Portions(clock, counters, caughtUp, peers && clusterTurnMessagesMax);
    this.#overload = this.#createOverload(settings, components);
    this.#admission = new Admission(settings, counters, this.#overload, clock.elapsedMs());
    this.#throttle = new LoginThrottle(settings.throttle, clock, random);
    const flapping = new Flapping(settings.flapping);
    const isSheddingQos0 = () => this.#overload.level === 2;
    this.#startedMs = clock.elapsedMs();
    const sys = new SysTopics({
      live,
      clock,
      intervalMs: settings.sysIntervalMs,
      facts: (durableConnected) => this.#sysFacts(durableConnected),
      ofNodes: components.sysOfNodes,
      sent: () => {
        counters.sysPublishes++;
      },
    });
    this.#sys = sys;
    this.#parts = {
      settings,
      clock,
      random,
      rights,
      counters,
      log,
      turn,
      portions,
      rounds: new Rounds({ clock, live, store, portions, counters }),
      intake: new Intake({ clock, store, portions, path, counters }),
      uploads: new Uploads(settings.inboundTotalBytesMax, { clock, store, counters }),
      filterLine: new FilterLine(clock, counters),
      floods: new Floods(clock, counters),
      inbound: new InboundTotal(settings.inboundTotalBytesMax, { clock, counters, log }),
      disconnects: new DisconnectLine(clock),
      hearings,
      runs,
      path,
      sessions,
      flapping,
      openings: new Openings(settings.connectionsMax),
      isSheddingQos0,
      hooks,
      sys,
      tap: this.tap,
      peers,
      moves: this.#moves,
      reservedUser: components.reservedUser,
    };
  }

  /** Before the store starts: its replay must know the filters. */
  load(): Promise<void> {
    return this.sessions.load();
  }

  /** After the store has started, before the first connection. */
  start(): void {
    this.sessions.start();
    this.#overload.start();
    this.#sys.start();
  }

  /** @throws what the network throws when the address cannot be had. */
  async listen(
    address: ListenAddress,
    terms: ListenerTerms = openTerms,
    options: ListenOptions = {},
  ): Promise<Listener> {
    const listener = await this.#components.network.listen(
      address,
      (connection) => this.accept(connection, terms),
      { refused: (remote, why) => this.handshakeRefused(remote, terms.name, why), ...options },
    );
    this.#listeners.push(listener);
    return listener;
  }

  /** Serves a connection that somebody has accepted. */
  accept(transport: ByteConnection, terms: ListenerTerms = openTerms): ConnectionHandlers {
    const { clock } = this.#components;
    if (this.#closing !== undefined) {
      transport.destroy();
      return nothing;
    }
    const ticket = this.#admission.admit(transport.remote, terms, clock.elapsedMs());
    if ("event" in ticket) {
      this.#parts.log.warn(ticket.event, ticket.fields);
      transport.destroy();
      return nothing;
    }
    this.counters.connectionsAccepted++;
    const admitted = { transport, terms: this.#guarded(terms), ticket };
    const connection = new ClientConnection(this.#parts, this, admitted);
    this.#connections.add(connection);
    return connection;
  }

  /** With what stands before the listener's own methods. */
  #guarded(terms: ListenerTerms): ListenerTerms {
    const hooks = this.#hooks;
    const auth = hooks === undefined ? terms.auth : new HookedAuth(hooks, terms.auth);
    return { ...terms, auth: new ThrottledAuth(this.#throttle, auth) };
  }

  /** Its machine in memory has died: the program's hooks hear no more of it. */
  abandonHooks(): void {
    this.#hooks?.abandon();
  }

  /** A peer's TLS, WebSocket or PROXY header did not do. */
  handshakeRefused(remote: string, listener: string, why: string): void {
    this.counters.connectionsNoHandshake++;
    this.#parts.log.warn("broker.handshake_refused", { remote, listener, why });
  }

  /**
   * Users, keys or rules have changed: whoever would not be let in any more is let go, with 0x87.
   * Returns how many. Rights to topics need no call: they are asked for each message.
   */
  recheck(): number {
    let count = 0;
    for (const connection of [...this.#connections]) if (connection.recheck()) count++;
    return count;
  }

  counts(): { readonly connections: number; readonly liveFilters: number } {
    return { connections: this.#connections.size, liveFilters: this.#live.filterCount };
  }

  /** Of all outbound buffers, as `outboundTotalBytesMax` counts. */
  get outboundBytes(): number {
    return this.#parts.turn.total.sizeBytes;
  }

  /** Connected clients, for the operator. */
  readonly clients: ClientDirectory = new ClientDirectory(() => this.#connections);

  /** Lets nobody in from now on: clients are to go to other nodes, for good or for now. */
  shutDoor(isForGood: boolean): Promise<void> {
    return this.#moves.shut(isForGood);
  }

  /** Its node leaves the cluster: a door that is shut does not open meanwhile. */
  isLeaving = false;

  openDoor(): void {
    if (!this.isLeaving) this.#moves.open();
  }

  get isDoorShut(): boolean {
    return this.#moves.isShut;
  }

  /** Sends so many of its clients to other nodes. Returns how many those were. */
  moveSome(countMax: number): number {
    let count = 0;
    for (const connection of [...this.#connections]) {
      if (count === countMax) break;
      if (!connection.isAccepted || connection.hasEnded()) continue;
      connection.move();
      count++;
    }
    this.counters.clientsMoved += count;
    return count;
  }

  /** Publishes for the operator. See `PublishPath.publishOwn`. */
  publish(message: Will): Promise<void> {
    return this.#parts.path.publishOwn(message);
  }

  /** For the program around, which closes it before the broker. */
  createPublisher(): ProgramPublisher {
    return new ProgramPublisher(this.#parts);
  }

  /** Lets the clients go, finishes what was taken from them, and closes the sessions. Once. */
  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #createOverload(settings: BrokerSettings, components: BrokerComponents): Overload {
    const { clock, logger, memoryBytes = () => 0, heapBytes = () => Infinity } = components;
    const usedBytes = (): number => heapBytes() + this.#connections.size * connectionBytes;
    const kept = (sizeBytes: number): void => {
      const facts = { memoryBytes: memoryBytes(), usedBytes: usedBytes() };
      logger.warn("broker.memory_kept", { ...facts, keptBytes: Math.round(sizeBytes) });
    };
    const { collectGarbage } = components;
    const gauges = { residentBytes: memoryBytes, usedBytes, collectGarbage, kept };
    return new Overload(settings.overload, clock, gauges, (stage, lagMs) => {
      const facts = { stage, lagMs: Math.round(lagMs), memoryBytes: memoryBytes() };
      logger.warn("broker.overload", facts);
    });
  }

  // -------------------------------------------------------------- connections tell

  detaching(done: Promise<void>): void {
    this.#detaching.add(done);
    done.then(() => this.#detaching.delete(done)).catch(() => undefined);
  }

  closed(connection: ClientConnection): void {
    this.#connections.delete(connection);
    if (this.#connections.size === 0) this.#whenEmpty?.();
  }

  // -------------------------------------------------------------- the parts

  #sysFacts(durableConnected: number): SysFacts {
    const { clock, version = "", memoryBytes = () => 0 } = this.#components;
    const { durable, connected } = this.sessions.counts();
    const { qos0Dropped, backlogDropped } = this.sessions.counters;
    const { memorySubscriptions, table } = this.sessions.totals;
    const away = Math.max(0, durable - durableConnected);
    this.#clientsMax = Math.max(this.#clientsMax, connected + away);
    return {
      version,
      counters: this.counters,
      connected,
      clientsMax: this.#clientsMax,
      deliveriesDropped: qos0Dropped + backlogDropped,
      uptimeS: (clock.elapsedMs() - this.#startedMs) / 1000,
      durableSessions: durable,
      durableConnected,
      subscriptions: memorySubscriptions.count + table.subscriptionCount,
      memoryBytes: memoryBytes(),
    };
  }

  async #close(): Promise<void> {
    const { clock } = this.#components;
    const { lingerMs, closeDeliveryMs } = this.#settings;
    const { routedOn } = this.counters;
    this.#overload.stop();
    this.#sys.stop();
    const tellNoMore = this.#tellWhatIsLeft();
    const closing = this.#listeners.map((listener) => listener.close());
    const [waitedMs] = await Promise.all([this.#deliverTaken(), ...closing]);
    await this.#letClientsGo();
    // Who reads nothing is not waited for twice.
    await Promise.race([this.#empty(), sleep(clock, Math.max(0, lingerMs - waitedMs))]);
    for (const connection of this.#connections) connection.destroy();
    const { path, openings } = this.#parts;
    // A CONNECT that was refused may still get its session, which has to be closed with the others.
    await Promise.race([Promise.all([path.idle(), openings.idle()]), sleep(clock, lingerMs)]);
    await this.#closeSessions();
    // What shared groups have passed on would end with the links.
    if (this.counters.routedOn > routedOn) await this.#peers?.arrived(closeDeliveryMs);
    this.#peers?.close();
    this.#parts.turn.stop();
    this.#parts.rounds.stop();
    tellNoMore();
  }

  /** What stands in a line has come before the stop: bursts have their turns, within `lingerMs`. */
  async #takeLastPublishes(): Promise<void> {
    const { clock, settings, intake, uploads, filterLine, log } = this.#parts;
    const untilMs = clock.elapsedMs() + settings.lingerMs;
    const left = new Set(this.#connections);
    let clients = 0;
    intake.stop();
    uploads.stop();
    filterLine.stop();
    for (;;) {
      for (const one of left) {
        const hasTime = clock.elapsedMs() < untilMs;
        if (hasTime && !one.admission.holdsStop) one.readLast();
        if (one.admission.holdsStop) {
          if (hasTime) continue;
          clients++;
        }
        one.takeNoPublishes();
        left.delete(one);
      }
      if (left.size === 0) break;
      await sleep(clock, deliveryLookMs);
    }
    if (clients > 0) log.warn("broker.bursts_unread_at_stop", { clients });
  }

  /**
   * Takes the last publishes, and waits until none would be lost with a connection, `closeDeliveryMs`
   * at most. Resolves with the milliseconds that both took.
   */
  async #deliverTaken(): Promise<number> {
    const { clock, path, settings } = this.#parts;
    const beganMs = clock.elapsedMs();
    // A member serves each client until its turn, which may be far off: the cluster goes on anyway.
    if (this.#peers === undefined) await this.#takeLastPublishes();
    const untilMs = clock.elapsedMs() + settings.closeDeliveryMs;
    await settlesWithin(clock, settings.closeDeliveryMs, path.idle());
    // Not before: a run that has waited behind a write may be gathered too.
    path.fanOut.flush();
    while (clock.elapsedMs() < untilMs && this.#hasUndelivered()) {
      await sleep(clock, deliveryLookMs);
    }
    return clock.elapsedMs() - beganMs;
  }

  #hasUndelivered(): boolean {
    for (const one of this.#connections) if (one.unfinishedCount > 0) return true;
    return this.sessions.sharedGroups.countUnstored() > 0;
  }

  /** In paced batches. First those who await acks: none shall leave for a subscriber that has gone. */
  async #letClientsGo(): Promise<void> {
    const { clock, logger } = this.#components;
    const { closePaceMs, closeMsMax } = this.#settings;
    const all = [...this.#connections].sort((a, b) => Number(b.awaitsAcks) - Number(a.awaitsAcks));
    const leastBatch = Math.ceil((all.length * closePaceMs) / closeMsMax);
    const closeBatchMax = Math.max(this.#settings.closeBatchMax, leastBatch);
    const undelivered = { clients: 0, messages: this.sessions.sharedGroups.countUnstored() };
    for (const [index, connection] of all.entries()) {
      if (index > 0 && index % closeBatchMax === 0) await sleep(clock, closePaceMs);
      const count = connection.unfinishedCount;
      if (count > 0) undelivered.clients++;
      undelivered.messages += count;
      connection.shutDown();
    }
    if (undelivered.messages > 0) logger.warn("broker.stopped_undelivered", undelivered);
  }

  /** Each second, for who waits for the end. Returns the end of it. */
  #tellWhatIsLeft(): () => void {
    const { clock, logger } = this.#components;
    const tell = (): void => {
      const [clients, sessions] = [this.#connections.size, this.#detaching.size];
      logger.info("broker.draining", { clients, sessions });
      cancel = clock.schedule(drainTellMs, tell);
    };
    let cancel = clock.schedule(drainTellMs, tell);
    return () => cancel();
  }

  /**
   * Waits for what sessions write, however slow it goes, but not for a store that takes nothing: a
   * full volume may stay full. To the next start those sessions ended without notice.
   */
  async #closeSessions(): Promise<void> {
    const { clock, store, logger, isStuck = () => false } = this.#components;
    const { lingerMs } = this.#settings;
    let stuckSinceMs: number | undefined;
    let isDone = false;
    const closing = this.#letSessionsGo().then(() => {
      isDone = true;
    });
    while (!isDone) {
      await Promise.race([closing, sleep(clock, lingerMs)]);
      stuckSinceMs = isStuck() ? (stuckSinceMs ?? clock.elapsedMs()) : undefined;
      const isStranded = clock.elapsedMs() - (stuckSinceMs ?? Infinity) >= strandedMs;
      const { refusal } = store;
      const takesNothing = refusal !== undefined && refusal.kind !== "retry";
      if (isDone || !(takesNothing || isStranded)) continue;
      closing.catch(() => undefined); // nobody waits for it any more
      const reason = refusal?.message ?? "no majority of the cluster is reached";
      logger.warn("broker.sessions_left_open", { reason });
      return;
    }
  }

  async #letSessionsGo(): Promise<void> {
    while (this.#detaching.size > 0) await Promise.all(this.#detaching);
    await this.sessions.close();
  }

  /** Resolves when the last connection has closed. */
  #empty(): Promise<void> {
    if (this.#connections.size === 0) return Promise.resolve();
    return new Promise((resolve) => {
      this.#whenEmpty = resolve;
    });
  }
}

export function createBroker(settings: BrokerSettings, components: BrokerComponents): Broker {
  return new Broker(settings, components);
}
