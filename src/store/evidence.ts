// QoS 2 evidence: which packet ids of which durable publishers have been taken and not released.
//
// Two views are kept apart. The *decided* view (`owners`) includes what is proposed and not yet
// durable; it exists while a publisher is connected or something of it is on its way, and decides
// new or repeat. The *applied* view is in evidence-rows.ts.
// Evidence of a message whose body belongs to another database is *routed*: it is here first and
// goes last, and the entry of the body over there has evidence of its own.
// Of a replicated shard, owners are claims of the log: whoever leads next refuses those before them.
// Evidence has no time limit and is never evicted: it ends with its release or its incarnation.

import {
  assertPresent,
  type ByteReader,
  type ByteWriter,
  CodedError,
  SerialMap,
  SlimMap,
} from "../base/index.ts";
import type { KvBatch } from "../kv/index.ts";
import type { PublisherClaim, RunEvidence } from "./api.ts";
import { type EntryNames, readPublisher } from "./entry-names.ts";
import { storeErrors } from "./errors.ts";
import { claimId, EvidenceRows, ownerName, type RowOwner, type TakenId } from "./evidence-rows.ts";
import type { ShardStore } from "./shard-store.ts";

export type EvidenceItem = {
  readonly publisher: string;
  readonly incarnation: number;
  readonly ownerEpoch: number;
  readonly packetId: number;
  /** The body is in, or on its way to, another database. */
  readonly routed?: boolean;
};

/** Told when the taking or release of an id is durable, or why it never will be. */
type Waiter = (error: CodedError | undefined) => void;

/** Proposed: somebody may wait for it. Applied: durable. */
type Taking = { applied: boolean; readonly routed: boolean; waiters: Waiter[] };

type Owner = {
  readonly incarnation: number;
  ownerEpoch: number;
  readonly ids: SerialMap<Taking>;
  /** A claim of this incarnation stands in the log, or is proposed. */
  claimed: boolean;
  /** Connections that opened it and have not closed it. */
  opens: number;
  /** Takings and releases that are proposed and not applied. */
  proposed: number;
};

export type Decision = "new" | "repeat_applied" | "repeat_pending";

export type ReleaseDecision = "new" | "pending" | "unknown";

/**
 * Proposed and not applied, oldest first: an id may be released before it is durable. What is
 * looked for is nearly always the first, since a shard applies in the order in which it proposes.
 */
class OnTheWay<T> {
  #byOwner = new SlimMap<string, { ids: number[]; all: T[]; from: number }>();

  add(id: TakenId, one: T): void {
    const name = ownerName(id);
    const line = this.#byOwner.get(name);
    if (line === undefined) {
      this.#byOwner.set(name, { ids: [id.packetId], all: [one], from: 0 });
      return;
    }
    // Those before `from` are taken, and go together: `shift` would move the others each time.
    if (line.from * 2 > line.ids.length) {
      line.ids = line.ids.slice(line.from);
      line.all = line.all.slice(line.from);
      line.from = 0;
    }
    line.ids.push(id.packetId);
    line.all.push(one);
  }

  newest(id: TakenId): T | undefined {
    const line = this.#byOwner.get(ownerName(id));
    const at = line?.ids.lastIndexOf(id.packetId) ?? -1;
    return line === undefined || at < line.from ? undefined : line.all[at];
  }

  /** Undefined for what is replayed. */
  takeOldest(id: TakenId): T | undefined {
    const name = ownerName(id);
    const line = this.#byOwner.get(name);
    if (line === undefined) return undefined;
    const { ids, all, from } = line;
    if (ids[from] === id.packetId) {
      if (++line.from === ids.length) this.#byOwner.delete(name);
      return all[from];
    }
    const at = ids.indexOf(id.packetId, from);
    if (at < 0) return undefined;
    ids.splice(at, 1);
    return all.splice(at, 1)[0];
  }

  takeAll(): T[] {
    const all = [...this.#byOwner.values()].flatMap((line) => line.all.slice(line.from));
    this.#byOwner = new SlimMap();
    return all;
  }
}

export class EvidenceTable {
  readonly #rows: EvidenceRows;
  readonly #owners = new Map<string, Owner>();
  readonly #takings = new OnTheWay<Taking>();
  /** Those who repeated them. */
  readonly #releases = new OnTheWay<Waiter[]>();

