// A log shard at any node of a cluster: whatever is written to it goes to whoever leads it.
//
// Keeps: an owner of evidence is a claim in the log, and what older owners had taken by then is applied
// here before it is open; which ids are taken is known here from then on, since nobody else takes any.
// No message is stored behind one of its publisher that is fenced
// (docs/decisions/145-order-behind-a-cut.md).

import { type Clock, type CodedError, isCodedError } from "../base/index.ts";
import type {
  AppendDone,
  AppendRequest,
  AppendRun,
  AppendRunDone,
  Decided,
  EvidenceItem,
  LogFront,
  LogReplica,
  PublisherClaim,
  ShardCall,
  ShardRequest,
  WriterStamp,
} from "../store/index.ts";
import {
  appendBytesMax,
  appendEach,
  cutRun,
  errorOf,
  refusals,
  storeErrors,
} from "../store/index.ts";
import { requestBytes } from "./core/request-codec.ts";
import { versionOf } from "./core/versions.ts";
import type { Ask } from "./map-front.ts";

/** Who publishes at this node. */
type Owner = {
  claim: PublisherClaim;
  opens: number;
  /** Taken, asked for included; whether they are routed. */
  ids: Map<number, boolean>;
  /** The number of its last message that others must not pass, until that is known to be stored. */
  unsure: number | undefined;
  /** Messages under way that name it. */
  namedCount: number;
  /** Once its incarnation is to end, none names it any more: who waits for those that do. */
  enders: Array<() => void> | undefined;
};

type MessageRequest = ShardRequest & { kind: "append" | "run" };
type HoldRequest = ShardRequest & { kind: "hold" | "release_hold" };

export type LogFrontParts = {
  readonly replica: LogReplica;
  readonly ask: Ask;
  /** Has it carried out by the leader; resolves when it is applied here. */
  readonly call: (call: ShardCall) => Promise<number>;
  /** Of the cluster, in force: whoever may lead knows what it brings. */
  readonly version: () => number;
  readonly clock: Clock;
  /** As long as a request is waited for. */
  readonly waitMs: number;
};

/** An entry has stamps and numbers beside the request. */
const itemOverheadBytes = 1_024;

export class ForwardedLog implements LogFront {
  readonly #parts: LogFrontParts;
  readonly #owners = new Map<string, Owner>();
  /** The last order for each hold, while one is under way. */
  readonly #holdOrders = new Map<string, Promise<void>>();
  /** Numbers the messages. */
  #askedCount = 0;

  constructor(parts: LogFrontParts) {
    this.#parts = parts;
  }

  get number(): number {
    return this.#parts.replica.number;
  }

