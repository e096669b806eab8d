// A shard of a log database: what its items mean, where its generations are, and what readers see.
//
// Two views of the current generation: items are cooked against `#cooking` and applied to
// `#current`; they differ only while a rotation is on its way through the log.
// Invariants: a topic's stream is decided while cooking and travels in the entry; evidence and
// writer results are part of the same entry as their message; a directory goes only after the
// checkpoint that no longer names it, unless that has no room (`removeDroppedEarly`).

import {
  assert,
  assertPresent,
  type ByteReader,
  type ByteSource,
  type ByteWriter,
  type CodedError,
  type Counters,
} from "../base/index.ts";
import type { KvEntry } from "../kv/index.ts";
import type {
  AppendDone,
  AppendOutcome,
  AppendRequest,
  AppendRun,
  AppendRunDone,
  MissedReport,
  Ttv as PublicTtv,
  PublisherClaim,
  RunEvidence,
  ShardNumber,
  TtvRef,
  WriterStamp,
} from "./api.ts";
import { AppliedAppends } from "./applied-appends.ts";
import type { BlockRoom } from "./block-room.ts";
import { tellStore } from "./channel.ts";
import { CookedAppend, type CookingReign } from "./cooked-append.ts";
import { CookedReleases, cookRun } from "./cooked-run.ts";
import type { CopySource } from "./copies/copy-source.ts";
import { LogMove } from "./copies/log-move.ts";
import type { StagedLog } from "./copies/log-staging.ts";
import { LogSupply } from "./copies/log-supply.ts";
import type { StagedState } from "./copies/staged.ts";
import type { Lts } from "./core/lts.ts";
import { writeLtsRecords } from "./core/lts-codec.ts";
import { countMissed, type MissingStretch, type MissingWant } from "./core/missing.ts";
import { toPublicTtv } from "./deliverable.ts";
import { storeErrors } from "./errors.ts";
import {
  asCodedError,
  type EvidenceItem,
  type EvidenceTable,
  itemOf,
  writeEvidence,
} from "./evidence.ts";
import type { LogFront } from "./fronts.ts";
import { type HoldTable, writeHold } from "./holds.ts";
import { LiveOffers } from "./live-offers.ts";
import { learnedBytesMax, logItemKind, namesBytesMax, readAppend } from "./log-items.ts";
import { applyToState, captureLog, type LogState } from "./log-state.ts";
import type { CheckpointImage, Item, ShardMachine } from "./machine.ts";
import { allAfter, MissedSpans } from "./missed-spans.ts";
import type { UseTable } from "./pools/filter-use.ts";
import type { ShardSource } from "./pools/source.ts";
import type { WithRoom } from "./room-wait.ts";
import type { Shard } from "./shard.ts";
import type { ShardStore } from "./shard-store.ts";
import type { Generations } from "./slab/generations.ts";
import type { LogSlab } from "./slab/log-slab.ts";
import type { RepackCounts, RepackParts } from "./slab/repack.ts";
import { gainsByRepack, repackGeneration } from "./slab/repack-generation.ts";
import { readStamped, Stamping } from "./stamped.ts";
import type { WriterTable } from "./writers.ts";

export const logShardCounterHelp = {
  ttvsAppended: "messages stored, those replayed at a start included",
  ttvsSkipped: "replayed messages whose generation is gone",
  repeatsAnswered: "appends that were not stored again: evidence or a writer showed a repeat",
};

export type LogShardCounters = Counters<typeof logShardCounterHelp>;

export type LogShardParts = {
  readonly ordinal: number;
  readonly state: LogState;
  /** Loads it anew, once the stores hold what another replica had. */
  readonly load: () => Promise<LogState>;
  /** Copies the slabs that are lacking. */
  readonly stage: (source: CopySource, facts: readonly KvEntry[]) => Promise<StagedLog>;
  /** The state is another, later one: readers at the tail, which was at `tailUs`, are behind. */
  readonly onMoved: (tailUs: number) => void;
  readonly withRoom: WithRoom;
  readonly room: Pick<BlockRoom, "keepsReplay">;
  readonly interest: UseTable;
  readonly counters: LogShardCounters;
  readonly phase: (name: string) => void;
};

/** Unwritten blocks above which replay waits for the disk. */
const replayMemoryBytesMax = 32 * 1024 * 1024;

