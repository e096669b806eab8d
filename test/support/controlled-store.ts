// A store with hands on it: it refuses appends, fails them, or keeps their completion back until the
// test lets them go, in any order. Everything else is done by the store inside, fake or real.

import type { Cancel, Clock, CodedError } from "../../src/base/index.ts";
import type {
  AppendDone,
  AppendOutcome,
  AppendRequest,
  AppendRun,
  AppendRunDone,
  EvidenceFace,
  InterestFace,
  MapShard,
  MapWrite,
  ShardNumber,
  Store,
  Subscriber,
  SubscriberOptions,
  Ttv,
  TtvRef,
  WriterStamp,
} from "../../src/store/index.ts";
export type KeptAppend = {
  readonly request: AppendRequest;
  /** Durable now: the store hands it on and tells the caller. */
  commit(): void;
  fail(error: CodedError): void;
};

/** Longer than a client needs to say what it has to say, however the network cuts it. */
const laterMs = 5;

/**
 * An append that is not taken: `at_once` when it is made, as is then what comes behind it in this moment,
 * `later` as if on its way to the log.
 */
export type Fate = { readonly error: CodedError; readonly when: "at_once" | "later" };

export class ControlledStore implements Store {
  readonly inner: Store;
  #refusal: CodedError | undefined;
  /** Set: there is room for messages, and none for new rows. */
  refusesGrowth: CodedError | undefined;
  /** Set: appends fail with it when they are made. */
  failAppends: CodedError | undefined;
  /** Decides about each append; undefined: it is taken. */
  fate: ((request: AppendRequest) => Fate | undefined) | undefined;
  /** True: the answers to appends wait in `kept`. */
  keepsAnswers = false;
  readonly kept: KeptAppend[] = [];
  readonly appended: AppendRequest[] = [];
  /** Those who wait for the end of `refusal`. */
  readonly listeners = new Set<() => void>();

  /** When it last refused one at once. */
  #shut: { readonly ms: number; readonly fate: Fate } | undefined;
  readonly #clock: Clock;

  constructor(inner: Store, clock: Clock) {
    this.inner = inner;
    this.#clock = clock;
  }

  get refusal(): CodedError | undefined {
    return this.#refusal ?? this.inner.refusal;
  }

  get catchUp(): Store["catchUp"] {
    return this.inner.catchUp;
  }

  get catchUpTtvs(): number | undefined {
    return this.inner.catchUpTtvs;
  }

  get growthRefusal(): CodedError | undefined {
    return this.refusesGrowth ?? this.inner.growthRefusal;
  }

  expectGrowth(writes: readonly MapWrite[]): () => void {
    return this.inner.expectGrowth?.(writes) ?? (() => undefined);
  }

  refusalOf(): CodedError | undefined {
    return this.refusal;
  }

  set refusal(error: CodedError | undefined) {
    this.#refusal = error;
  }

  get logShards(): readonly ShardNumber[] {
    return this.inner.logShards;
  }

  get stateShards(): readonly MapShard[] {
    return this.inner.stateShards;
  }

  get interest(): InterestFace {
    return this.inner.interest;
  }

  get evidence(): EvidenceFace {
    return this.inner.evidence;
  }

  state(ownerKey: string): MapShard {
    return this.inner.state(ownerKey);
  }

  append(request: AppendRequest, done: AppendDone): void {
    this.appended.push(request);
    const failure = this.failAppends ?? this.#refusal;
    const fate = this.#fateOf(request);
    if (failure !== undefined || fate?.when === "at_once") {
      done(failure ?? fate?.error, undefined);
      return;
    }
    if (fate !== undefined) {
      this.#clock.schedule(laterMs, () => done(fate.error, undefined));
      return;
    }
    if (!this.keepsAnswers) {
      this.inner.append(request, done);
      return;
    }
    const timeUs = this.#clock.wallUs() + this.appended.length;
    const outcome: AppendOutcome = { kind: "stored", timeUs };
    this.kept.push({
      request,
      commit: () => done(undefined, outcome),
      fail: (error) => done(error, undefined),
    });
  }

  /** In one piece where nobody has a hand on it, else one by one. */
  appendRun(run: AppendRun, done: AppendRunDone): void {
    const requests = run.topics.map((_topic, index) => requestOf(run, index));
    const isControlled = this.keepsAnswers || (this.failAppends ?? this.#refusal) !== undefined;
    if (!isControlled && this.fate === undefined && this.inner.appendRun !== undefined) {
      this.appended.push(...requests);
      this.inner.appendRun(run, done);
      return;
    }
    for (const [from, request] of requests.entries()) {
      this.append(request, (error, outcome) => {
        const timeUs = outcome?.kind === "stored" ? outcome.timeUs : 0;
        done(error, { from, count: 1, timeUs });
      });
    }
  }

  #fateOf(request: AppendRequest): Fate | undefined {
    const nowMs = this.#clock.elapsedMs();
    if (this.#shut?.ms === nowMs) return this.#shut.fate;
    const fate = this.fate?.(request);
    this.#shut = fate?.when === "at_once" ? { ms: nowMs, fate } : undefined;
    return fate;
  }

  onceWritable(listener: () => void): Cancel {
    if (this.#refusal === undefined) return this.inner.onceWritable(listener);
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  shardOf(topic: string, publisher: string): ShardNumber {
    return this.inner.shardOf(topic, publisher);
  }

  openWriter(name: string, publisher: string, topic?: string): Promise<number> {
    return this.inner.openWriter(name, publisher, topic);
  }

  hasAppended(stamp: WriterStamp, publisher: string): Promise<boolean> {
    return this.inner.hasAppended(stamp, publisher);
  }

  closeWriter(name: string, publisher: string, topic?: string): Promise<void> {
    return this.inner.closeWriter(name, publisher, topic);
  }

  /** The store takes writes again. */
  recover(): void {
    this.#refusal = undefined;
    for (const listener of [...this.listeners]) if (this.listeners.delete(listener)) listener();
  }

  allApplied(): Promise<unknown> | undefined {
    return this.inner.allApplied?.();
  }

  tail(): Map<ShardNumber, number> {
    return this.inner.tail();
  }

  get isShared(): boolean {
    return this.inner.isShared;
  }

  barrier(shard: ShardNumber): Promise<void> | undefined {
    return this.inner.barrier(shard);
  }

  subscribe<T>(options: SubscriberOptions<T>): Subscriber<T> {
    return this.inner.subscribe(options);
  }

  fetch(refs: readonly TtvRef[]): Promise<Array<Ttv | undefined>> {
    return this.inner.fetch(refs);
  }

  rotate(): Promise<void> {
    return this.inner.rotate();
  }

  dropUntil(untilUs: number): Promise<void> {
    return this.inner.dropUntil(untilUs);
  }

  checkpoint(): Promise<void> {
    return this.inner.checkpoint();
  }

  start(): Promise<void> {
    return this.inner.start();
  }

  close(): Promise<void> {
    return this.inner.close();
  }
}

function requestOf(run: AppendRun, index: number): AppendRequest {
  const { publisher, form, qos, topics, bytes, starts, expiry } = run;
  const { packetIds = [], ...claim } = run.evidence ?? { incarnation: 0, ownerEpoch: 0 };
  return {
    ...{ topic: topics[index]!, publisher, form, qos, retain: false },
    ...{ expiryUs: expiry?.timesUs[index] ?? 0, expiryOffset: expiry?.offsets[index] ?? 0 },
    ...{ keep: true, evidence: run.evidence && { ...claim, packetId: packetIds[index]! } },
    frame: bytes.subarray(starts[index], starts[index + 1]),
  };
}
