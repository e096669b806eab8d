// What a publish does, whoever publishes: rights, the retained write, the store, fan-out.
//
// Order of effects: rights, then the retained put, then the append right behind it (one flush of the
// log carries both, the put first), then, when all of it is durable, the ack and the live fan-out.
// Whether a message is stored is decided once, in `planOf`, and travels with it: a stored message
// reaches durable sessions by their cursor only, an unstored one only from here. Where other nodes take
// subscriptions too, `decide` comes before: the retained put is durable then, and what nobody wants is
// known to be wanted by nobody.
// In which order the publishes of one client finish is `publish-queue.ts`.

import type { Clock, CodedError } from "../base/index.ts";
import {
  createFrame,
  expiryTimeUs,
  framePayload,
  type InboundPublish,
  type StoredFrame,
} from "../mqtt/index.ts";
import type { Qos, Retained, Will, WillMark, WillPublisher } from "../session/index.ts";
import type {
  AppendOutcome,
  AppendRequest,
  AppendRun,
  AppendRunDone,
  AppendRunSpan,
  NotedTopic,
  Store,
  WriterStamp,
} from "../store/index.ts";
import type { Client, Rights } from "./access.ts";
import type { BrokerCounters } from "./counters.ts";
import { brokerErrors } from "./errors.ts";
import { FanOut } from "./fan-out.ts";
import type { Hearings } from "./hearings.ts";
import { hookPublishOf } from "./hooks/content.ts";
import type { HookRunner } from "./hooks/runner.ts";
import type { HookClient } from "./hooks/types.ts";
import type { LimitedLog } from "./limited-log.ts";
import type { LiveMatch, LiveTrie } from "./live-subscriptions.ts";
import type { LivePeers } from "./peers/ports.ts";
import { type Message, type PublishPlan, undecided } from "./publish-plan.ts";
import { StepTotal } from "./step-line.ts";
import type { StoredBatch } from "./stored-batch.ts";
import { UnwantedCheck } from "./unwanted-check.ts";

/** What a message takes over from its PUBLISH or will. */
type Published = Pick<InboundPublish, "topic" | "qos" | "retain" | "version" | "messageExpiryS">;

/** One that came in no PUBLISH. `isEmpty`: its payload is. */
export type WholeMessage = { readonly message: Message; readonly isEmpty: boolean };

export type RecordDone = (
  error: CodedError | undefined,
  outcome: AppendOutcome | undefined,
) => void;

export type PublishPathParts = {
  readonly store: Store;
  /** Sessions are made after this path, which they publish wills through. */
  readonly retained: () => Retained;
  readonly live: LiveTrie;
  readonly rights: Rights;
  readonly hooks?: HookRunner | undefined;
  readonly clock: Clock;
  readonly counters: BrokerCounters;
  readonly log: LimitedLog;
  readonly storeQos0: boolean;
  readonly peers?: LivePeers | undefined;
  readonly hearings?: Hearings;
  readonly publishWaitMs: number;
  readonly writeTurnsLeft: () => number;
};

/** Publishes of one client. */
type RegisteredQueue = { readonly isOpen?: boolean; idle(): Promise<void>; roomAgain?(): void };

/** The way of what is stored. */
const intoStore = {};

export class PublishPath implements WillPublisher {
  readonly #parts: PublishPathParts;
  /** By client id, while publishes are under way: a will must not overtake them. */
  readonly #queues = new Map<string, Set<RegisteredQueue>>();

  readonly fanOut: FanOut;
  /** Counted where `isShared`: no store refuses what is being decided. */
  readonly steps: StepTotal;
  /** Undefined on a single node. */
  readonly #unwanted: UnwantedCheck | undefined;

  constructor(parts: PublishPathParts) {
    this.#parts = parts;
    const { store, clock, counters, publishWaitMs: waitMs } = parts;
    const mayGather = parts.peers === undefined && parts.hooks === undefined;
    this.fanOut = new FanOut({ clock, counters, mayGather, writeTurnsLeft: parts.writeTurnsLeft });
    this.steps = new StepTotal(counters);
    this.#unwanted = store.isShared ? new UnwantedCheck({ store, clock, waitMs }) : undefined;
  }

  get store(): Store {
    return this.#parts.store;
  }

  mayPublish(client: Client, topic: string): boolean {
    return this.#parts.rights.may("publish", client, topic);
  }

  /** Whether a message at this QoS is stored where somebody wants it. */
  mayStore(qos: Qos): boolean {
    return qos > 0 || this.#parts.storeQos0;
  }

