// A log shard for whoever forwards to its leader: what other nodes ask for, each request once, where
// this node leads.
//
// Keeps: what a request does and that it was decided are one item; evidence counts only for owners that
// claimed it in the log; what says nothing about the request is not decided.
// Leaves quotas to the node that was asked (docs/decisions/101-room-of-a-majority.md).

import type { CodedError } from "../base/index.ts";
import type { WriterStamp } from "./api.ts";
import { runBytesMax } from "./cooked-run.ts";
import { storeErrors } from "./errors.ts";
import { asCodedError, type EvidenceItem, itemAt, writeEvidence } from "./evidence.ts";
import type { LogReplica, ShardCall } from "./fronts.ts";
import { writeHold } from "./holds.ts";
import { appendBytesMax, logItemKind, namesBytesMax } from "./log-items.ts";
import type { LogShard } from "./log-shard.ts";
import type { Item } from "./machine.ts";
import { type Decided, refusalOf, refusals, type ShardRequest } from "./verdict.ts";
import { nodeWritersMax } from "./writers.ts";

/** What was said of a request in the turn in which it was taken. */
type Said = { readonly error: CodedError | undefined; readonly refusal: number };

const tooLarge: Said = { error: undefined, refusal: refusals.limit };

const kinds: ReadonlySet<ShardRequest["kind"]> = new Set<ShardRequest["kind"]>([
  ...(["append", "run", "claim", "release", "open_writer", "close_writer"] as const),
  ...(["hold", "release_hold"] as const),
]);

export class LedLog implements LogReplica {
  readonly #log: LogShard;
  /** Owners of what is being taken that are former ones: they stay so, and are told. */
  readonly #fenced = new Set<string>();

  constructor(log: LogShard) {
    this.#log = log;
  }

  get number(): number {
    return this.#log.number;
  }

  get appliedUs(): number {
    return this.#log.appliedUs;
  }

  get failure(): CodedError | undefined {
    return this.#log.shard.failure;
  }

  whenApplied(timeUs: number, then: () => void): void {
    this.#log.shard.whenApplied(timeUs, then);
  }

  callSafely(call: () => void): void {
    this.#log.shard.callSafely(call);
  }

  sizeError(sizeBytes: number): CodedError | undefined {
    return this.#log.shard.sizeError(sizeBytes);
  }

  takes(kind: ShardRequest["kind"]): boolean {
    return kinds.has(kind);
  }

  get writers(): LogReplica["writers"] {
    return this.#log.writers;
  }

  openWriter(name: string): Promise<number> {
    return this.#log.openWriter(name, nodeWritersMax);
  }

  writerResult(stamp: WriterStamp): number | undefined {
    return this.#log.writerResult(stamp);
  }

  takenIds(publisher: string, incarnation: number): Promise<ReadonlyMap<number, boolean>> {
    return this.#log.evidence.taken(publisher, incarnation);
  }

  checkpoint(): Promise<void> {
    return this.#log.shard.checkpoint();
  }

  async call(call: ShardCall): Promise<number> {
    const { refusal } = this.#log.shard;
    if (refusal !== undefined) throw refusal;
    if (call.kind === "drop") return this.#log.dropUntil(call.untilUs, call);
    if (call.kind === "rotate") await this.#log.rotate();
    else await this.#endEvidence(call.publisher, call.incarnation);
    return 0;
  }