export class LogShard implements ShardMachine, ShardSource, LogFront {
  readonly ordinal: number;
  /** Of all log shards of its store. */
  readonly counters: LogShardCounters;
  readonly #parts: LogShardParts;
  #state: LogState;
  /** Another one once this process was deposed: what an earlier reign decided is forgotten. */
  #reign: CookingReign;
  /** The slab of an own rotation is being opened: the next leader's would open it once more. */
  #preparing: Promise<void> | undefined;
  readonly #phase: (name: string) => void;
  #shard: Shard | undefined;
  readonly live: LiveOffers;
  #rotation: Promise<void> | undefined;
  /** Its commit time, once it is cooked. */
  #rotationUs = Number.POSITIVE_INFINITY;
  readonly #appends = new AppliedAppends(this);
  readonly #missed = new MissedSpans();
  readonly move = new LogMove();
  /** What is cooked for other nodes carries their stamps. */
  readonly stamping = new Stamping(logItemKind.stamped);

  constructor(parts: LogShardParts) {
    this.ordinal = parts.ordinal;
    this.counters = parts.counters;
    this.#parts = parts;
    this.#state = parts.state;
    this.live = new LiveOffers(parts.interest, parts.ordinal, () => this.number);
    this.#reign = this.#newReign();
    this.#phase = parts.phase;
    this.#appends.relearns = parts.state.generations.isCurrentLost;
  }

  /** Closes the circle of shard and machine; called once, before anything else. */
  attach(shard: Shard): void {
    this.#shard = shard;
    this.live.dispatchedUs = shard.appliedUs;
  }

