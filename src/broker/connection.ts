// One client's connection: between its transport, the protocol core, its session and its publishes.
//
// When the transport is read is decided in reading.ts. However it ends, once: what is queued is sent,
// the session is detached with the cause, and the transport goes within `lingerMs`.

import type { ByteConnection, Cancel, ConnectionHandlers } from "../base/index.ts";
import {
  type AckToken,
  type AuthPacket,
  type ConnectionEnd,
  type ConnectPacket,
  type InboundPublish,
  type KnownTopic,
  type PublishRun,
  type Qos,
  type ReasonCode,
  reason,
  ServerConnection,
  type ServerEvents,
  type SubscribeRequest,
  type UnsubscribeRequest,
} from "../mqtt/index.ts";
import type { ConnectRequest, DetachCause, Session } from "../session/index.ts";
import { AcceptedClient, type Opened } from "./accepted-client.ts";
import type { Client } from "./access.ts";
import type { ClientView } from "./clients.ts";
import {
  answerProperties,
  authData,
  clientIdFault,
  clientIdOf,
  connectRequestOf,
  willFault,
} from "./connect-path.ts";
import { detachCauseOf, noteTakeover, refusedCauseOf, reportEnd } from "./connection-ends.ts";
import type { Admitted, ConnectionParts } from "./connection-parts.ts";
import { ConnectionTimers } from "./connection-timers.ts";
import {
  type ClientHooks,
  createClientHooks,
  type HookedConnection,
} from "./hooks/client-hooks.ts";
import type { Ticket } from "./limits/admission.ts";
import { deviceProfileOf } from "./limits/devices.ts";
import type { ListenerTerms } from "./listener-terms.ts";
import { type LetIn, Login, type LoginOutcome, type LoginOwner } from "./login.ts";
import { type AnsweredClient, PublishAnswers } from "./publish-answers.ts";
import { openDurableInbox } from "./qos2-inbox.ts";
import { Reading } from "./reading.ts";
import type { ReadingOwner } from "./reading-parts.ts";
import { connectReason } from "./refusals.ts";
import { ClientLink, type LinkOwner } from "./session-link.ts";
import { type AckPacket, ConnectionTap } from "./tap.ts";
import { waitFor } from "./waiting.ts";
import { ConnectionOutput } from "./write-path.ts";

export interface ConnectionOwner {
  /** Its session is let go; `done` when that is durable. */
  detaching(done: Promise<void>): void;
  closed(connection: ClientConnection): void;
}

const disconnectFirstByte = 0xe0;
const nobody: Client = { clientId: "", user: undefined };