  /** `foldsNames`: whether ids of a long name may share a row. */
  constructor(store: ShardStore, foldsNames: () => boolean) {
    this.#rows = new EvidenceRows(store, foldsNames);
  }

  /** Loads the taken ids of an incarnation. Must have resolved before `decide`. */
  async open(publisher: string, claim: PublisherClaim): Promise<void> {
    if (this.#reopen(publisher, claim)) return;
    const owner = { publisher, incarnation: claim.incarnation };
    if (this.#rows.isBlank(owner)) return this.#enter(publisher, claim, [], 0);
    const { ids, claimUs } = await this.#rows.load(owner);
    // Somebody else may have opened it meanwhile, and decided since.
    if (this.#reopen(publisher, claim)) return;
    if (claim.ownerEpoch < claimUs) throw storeErrors.ownerFenced({ publisher });
    this.#enter(publisher, claim, ids, claimUs);
  }

  #enter(
    publisher: string,
    claim: PublisherClaim,
    ids: Iterable<[number, boolean]>,
    claimUs: number,
  ) {
    const { incarnation, ownerEpoch } = claim;
    const claimed = claimUs > 0;
    const owner: Owner = {
      incarnation,
      ownerEpoch,
      ids: new SerialMap(),
      claimed,
      opens: 1,
      proposed: 0,
    };
    for (const [id, isRouted] of ids) {
      owner.ids.set(id, { applied: true, routed: isRouted, waiters: [] });
    }
    this.#owners.set(publisher, owner);
  }

  /**
   * Opens it beside its owner, whoever that is or becomes: nobody is fenced. False where another
   * incarnation is open; else to be closed.
   */
  async visit({ publisher, incarnation }: RowOwner): Promise<boolean> {
    const open = this.#owners.get(publisher);
    if (open?.incarnation === incarnation) {
      open.opens++;
      return true;
    }
    const { ids, claimUs } = await this.#rows.load({ publisher, incarnation });
    const known = this.#owners.get(publisher);
    if (known === undefined)
      this.#enter(publisher, { incarnation, ownerEpoch: claimUs }, ids, claimUs);
    else if (known.incarnation === incarnation) known.opens++;
    else return false;
    return true;
  }

  /** REQUIRES: the publisher is open. */
  ownerEpochOf(publisher: string): number {
    return assertPresent(this.#owners.get(publisher), "the publisher is open").ownerEpoch;
  }

  /** All ids that are taken and not released, as far as that is applied. */
  unreleased(): Promise<TakenId[]> {
    return this.#rows.unreleased();
  }

  close(publisher: string, claim: PublisherClaim | TakenId): void {
    const owner = this.#owners.get(publisher);
    if (owner === undefined || owner.incarnation !== claim.incarnation) return;
    owner.opens--;
    this.#drop(publisher, owner);
  }

  list(publisher: string, claim: PublisherClaim): number[] {
    return sortedIds(this.#owner(publisher, claim).ids.keys());
  }

  /**
   * New ids are taken from this moment on: the caller proposes the entry in the same turn.
   * `onDurable` is for "repeat_pending" alone.
   */
  decide(item: EvidenceItem, onDurable: Waiter): Decision {
    const owner = this.#owner(item.publisher, item);
    const known = owner.ids.get(item.packetId);
    if (known?.applied === true) return "repeat_applied";
    if (known !== undefined) {
      known.waiters.push(onDurable);
      return "repeat_pending";
    }
    const taking: Taking = { applied: false, routed: item.routed === true, waiters: [] };
    owner.ids.set(item.packetId, taking);
    owner.proposed++;
    this.#takings.add(item, taking);
    return "new";
  }

  /**
   * "new": the caller proposes the release in the same turn. A repeat of one that is on its way is
   * told by `onDurable`, and not before: the publisher may use the id again when it is told.
   */
  decideRelease(item: EvidenceItem, onDurable: Waiter): ReleaseDecision {
    const owner = this.#owner(item.publisher, item);
    if (owner.ids.delete(item.packetId)) {
      owner.proposed++;
      this.#releases.add(item, []);
      return "new";
    }
    const last = this.#releases.newest(item);
    if (last === undefined) return "unknown";
    last.push(onDurable);
    return "pending";
  }

  /** Whether `decide` would say "new" of each in turn. */
  areNew(publisher: string, evidence: RunEvidence): boolean {
    return this.#countTaken(publisher, evidence) === 0;
  }

  /** Whether `decideRelease` would. */
  areTaken(publisher: string, evidence: RunEvidence): boolean {
    return this.#countTaken(publisher, evidence) === evidence.packetIds.length;
  }

  /** Undefined for a former owner, and where an id comes twice. */
  #countTaken(publisher: string, evidence: RunEvidence): number | undefined {
    const { packetIds } = evidence;
    const owner = this.#owners.get(publisher);
    if (owner === undefined || isFenced(owner, evidence)) return undefined;
    if (hasRepeats(packetIds)) return undefined;
    let count = 0;
    for (const packetId of packetIds) if (owner.ids.has(packetId)) count++;
    return count;
  }

  /** Whether somebody has it open; of a later incarnation, or an earlier one, it may be. */
  isOpen(publisher: string): boolean {
    return this.#owners.has(publisher);
  }

  /** Whether the incarnation that is open was claimed in the log. */
  isClaimed(publisher: string): boolean {
    return this.#owners.get(publisher)?.claimed === true;
  }

  /** @throws STORE_OWNER_FENCED where `decide` would. */
  checkOwner(item: EvidenceItem): void {
    this.#owner(item.publisher, item);
  }

  /** The caller proposes the claim in the same turn. @throws STORE_OWNER_FENCED. */
  decideClaim(item: EvidenceItem): void {
    const owner = this.#owner(item.publisher, item);
    owner.claimed = true;
    owner.proposed++;
  }

  applyClaimed(item: EvidenceItem): void {
    this.#rows.claim(item, item.ownerEpoch);
    this.#countDown(item);
  }

  /** What is applied, by packet id: whether it is routed. */
  async taken(publisher: string, incarnation: number): Promise<ReadonlyMap<number, boolean>> {
    return (await this.#rows.load({ publisher, incarnation })).ids;
  }

  /** Whether this id is taken, and its body belongs to another database. */
  isRouted({ publisher, packetId }: TakenId): boolean {
    return this.#owners.get(publisher)?.ids.get(packetId)?.routed === true;
  }

  /** Whether this id is known to be taken. REQUIRES: the publisher is open. */
  isTaken({ publisher, incarnation, packetId }: TakenId): boolean {
    const owner = this.#owners.get(publisher);
    return owner?.incarnation === incarnation && owner.ids.has(packetId);
  }

  /** Ids to be removed with an incarnation that has ended; from now on it has to be opened again. */
  async decideEnd(publisher: string, incarnation: number): Promise<number[]> {
    const { ids, claimUs } = await this.#rows.load({ publisher, incarnation });
    const ended = new Set(ids.keys());
    const owner = this.#owners.get(publisher);
    const isOpen = owner?.incarnation === incarnation;
    if (claimUs > 0 || (isOpen && owner.claimed)) ended.add(claimId);
    if (!isOpen) return sortedIds(ended);
    this.#owners.delete(publisher);
    for (const id of owner.ids.keys()) ended.add(id);
    return sortedIds(ended);
  }

  applyTaken(item: EvidenceItem): void {
    this.#rows.take(item, item.routed === true ? "routed" : "taken");
    this.#settle(item, undefined);
  }

  /** The entry of a taking will never be applied: those who repeated it are told. */
  refuseTaken(item: EvidenceItem, error: CodedError): void {
    this.#settle(item, error);
  }

  applyReleased(item: EvidenceItem): void {
    this.#rows.release(item, item.packetId);
    this.#settleRelease(item, undefined);
  }

  refuseReleased(item: EvidenceItem, error: CodedError): void {
    this.#settleRelease(item, error);
  }

  /** `ids` are those of `decideEnd`. */
  applyEnded(publisher: string, incarnation: number, ids: readonly number[]): void {
    for (const packetId of ids) this.#rows.release({ publisher, incarnation }, packetId);
  }

  entriesLost(): void {
    this.#rows.entriesLost();
  }

  /** Forgets what is decided: whoever has a publisher open has to open it again. */
  depose(reason: CodedError): void {
    const waiting = this.#takings.takeAll().flatMap(({ waiters }) => waiters);
    for (const waiter of this.#releases.takeAll().flat()) waiting.push(waiter);
    this.#owners.clear();
    for (const waiter of waiting) waiter(reason);
  }

  /** Takes the rows that changed since the last capture; give them to `finish`. */
  capture(): (batch: KvBatch) => void {
    return this.#rows.capture();
  }

  /** Behind `capture`, before its rows are added. */
  prepare(): Promise<void> {
    return this.#rows.prepare();
  }

  finish(committed: boolean): void {
    this.#rows.finish(committed);
  }

  /** True when the owner is known: one more connection has it open. */
  #reopen(publisher: string, claim: PublisherClaim): boolean {
    const known = this.#owners.get(publisher);
    if (known === undefined || known.incarnation < claim.incarnation) return false;
    this.#check(publisher, known, claim);
    known.opens++;
    return true;
  }

  #owner(publisher: string, claim: PublisherClaim): Owner {
    const owner = this.#owners.get(publisher);
    if (owner === undefined) throw storeErrors.ownerFenced({ publisher });
    this.#check(publisher, owner, claim);
    return owner;
  }

  #check(publisher: string, owner: Owner, claim: PublisherClaim): void {
    if (isFenced(owner, claim)) throw storeErrors.ownerFenced({ publisher });
    owner.ownerEpoch = claim.ownerEpoch;
  }

  #settle(item: EvidenceItem, error: CodedError | undefined): void {
    const taking = this.#takings.takeOldest(item);
    if (taking === undefined) return;
    taking.applied = error === undefined;
    if (taking.waiters.length > 0) for (const waiter of taking.waiters.splice(0)) waiter(error);
    this.#countDown(item);
  }

  #settleRelease(item: EvidenceItem, error: CodedError | undefined): void {
    const waiters = this.#releases.takeOldest(item);
    if (waiters === undefined) return;
    for (const waiter of waiters) waiter(error);
    this.#countDown(item);
  }

