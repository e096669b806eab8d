// The retained messages owed to one session after its SUBSCRIBEs: a job per filter, read page by
// page and sent one by one when the session gives it a slot. All matches are delivered, paced by
// the window, the connection and the node (retained-pace.ts).
//
// For a durable session a job is state: its position is checkpointed with the in-flight records,
// and a page is sent only once "may have been sent up to its last topic" is durable, so that after
// an end without notice the right ones carry DUP. What was put after the SUBSCRIBE comes as a live
// message and is skipped here, as is what a newer retained message of its topic was sent live in
// place of. A live message without RETAIN replaces nothing
// (docs/decisions/024-retained-beside-live.md).

import { type CodedError, isCodedError, SlimMap, SlimSet } from "../base/index.ts";
import type { Positions, Ttv, TtvRef } from "../store/index.ts";
import { filterTextMatches, hasWildcard, splitTopic } from "../topic/index.ts";
import type { Subscription } from "./api.ts";
import { type BarrierParts, reachLogs, reachStates, stateTail } from "./barriers.ts";
import { pacedBytesOf } from "./bodies.ts";
import type { SessionContext } from "./context.ts";
import { bringsAll, type Choice, chooseRetained, isExpired } from "./core/choose.ts";
import { type JobRecord, neverUs, type RetainedRef } from "./core/records.ts";
import { sessionErrors } from "./errors.ts";
import { ownPageBytesMax } from "./held-pages.ts";
import { entriesBytes, type RetainedEntry, type RetainedPage } from "./retained.ts";
import {
  clearPage,
  collectRecord,
  comesLive,
  dropPage,
  type Job,
  newJob,
  noPositions,
  overtake,
  pageCountAfter,
  recordOf,
} from "./retained-job.ts";
import { createPacing, isWaiting, type Pacing } from "./retained-pace.ts";

/** The session, as its jobs see it. */
export interface JobHost {
  readonly durable: boolean;
  subscription(filter: string): Subscription | undefined;
  /** For a job of `askAgain`, whose topic need not be a filter of the session. */
  subscriptionFor?(topic: string): Subscription | undefined;
  offerRetained(message: Ttv, subscription: Subscription, inDoubt: boolean): "taken" | "wait";
  /** A page has become ready to be sent. */
  pump(): void;
  /** Records of jobs have changed. `urgent`: sending waits for them. */
  changed(urgent: boolean): void;
}

export type LivePlace = Pick<TtvRef, "shard" | "timeUs"> & {
  /** What brought it. */
  readonly matches: readonly Subscription[];
};

export type CollectedJobs = ReadonlyArray<{
  readonly filter: string;
  /** Undefined: the job is over. */
  readonly record: JobRecord | undefined;
  readonly pageTopic: string | undefined;
}>;

/** `liveTopicsMax` is of topics up to this length. */
const usualTopicLength = 256;

type Manner = Pick<Choice, "qos" | "identifiers">;

/** What is in flight for one subscription does not stand for what another would be sent. */
function copyName(ref: Pick<RetainedRef, "timeUs" | "topic">, manner?: Manner): string {
  const how = manner === undefined ? "any" : [manner.qos, ...manner.identifiers].join();
  return `${ref.timeUs}:${how}:${ref.topic}`;
}

export class RetainedJobs {
  readonly #context: SessionContext;
  readonly #host: JobHost;
  readonly #jobs = new SlimMap<string, Job>();
  /** Those of filters with wildcards. */
  #wide: SlimSet<Job> | undefined;
  readonly #dirty = new SlimSet<string>();
  /** Messages that are in flight already although the job's position lies before them. */
  #recovered: Set<string> | undefined;
  /** It keeps its turn to its end: behind one that went between, nothing would wake it. */
  #inTurn: Job | undefined;
  /** False: no job is active, and a request of many filters does not go through all for each. */
  #mayHaveActive = false;
  /** False: no job has noted a topic as other than "newer". */
  #mayHaveUnknown = false;
  /** Of topics that were sent live, in all jobs. */
  #noteCount = 0;
  /** From its first message on, for as long as it has jobs or something to settle. */
  #pacing: Pacing | undefined;
  #stopped = false;

  constructor(context: SessionContext, host: JobHost) {
    this.#context = context;
    this.#host = host;
  }

  get running(): boolean {
    return this.#jobs.size > 0;
  }

  get hasChanges(): boolean {
    return this.#dirty.size > 0;
  }

