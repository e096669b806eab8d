// A log shard at a node of a cluster as its readers see it, whether the node has a replica of it or not
// (docs/decisions/105-placement.md). Without one it follows a replica: that sends what it applies, once
// for all readers here, and whatever is older is asked for page by page.
//
// Keeps: each commit time is dispatched once, by whichever of the two has it first, so that a replica
// comes and goes under readers; what is applied never falls; the slabs here are read only while they
// have all of it. Leaves to the cluster whom to ask.

import { type Clock, isCodedError, type Logger, sleep, toError } from "../../base/index.ts";
import type { MissedReport, ShardNumber, Store, Ttv, TtvRef, WriterStamp } from "../api.ts";
import { AppliedWaits } from "../applied-waits.ts";
import type { MissingWant } from "../core/missing.ts";
import { storeErrors } from "../errors.ts";
import type { TakenId } from "../evidence-rows.ts";
import type { LogShard } from "../log-shard.ts";
import type { FilterUse } from "../pools/filter-use.ts";
import type { ReaderCursor, ShardSource, Span } from "../pools/source.ts";
import { answerQuestion } from "./answers.ts";
import { PageCursor } from "./page-cursor.ts";
import { PageQueue } from "./page-queue.ts";
import {
  decodeNumbers,
  decodePage,
  decodeQuestion,
  decodeSummary,
  encodeQuestion,
  type Page,
  type Question,
  type ShardSummary,
  widenToFit,
} from "./questions.ts";
import { RecentTtvs } from "./recent.ts";

/** Where the replicas of log shards are. */
export interface Whereabouts {
  /** Nobody keeps the replica here up to date for certain. */
  isElsewhere(shard: ShardNumber): boolean;
  /** Of one replica, once. @throws STORE_REPLICA_UNREACHED: ask again. */
  ask(shard: ShardNumber, question: Uint8Array): Promise<Uint8Array>;
}

export type PlacedLogParts = {
  readonly whereabouts: Whereabouts;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Somebody here has a filter. */
  readonly wantsTtvs: () => boolean;
  /** All up to `appliedUs` counts as applied, unseen: readers at the tail, at `tailUs`, are behind. */
  readonly onJump: (placed: PlacedLog, tailUs: number) => void;
  /** To this shard alone. */
  readonly subscribe: (placed: PlacedLog) => Store["subscribe"];
};

/** Between two replicas that are asked in vain. */
const retryMs = 100;
/** As long as a write is waited for. */
const insistMsMax = 15_000;
/** Recent TTVs are kept so long, and for so long behind the last who has asked. */
const recentMs = 10_000;
const summaryMs = 5_000;

export class PlacedLog implements ShardSource {
  readonly log: LogShard;
  readonly number: ShardNumber;
  readonly ordinal: number;
  /** TTVs that came from a replica, and stretches that were passed unseen. */
  followedCount = 0;
  readonly #parts: PlacedLogParts;
  readonly #waits = new AppliedWaits();
  readonly #pages = new PageQueue();
  readonly #held = new Set<PageCursor>();
  /** Questions that wait for a time, by what ends their wait; one wait for news serves all. */
  readonly #asking = new Map<() => void, number>();
  #isAwaitingNews = false;
  #recent: RecentTtvs | undefined;
  #recentAtMs = 0;
  #summary: ShardSummary = { ttvsMax: 0, sizeBytes: 0, holds: [] };
  #summaryAtMs = Number.NEGATIVE_INFINITY;
  /** What the summary was asked behind: answers of two replicas may pass each other. */
  #summaryUs = 0;
  #isFollowing = false;
  /** Of the last TTV that came from a replica: it is applied while it is offered, as one here is. */
  #takenUs = 0;

  constructor(log: LogShard, parts: PlacedLogParts) {
    this.log = log;
    this.number = log.number;
    this.ordinal = log.ordinal;
    this.#parts = parts;
  }