  /** Twice: until the first end is applied, its claim lets more ids be taken behind it. */
  async #endEvidence(publisher: string, incarnation: number): Promise<void> {
    await this.#log.endEvidence(publisher, incarnation);
    await this.#log.endEvidence(publisher, incarnation);
  }

  prepare(requests: readonly ShardRequest[]): Promise<() => void> | undefined {
    const owners = new Map<string, EvidenceItem>();
    for (const request of requests) {
      const item = evidenceOf(request);
      if (item === undefined) continue;
      owners.set(ownerName(item), item);
    }
    return owners.size === 0 ? undefined : this.#openAll([...owners.values()]);
  }

  /** An owner is refused only behind the claim of the next, which whoever leads later knows too. */
  async #openAll(owners: readonly EvidenceItem[]): Promise<() => void> {
    const opened: EvidenceItem[] = [];
    for (const item of owners) {
      try {
        const isVisited = await this.#log.evidence.visit(item);
        if (!isVisited) await this.#log.openEvidence(item.publisher, item);
        opened.push(item);
      } catch (error) {
        // Whatever else it is, it is asked for again.
        const isFenced = asCodedError(error).code === "STORE_OWNER_FENCED";
        if (isFenced) this.#fenced.add(ownerName(item));
      }
    }
    return () => {
      for (const item of opened) this.#log.closeEvidence(item.publisher, item);
      for (const item of owners) this.#fenced.delete(ownerName(item));
    };
  }

  take(stamp: WriterStamp, request: ShardRequest, done: Decided): void {
    const log = this.#log;
    const notNow = this.#refusal(request);
    if (notNow !== undefined) return done(notNow, 0, 0);
    const isTooLarge = this.#isTooLarge(stamp, request);
    const isPlainAppend = request.kind === "append" && isPlain(request);
    // A repeat may be of one that was too large.
    if (isPlainAppend && !isTooLarge && log.writers.isNext(stamp)) {
      // Not a spread, which would give each its own hidden class (docs/decisions/053-shapes.md).
      const stamped = Object.assign({}, request.request, { writer: stamp });
      return log.append(stamped, (error, outcome) => {
        done(error, outcome?.kind === "stored" ? outcome.timeUs : 0, 0);
      });
    }
    try {
      const known = log.writers.decide(stamp, (error, timeUs, refusal) => {
        log.shard.callSafely(() => done(error, timeUs, refusal));
      });
      if (known === "repeat" && isPlainAppend) log.counters.repeatsAnswered++;
      if (known === "repeat") return;
    } catch (error) {
      return done(asCodedError(error), 0, 0);
    }
    const refused = isTooLarge ? tooLarge : this.#ownerRefusal(request);
    if (request.kind === "run" && refused === undefined) {
      return log.appendStamped(request.run, stamp, (error, { count, timeUs }) => {
        done(error, error === undefined ? timeUs + count - 1 : 0, 0);
      });
    }
    const decided: Decided = (error, timeUs, refusal) => {
      if (error !== undefined) log.writers.refuse(stamp, error);
      done(error, timeUs, refusal);
    };
    log.stamping.begin({ stamp, decided });
    const { error, refusal } = refused ?? this.#enter(request);
    const left = log.stamping.end();
    if (left === undefined) return; // its item says the rest
    const why = error === undefined ? refusal : refusalOf(error, request);
    if (why === undefined) {
      log.writers.undecide(stamp);
      return done(error, 0, 0);
    }
    log.shard.cook(log.stamping.item(left, undefined, why));
  }

  #refusal(request: ShardRequest): CodedError | undefined {
    const { shard, evidence } = this.#log;
    const item = evidenceOf(request);
    const isSure = item === undefined || evidence.isOpen(item.publisher);
    if (!isSure && !this.#fenced.has(ownerName(item))) {
      // Another led meanwhile.
      const reason = "leaders changed while its evidence was looked up";
      return storeErrors.proposalRefused({ shard: this.number, reason });
    }
    return shard.refusal;
  }

  /** Only the leader knows what patterns add. Sent again, it would hold up all behind it. */
  #isTooLarge(stamp: WriterStamp, request: ShardRequest): boolean {
    const { shard, generations } = this.#log;
    const isKept = request.kind === "run" || (request.kind === "append" && request.request.keep);
    const patternBytes = isKept ? generations.cooking.lts.patternBytesMax : 0;
    const sizeBytes = sizeOf(request) + 2 * namesBytesMax(stamp.name) + patternBytes;
    return shard.sizeError(sizeBytes) !== undefined;
  }

  /** Of a message that names an owner who is a former one. */
  #ownerRefusal(request: ShardRequest): Said | undefined {
    const item = namedOwnerOf(request);
    if (item === undefined) return undefined;
    try {
      this.#checkClaim(item);
      this.#log.evidence.checkOwner(item);
      return undefined;
    } catch (error) {
      return { error: asCodedError(error), refusal: 0 };
    }
  }

  /** Cooks an item, or says why not. What is on its way already, and told of before, is a repeat. */
  #enter(request: ShardRequest): Said {
    const log = this.#log;
    let said: Said = { error: undefined, refusal: refusals.repeat };
    try {
      switch (request.kind) {
        case "append":
          this.#checkClaim({ publisher: request.request.publisher, ...request.request.evidence });
          log.append(request.request, (error) => {
            said = { error, refusal: refusals.repeat };
          });
          break;
        case "claim":
          log.evidence.decideClaim(request.item);
          this.#cook(logItemKind.claim, request.item.publisher, (to, _, names) =>
            writeEvidence(to, request.item, names),
          );
          break;
        case "release":
          this.#checkClaim(request.item);
          said = { error: undefined, refusal: refusals.none };
          log.release(request.item, (error, known) => {
            said = { error, refusal: known ? refusals.none : refusals.unknown };
          });
          break;
        case "open_writer":
          log.writers.decideOpen(request.name, log.shard.nowUs());
          this.#cook(logItemKind.openWriter, request.name, (to) => to.string(request.name));
          break;
        case "close_writer":
          this.#cook(logItemKind.closeWriter, request.name, (to) => to.string(request.name));
          break;
        case "hold":
          log.holds.checkRoom(request.name);
          this.#checkUnchanged(request);
          this.#cook(
            logItemKind.hold,
            request.name,
            (to) => writeHold(to, request.name, request.afterUs),
            log.holds.expect(request.name, request.afterUs),
          );
          log.holds.changed(request.name, log.shard.cookedUs);
          break;
        case "release_hold":
          this.#checkUnchanged(request);
          this.#cook(logItemKind.releaseHold, request.name, (to) => to.string(request.name));
          log.holds.changed(request.name, log.shard.cookedUs);
          break;
      }
    } catch (error) {
      return { error: asCodedError(error), refusal: 0 };
    }
    return said;
  }

  /** @throws STORE_TX_CONFLICT. */
  #checkUnchanged({ name, readUs }: { name: string; readUs?: number }): void {
    if (readUs === undefined || !this.#log.holds.isChangedSince(name, readUs)) return;
    throw storeErrors.txConflict({ attempts: 1 });
  }

  /** @throws STORE_OWNER_FENCED: an incarnation that nobody claimed has ended. */
  #checkClaim({ publisher, incarnation }: Partial<EvidenceItem> & { publisher: string }): void {
    if (incarnation === undefined || this.#log.evidence.isClaimed(publisher)) return;
    throw storeErrors.ownerFenced({ publisher });
  }

  #cook(kind: number, name: string, encode: Item["encode"], done = (): void => undefined): void {
    const item = { kind, sizeBytes: namesBytesMax(name), done, encode };
    this.#log.shard.cook(this.#log.stamping.wrap(item));
  }
}