  /** A job has yet to pass what an owner that ended without notice may have recorded. */
  get isInDoubt(): boolean {
    for (const job of this.#jobs.values()) if (job.inheritedDoubt !== undefined) return true;
    return false;
  }

  /** A message is at hand that may be sent, or was until its page was dropped. */
  get ready(): boolean {
    // Live messages do not wait for the pace of these.
    if (isWaiting(this.#pacing)) return false;
    const job = this.#current();
    return job?.state === "dropped" || (job?.pageBound === true && job.page.length > 0);
  }

  /**
   * A SUBSCRIBE asks for the retained messages of a filter, from the beginning. Gives the record to be
   * written with the subscription: none where nothing can be owed, as long as that is so.
   */
  create(filter: string): JobRecord | undefined {
    const job = newJob(filter, noPositions);
    const { store } = this.#context;
    if (!store.isShared && !this.#host.durable && hasWildcard(filter)) {
      job.askedAt = stateTail(store);
    }
    job.isOwed = this.#delete(filter);
    this.#add(job);
    job.hasRow = (job.isOwed && this.#host.durable) || this.#needsRow(filter);
    return job.hasRow ? recordOf(job) : undefined;
  }

  /** The subscription is durable, or known at all nodes: what is put after `start` comes live. */
  subscribed(filter: string, start: Positions, tail = noPositions): void {
    const job = this.#jobs.get(filter);
    if (job === undefined || job.start.size > 0) return;
    job.isOwed = true;
    job.start = start;
    job.tail = tail;
    // Something may have been put meanwhile, and its turn may be far off.
    job.hasRow ||= this.#needsRow(filter);
    this.#changedLazily(job);
    // It may have replaced the one whose turn it was, and a late SUBSCRIBE may activate nothing.
    this.advance();
  }

  /** The SUBACK is out: sending may begin. */
  activate(filter: string): void {
    const job = this.#jobs.get(filter);
    if (job === undefined || job.active) return;
    job.active = true;
    this.#mayHaveActive = true;
    this.advance();
  }

  /** A job that an earlier connection left. Active at once: its SUBACK is long out. */
  restore(record: JobRecord): void {
    const job = newJob(record.filter, record.start);
    job.active = true;
    this.#mayHaveActive = true;
    job.isRestored = true;
    job.mayLag = true;
    job.after = record.after;
    job.inheritedDoubt = record.doubtTopic;
    this.#add(job);
  }

  /** The session is served: what is stored from now on is newer than the SUBSCRIBEs before. */
  open(): void {
    if (this.isIdle) return;
    const { store, logger } = this.#context;
    const noteTail = (): void => {
      const tail = store.tail();
      for (const job of this.#jobs.values()) {
        if (!job.isRestored) continue;
        job.tail = tail;
        job.mayLag = false;
        // A crash may have come before its start was written.
        this.subscribed(job.filter, stateTail(store), tail);
      }
    };
    if (store.isShared) {
      // What this replica lacks yet may be older. Live messages do not wait for it.
      const parts = this.#barrierParts();
      Promise.all([reachLogs(parts), reachStates(parts)]).then(noteTail, (error: unknown) => {
        if (!this.#stopped) logger.warn("session.retained_read_failed", { error });
      });
    } else noteTail();
    this.advance();
  }

  #barrierParts(): BarrierParts {
    const { store, clock } = this.#context;
    const throwIfStopped = (): void => {
      if (this.#stopped) throw sessionErrors.closed();
    };
    return { store, clock, throwIfStopped };
  }

  restoreInFlight(ref: RetainedRef, manner: Manner): void {
    if (this.isIdle) return;
    this.#recovered ??= new Set();
    // Its own job may come to it again, under other options by then, and must not repeat it.
    const isForAny = manner.qos === 2 && this.isInDoubt;
    this.#recovered.add(copyName(ref, isForAny ? undefined : manner));
  }

  /** It was replaced before its client had it. What stands now is owed, unless that comes live. */
  askAgain({ topic, timeUs }: RetainedRef): void {
    if (this.#jobs.has(topic)) return;
    const { store } = this.#context;
    // Itself counts as newer too: should it be read after all, it must not come a second time.
    const job = newJob(topic, new Map([[store.state(topic).number, timeUs - 1]]));
    job.tail = store.tail();
    job.mayLag = true;
    this.#add(job);
    this.#changedLazily(job);
    this.activate(topic);
  }

  /** The filter was unsubscribed: what is unsent is dropped. */
  remove(filter: string): boolean {
    const existed = this.#delete(filter);
    if (this.#mayHaveUnknown) this.#forgetUnknown();
    // The same UNSUBSCRIBE may end the next one too.
    if (this.#current()?.state === "start") this.#context.clock.soon(() => this.advance());
    return existed;
  }

  /** What is unsent of answered SUBSCRIBEs is dropped. Gives the filters whose rows are to go. */
  purge(): string[] {
    const active = [...this.#jobs.values()].filter((job) => job.active);
    for (const job of active) {
      this.#delete(job.filter);
      this.#changedLazily(job);
    }
    return active.map(({ filter }) => filter);
  }

  /** What the cursor would have brought for a filter it does not bring any more. */
  #forgetUnknown(): void {
    this.#mayHaveUnknown = false;
    for (const { sentLive } of this.#jobs.values()) {
      for (const [topic, how] of sentLive) {
        if (how !== "newer" && sentLive.delete(topic)) this.#noteCount--;
      }
    }
  }

  /** Whatever becomes of the last SUBSCRIBE: an earlier one has asked for it. */
  isOwed(filter: string): boolean {
    const job = this.#jobs.get(filter);
    return job !== undefined && (job.active || job.isOwed);
  }

  has(filter: string): boolean {
    return this.#jobs.has(filter);
  }

  /** No job: nobody asks what has gone out live. */
  get isIdle(): boolean {
    return this.#jobs.size === 0;
  }

  /**
   * A message was sent live. If RETAIN was set, what was retained before it is out of date. `place`:
   * where it is stored; one from before the SUBSCRIBE may itself be the older one.
   */
  noteLive({ topic, retain }: Pick<Ttv, "topic" | "retain">, place?: LivePlace): void {
    if (!retain || this.isIdle) return;
    const own = this.#jobs.get(topic);
    if (own !== undefined) this.#note(own, topic, place);
    if (!this.#wide?.size) return;
    const words = splitTopic(topic);
    for (const job of this.#wide.values()) {
      if (filterTextMatches(job.filter, words)) this.#note(job, topic, place);
    }
  }

  #note(job: Job, topic: string, place: LivePlace | undefined): void {
    const { tail, sentLive } = job;
    const { settings, counters } = this.#context;
    const isKnown = sentLive.has(topic);
    const isNewer = place === undefined || place.timeUs > (tail.get(place.shard) ?? neverUs);
    if (!isNewer && (sentLive.get(topic) === "newer" || !place.matches.some(bringsAll))) return;
    // Fewer of long ones: clients would choose how much memory.
    const countMax = settings.liveTopicsMax * Math.min(1, usualTopicLength / topic.length);
    // A job leaves as much room as it takes: those that come later need some for their beginning.
    const isFull = sentLive.size >= 2 * countMax - this.#noteCount;
    if (!isKnown && isFull && topic !== job.filter) {
      counters.liveTopicsFull++;
      if (isNewer) overtake(job, topic, countMax);
      return;
    }
    if (!isKnown) this.#noteCount++;
    this.#mayHaveUnknown ||= !isNewer;
    const isOwn = place?.matches.some(({ filter }) => filter === job.filter);
    sentLive.set(topic, isNewer ? "newer" : isOwn ? "unknown" : "foreign");
  }

  /** Sends at most one message. False: nothing could be sent now. */
  sendOne(): boolean {
    if (isWaiting(this.#pacing)) return false;
    for (;;) {
      const job = this.#current();
      if (job?.state === "dropped") this.#read(job);
      if (job === undefined || !job.pageBound) return false;
      const entry = job.page[0];
      if (entry === undefined) return false;
      const subscription = this.#subscriptionOf(job);
      const wanted = subscription !== undefined && !this.#isSkipped(job, entry, subscription);
      if (wanted && !this.#offer(job, entry.message, subscription)) return false;
      this.#passed(job, entry);
      if (wanted) return true;
    }
  }

  #offer(job: Job, message: Ttv, subscription: Subscription): boolean {
    const { retainedPace } = this.#context;
    const hasRecord = this.#host.durable && message.qos > 0 && subscription.qos > 0;
    const recordBytes = hasRecord ? pacedBytesOf(this.#context, message) : 0;
    const cost = { frameBytes: message.frame.length, recordBytes };
    this.#pacing ??= createPacing(this.#host.pump.bind(this.#host));
    const pacing = this.#pacing;
    if (!retainedPace.admits(pacing, cost)) return false;
    const inDoubt = job.inheritedDoubt !== undefined;
    if (this.#host.offerRetained(message, subscription, inDoubt) === "wait") return false;
    retainedPace.sent(pacing, cost);
    return true;
  }

  /** A checkpoint writes so many bytes of new records that count for the pace. */
  recorded(sizeBytes: number): void {
    if (this.#pacing === undefined) return;
    this.#context.retainedPace.settle(this.#pacing, sizeBytes);
    if (this.isIdle) this.#pacing = undefined;
  }

  /** Reads the next page of the job whose turn it is. */
  advance(): void {
    const job = this.#current();
    if (!this.#stopped && job?.state === "start") this.#read(job);
  }

  #read(job: Job): void {
    job.state = "reading";
    const { retained, settings, store } = this.#context;
    const countMax = job.isCareful ? 1 : Math.min(settings.retainedPageMax, job.pageCount);
    const read = () => retained.readPage(job.filter, job.after, countMax, job);
    const readCurrent = async (): Promise<RetainedPage> => {
      await reachStates(this.#barrierParts());
      job.mayLag = false;
      return read();
    };
    // What was sent live is forgotten now.
    job.mayLag ||= job.overtaken !== undefined;
    job.overtaken = undefined;
    (store.isShared && job.mayLag ? readCurrent() : read()).then(
      (page) => this.#pageRead(job, page),
      (error: unknown) => this.#readFailed(job, error),
    );
  }

  #readFailed(job: Job, error: unknown): void {
    if (this.#stopped) return;
    const { filter, after } = job;
    if (isCodedError(error) && error.kind === "corrupt") {
      this.#passDamage(job, error);
      return;
    }
    const { clock, logger, settings } = this.#context;
    logger.warn("session.retained_read_failed", { filter, error });
    clock.schedule(settings.retryDelayMs, () => {
      if (this.#jobs.get(filter) !== job) return;
      job.state = "start";
      job.after = after;
      this.advance();
    });
  }

  /**
   * Damage does not heal: what stands before it in key order is read one by one, the rest of its
   * state shard is given up, and the others go on.
   */
  #passDamage(job: Job, error: CodedError): void {
    if (this.#stopped || this.#jobs.get(job.filter) !== job) return;
    job.state = "start";
    if (!job.isCareful) {
      job.isCareful = true;
      this.advance();
      return;
    }
    const { retained, counters, logger } = this.#context;
    const { filter, after } = job;
    counters.retainedShardsSkipped++;
    logger.error("session.retained_skipped", { filter, after, error });
    job.next = retained.positionPastShard(filter, after);
    job.isCareful = false;
    this.#pageDone(job);
  }

  collect(): CollectedJobs {
    return this.#dirty.takeAll().map((filter) => {
      const job = this.#jobs.get(filter);
      return { filter, record: job && collectRecord(job), pageTopic: job?.pageTopic };
    });
  }

  committed(collected: CollectedJobs): void {
    for (const { filter, record, pageTopic } of collected) {
      const job = this.#jobs.get(filter);
      if (job === undefined || record === undefined) continue;
      job.isBoundAhead ||= job.recordAhead === record;
      if (job.state !== "sending" || job.pageBound || job.pageTopic !== pageTopic) continue;
      job.pageBound = true;
      this.#offerPage(job);
    }
  }

  failed(collected: CollectedJobs): void {
    for (const { filter } of collected) this.#dirty.add(filter);
  }

  /** The exact state of every unfinished job, for an orderly end. */
  exact(): CollectedJobs {
    return [...this.#jobs.values()].map((job) => ({
      filter: job.filter,
      record: { ...recordOf(job), doubtTopic: job.inheritedDoubt },
      pageTopic: undefined,
    }));
  }

  stop(): void {
    this.#stopped = true;
    if (this.#pacing !== undefined) this.#context.retainedPace.stop(this.#pacing);
    for (const job of this.#jobs.values()) job.release?.();
  }

  #add(job: Job): void {
    this.#jobs.set(job.filter, job);
    if (!hasWildcard(job.filter)) return;
    this.#wide ??= new SlimSet();
    this.#wide.add(job);
  }

  #delete(filter: string): boolean {
    const job = this.#jobs.get(filter);
    if (job === undefined) return false;
    job.release?.();
    if (job === this.#inTurn) this.#inTurn = undefined;
    this.#wide?.delete(job);
    this.#noteCount -= job.sentLive.size;
    this.#jobs.delete(filter);
    if (this.#pacing === undefined || !this.isIdle) return true;
    this.#context.retainedPace.leave(this.#pacing);
    if (this.#pacing.unsettledBytes === 0) this.#pacing = undefined;
    return true;
  }

  #subscriptionOf({ filter }: Job): Subscription | undefined {
    const own = this.#host.subscription(filter);
    return own ?? (hasWildcard(filter) ? undefined : this.#host.subscriptionFor?.(filter));
  }

  #needsRow(filter: string): boolean {
    return this.#host.durable && this.#context.retained.mayMatch(filter);
  }

  #current(): Job | undefined {
    if (this.#inTurn !== undefined || !this.#mayHaveActive) return this.#inTurn;
    for (const job of this.#jobs.values()) {
      if (!job.active) continue;
      this.#inTurn = job;
      return job;
    }
    this.#mayHaveActive = false;
    return undefined;
  }

  #pageRead(job: Job, page: RetainedPage): void {
    if (this.#stopped || this.#jobs.get(job.filter) !== job) return;
    if (job.overtaken === "many") return this.#read(job);
    job.page = [...page.entries];
    job.read = page;
    job.next = page.next;
    job.isSearching = page.isCut === true;
    job.pageCount = pageCountAfter(job);
    if (job.page.length === 0) {
      this.#pageDone(job);
      return;
    }
    const subscription = this.#subscriptionOf(job);
    const owed = job.page.filter((entry) => subscription && !comesLive(job, entry, subscription));
    const level = this.#context.retained.ahead.level(owed);
    if (level === undefined) return this.#bindPage(job);
    this.#holdPage(job);
    job.wait = this.#awaitLevel(job.filter, level);
  }

  /** Knows neither job nor page: they may be given up long before. */
  #awaitLevel(filter: string, level: Promise<void>): Promise<void> {
    const wait = level.then(() => {
      const job = this.#jobs.get(filter);
      if (this.#stopped || job === undefined) return;
      if (job.wait === wait) this.#bindPage(job);
      else if (job.state === "dropped") this.#host.pump();
    });
    return wait;
  }

  #bindPage(job: Job): void {
    job.release?.();
    job.state = "sending";
    job.hasRow = this.#host.durable;
    job.pageTopic = job.page.at(-1)?.message.topic;
    const granted = this.#subscriptionOf(job)?.qos ?? 0;
    const acked = granted > 0 && job.page.some((entry) => entry.message.qos > 0);
    job.pageBound = job.isBoundAhead || !(this.#host.durable && acked);
    if (job.pageBound) {
      this.#offerPage(job);
      return;
    }
    this.#dirty.add(job.filter);
    this.#host.changed(true);
  }

  /** It is held only behind its first chance: a job with room always gets on. */
  #offerPage(job: Job): void {
    this.#host.pump();
    this.#holdPage(job);
  }

  #holdPage(job: Job): void {
    const { read } = job;
    if (this.#stopped || read === undefined || this.#jobs.get(job.filter) !== job) return;
    const sizeBytes = entriesBytes(read);
    if (sizeBytes <= ownPageBytesMax) return;
    job.release = this.#context.retained.held.hold(read, sizeBytes, () => dropPage(job));
  }

  #passed(job: Job, entry: RetainedEntry): void {
    job.page.shift();
    job.after = entry.position;
    if (job.inheritedDoubt === entry.message.topic) job.inheritedDoubt = undefined;
    this.#changedLazily(job);
    if (job.page.length === 0) this.#pageDone(job);
  }

  #pageDone(job: Job): void {
    job.after = job.next ?? job.after;
    clearPage(job);
    job.state = "start";
    if (job.next === undefined) {
      job.state = "done";
      this.#delete(job.filter);
      this.#changedLazily(job);
    }
    this.advance();
  }

  #changedLazily({ filter, hasRow }: Job): void {
    if (!hasRow) return;
    this.#dirty.add(filter);
    this.#host.changed(false);
  }

  #isSkipped(job: Job, entry: RetainedEntry, subscription: Subscription): boolean {
    const { message } = entry;
    if (isExpired(message, this.#context.clock.wallUs())) return true;
    const recovered = job.isRestored ? this.#recovered : undefined;
    if (recovered?.delete(copyName(message, chooseRetained(message, subscription)))) return true;
    if (recovered?.delete(copyName(message))) return true;
    return comesLive(job, entry, subscription);
  }
}