  get appliedUs(): number {
    return Math.max(this.log.appliedUs, this.log.dispatchedUs, this.#takenUs);
  }

  get dispatchedUs(): number {
    return this.log.dispatchedUs;
  }

  /** As last told, within seconds; undefined where the replica here counts. */
  get summary(): ShardSummary | undefined {
    return this.isElsewhere ? this.#summary : undefined;
  }

  get isElsewhere(): boolean {
    return !this.#isCurrent() || this.#parts.whereabouts.isElsewhere(this.number);
  }

  /** The replica here has all that is applied. */
  #isCurrent(): boolean {
    return this.log.appliedUs >= this.appliedUs;
  }

  /** A few times a second, in a cluster that spreads its shards. */
  tick(): void {
    const { clock, whereabouts } = this.#parts;
    const nowMs = clock.elapsedMs();
    this.#recent?.dropUntil(clock.wallUs() - 1_000 * recentMs);
    if (nowMs - this.#recentAtMs > recentMs) this.forgetRecent();
    this.#pages.dropClosed();
    if (!whereabouts.isElsewhere(this.number)) return;
    this.#follow();
    // Until one is answered the last one stands.
    if (nowMs - this.#summaryAtMs < summaryMs) return;
    this.#askSummary().catch((error: unknown) => this.#noteFailure(error));
  }

  // -------------------------------------------------------------- reading

  pageCursor(uses: readonly FilterUse[], span: Span, wake: () => void): ReaderCursor | undefined {
    if (this.#isCurrent()) return undefined;
    const { afterUs } = span;
    const cursor = new PageCursor(this.number, uses, this.#held);
    const recent = this.#recent;
    if (recent !== undefined && recent.afterUs <= afterUs) {
      return cursor.fill(recent.page(afterUs, span.untilUs));
    }
    const filters = uses.map((use) => ({
      filter: use.entry.filter.text,
      startUs: use.startUs(this.number),
    }));
    const wider = widenToFit(filters);
    const asked = wider ?? filters;
    const question = { kind: "page", afterUs, atUs: span.untilUs, filters: asked } as const;
    cursor.isWidened = wider !== undefined;
    this.#pages.add({ cursor, fill: () => this.#fill(cursor, question), wake });
    return cursor;
  }

  slabAfter(positionUs: number): ReturnType<ShardSource["slabAfter"]> {
    return this.log.slabAfter(positionUs);
  }

  /** Of what the replica here does not have, pages tell. */
  missedAfter(positionUs: number, wants: () => readonly MissingWant[]): MissedReport | undefined {
    return this.log.missedAfter(positionUs, wants);
  }

  missedToTail(positionUs: number, wants: readonly MissingWant[]): MissedReport {
    if (this.#isCurrent()) return this.log.missedToTail(positionUs, wants);
    const toUs = this.appliedUs;
    const fromUs = Math.min(positionUs, toUs);
    const count = Math.min(toUs - fromUs, this.#summary.ttvsMax + this.followedCount);
    return { shard: this.number, fromUs, toUs, count, estimated: true, reason: "expired" };
  }

  async fetch(ref: TtvRef): Promise<Ttv | undefined> {
    const isHere = (): boolean => ref.timeUs <= this.log.appliedUs || !this.isElsewhere;
    if (isHere()) {
      const found = await this.log.fetch(ref);
      // It may have been cleared meanwhile.
      if (found !== undefined || isHere()) return found;
    }
    const answer = await this.#insist({ kind: "fetch", atUs: ref.timeUs, ref });
    return decodePage(this.number, answer).ttvs[0];
  }

  /** Evidence as of now or later, by packet id: whether it is routed. */
  async takenIds(publisher: string, incarnation: number): Promise<ReadonlyMap<number, boolean>> {
    const atUs = this.appliedUs;
    if (this.#isCurrent()) {
      const ids = await this.log.evidence.taken(publisher, incarnation);
      if (this.log.appliedUs >= atUs) return ids;
    }
    const told = decodeNumbers(await this.#insist({ kind: "taken", atUs, publisher, incarnation }));
    return new Map(told.map((each) => [each >>> 1, each % 2 === 1]));
  }

  /** Undefined: the replica here knows. */
  askWriterResult(stamp: WriterStamp): Promise<number | undefined> | undefined {
    if (this.#isCurrent()) return undefined;
    const asked = this.#insist({ kind: "result", atUs: this.appliedUs, stamp });
    return asked.then((answer) => decodeNumbers(answer)[0]);
  }

  /** Publishes at QoS 2 whose evidence is not released. Another replica only counts them. */
  async unreleased(): Promise<TakenId[] | number> {
    if (this.#isCurrent()) return this.log.evidence.unreleased();
    return decodeNumbers(await this.#insist({ kind: "unreleased", atUs: this.appliedUs }))[0] ?? 0;
  }

  /** Behind it `summary` is no older than what is applied now. */
  async refresh(): Promise<void> {
    if (!this.isElsewhere) return;
    const atUs = this.appliedUs;
    this.#takeSummary(atUs, await this.#insist({ kind: "facts", atUs }));
  }

  /** One try of a barrier by way of a replica. @throws STORE_REPLICA_UNREACHED. */
  async reach(): Promise<void> {
    this.#follow();
    const [timeUs = 0] = decodeNumbers(await this.#ask({ kind: "barrier", atUs: 0 }));
    await new Promise<void>((resolve) => this.whenApplied(timeUs, resolve));
    if (this.appliedUs < timeUs) throw this.log.shard.failure;
  }

  /** As that of a shard. */
  whenApplied(timeUs: number, then: () => void): void {
    this.#waits.add(timeUs, then);
    if (timeUs <= this.appliedUs) this.#tellApplied();
    else if (!this.#isFollowing) this.log.shard.whenApplied(timeUs, () => this.#tellApplied());
  }

  #tellApplied(): void {
    const { shard } = this.log;
    const untilUs = shard.failure === undefined ? this.appliedUs : Number.POSITIVE_INFINITY;
    for (const then of this.#waits.due(untilUs)) shard.callSafely(then);
  }

  // -------------------------------------------------------------- following

  #follow(): void {
    if (this.#isFollowing || this.log.shard.failure !== undefined) return;
    this.#isFollowing = true;
    void this.#followAll().finally(() => {
      this.#isFollowing = false;
      for (const timeUs of this.#waits.times) {
        this.log.shard.whenApplied(timeUs, () => this.#tellApplied());
      }
    });
  }

  async #followAll(): Promise<void> {
    const { whereabouts, wantsTtvs } = this.#parts;
    while (whereabouts.isElsewhere(this.number) && this.log.shard.failure === undefined) {
      try {
        const asked = { kind: "follow", atUs: this.dispatchedUs, wantsTtvs: wantsTtvs() } as const;
        this.#take(decodePage(this.number, await this.#ask(asked)));
      } catch (error) {
        if (!(await this.#mayGoOn(error))) return;
      }
      this.#tellApplied();
    }
  }

  #take({ ttvs, throughUs, isWhole }: Page): void {
    const { live, shard } = this.log;
    const tailUs = live.dispatchedUs;
    if (throughUs <= tailUs || shard.failure !== undefined) return;
    if (!isWhole) {
      this.followedCount++;
      this.forgetRecent();
      live.dispatch(throughUs);
      this.#parts.onJump(this, tailUs);
      return;
    }
    this.followedCount += ttvs.length;
    this.keepRecent();
    for (const ttv of ttvs) {
      this.#takenUs = ttv.timeUs;
      live.addWhole(ttv);
      live.dispatch(ttv.timeUs);
    }
    live.dispatch(throughUs);
  }

  /** Ends without a page where its reader can do without, or has to look anew. */
  async #fill(cursor: PageCursor, question: Question & { kind: "page" }): Promise<void> {
    while (!cursor.isClosed && !this.#isCurrent()) {
      try {
        cursor.fill(decodePage(this.number, await this.#ask(question)));
        return;
      } catch (error) {
        if (!(await this.#mayGoOn(error))) cursor.close();
      }
    }
    if (cursor.isClosed) return;
    cursor.fill({ ttvs: [], throughUs: question.afterUs, missed: [], isWhole: true });
  }

  async #askSummary(): Promise<void> {
    this.#summaryAtMs = this.#parts.clock.elapsedMs();
    const atUs = this.appliedUs;
    this.#takeSummary(atUs, await this.#ask({ kind: "facts", atUs }));
  }

  #takeSummary(atUs: number, answer: Uint8Array): void {
    if (atUs < this.#summaryUs) return;
    this.#summary = decodeSummary(answer);
    this.#summaryUs = atUs;
  }

  #ask(question: Question): Promise<Uint8Array> {
    return this.#parts.whereabouts.ask(this.number, encodeQuestion(question));
  }

  /** Of one replica after the other. */
  async #insist(question: Question): Promise<Uint8Array> {
    const { clock } = this.#parts;
    const endMs = clock.elapsedMs() + insistMsMax;
    for (;;) {
      try {
        return await this.#ask(question);
      } catch (error) {
        if (clock.elapsedMs() >= endMs || !(await this.#mayGoOn(error))) throw error;
      }
    }
  }

  /** Behind a pause; false where this node or the shard has ended. */
  async #mayGoOn(error: unknown): Promise<boolean> {
    if (isCodedError(error, "STORE_CLOSED") || this.log.shard.failure !== undefined) return false;
    this.#noteFailure(error);
    await sleep(this.#parts.clock, retryMs);
    return true;
  }

  /** Questions that reach nobody are counted by who carries them. */
  #noteFailure(error: unknown): void {
    if (isCodedError(error, "STORE_CLOSED") || isCodedError(error, "STORE_REPLICA_UNREACHED"))
      return;
    const fields = { shard: this.number, reason: toError(error).message };
    this.#parts.logger.error("store.replica_misread", fields);
  }

  // -------------------------------------------------------------- for those that have no replica

  /** @throws STORE_REPLICA_UNREACHED where this one cannot, and codes of bytes that make no sense. */
  async answer(question: Uint8Array): Promise<Uint8Array> {
    if (!this.#isCurrent()) throw storeErrors.replicaUnreached({ shard: this.number });
    return answerQuestion(this, decodeQuestion(question), this.#parts.subscribe(this));
  }

  /** From now on, for a while. */
  keepRecent(): RecentTtvs {
    this.#recentAtMs = this.#parts.clock.elapsedMs();
    if (this.#recent !== undefined) return this.#recent;
    const recent = new RecentTtvs(this.dispatchedUs);
    this.#recent = recent;
    this.log.live.tap = (ttv) => recent.add(ttv);
    return recent;
  }

  /** Also when something was passed over. */
  forgetRecent(): void {
    this.#recent = undefined;
    this.log.live.tap = undefined;
  }

  /** Resolves when the replica here has applied it, or time is up. */
  appliedWithin(timeUs: number, waitMs: number): Promise<void> | undefined {
    if (timeUs <= this.log.appliedUs) return undefined;
    return new Promise((resolve) => {
      const end = (): void => {
        cancel();
        this.#asking.delete(end);
        resolve();
      };
      const cancel = this.#parts.clock.schedule(waitMs, end);
      this.#asking.set(end, timeUs);
      this.#awaitNews();
    });
  }

  #awaitNews(): void {
    const { log } = this;
    if (this.#isAwaitingNews || this.#asking.size === 0 || log.shard.failure !== undefined) return;
    this.#isAwaitingNews = true;
    log.shard.whenApplied(log.appliedUs + 1, () => {
      this.#isAwaitingNews = false;
      for (const [end, timeUs] of this.#asking) if (timeUs <= log.appliedUs) end();
      this.#awaitNews();
    });
  }
}