  get shard(): Shard {
    return assertPresent(this.#shard, "log shard without its engine");
  }

  get evidence(): EvidenceTable {
    return this.#state.evidence;
  }

  get generations(): Generations {
    return this.#state.generations;
  }

  /** TTVs that it has applied since it was opened. */
  get appendedCount(): number {
    return this.#appends.count;
  }

  get holds(): HoldTable {
    return this.#state.holds;
  }

  get writers(): WriterTable {
    return this.#state.writers;
  }

  get number(): ShardNumber {
    return this.shard.number;
  }

  get appliedUs(): number {
    return this.shard.appliedUs;
  }

  /** Everything up to here has been offered to the readers at the tail. */
  get dispatchedUs(): number {
    return this.live.dispatchedUs;
  }

  get isAwaited(): boolean {
    return this.generations.waits.isAny;
  }

  /** Replay is over: dispatch begins behind it. */
  async begin(): Promise<void> {
    this.live.dispatchedUs = this.appliedUs;
    // What was replayed in another way than it stands in the log must not be replayed again.
    if (this.#appends.relearns) await this.shard.checkpoint();
    this.#appends.relearns = false;
  }

  // -------------------------------------------------------------- cooking

  /** REQUIRES: evidence or a writer's stamp, not both. */
  append(request: AppendRequest, done: AppendDone): void {
    assert(request.evidence === undefined || request.writer === undefined, "two kinds of repeats");
    const item = new CookedAppend(this.#reign, request, done);
    const patternBytes = request.keep ? this.generations.cooking.lts.patternBytesMax : 0;
    const refusal = this.shard.refusal ?? this.shard.sizeError(item.sizeBytes + patternBytes);
    if (refusal !== undefined) return done(refusal, undefined);
    try {
      if (this.#isRepeat(request, done)) return;
    } catch (error) {
      return done(asCodedError(error), undefined);
    }
    if (request.keep) item.placeIn(this.generations.cooking.lts);
    this.shard.cook(this.stamping.wrap(item));
  }

  /** Many appends of one publisher; see `AppendRun`. */
  appendRun(run: AppendRun, done: AppendRunDone): void {
    const lts = (): Lts => this.generations.cooking.lts;
    cookRun(this.shard, { run, lts, done, writer: undefined, reign: this.#reign });
  }

  /** As one item, whose last append has the stamp. REQUIRES: decided as new, and not too large. */
  appendStamped(run: AppendRun, writer: WriterStamp, done: AppendRunDone): void {
    const reign = this.#reign;
    const lts = (): Lts => this.generations.cooking.lts;
    const told: AppendRunDone = (error, span) => {
      if (error !== undefined && reign === this.#reign) this.writers.refuse(writer, error);
      done(error, span);
    };
    cookRun(this.shard, { run, lts, done: told, writer, reign });
  }

  release(item: EvidenceItem, done: (error: CodedError | undefined, known: boolean) => void): void {
    const { refusal } = this.shard;
    if (refusal !== undefined) return done(refusal, false);
    const onDurable = (error: CodedError | undefined): void =>
      this.shard.callSafely(() => done(error, true));
    try {
      const decision = this.evidence.decideRelease(item, onDurable);
      if (decision === "unknown") return done(undefined, false);
      if (decision === "pending") return;
    } catch (error) {
      return done(asCodedError(error), false);
    }
    const sizeBytes = namesBytesMax(item.publisher);
    const reign = this.#reign;
    const release: Item = {
      kind: logItemKind.release,
      sizeBytes,
      encode: (writer, _, names) => writeEvidence(writer, item, names),
      done: (error) => {
        const isLost = error !== undefined && reign === this.#reign;
        if (isLost) this.evidence.refuseReleased(item, error);
        done(error, true);
      },
    };
    this.shard.cook(this.stamping.wrap(release));
  }

  releaseRun(
    publisher: string,
    evidence: RunEvidence,
    done: (error: CodedError | undefined) => void,
  ): boolean {
    return CookedReleases.cook(this.shard, { publisher, evidence, reign: this.#reign, done });
  }

  /** Removes all evidence of an incarnation that has ended. Resolves when durable. */
  async endEvidence(publisher: string, incarnation: number): Promise<void> {
    const ids = await this.evidence.decideEnd(publisher, incarnation);
    if (ids.length === 0) return;
    await this.#commit({
      kind: logItemKind.endEvidence,
      sizeBytes: namesBytesMax(publisher) + 2 * ids.length,
      encode: (writer) => {
        writer.string(publisher).u64(incarnation).varint(ids.length);
        for (const id of ids) writer.u16(id);
      },
    });
  }

  /** Opens a writer; its epoch is the commit time of the opening. */
  async openWriter(name: string, countMax?: number): Promise<number> {
    const sizeBytes = namesBytesMax(name);
    const refusal = this.shard.refusal ?? this.shard.sizeError(sizeBytes);
    if (refusal !== undefined) throw refusal;
    this.writers.decideOpen(name, this.shard.nowUs(), countMax);
    const encode = (writer: ByteWriter): void => void writer.string(name);
    return this.#commit({ kind: logItemKind.openWriter, sizeBytes, encode });
  }

  /** Removes a writer and its results. Resolves when durable. */
  async closeWriter(name: string): Promise<void> {
    const encode = (writer: ByteWriter): void => void writer.string(name);
    await this.#commit({ kind: logItemKind.closeWriter, sizeBytes: namesBytesMax(name), encode });
  }

  writerResult(stamp: WriterStamp): number | undefined {
    return this.writers.resultOf(stamp);
  }

  /** Ends the current generation and begins the next. Resolves when that is checkpointed. */
  rotate(): Promise<void> {
    // One that is under way does not end the generation of what was cooked behind it.
    const isPassed = this.#rotation !== undefined && this.shard.cookedUs > this.#rotationUs;
    this.#rotation ??= this.#rotate().finally(() => {
      this.#rotation = undefined;
      this.#rotationUs = Number.POSITIVE_INFINITY;
    });
    return isPassed ? this.#rotation.then(() => this.rotate()) : this.#rotation;
  }

  /**
   * Drops sealed generations that end at or before `untilUs`; those that a hold keeps only by
   * force. Resolves with how many, when that is durable.
   */
  async dropUntil(untilUs: number, options: { readonly force?: boolean } = {}): Promise<number> {
    const numbers = this.generations
      .droppable(untilUs)
      .filter(({ toUs }) => options.force === true || this.holds.keeping(toUs - 1).length === 0)
      .map(({ number }) => number);
    await this.drop(numbers);
    return numbers.length;
  }

  /** Drops these sealed generations; resolves when that is durable. */
  async drop(numbers: readonly number[]): Promise<void> {
    if (numbers.length === 0) return;
    const item = {
      kind: logItemKind.drop,
      sizeBytes: namesBytesMax("") + 4 * numbers.length,
      encode: (writer: ByteWriter) => {
        writer.varint(numbers.length);
        for (const number of numbers) writer.u32(number);
      },
    };
    // Replay is over: from this item on, numbers are those of the table here.
    await this.#commit(item, () => this.generations.renumbered.clear());
    const hasNoRoom = this.generations.removeDroppedEarly(this.shard.checkpointUs);
    const checkpoint = this.shard.checkpoint();
    if (hasNoRoom)
      checkpoint.catch(() => undefined); // the shard logged why
    else await checkpoint;
    tellStore({ event: "generations_dropped", shard: this.number, generations: numbers });
  }

  /** Makes or moves a hold: TTVs later than `afterUs` stay. Resolves when durable. */
  async hold(name: string, afterUs: number): Promise<void> {
    this.holds.checkRoom(name);
    const encode = (writer: ByteWriter): void => writeHold(writer, name, afterUs);
    const item = { kind: logItemKind.hold, sizeBytes: namesBytesMax(name), encode };
    await this.#commit(item).finally(this.holds.expect(name, afterUs));
  }

  async releaseHold(name: string): Promise<void> {
    const encode = (writer: ByteWriter): void => void writer.string(name);
    await this.#commit({ kind: logItemKind.releaseHold, sizeBytes: namesBytesMax(name), encode });
  }

  /** Packs a sealed generation anew; undefined when it is not there, or packed just now. */
  async repack(
    number: number,
    parts: Omit<RepackParts, "phase">,
  ): Promise<RepackCounts | undefined> {
    const checkpoint = (): Promise<void> => this.shard.checkpoint();
    const all = { ...parts, phase: this.#phase, checkpoint };
    const counts = await repackGeneration(this.generations, number, all);
    if (counts !== undefined) {
      tellStore({ event: "generation_packed", shard: this.number, generation: number });
    }
    return counts;
  }

  gainsByRepack(number: number, nowUs: number): Promise<boolean> {
    return gainsByRepack(this.generations, number, nowUs);
  }

  /** Seals some of what is open, so that its memory can be freed by writing it. */
  relieve(): void {
    this.generations.current.sealLargest();
  }

  async #rotate(): Promise<void> {
    const reign = this.#reign;
    const preparing = this.generations.prepareNext();
    this.#preparing = Promise.allSettled([preparing]).then(() => {
      this.#preparing = undefined;
    });
    const next = await preparing;
    if (reign !== this.#reign) {
      const reason = "leaders changed while the next generation was made ready";
      throw storeErrors.proposalRefused({ shard: this.number, reason });
    }
    const records = next.lts.records();
    const item = {
      kind: logItemKind.rotate,
      sizeBytes: namesBytesMax("") + learnedBytesMax(records),
      encode: (writer: ByteWriter) => writeLtsRecords(writer.u32(next.generation), records),
    };
    await this.#commit(item, () => {
      this.generations.cookInto(next);
      this.#rotationUs = this.shard.cookedUs;
    });
    this.#phase("generation.rotated");
    await this.shard.checkpoint();
    this.#phase("generation.sealed");
    const { generation } = next;
    tellStore({ event: "generation_begun", shard: this.number, generation });
  }

  /** Resolves with the item's time when it is applied. `onCooked` runs once it is decided. */
  #commit(item: Omit<Item, "done">, onCooked: () => void = () => undefined): Promise<number> {
    return new Promise((resolve, reject) => {
      const { refusal } = this.shard;
      if (refusal !== undefined) return reject(refusal);
      const reign = this.#reign;
      const timeUs = this.shard.cook({
        done: (error) => (error === undefined ? resolve(timeUs) : reject(error)),
        ...item,
      });
      // Deposed within it, by an entry that was refused: what it decides is forgotten already.
      if (reign === this.#reign) onCooked();
    });
  }

  #isRepeat(request: AppendRequest, done: AppendDone): boolean {
    const { evidence, publisher, writer } = request;
    if (evidence !== undefined) {
      const decision = this.evidence.decide(itemOf(publisher, evidence), (error) =>
        this.#answer(done, error, { kind: "repeat" }),
      );
      if (decision === "new") return false;
      this.counters.repeatsAnswered++;
      if (decision === "repeat_applied") done(undefined, { kind: "repeat" });
      return true;
    }
    if (writer === undefined) return false;
    const decision = this.writers.decide(writer, (error, timeUs) =>
      this.#answer(done, error, { kind: "stored", timeUs }),
    );
    if (decision === "repeat") this.counters.repeatsAnswered++;
    return decision === "repeat";
  }