/** Nothing but the stamp of the node tells its repeats, and only its size can refuse it. */
function isPlain({ request, owner }: ShardRequest & { kind: "append" }): boolean {
  return request.evidence === undefined && request.writer === undefined && owner === undefined;
}

function ownerName({ publisher, incarnation, ownerEpoch }: EvidenceItem): string {
  return `${incarnation}/${ownerEpoch}/${publisher}`;
}

function evidenceOf(request: ShardRequest): EvidenceItem | undefined {
  if (request.kind === "claim" || request.kind === "release") return request.item;
  if (request.kind !== "append" || request.request.evidence === undefined) {
    return namedOwnerOf(request);
  }
  return { publisher: request.request.publisher, ...request.request.evidence };
}

function namedOwnerOf(request: ShardRequest): EvidenceItem | undefined {
  if (request.kind !== "append" && request.kind !== "run") return undefined;
  const { publisher } = request.kind === "run" ? request.run : request.request;
  return request.owner && itemAt(publisher, request.owner, 0);
}

function sizeOf(request: ShardRequest): number {
  if (request.kind === "append") return appendBytesMax(request.request);
  if (request.kind === "run") return runBytesMax(request.run);
  const item = evidenceOf(request);
  if (item !== undefined) return namesBytesMax(item.publisher);
  return "name" in request ? namesBytesMax(request.name) : 0;
}