  /** Whether a plain publish would be stored. */
  isWanted(topic: string | NotedTopic, qos: Qos): boolean {
    return this.mayStore(qos) && this.#parts.store.interest.wants(topic);
  }

  /** One object for all that is stored, else its subscribers; undefined for what is refused. */
  wayOf(client: Client, known: NotedTopic, qos: Qos): object | undefined {
    const topic = known.text;
    if (!this.mayPublish(client, topic)) return undefined;
    if (!this.isWanted(known, qos)) return this.match(topic);
    return this.#parts.store.refusalOf(topic) === undefined ? intoStore : undefined;
  }

  /** Whether what is not wanted, as far as is known here, may be wanted all the same. */
  isUnsure(qos: Qos): boolean {
    return qos > 0 && this.#unwanted !== undefined;
  }

  /** Undefined: nothing has to be written. */
  planOf(
    message: { readonly topic: string; readonly qos: Qos; readonly retain: boolean },
    isEmpty: boolean,
    evidence: AppendRequest["evidence"],
  ): PublishPlan | undefined {
    const keep = this.isWanted(message.topic, message.qos);
    const append = keep || evidence !== undefined ? { keep, evidence } : undefined;
    if (append === undefined && !message.retain) {
      return this.isUnsure(message.qos) ? undecided : undefined;
    }
    const retained = message.retain ? (isEmpty ? "clear" : "put") : undefined;
    return { retained, append };
  }

  /**
   * Why the store would not take this now. What only deletes passes a quota: it makes room. So does the
   * evidence of what is retained already.
   */
  refusalOf(topic: string, plan: PublishPlan | undefined): CodedError | undefined {
    const { store } = this.#parts;
    const room = plan?.append?.room;
    const refusal = store.refusalOf(topic, room);
    if (plan?.retained === "put" && room === undefined) return refusal ?? store.growthRefusal;
    if (plan?.retained === undefined || plan.append?.keep === true) return refusal;
    const passes = refusal?.code === "STORE_QUOTA_EXCEEDED" || refusal?.code === "STORE_VOLUME_LOW";
    return passes ? undefined : refusal;
  }

  messageOf(publish: Published, frame: StoredFrame, publisher: string): Message {
    const { topic, qos, retain, version, messageExpiryS } = publish;
    return {
      topic,
      timeUs: 0,
      publisher,
      form: version === 5 ? "v5" : "v4",
      qos,
      retain,
      expiryUs: this.#deadlineUs(messageExpiryS),
      expiryOffset: frame.expiryOffset,
      frame: frame.bytes,
    };
  }

  /** Whether `decide` has to come before `record`, and what is published later has to wait for it. */
  mustDecide({ qos }: Message, { retained, append }: PublishPlan): boolean {
    return this.isUnsure(qos) && (retained !== undefined || append?.keep !== true);
  }

  /**
   * Makes the retained put durable, then asks whether a message that nobody wants here is wanted. The
   * plan that comes back has `append` left to be recorded. In this order: a subscription that is made
   * meanwhile gets either the retained message or the stored one. REQUIRES: `isShared`.
   */
  decide(
    message: Message,
    plan: PublishPlan,
    done: (error: CodedError | undefined, plan: PublishPlan) => void,
    put: Retained["put"],
  ): void {
    const ask = (): void => {
      if (plan.append?.keep === true || !this.mayStore(message.qos)) {
        return done(undefined, behindPut(plan));
      }
      this.#unwanted?.ask((error) => done(error, behindPut(this.decided(message, plan))));
    };
    if (plan.retained === undefined) return ask();
    const onPut = (error: CodedError | undefined): void => {
      if (error === undefined) ask();
      else done(error, plan);
    };
    put(message, plan.retained === "clear", onPut);
  }

  /** The `put` of `decide` for a client of this node. */
  putWhile(isWanted: () => boolean): Retained["put"] {
    return (message, isEmpty, done) =>
      this.#parts.retained().putOwned(message, isEmpty, done, isWanted);
  }

  /** The question of `decide` for a run, of which nothing is retained. REQUIRES: `isUnsure`. */
  decideRun(done: (error: CodedError | undefined) => void): void {
    this.#unwanted?.ask(done);
  }

  /** Its plan, once the question is answered. */
  decided({ topic, qos }: Message, { retained, append }: PublishPlan): PublishPlan {
    const keep = this.isWanted(topic, qos);
    if (append !== undefined) return { retained, append: { ...append, keep } };
    return {
      retained,
      append: keep ? { keep, evidence: undefined, isWantedLate: true } : undefined,
    };
  }