  #answer(done: AppendDone, error: CodedError | undefined, outcome: AppendOutcome): void {
    this.shard.callSafely(() => done(error, error === undefined ? outcome : undefined));
  }

  #newReign(): CookingReign {
    const reign: CookingReign = {
      refused: (request, error) => {
        if (reign === this.#reign) this.#refuse(request, error);
      },
      evidence: () => (reign === this.#reign ? this.evidence : undefined),
    };
    return reign;
  }

  /** Nothing of this append will be applied: whoever repeated it waits no longer. */
  #refuse({ publisher, evidence, writer }: AppendRequest, error: CodedError): void {
    if (evidence !== undefined) this.evidence.refuseTaken(itemOf(publisher, evidence), error);
    if (writer !== undefined) this.writers.refuse(writer, error);
  }

  // -------------------------------------------------------------- machine

  apply(kind: number, timeUs: number, body: ByteReader): void {
    if (kind === logItemKind.append) {
      this.#appends.apply(readAppend(body, timeUs), timeUs);
    } else if (kind === logItemKind.stamped) {
      const stamped = readStamped(body);
      if (stamped.kind !== 0) this.apply(stamped.kind, timeUs, body);
      this.writers.applyResult(stamped.stamp, timeUs, stamped.refusal);
    } else {
      applyToState(this.#state, { shard: this.number, kind, timeUs }, body);
    }
  }

  applyRun(kind: number, timeUs: number, body: ByteReader, countMax: number): number {
    return kind === logItemKind.append ? this.#appends.applyRun(timeUs, body, countMax) : 0;
  }

  applyCooked(item: Item, timeUs: number, entry: ByteSource, endsAt: number): boolean {
    return this.#appends.applyCooked(item, timeUs, entry, endsAt);
  }

  dispatch(timeUs: number): void {
    this.live.dispatch(timeUs);
  }

  beforeReplay(kind: number, body: ByteReader): Promise<void> | undefined {
    if (kind === logItemKind.rotate) {
      const number = body.u32();
      return this.#parts.withRoom(async () => {
        if (this.#preparing !== undefined) await this.#preparing;
        await this.generations.prepareNext(number);
      });
    }
    if (this.generations.memoryBytes < replayMemoryBytesMax) return undefined;
    return this.#parts.room.keepsReplay ? undefined : this.generations.current.flush();
  }

  entriesLost(): void {
    this.#appends.relearns = true;
    this.evidence.entriesLost();
  }

  claim(): void {
    // What was opened while another led knows nothing of what that one took.
    this.evidence.depose(storeErrors.fateUnknown({ shard: this.number }));
  }

  depose(reason: CodedError): void {
    this.#reign = this.#newReign();
    this.evidence.depose(reason);
    this.writers.depose(reason);
    this.generations.depose();
  }

  supply(store: ShardStore): CopySource {
    return new LogSupply(store, this);
  }

  async stage(source: CopySource, facts: readonly KvEntry[]): Promise<StagedState> {
    this.generations.hasStaged = true;
    const staged = await this.#parts.stage(source, facts);
    return this.move.to(staged, {
      leave: () => this.generations.close(),
      load: this.#parts.load,
      put: (state) => {
        this.depose(storeErrors.fateUnknown({ shard: this.number }));
        this.#state = state;
        this.#appends.relearns = state.generations.isCurrentLost;
        const tailUs = this.live.dispatchedUs;
        this.live.dispatch(this.appliedUs);
        this.#parts.onMoved(tailUs);
      },
    });
  }

  capture(): CheckpointImage {
    const { ordinal, appliedUs } = this;
    return captureLog(this.#state, this.#parts.interest, { ordinal, appliedUs });
  }

  // -------------------------------------------------------------- reading

  slabAfter(positionUs: number): LogSlab | undefined | Promise<LogSlab | undefined> {
    const moving = this.move.over;
    if (moving !== undefined) return moving.then(() => this.slabAfter(positionUs));
    return this.generations.slabAfter(positionUs);
  }

  missedAfter(positionUs: number, wants: () => readonly MissingWant[]): MissedReport | undefined {
    const found = this.#missed.after(positionUs, this.generations.missing, this.shard.recoveries);
    return found === undefined ? undefined : this.#report(found, wants());
  }

  missedToTail(positionUs: number, wants: readonly MissingWant[]): MissedReport {
    // Streams count what is sealed.
    this.generations.current.sealAll();
    return this.#report(allAfter(positionUs, this.generations, this.shard), wants);
  }

  #report(found: MissingStretch, wants: readonly MissingWant[]): MissedReport {
    const span = { fromUs: found.afterUs, toUs: found.untilUs, reason: found.reason };
    return { shard: this.number, ...span, ...countMissed(found, wants) };
  }

  async fetch(ref: TtvRef): Promise<PublicTtv | undefined> {
    const ttv = await this.move.around(() => this.generations.fetch(ref));
    return ttv === undefined ? undefined : toPublicTtv(ttv);
  }

  openEvidence(publisher: string, claim: PublisherClaim): Promise<void> {
    return this.evidence.open(publisher, claim);
  }

  closeEvidence(publisher: string, claim: PublisherClaim): void {
    this.evidence.close(publisher, claim);
  }

  listEvidence(publisher: string, claim: PublisherClaim): number[] {
    return this.evidence.list(publisher, claim);
  }

  areNew(publisher: string, evidence: RunEvidence): boolean {
    return this.evidence.areNew(publisher, evidence);
  }

  isTaken(item: EvidenceItem): boolean {
    return this.evidence.isTaken(item);
  }

  isRouted(item: EvidenceItem): boolean {
    return this.evidence.isRouted(item);
  }

  close(): Promise<void> {
    this.move.end();
    return this.generations.close();
  }
}