  append(request: AppendRequest, done: AppendDone): void {
    const { replica } = this.#parts;
    const { publisher, evidence, writer } = request;
    const asked: MessageRequest = { kind: "append", request };
    // As the leader counts it: what that can never take would hold up all behind it for good.
    const sizeBytes = appendBytesMax(request) + itemOverheadBytes;
    const refusal = replica.failure ?? replica.sizeError(sizeBytes);
    if (refusal !== undefined) return done(refusal, undefined);
    if (evidence !== undefined) {
      const owner = this.#owner(publisher, evidence);
      if (owner === undefined) return done(storeErrors.ownerFenced({ publisher }), undefined);
      const isRouted = owner.ids.get(evidence.packetId) ?? evidence.routed === true;
      owner.ids.set(evidence.packetId, isRouted);
    }
    this.#askMessage(asked, (error, timeUs, why) => {
      if (error !== undefined) return done(error, undefined);
      if (why !== refusals.repeat) return done(undefined, { kind: "stored", timeUs });
      if (writer === undefined) return done(undefined, { kind: "repeat" });
      const afar = this.askWriterResult(writer);
      if (afar === undefined) return this.#repeated(replica.writerResult(writer), done);
      const told = (first?: number): void => replica.callSafely(() => this.#repeated(first, done));
      afar.then(told, () => told());
    });
  }

  appendRun(whole: AppendRun, done: AppendRunDone): void {
    const { replica, version } = this.#parts;
    // Between nodes a run has no place for expiries.
    const pieces = version() >= versionOf.runs && whole.expiry === undefined ? cutRun(whole) : [];
    const fits = pieces.every(({ bytesMax }) => !replica.sizeError(bytesMax + itemOverheadBytes));
    if (pieces.length === 0 || !fits) return appendEach(whole, this, done);
    let refusal = replica.failure;
    for (const { from, run } of pieces) {
      const count = run.topics.length;
      const decided: Decided = (error, lastUs) => {
        refusal ??= error;
        done(error, { from, count, timeUs: error === undefined ? lastUs - count + 1 : 0 });
      };
      // Behind one that is refused at once none is tried.
      if (refusal === undefined) this.#askMessage({ kind: "run", run }, decided);
      else decided(refusal, 0, 0);
    }
  }

  /**
   * Behind one that may be fenced it names their owner, and so may be fenced itself. At QoS 0 always:
   * nobody sends that again before what comes from the next owner. So too where its repeat may have
   * gone unstored.
   */
  #askMessage(message: MessageRequest, done: Decided): void {
    const { ask, version } = this.#parts;
    const { publisher, qos, evidence } = message.kind === "run" ? message.run : message.request;
    const single = message.kind === "append" ? message.request : undefined;
    const owner = single?.writer === undefined ? this.#owners.get(publisher) : undefined;
    const number = ++this.#askedCount;
    let named: Owner | undefined;
    if (owner !== undefined && owner.enders === undefined && version() >= versionOf.ownedMessages) {
      const isUnsure = owner.unsure !== undefined || single?.isWantedLate === true;
      if (evidence === undefined && (isUnsure || qos === 0)) named = owner;
      if (evidence !== undefined || isUnsure) owner.unsure = number;
    }
    const asked = named === undefined ? message : withOwner(message, named.claim);
    if (named !== undefined) named.namedCount++;
    ask(asked, (lost, timeUs, why) => {
      const error = lost ?? errorOf(why, asked);
      if (error === undefined && owner?.unsure === number) owner.unsure = undefined;
      if (named !== undefined && --named.namedCount === 0) {
        for (const goOn of named.enders ?? []) goOn();
      }
      done(error, timeUs, why);
    });
  }

  /** Without a time its writer was opened anew since, or no replica tells. */
  #repeated(timeUs: number | undefined, done: AppendDone): void {
    if (timeUs !== undefined) done(undefined, { kind: "stored", timeUs });
    else done(storeErrors.fateUnknown({ shard: this.number }), undefined);
  }

  release(item: EvidenceItem, done: (error: CodedError | undefined, known: boolean) => void): void {
    const { publisher, packetId } = item;
    const owner = this.#owner(publisher, item);
    if (owner === undefined) return done(storeErrors.ownerFenced({ publisher }), false);
    owner.ids.delete(packetId);
    const asked: ShardRequest = { kind: "release", item };
    this.#parts.ask(asked, (lost, _, why) => {
      done(this.#isDropped() ? undefined : (lost ?? errorOf(why, asked)), why === refusals.none);
    });
  }

  openEvidence(publisher: string, claim: PublisherClaim): Promise<void> {
    return this.#unlessDropped(this.#openEvidence(publisher, claim));
  }

  async #openEvidence(publisher: string, claim: PublisherClaim): Promise<void> {
    const { incarnation, ownerEpoch } = claim;
    await this.#ask({ kind: "claim", item: { publisher, incarnation, ownerEpoch, packetId: 0 } });
    const taken = await this.#parts.replica.takenIds(publisher, incarnation);
    const known = this.#owners.get(publisher);
    if (known?.claim.incarnation === incarnation) {
      known.opens++;
      // The same owner goes on: what is under way here is known here alone. Before a later one others
      // may have been, at other nodes.
      if (ownerEpoch > known.claim.ownerEpoch) Object.assign(known, { claim, ids: new Map(taken) });
      return;
    }
    this.#owners.set(publisher, {
      claim,
      opens: 1,
      ids: new Map(taken),
      unsure: undefined,
      namedCount: 0,
      enders: undefined,
    });
  }

  closeEvidence(publisher: string, claim: PublisherClaim): void {
    const owner = this.#owners.get(publisher);
    if (owner === undefined || owner.claim.incarnation !== claim.incarnation) return;
    if (--owner.opens <= 0) this.#owners.delete(publisher);
  }

  /** Behind what names its owner here: a call passes the queue, and would fence that. */
  async endEvidence(publisher: string, incarnation: number): Promise<void> {
    const owner = this.#owners.get(publisher);
    if (owner?.claim.incarnation === incarnation) {
      owner.enders ??= [];
      if (owner.namedCount > 0) await new Promise<void>((goOn) => owner.enders?.push(goOn));
    }
    await this.#unlessDropped(this.#parts.call({ kind: "end_evidence", publisher, incarnation }));
    if (this.#owners.get(publisher)?.claim.incarnation === incarnation) {
      this.#owners.delete(publisher);
    }
  }

  listEvidence(publisher: string, claim: PublisherClaim): number[] {
    const owner = this.#owner(publisher, claim);
    if (owner === undefined) throw storeErrors.ownerFenced({ publisher });
    return [...owner.ids.keys()].sort((a, b) => a - b);
  }

  isTaken({ publisher, incarnation, packetId }: EvidenceItem): boolean {
    const owner = this.#owners.get(publisher);
    return owner?.claim.incarnation === incarnation && owner.ids.has(packetId);
  }

  isRouted({ publisher, packetId }: EvidenceItem): boolean {
    return this.#owners.get(publisher)?.ids.get(packetId) === true;
  }

  /** The commit time of the opening is the writer's epoch. */
  openWriter(name: string): Promise<number> {
    return this.#ask({ kind: "open_writer", name });
  }

  async closeWriter(name: string): Promise<void> {
    await this.#ask({ kind: "close_writer", name });
  }

  writerResult(stamp: WriterStamp): number | undefined {
    return this.#parts.replica.writerResult(stamp);
  }

  askWriterResult(stamp: WriterStamp): Promise<number | undefined> | undefined {
    return this.#parts.replica.askWriterResult?.(stamp);
  }

  /** Sealed, here as well. */
  async rotate(): Promise<void> {
    await this.#parts.call({ kind: "rotate" });
    await this.#parts.replica.checkpoint();
  }

  /** Gone, here as well. */
  async dropUntil(untilUs: number, { force = false }: { force?: boolean } = {}): Promise<number> {
    const count = await this.#parts.call({ kind: "drop", untilUs, force });
    await this.#parts.replica.checkpoint();
    return count;
  }

  hold(name: string, afterUs: number): Promise<void> {
    return this.#order({ kind: "hold", name, afterUs });
  }

  releaseHold(name: string): Promise<void> {
    return this.#order({ kind: "release_hold", name });
  }

  /** One at a time for a hold: they would conflict, and one that is asked again be passed. */
  async #order(request: HoldRequest): Promise<void> {
    const { version, clock, waitMs } = this.#parts;
    if (version() < versionOf.guardedHolds) return void (await this.#ask(request));
    const endMs = clock.elapsedMs() + waitMs;
    const ask = () => this.#askGuarded(request, endMs);
    const order = this.#holdOrders.get(request.name)?.then(ask, ask) ?? ask();
    this.#holdOrders.set(request.name, order);
    await order.finally(() => {
      if (this.#holdOrders.get(request.name) === order) this.#holdOrders.delete(request.name);
    });
  }

  /** Asked again only while somebody waits for it (docs/decisions/201-late-orders.md). */
  async #askGuarded(request: HoldRequest, endMs: number): Promise<void> {
    const { clock, replica } = this.#parts;
    while (clock.elapsedMs() < endMs) {
      try {
        return void (await this.#ask({ ...request, readUs: replica.appliedUs }));
      } catch (error) {
        if (!isCodedError(error, "STORE_TX_CONFLICT")) throw error;
      }
    }
    const reason = "other orders for that hold came first, for as long as it could wait";
    throw storeErrors.proposalRefused({ shard: this.number, reason });
  }

  #isDropped(): boolean {
    return this.#parts.replica.failure?.code === "STORE_DATABASE_DROPPED";
  }

  /** Evidence goes with its database: its owner has nothing more to do there. */
  async #unlessDropped(work: Promise<unknown>): Promise<void> {
    try {
      await work;
    } catch (error) {
      if (!this.#isDropped()) throw error;
    }
  }

  #owner(publisher: string, claim: PublisherClaim): Owner | undefined {
    const owner = this.#owners.get(publisher);
    if (owner?.claim.incarnation !== claim.incarnation) return undefined;
    return claim.ownerEpoch < owner.claim.ownerEpoch ? undefined : owner;
  }

  #ask(request: ShardRequest): Promise<number> {
    const { replica, ask } = this.#parts;
    return new Promise((resolve, reject) => {
      const refusal =
        replica.failure ?? replica.sizeError(requestBytes(request) + itemOverheadBytes);
      if (refusal !== undefined) return reject(refusal);
      ask(request, (lost, timeUs, why) => {
        const error = lost ?? errorOf(why, request);
        if (error === undefined) resolve(timeUs);
        else reject(error);
      });
    });
  }
}

/** Not a spread, which would give each its own hidden class (docs/decisions/053-shapes.md). */
function withOwner(message: MessageRequest, owner: PublisherClaim): MessageRequest {
  return message.kind === "run"
    ? { kind: "run", run: message.run, owner }
    : { kind: "append", request: message.request, owner };
}