  #countDown(item: EvidenceItem): void {
    const owner = this.#owners.get(item.publisher);
    if (owner === undefined || owner.incarnation !== item.incarnation) return;
    if (owner.proposed > 0) owner.proposed--;
    this.#drop(item.publisher, owner);
  }

  /** Nobody has it open and nothing is on its way: what is known stands in rows. */
  #drop(publisher: string, owner: Owner): void {
    if (owner.opens > 0 || owner.proposed > 0) return;
    if (this.#owners.get(publisher) === owner) this.#owners.delete(publisher);
  }
}

function isFenced(owner: Owner, claim: PublisherClaim): boolean {
  return claim.incarnation !== owner.incarnation || claim.ownerEpoch < owner.ownerEpoch;
}

/** Most clients count up. */
function hasRepeats(ids: readonly number[]): boolean {
  const isRising = ids.every((id, at) => at === 0 || id > (ids[at - 1] as number));
  return !isRising && new Set(ids).size < ids.length;
}

function sortedIds(ids: Iterable<number>): number[] {
  return [...ids].sort((a, b) => a - b);
}

/** Spelled out: each message at QoS 2 takes several, and a spread costs five times as much. */
export function itemOf(publisher: string, evidence: Omit<EvidenceItem, "publisher">): EvidenceItem {
  const { incarnation, ownerEpoch, packetId, routed = false } = evidence;
  return { publisher, incarnation, ownerEpoch, packetId, routed };
}

/** The same for one id of many. */
export function itemAt(publisher: string, claim: PublisherClaim, packetId: number): EvidenceItem {
  const { incarnation, ownerEpoch } = claim;
  return { publisher, incarnation, ownerEpoch, packetId, routed: false };
}

/** The packet id is the last of it. */
export function writeEvidence(writer: ByteWriter, item: EvidenceItem, names: EntryNames): void {
  names.write(writer, item.publisher).u64(item.incarnation).u64(item.ownerEpoch).u16(item.packetId);
}

export function readEvidence(reader: ByteReader): EvidenceItem {
  return {
    publisher: readPublisher(reader),
    incarnation: reader.u64(),
    ownerEpoch: reader.u64(),
    packetId: reader.u16(),
  };
}

/** Any thrown value of a decision as the error its caller gets. */
export function asCodedError(error: unknown): CodedError {
  if (error instanceof CodedError) return error;
  throw error;
}