export class ClientConnection
  implements
    ConnectionHandlers,
    ServerEvents,
    AnsweredClient,
    HookedConnection,
    LinkOwner,
    LoginOwner,
    ReadingOwner
{
  client: Client = nobody;
  /** PUBLISHes since the last charge to the rates. */
  published = 0;
  readonly remote: string;
  readonly answers: PublishAnswers;
  readonly #parts: ConnectionParts;
  readonly #owner: ConnectionOwner;
  readonly #transport: ByteConnection;
  readonly #output: ConnectionOutput;
  readonly #core: ServerConnection;
  readonly #timers: ConnectionTimers;
  readonly #reading: Reading;
  readonly #terms: ListenerTerms;
  readonly #ticket: Ticket;
  readonly #tap: ConnectionTap;
  #accepted: AcceptedClient | undefined;
  #login: Login | undefined;
  #hooks: ClientHooks | undefined;
  #isPaced = false;
  #takesPublishes = true;
  /** The broker ends it, and lets the session stay. */
  #leaves: "shutdown" | "moved" | undefined;
  #isLost = false;
  #cancelLinger: Cancel | undefined;

  constructor(parts: ConnectionParts, owner: ConnectionOwner, admitted: Admitted) {
    const { settings, clock, turn, counters, log } = parts;
    const { transport, terms, ticket } = admitted;
    this.#terms = terms;
    this.#ticket = ticket;
    this.#parts = parts;
    this.#owner = owner;
    this.#transport = transport;
    this.remote = transport.remote;
    this.#tap = new ConnectionTap(parts.tap, this);
    const onRoom = this.#onRoom.bind(this);
    this.#output = new ConnectionOutput(turn, transport, settings.outboundBufferBytesMax, onRoom);
    const nowMs = clock.elapsedMs();
    const { buffer } = this.#output;
    this.#core = new ServerConnection(settings.mqtt, this, buffer, nowMs, parts.runs);
    this.#timers = new ConnectionTimers(parts, this.#core);
    this.answers = new PublishAnswers({ core: this.#core, tap: this.#tap, counters, log }, this);
    const [core, output, timers, { traffic }] = [this.#core, this.#output, this.#timers, ticket];
    this.#reading = new Reading({ core, output, timers, transport, traffic }, parts, this);
    this.#timers.watch();
  }

  get isAccepted(): boolean {
    return this.#accepted !== undefined;
  }

  get memorySession(): Session | undefined {
    const session = this.hasEnded() ? undefined : this.#accepted?.session;
    return session?.durable === false ? session : undefined;
  }

  /** Messages that would be lost with it. */
  get unfinishedCount(): number {
    return this.hasEnded() ? 0 : (this.#accepted?.session.unfinishedCount ?? 0);
  }

  get accepted(): AcceptedClient | undefined {
    return this.#accepted;
  }

  get admission(): Reading {
    return this.#reading;
  }

  get isDurable(): boolean {
    return this.#accepted?.session.durable ?? false;
  }

  /** Some of what it has published is not answered yet. */
  get awaitsAcks(): boolean {
    return this.#core.acksOwed > 0;
  }

  /** Before the broker ends it: nobody sends QoS 0 again that stands in a line. */
  readLast(): void {
    if (this.#reading.isBehind) this.#reading.readAhead();
  }

  /** What it publishes from now on stays unanswered, and its own. It is read on, for its acks. */
  takeNoPublishes(): void {
    this.#takesPublishes = false;
  }

  /** The broker stops. */
  shutDown(): void {
    this.#reading.readBeforeEnd();
    this.#leaves = "shutdown";
    const { reasonCode, properties } = this.#parts.moves.stopping(this.#terms.name);
    if (this.#core.state === "deciding" && reasonCode === reason.serverShuttingDown) {
      this.#core.refuseConnect(reason.serverUnavailable);
    } else {
      this.#core.disconnect(reasonCode, properties);
    }
  }

  /** It is sent to another node, as `Moves` says. */
  move(): void {
    const elsewhere = this.#parts.moves.elsewhere(this.#terms.name);
    if (elsewhere === undefined) return;
    this.#reading.readBeforeEnd();
    this.#leaves = "moved";
    this.#core.disconnect(elsewhere.reasonCode, elsewhere.properties);
  }

  destroy(): void {
    this.#transport.destroy();
  }

  /** An operator ends it; the session stays. */
  kick(): void {
    this.#core.disconnect(reason.administrativeAction);
  }

  get isListed(): boolean {
    return this.#accepted !== undefined && !this.hasEnded();
  }

  view(): ClientView | undefined {
    const accepted = this.#accepted;
    if (accepted === undefined || !this.isListed) return undefined;
    return {
      ...this.#names(),
      user: this.client.user,
      protocol: this.#core.connectPacket.level,
      connectedMs: Math.round(this.#nowMs() - accepted.connectedAtMs),
      keepAliveS: this.#core.keepAliveS,
      isDurable: accepted.session.durable,
      isPaused: this.#reading.isPaused,
    };
  }

  // -------------------------------------------------------------- the transport

  onData(bytes: Buffer): void {
    this.#parts.counters.bytesReceived += bytes.length;
    if (bytes[0] === disconnectFirstByte && this.#reading.isBetweenPackets) this.#lineUp();
    this.#reading.take(bytes);
  }

  onPart(keptBytes: number): void {
    this.#reading.takePart(keptBytes);
  }

  #lineUp(): void {
    const { disconnects, peers } = this.#parts;
    if (!this.isAccepted || this.hasEnded() || this.#reading.isHolding) return;
    // Its next CONNECT may come to another node, and would set off the will.
    if (peers !== undefined && this.#core.connectPacket.will !== undefined) return;
    if (disconnects.join(this.client.clientId, () => this.#reading.goOn())) {
      this.#reading.standInLine();
    }
  }

  beforeDisconnect(): void {
    this.#reading.goOn();
  }

  read(bytes: Buffer): number {
    const unread = this.#core.receive(bytes, this.#reading.markMs());
    const readBytes = bytes.length - (unread?.length ?? 0);
    this.#endRead(readBytes);
    return readBytes;
  }

  #endRead(readBytes: number): void {
    this.#accepted?.flush();
    this.#reading.charge(this.published, readBytes);
    this.published = 0;
  }

  wantsBreak(): boolean {
    return this.#reading.wantsBreak();
  }

  onDrain(): void {
    this.#output.drained();
  }

  onClose(_error: Error | undefined): void {
    // Its next CONNECT may come to another node, which does not wait long.
    if (this.#parts.peers !== undefined) this.readLast();
    this.#reading.closeBehindUnread(() => {
      this.#core.transportClosed();
      this.#cancelLinger?.();
      this.#output.closed();
      this.#ticket.closed();
      this.#owner.closed(this);
    });
  }

  // -------------------------------------------------------------- CONNECT

  onConnect(packet: ConnectPacket): void {
    const { settings, random, clock, reservedUser, rights } = this.#parts;
    const clientId = clientIdOf(packet, random);
    this.client = { clientId, user: undefined };
    this.#tap.connect(packet, this.#terms.name);
    const elsewhere = this.#parts.moves.elsewhere(this.#terms.name);
    const fault = elsewhere?.reasonCode ?? clientIdFault(clientId, settings, reservedUser);
    if (fault !== undefined) return this.#core.refuseConnect(fault, elsewhere?.properties);
    const { userName, password } = packet;
    const { certificate } = this.#transport;
    const { auth, name: listener } = this.#terms;
    const [timers, waitMs] = [this.#timers, settings.connectWaitMs];
    const login = new Login(
      { auth, service: rights.service, clock, timers, waitMs, reservedUser },
      { clientId, userName, password, certificate, remote: this.remote, listener },
      this,
    );
    this.#login = login;
    login.start(packet);
  }

  answerAuth(reasonCode: ReasonCode, data: Buffer | undefined): void {
    this.#core.sendAuth(reasonCode, authData(data));
  }

  loginDecided(outcome: LoginOutcome): void {
    if (this.#core.state !== "deciding") return;
    const { settings, flapping, log } = this.#parts;
    if (outcome.kind === "refused") {
      const { reasonCode, why } = outcome;
      log.warn("broker.login_refused", { ...this.#names(), listener: this.#terms.name, why });
      this.#tap.loginRefused(why);
      return this.#core.refuseConnect(reasonCode);
    }
    // From here on it waits for the broker, which must not cost its neighbours their places.
    this.#ticket.decided();
    if (flapping.isSlowed(this.client.clientId, this.#nowMs())) {
      this.#timers.after(settings.flappingDelayMs, () => this.#awaitSession(outcome));
    } else {
      this.#awaitSession(outcome);
    }
  }

  #awaitSession(outcome: LetIn): void {
    const { settings, rights, clock, openings } = this.#parts;
    const packet = this.#core.connectPacket;
    const { clientId } = this.client;
    const fault = willFault(packet, this.client, rights);
    if (fault !== undefined) return this.#core.refuseConnect(fault);
    const request = connectRequestOf(packet, this, settings.sessionExpiryMaxS);
    const opening = openings.enter(clientId, () => this.#openSession(request));
    if (opening === undefined) return this.#core.refuseConnect(reason.serverBusy);
    waitFor(clock, settings.connectWaitMs, opening, {
      value: this.#accept.bind(this, request, outcome),
      error: (error) => this.#unavailable(error),
      late: () => this.#unavailable(undefined),
      // Refused by then: as if the client had never been there.
      valueAfter: (opened) => this.#letGo(opened, "disconnect"),
    });
    // Behind its answer: the next one finds it connected.
    const leave = () => openings.leave(clientId);
    opening.then(leave, leave);
  }

  /** Undefined: it has ended while it waited, and so takes nothing over and discards nothing. */
  async #openSession(request: ConnectRequest): Promise<Opened | undefined> {
    const [core, output, parts, tap] = [this.#core, this.#output, this.#parts, this.#tap];
    const { rights, clock, counters, sessions, path, settings } = parts;
    const device = deviceProfileOf(settings.devices, this.client.clientId);
    const own = new ClientLink({ core, output, owner: this, rights, clock, counters, device, tap });
    this.#hooks = createClientHooks(this.#parts, this);
    const link = this.#hooks?.linkOf(own) ?? own;
    const hearing = parts.hearings.hearOut(request);
    if (hearing !== undefined) await hearing;
    if (this.hasEnded()) return undefined;
    const { session, sessionPresent, tookOver } = await sessions.connect(request, link);
    // Both nodes count it: whichever the clients fight at tells of it.
    if (tookOver) noteTakeover(parts, this.#names());
    const { claim, clientId } = session;
    // What this client has published before is fanned out before what it publishes now (4.6.0-6).
    await path.idleOf(clientId);
    if (claim === undefined) return { session, sessionPresent, inbox: undefined };
    try {
      const inbox = await openDurableInbox(path.store, session, claim);
      return { session, sessionPresent, inbox };
    } catch (error) {
      await session.detach(refusedCauseOf("disconnect", { sessionPresent }));
      throw error;
    }
  }

  #accept(request: ConnectRequest, { data }: LetIn, opened: Opened | undefined): void {
    if (opened === undefined || this.#core.state !== "deciding") {
      // It has ended while the session was made: unless its transport went, it was refused.
      const kind = this.#isLost ? "lost" : "disconnect";
      return this.#letGo(opened, this.#leaves === "shutdown" ? "shutdown" : kind);
    }
    const { session, sessionPresent } = opened;
    const own = { connection: this, core: this.#core, tap: this.#tap, hooks: this.#hooks };
    this.#output.session = session;
    this.#accepted = new AcceptedClient(this.#parts, own, opened);
    this.#parts.hearings.connected(session.clientId, this.#reading);
    this.#parts.counters.clientsConnected++;
    this.#tap.connected(sessionPresent, session.durable);
    this.#transport.admitted?.();
    const properties = answerProperties(this.#core.connectPacket, request, data);
    this.#ticket.accepted(this.client, this.#nowMs());
    this.#reading.awaitDebts();
    const unread = this.#core.acceptConnect({ sessionPresent, properties }, this.#reading.markMs());
    if (unread !== undefined) this.#reading.putBack(unread);
    // What came with CONNECT has been charged as bytes, and may have ended it already.
    this.#endRead(0);
    if (this.hasEnded()) return;
    this.#accepted.open();
    this.#timers.watch();
    this.#reading.update();
  }

  // The state changes under way, which the compiler does not see through calls.
  hasEnded(): boolean {
    return this.#core.state === "ended";
  }

  #unavailable(error: unknown): void {
    if (this.#core.state !== "deciding") return;
    const { log, settings } = this.#parts;
    const reasonCode = error === undefined ? reason.serverUnavailable : connectReason(error);
    const waited = error === undefined ? { connectWaitMs: settings.connectWaitMs } : { error };
    log.warn("broker.session_unavailable", { ...this.#names(), ...waited });
    this.#core.refuseConnect(reasonCode);
  }

  #letGo(opened: Opened | undefined, kind: "disconnect" | "shutdown" | "lost"): void {
    if (opened === undefined) return;
    opened.inbox?.close();
    this.#detach(opened.session, refusedCauseOf(kind, opened));
  }

  // -------------------------------------------------------------- what the client says

  passesOverPublish(): boolean {
    if (!this.#takesPublishes) this.#parts.counters.publishesAtStop++;
    return !this.#takesPublishes;
  }

  onPublish(publish: InboundPublish, token: AckToken): void {
    const { counters, path, rights } = this.#parts;
    const { qos, topic } = publish;
    this.published++;
    this.#reading.spendPublish(publish);
    this.#tap.publish(publish);
    if (qos === 0) counters.publishesQos0++;
    else if (qos === 1) counters.publishesQos1++;
    else counters.publishesQos2++;
    if (qos === 0 && this.#parts.isSheddingQos0()) {
      counters.qos0Shed++;
      return;
    }
    if (path.mayPublish(this.client, topic)) {
      this.#accepted?.publishes.publish(publish, token);
      return;
    }
    if (this.#accepted?.queue.ackRepeat(publish, token)) return;
    // To a client of MQTT 3.1.1 a denial is an ack.
    if (rights.mayBeStale && !rights.isClosed(topic)) this.answers.undecided(token, topic);
    else this.answers.denied(token, topic);
  }

  takesRuns(qos: Qos): boolean {
    if (this.#accepted?.takesRuns(qos) !== true || this.#tap.isWatched) return false;
    return this.#takesPublishes && (qos > 0 || !this.#parts.isSheddingQos0());
  }

  wayOf(topic: KnownTopic, qos: Qos): object | undefined {
    return this.wantsBreak() ? undefined : this.#parts.path.wayOf(this.client, topic, qos);
  }

  onPublishRun(run: PublishRun): boolean {
    const { counters, path } = this.#parts;
    if (!path.mayPublish(this.client, run.topic.text)) return false;
    if (this.#accepted?.queue.publishRun(run) !== true) return false;
    this.published += run.count;
    if (run.qos === 0) counters.publishesQos0 += run.count;
    else if (run.qos === 1) counters.publishesQos1 += run.count;
    else counters.publishesQos2 += run.count;
    return true;
  }

  onPuback(packetId: number, reasonCode: ReasonCode): void {
    const fault = this.#accepted?.session.puback(packetId, reasonCode);
    this.#acked("PUBACK", packetId, reasonCode, fault);
  }

  onPubacks(packetIds: Uint16Array, count: number): boolean {
    if (this.#tap.isWatched) return false;
    this.#reading.creditAcks(count);
    const wrongId = this.#accepted?.session.pubacks(packetIds, count);
    if (wrongId !== undefined) this.#acked("PUBACK", wrongId, reason.success, wrongId);
    return true;
  }

  onPubrec(packetId: number, reasonCode: ReasonCode): void {
    const fault = this.#accepted?.session.pubrec(packetId, reasonCode);
    this.#acked("PUBREC", packetId, reasonCode, fault);
  }

  onPubcomp(packetId: number, reasonCode: ReasonCode): void {
    const fault = this.#accepted?.session.pubcomp(packetId, reasonCode);
    this.#acked("PUBCOMP", packetId, reasonCode, fault);
  }

  onPubrel(packetId: number, _reasonCode: ReasonCode, token: AckToken): void {
    this.#accepted?.publishes.release(packetId, token);
  }

  onSubscribe(request: SubscribeRequest): void {
    this.#tap.subscribe(request);
    this.#accepted?.flush();
    this.#accepted?.subscribes.subscribe(request);
    this.#reading.spendFilters(request.filters.length);
  }

  onUnsubscribe(request: UnsubscribeRequest): void {
    this.#tap.unsubscribe(request);
    this.#accepted?.flush();
    this.#parts.path.fanOut.flushFor(request.filters.flatMap(({ filter }) => filter?.filter ?? []));
    this.#accepted?.subscribes.unsubscribe(request);
    this.#reading.spendFilters(request.filters.length);
  }

  onAuth(packet: AuthPacket): void {
    const login = this.#login;
    if (login === undefined) this.#core.protocolError("AUTH out of turn");
    else if (packet.reasonCode !== reason.reauthenticate) login.onAuth(packet);
    else login.again(packet);
  }

  #acked(packet: AckPacket, packetId: number, reasonCode: ReasonCode, fault: number | undefined) {
    this.#tap.acked(packet, packetId, reasonCode);
    this.#reading.creditAcks(1);
    if (fault === undefined) return;
    this.#core.protocolError(`${packet} for packet ${packetId} in the wrong state`);
  }

  // -------------------------------------------------------------- the login, later

  /** Whether the login has ended; the client is told then. */
  recheck(): boolean {
    return this.#login?.recheck() ?? false;
  }

  loginEnded(why: string, reasonCode: ReasonCode): void {
    const { counters, log } = this.#parts;
    counters.clientsLoginEnded++;
    log.warn("broker.login_ended", { ...this.#names(), why });
    this.#core.disconnect(reasonCode);
  }

  hooksFailed(error: Error): void {
    this.#parts.log.warn("broker.hooks_failed", { ...this.#names(), error });
    this.#core.disconnect(reason.implementationSpecificError);
  }

  blockedChanged(): void {
    this.#reading.update();
  }

  // -------------------------------------------------------------- the end

  onEnd(end: ConnectionEnd): void {
    const { clock, settings } = this.#parts;
    this.#isLost = end.cause === "transport";
    this.#output.finish();
    this.#reading.end();
    this.#cancelLinger = clock.schedule(settings.lingerMs, () => {
      this.#parts.counters.closesForced++;
      this.#transport.destroy();
    });
    this.#timers.stop();
    this.#login?.close();
    this.#tap.ended(end);
    const isStopping = this.#leaves !== undefined;
    reportEnd(this.#parts, end, { isAccepted: this.isAccepted, isStopping, ...this.#names() });
    this.#ticket.decided();
    const accepted = this.#accepted;
    if (accepted === undefined) return;
    this.#parts.hearings.ended(accepted.session.clientId, this.#reading);
    accepted.end();
    this.#hooks?.closed(end.cause);
    const kind = end.cause === "client_disconnect" ? undefined : this.#leaves;
    const cause = kind === undefined ? detachCauseOf(end, settings.sessionExpiryMaxS) : { kind };
    this.#detach(accepted.session, cause);
  }

  #detach(session: Session, cause: DetachCause): void {
    const { log } = this.#parts;
    const done = session.detach(cause).catch((error: unknown) => {
      log.warn("broker.detach_failed", { ...this.#names(), error });
    });
    this.#owner.detaching(done);
  }

  // -------------------------------------------------------------- pace, room and time

  /** One wait at a time: a session that is told "full" asks for no more until then. */
  paced(waitMs: number): void {
    if (this.#isPaced) return;
    this.#isPaced = true;
    this.#timers.after(waitMs, () => {
      this.#isPaced = false;
      this.#onRoom();
    });
  }

  #onRoom(): void {
    this.#reading.update();
    this.#hooks?.drained();
    this.#accepted?.session.drained();
  }

  #nowMs(): number {
    return this.#parts.clock.elapsedMs();
  }

  #names(): { readonly clientId: string; readonly remote: string } {
    return { clientId: this.client.clientId, remote: this.remote };
  }
}