  readonly #putOwned: Retained["put"] = (message, isEmpty, done) =>
    this.#parts.retained().putOwned(message, isEmpty, done);

  /** Writes what the plan says. `done` when all of it is durable, or with the first error. */
  record(message: Message, plan: PublishPlan, done: RecordDone, put = this.#putOwned): void {
    const { retained, append } = plan;
    this.fanOut.flushOf(message.publisher);
    if (retained === undefined && append !== undefined) {
      this.append(message, append, done);
      return;
    }
    const parts = new Parts((retained ? 1 : 0) + (append ? 1 : 0), done);
    if (retained !== undefined) {
      put(message, retained === "clear", (error) => parts.finish(error));
      // Refused before it was written: then the message is not stored either.
      if (parts.error !== undefined && append !== undefined) {
        parts.finish(undefined);
        return;
      }
    }
    if (append === undefined) return;
    this.append(message, append, (error, outcome) => {
      // Were it told only with the put, what follows could be stored first. Where other nodes put too,
      // the put has to be over before its client goes on elsewhere.
      if (error !== undefined && !this.isShared) parts.fail(error);
      else parts.finish(error, outcome);
    });
  }

  /** The part of a plan that goes to the log. */
  // Spelled out: a spread of two objects for every message shows in profiles.
  append(message: Message, append: NonNullable<PublishPlan["append"]>, done: RecordDone): void {
    const request: AppendRequest = {
      topic: message.topic,
      publisher: message.publisher,
      form: message.form,
      qos: message.qos,
      retain: message.retain,
      expiryUs: message.expiryUs,
      expiryOffset: message.expiryOffset,
      frame: message.frame,
      keep: append.keep,
      evidence: append.evidence,
    };
    const isPlain = (append.writer ?? append.isWantedLate ?? append.room) === undefined;
    this.#parts.store.append(isPlain ? request : { ...request, ...append }, (error, outcome) => {
      if (outcome?.kind === "stored") message.timeUs = outcome.timeUs;
      done(error, outcome);
    });
  }

  /** Other nodes write to it, and take subscriptions, too. */
  get isShared(): boolean {
    return this.#unwanted !== undefined;
  }

  /** Whether batches go into the store as they are. */
  get takesBatches(): boolean {
    return this.#parts.store.appendRun !== undefined;
  }

  /** REQUIRES: `takesBatches`. */
  recordBatch(batch: AppendRun, done: AppendRunDone): void {
    this.fanOut.flushOf(batch.publisher);
    this.#parts.store.appendRun?.(batch, done);
  }

  match(topic: string): readonly LiveMatch[] {
    return this.#parts.live.match(topic);
  }

  /** Somebody, at any node, gets such a message by its fan-out alone. */
  isServedLive(topic: string, qos: Qos): boolean {
    const matches = this.match(topic);
    return this.isWanted(topic, qos) ? matches.some(takesStored) : matches.length > 0;
  }

  /** What the store has taken, in its order: acked before. */
  deliverBatch(batch: StoredBatch): void {
    const { counters, live } = this.#parts;
    counters.publishesStored += batch.count;
    if (!live.takesStored) return;
    for (const span of batch.told) this.#deliverSpan(batch, span);
  }

  /** Neighbours with the same matches go together. */
  #deliverSpan(batch: StoredBatch, span: AppendRunSpan): void {
    const end = span.from + span.count;
    let from = span.from;
    let matches: readonly LiveMatch[] | undefined = this.match(batch.topicAt(from).text);
    for (let at = from + 1; matches !== undefined; at++) {
      if (at < end && batch.topicAt(at) === batch.topicAt(at - 1)) continue;
      const next = at < end ? this.match(batch.topicAt(at).text) : undefined;
      if (next === matches) continue;
      if (matches.some(takesStored)) {
        const timeUs = span.timeUs + from - span.from;
        this.fanOut.deliverStored(matches, batch, { from, count: at - from, timeUs });
      }
      [from, matches] = [at, next];
    }
  }

  /** Too much waits for another node: clients must not be read. */
  get isCrowded(): boolean {
    return this.#parts.peers?.isCrowded === true;
  }

  /** It is over. */
  roomAgain(): void {
    for (const set of this.#queues.values()) for (const queue of set) queue.roomAgain?.();
  }

  register(clientId: string, queue: RegisteredQueue): void {
    const queues = this.#queues.get(clientId) ?? new Set();
    queues.add(queue);
    this.#queues.set(clientId, queues);
  }

  unregister(clientId: string, queue: RegisteredQueue): void {
    const queues = this.#queues.get(clientId);
    queues?.delete(queue);
    if (queues?.size === 0) this.#queues.delete(clientId);
  }

  hearOut(clientId: string, user: string | undefined, msMax: number): Promise<void> | undefined {
    return this.#parts.hearings?.hearRest({ clientId, user }, msMax);
  }

  /** What earlier connections of this client have published is finished. */
  async idleOf(clientId: string): Promise<void> {
    const queues = this.#queues.get(clientId);
    if (queues !== undefined) await Promise.all([...queues].map((queue) => queue.idle()));
  }

  /** Everything taken from clients so far is finished. */
  async idle(): Promise<void> {
    const queues = [...this.#queues.values()].flatMap((set) => [...set]);
    await Promise.all(queues.map((queue) => queue.idle()));
  }

  async publishWill(
    will: Will,
    clientId: string,
    user: string | undefined,
    mark: WillMark | undefined,
  ): Promise<void> {
    const { counters, log, rights } = this.#parts;
    // Not a later connection: it may never pause, and on a cluster what it retains waits for this.
    const before = [...(this.#queues.get(clientId) ?? [])].filter(({ isOpen }) => isOpen !== true);
    await Promise.all(before.map((queue) => queue.idle()));
    // By a process that ended before it could note that. The log has the retained write before it.
    if (await mark?.hasGoneOut()) return;
    const { topic } = will;
    const client = await rights.clientOf({ clientId, user });
    if (client === undefined || !rights.mayWill(client, topic)) {
      if (client !== undefined && rights.mayBeStale) {
        throw brokerErrors.rightsUnavailable({ reason: "rules may be stale" });
      }
      counters.willsDenied++;
      log.warn("broker.will_denied", { clientId, topic });
      throw brokerErrors.publishDenied({ clientId, topic: JSON.stringify(topic) });
    }
    const allowed = await this.#hooked(will, Object.freeze({ clientId, user, remote: "" }));
    const stamp = await mark?.stampFor(allowed.topic, this.isWanted(allowed.topic, allowed.qos));
    await this.#publishWhole(this.#wholeOf(allowed, clientId), stamp, mark);
  }

  /** A will is asked for when it is published: hooks of today decide. */
  async #hooked(will: Will, client: HookClient): Promise<Will> {
    const { hooks, rights, counters } = this.#parts;
    if (hooks?.has("authorizePublish") !== true) return will;
    const { topic, frame, version, expiryOffset } = will;
    const form = version === 5 ? "v5" : "v4";
    const publish = hookPublishOf({ ...will, frame, form, expiryOffset });
    const decided = await hooks.authorizePublish(client, publish);
    if ("refusal" in decided || rights.isClosed(decided.value.topic)) {
      counters.willsDenied++;
      const { clientId } = client;
      throw brokerErrors.publishDenied({ clientId, topic: JSON.stringify(topic) });
    }
    const { value } = decided;
    if (value === publish) return will;
    const changed = createFrame(value);
    const { messageExpiryS } = value.properties;
    const content = { frame: changed.bytes, version: 5, messageExpiryS } as const;
    const { expiryOffset: offset } = changed;
    return { ...will, topic: value.topic, retain: value.retain, ...content, expiryOffset: offset };
  }

  /**
   * One message of the operator, in no order with others. Resolves when durable.
   * @throws BROKER_PUBLISH_DENIED, why the store takes nothing now.
   */
  async publishOwn(message: Will): Promise<void> {
    await this.#publishWhole(this.ownMessageOf(message), undefined);
  }

  /**
   * Of the operator or the program around: rules for clients do not bind them, closed prefixes do.
   * @throws BROKER_PUBLISH_DENIED.
   */
  ownMessageOf(message: Will): WholeMessage {
    const { topic } = message;
    if (this.#parts.rights.isClosed(topic)) {
      throw brokerErrors.publishDenied({ clientId: "the operator", topic: JSON.stringify(topic) });
    }
    return this.#wholeOf(message, "");
  }

  #wholeOf(will: Will, publisher: string): WholeMessage {
    const { version, frame: bytes, expiryOffset } = will;
    const frame = { bytes, version, expiryOffset };
    const isEmpty = framePayload(frame).length === 0;
    return { message: this.messageOf(will, frame, publisher), isEmpty };
  }

  async #publishWhole(
    { message, isEmpty }: WholeMessage,
    stamp: WriterStamp | undefined,
    mark?: WillMark,
  ): Promise<void> {
    const { topic } = message;
    const wanted = this.planOf(message, isEmpty, undefined);
    const plan = this.#willPlan(topic, wanted, stamp);
    if (plan === undefined) {
      this.fanOut.deliver(this.match(topic), message, false);
      return;
    }
    const refusal = plan === undecided ? undefined : this.refusalOf(topic, plan);
    if (refusal !== undefined) throw refusal;
    // Nobody's session: a will comes when that is over.
    const [retained, isOwed] = [this.#parts.retained(), mark?.isOwed];
    const put: Retained["put"] = (...all) =>
      isOwed === undefined ? retained.put(...all) : retained.putIf(isOwed, ...all);
    await new Promise<void>((resolve, reject) => {
      this.#recordWhole(message, plan, { put, mark }, (error, decided) => {
        if (error !== undefined) {
          reject(error);
          return;
        }
        this.count(decided);
        this.fanOut.deliver(this.match(topic), message, decided.append?.keep === true);
        resolve();
      });
    });
  }

  /** Decides where that is needed, and records what is left. */
  #recordWhole(
    message: Message,
    plan: PublishPlan,
    { put, mark }: { put: Retained["put"]; mark: WillMark | undefined },
    done: (error: unknown, plan: PublishPlan) => void,
  ): void {
    // Where other nodes put too, also at QoS 0.
    const isGuarded = this.isShared && plan.retained !== undefined;
    if (!isGuarded && !this.mustDecide(message, plan)) {
      // No queue keeps its order, so its put shares no entry.
      const putAlone: Retained["put"] = (...all) => this.#parts.retained().put(...all);
      this.record(message, plan, (error) => done(error, plan), putAlone);
      return;
    }
    const decided = (error: CodedError | undefined, rest: PublishPlan): void => {
      const { append } = rest;
      const end = (failure: unknown): void => done(failure, rest);
      if (error !== undefined || append === undefined) return end(error);
      const needsNoStamp = mark === undefined || append.writer !== undefined;
      if (needsNoStamp) return this.append(message, append, end);
      // A will that has turned out to be wanted.
      mark
        .stampFor(message.topic, true)
        .then((writer) => this.append(message, { ...append, ...(writer && { writer }) }, end))
        .catch(end);
    };
    this.decide(message, plan, decided, put);
  }

  /**
   * The stamp is written also where nothing else has to be: a will that went to who was connected
   * does not go out again after a crash. Not while the store refuses: such a will needs no store.
   */
  #willPlan(
    topic: string,
    plan: PublishPlan | undefined,
    stamp: WriterStamp | undefined,
  ): PublishPlan | undefined {
    if (stamp === undefined) return plan;
    if (plan === undefined && this.#parts.store.refusalOf(topic) !== undefined) return undefined;
    const append = { keep: false, evidence: undefined, ...plan?.append, writer: stamp };
    return { retained: plan?.retained, append };
  }

  count(plan: PublishPlan): void {
    const { counters } = this.#parts;
    if (plan.append?.keep === true) counters.publishesStored++;
    if (plan.retained !== undefined) counters.publishesRetained++;
  }

  #deadlineUs(messageExpiryS: number | undefined): number {
    return messageExpiryS === undefined
      ? 0
      : expiryTimeUs(messageExpiryS, this.#parts.clock.wallUs());
  }
}

/** A refusal from here on would leave the message retained. */
function behindPut(plan: PublishPlan): PublishPlan {
  const { retained, append } = plan;
  return retained && append ? { retained, append: { ...append, room: "reserve" } } : plan;
}

function takesStored({ target, subscriptions }: LiveMatch): boolean {
  return target.takesStored?.(subscriptions) ?? target.takes !== "unstored";
}

/** Waits for the parts of one publish. */
class Parts {
  error: CodedError | undefined;
  #left: number;
  #outcome: AppendOutcome | undefined;
  readonly #done: RecordDone;

  constructor(count: number, done: RecordDone) {
    this.#left = count;
    this.#done = done;
  }

  finish(error: CodedError | undefined, outcome?: AppendOutcome): void {
    this.error ??= error;
    this.#outcome ??= outcome;
    this.#left--;
    if (this.#left === 0) this.#done(this.error, this.#outcome);
  }

  /** No other part is waited for. */
  fail(error: CodedError): void {
    this.#left = 1;
    this.finish(error);
  }
}
