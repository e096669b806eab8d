// Appends and QoS 2 evidence over several log databases.
//
// A message with evidence whose topic is routed to another database takes two entries: the evidence
// in the publisher's shard of `messages` first, marked as routed, then message and evidence in the
// other database. A repeat redoes the second one, whose own evidence knows whether it is there. A
// release goes the other way round: `messages` is the last to forget. What was stored before its
// topic was routed elsewhere is not routed, and a repeat of it stores nothing. A repeat of what was
// routed goes to the database that has it, wherever its topic leads by then; where none has it, it is
// stored as a new one, and its id is not listed as taken. So before a database goes, its evidence
// becomes that of `messages`.

import { assertPresent, type CodedError, isCodedError, SlimMap } from "../base/index.ts";
import type { AppendDone, AppendRequest, AppendRun, EvidenceFace, PublisherClaim } from "./api.ts";
import { type EvidenceItem, itemAt, itemOf } from "./evidence.ts";
import type { LogFront } from "./fronts.ts";
import { defaultDatabase } from "./routes.ts";

export type EvidenceRouterParts = {
  /** The publisher's shard of `messages`. */
  readonly home: (publisher: string) => LogFront;
  /** The publisher's shards of all other log databases. */
  readonly others: (publisher: string) => readonly LogFront[];
  /** Where other nodes make databases: behind it `others` has them. */
  readonly barrier?: (() => Promise<void>) | undefined;
};

/** An append or a release that waits for those before it, or for its evidence. */
type Step = { isReady: boolean; run: () => void; refusal?: CodedError };

type Target = Pick<LogFront, "append">;

/** One opening in a shard that came later, for all `opens` that there were by then. */
type Cover = { opens: number; isOpen: boolean };

type Claimed = { claim: PublisherClaim; opens: number; covers?: WeakMap<LogFront, Cover> };

/** Openings on their way to the leaders of a new database at a time. */
const coversMax = 512;

export class EvidenceRouter implements EvidenceFace {
  readonly #parts: EvidenceRouterParts;
  /** Publishers that are open, to open them in databases that are made later. */
  readonly #claims = new Map<string, SlimMap<number, Claimed>>();

  /** By publisher, while evidence is on its way: bounded by what the publisher may have in flight. */
  readonly #queues = new Map<string, Step[]>();
  /** Those whose queue is older than the routes. */
  readonly #heldBack = new Set<string>();

  constructor(parts: EvidenceRouterParts) {
    this.#parts = parts;
  }

  async open(publisher: string, claim: PublisherClaim): Promise<void> {
    await this.#parts.home(publisher).openEvidence(publisher, claim);
    if (this.#parts.barrier !== undefined) return this.#openShared(publisher, claim);
    this.#note(publisher, claim);
    for (const log of this.#parts.others(publisher)) await log.openEvidence(publisher, claim);
  }

  list(publisher: string, claim: PublisherClaim): number[] {
    const home = this.#parts.home(publisher);
    return home.listEvidence(publisher, claim).filter((packetId) => {
      const item = itemAt(publisher, claim, packetId);
      return !home.isRouted(item) || this.#parts.others(publisher).some((log) => log.isTaken(item));
    });
  }

  close(publisher: string, claim: PublisherClaim): void {
    this.#closeIn(this.#all(publisher), publisher, claim);
  }

  #closeIn(logs: readonly LogFront[], publisher: string, claim: PublisherClaim): void {
    const claims = this.#claims.get(publisher);
    const claimed = claims?.get(claim.incarnation);
    for (const log of logs) {
      const cover = claimed?.covers?.get(log);
      const isOwn = cover === undefined || cover.opens === 0;
      if (isOwn || (--cover.opens === 0 && cover.isOpen)) log.closeEvidence(publisher, claim);
    }
    if (claims === undefined || claimed === undefined || --claimed.opens > 0) return;
    claims.delete(claim.incarnation);
    if (claims.size === 0) this.#claims.delete(publisher);
  }

  async end(publisher: string, incarnation: number): Promise<void> {
    for (const log of this.#parts.others(publisher)) {
      await log.endEvidence(publisher, incarnation).catch((error: unknown) => {
        // Evidence goes with its database.
        if (this.#parts.others(publisher).includes(log)) throw error;
      });
    }
    await this.#parts.home(publisher).endEvidence(publisher, incarnation);
  }

  readonly release: EvidenceFace["release"] = (publisher, claim, packetId, done) => {
    const { incarnation, ownerEpoch } = claim;
    const run = (): void => this.#release({ publisher, incarnation, ownerEpoch, packetId }, done);
    // A repeat of its message may wait there: overtaken, it would be a new one.
    const queue = this.#queues.get(publisher);
    if (queue === undefined) run();
    else queue.push({ isReady: true, run });
  };

  /** Only what `messages` alone knows of, and where nothing of the publisher waits. */
  readonly releaseRun: NonNullable<EvidenceFace["releaseRun"]> = (publisher, evidence, done) => {
    if (this.#queues.has(publisher)) return false;
    const isAway = (log: LogFront): boolean =>
      evidence.packetIds.some((packetId) => log.isTaken(itemAt(publisher, evidence, packetId)));
    if (this.#parts.others(publisher).some(isAway)) return false;
    return this.#parts.home(publisher).releaseRun?.(publisher, evidence, done) === true;
  };

  #release(item: EvidenceItem, done: Parameters<EvidenceFace["release"]>[3]): void {
    const { publisher } = item;
    const away = this.#parts.others(publisher).filter((log) => log.isTaken(item));
    const next = (): void => {
      const log = away.shift();
      if (log === undefined) {
        this.#parts.home(publisher).release(item, done);
        return;
      }
      log.release(item, (error) => {
        // Evidence goes with its database.
        if (error === undefined || error.code === "STORE_DATABASE_DROPPED") next();
        else done(error, false);
      });
    };
    next();
  }

  /**
   * A database was made: whoever is open is open in it too. Publishers come and go meanwhile.
   * REQUIRES: called in the turn from which on `others` has the database.
   */
  async cover(logOf: (publisher: string) => LogFront, pause: () => Promise<void>): Promise<void> {
    const openings: Array<() => Promise<void>> = [];
    for (const [publisher, claims] of this.#claims) {
      for (const claimed of claims.values()) {
        const log = logOf(publisher);
        const cover = { opens: claimed.opens, isOpen: false };
        claimed.covers ??= new WeakMap();
        claimed.covers.set(log, cover);
        openings.push(() => openCover(cover, { log, publisher, claim: claimed.claim }, pause));
      }
    }
    while (openings.length > 0)
      await Promise.all(openings.splice(-coversMax).map((open) => open()));
  }

  /** Behind `messages`. Nothing stays open where a leader does not answer. */
  async #openShared(publisher: string, claim: PublisherClaim): Promise<void> {
    await this.#reachRouted(publisher, claim);
    this.#note(publisher, claim);
    const left = new Set(this.#parts.others(publisher));
    try {
      for (const log of left) {
        await log.openEvidence(publisher, claim);
        left.delete(log);
      }
    } catch (error) {
      const opened = this.#all(publisher).filter((log) => !left.has(log));
      this.#closeIn(opened, publisher, claim);
      throw error;
    }
  }

  /** What a former owner has routed may be in a database that is not known here yet. */
  async #reachRouted(publisher: string, claim: PublisherClaim): Promise<void> {
    const home = this.#parts.home(publisher);
    const isRouted = (packetId: number) => home.isRouted({ publisher, ...claim, packetId });
    try {
      if (home.listEvidence(publisher, claim).some(isRouted)) await this.#parts.barrier?.();
    } catch (error) {
      home.closeEvidence(publisher, claim);
      throw error;
    }
  }

  /**
   * To `messages`. That cannot tell whether a routed message has got its second entry: a repeat of one
   * goes to the database that has it, and is new where none has.
   */
  appendHome(request: AppendRequest, done: AppendDone): void {
    const { publisher, evidence } = request;
    const home = this.#parts.home(publisher);
    if (evidence === undefined || !home.isRouted(itemOf(publisher, evidence))) {
      if (this.#holdsBack(publisher)) this.#appendLast(home, request, done);
      else home.append(request, done);
      return;
    }
    const item = { publisher, ...evidence };
    const anew: Target = { append: (_, told) => appendAnew(home, { item, request }, told) };
    const isOpenElsewhere = this.#queues.has(publisher) || this.#holderOf(request) !== undefined;
    if (isOpenElsewhere) this.appendAway(request, anew, done);
    else anew.append(request, done);
  }

  /** What waits keeps its database: `cut` runs behind it, and nothing of its publisher overtakes it. */
  rerouted(cut: () => void): void {
    for (const [publisher, queue] of this.#queues) {
      this.#heldBack.add(publisher);
      if (queue.at(-1)?.run !== cut) queue.push({ isReady: true, run: cut });
    }
  }

  /** Whether a run may go straight to that database: none of it would wait, be routed or repeat. */
  mayGoWhole({ publisher, evidence }: AppendRun, database: string): boolean {
    if (database !== defaultDatabase) return evidence === undefined && !this.#queues.has(publisher);
    if (this.#holdsBack(publisher)) return false;
    if (evidence === undefined) return true;
    return this.#parts.home(publisher).areNew?.(publisher, evidence) === true;
  }

  /** Its appends to `messages` wait in its queue too. */
  #holdsBack(publisher: string): boolean {
    return this.#heldBack.size > 0 && this.#heldBack.has(publisher);
  }

  #appendLast(target: Target, request: AppendRequest, done: AppendDone): void {
    const queue = assertPresent(
      this.#queues.get(request.publisher),
      "who is held back has a queue",
    );
    queue.push({ isReady: true, run: () => target.append(request, done) });
  }

  /** Resolves when all appends that were asked for by now have been handed to their shards. */
  async handedOn(): Promise<void> {
    const last = (queue: Step[]) => new Promise<void>((run) => queue.push({ isReady: true, run }));
    await Promise.all([...this.#queues.values()].map(last));
  }

  /** To a shard that is not in `messages`; in the order of the calls for each publisher. */
  appendAway(request: AppendRequest, target: Target, done: AppendDone): void {
    const { publisher, evidence, writer } = request;
    const queue = this.#queues.get(publisher);
    if (evidence === undefined && queue === undefined) {
      target.append(request, done);
      return;
    }
    const run = (): void => {
      if (step.refusal !== undefined && writer === undefined) done(step.refusal, undefined);
      else (this.#holderOf(request) ?? target).append(request, done);
    };
    const step: Step = { isReady: evidence === undefined, run };
    this.#queues.set(publisher, queue ?? []);
    this.#queues.get(publisher)?.push(step);
    if (evidence !== undefined) this.#claimAtHome(request, evidence, step, done);
  }

  #holderOf({ publisher, evidence }: AppendRequest): LogFront | undefined {
    if (evidence === undefined) return undefined;
    return this.#parts.others(publisher).find((log) => log.isTaken({ publisher, ...evidence }));
  }

  #claimAtHome(
    request: AppendRequest,
    evidence: NonNullable<AppendRequest["evidence"]>,
    step: Step,
    done: AppendDone,
  ): void {
    const { publisher } = request;
    const home = this.#parts.home(publisher);
    const item = { publisher, ...evidence };
    const isStoredHere = home.isTaken(item) && !home.isRouted(item);
    const claim = { ...request, keep: false, evidence: { ...evidence, routed: !isStoredHere } };
    home.append(claim, (error, outcome) => {
      if (error !== undefined || isStoredHere) step.run = () => done(error, outcome);
      if (error !== undefined) this.#refuseBehind(publisher, step, error);
      step.isReady = true;
      this.#drain(publisher);
    });
  }

  /** One that is fenced, or of unknown fate, is sent again: those that wait shall not be before it. */
  #refuseBehind(publisher: string, step: Step, error: CodedError): void {
    if (error.code !== "STORE_OWNER_FENCED" && error.code !== "STORE_FATE_UNKNOWN") return;
    if (step.refusal !== undefined) return;
    const queue = this.#queues.get(publisher) ?? [];
    for (const later of queue.slice(queue.indexOf(step) + 1)) later.refusal = error;
  }

  #drain(publisher: string): void {
    const queue = this.#queues.get(publisher);
    while (queue?.[0]?.isReady === true) queue.shift()?.run();
    if (queue?.length !== 0) return;
    this.#queues.delete(publisher);
    this.#heldBack.delete(publisher);
  }

  #all(publisher: string): readonly LogFront[] {
    return [...this.#parts.others(publisher), this.#parts.home(publisher)];
  }

  #note(publisher: string, claim: PublisherClaim): void {
    const claims = this.#claims.get(publisher) ?? new SlimMap<number, Claimed>();
    this.#claims.set(publisher, claims);
    const claimed = claims.get(claim.incarnation);
    if (claimed === undefined) claims.set(claim.incarnation, { claim, opens: 1 });
    else Object.assign(claimed, { claim, opens: claimed.opens + 1 });
  }
}

/** Evidence without a message makes way for evidence with one. */
function appendAnew(
  home: LogFront,
  { item, request }: { item: EvidenceItem; request: AppendRequest },
  done: AppendDone,
): void {
  let failure: CodedError | undefined;
  if (home.isRouted(item)) {
    home.release(item, (error) => {
      failure = error;
    });
  }
  // What stayed would call it a repeat.
  home.append(request, (error, outcome) =>
    failure === undefined ? done(error, outcome) : done(failure, undefined),
  );
}

async function openCover(
  cover: Cover,
  { log, publisher, claim }: { log: LogFront; publisher: string; claim: PublisherClaim },
  pause: () => Promise<void>,
): Promise<void> {
  while (cover.opens > 0 && !cover.isOpen) {
    try {
      await log.openEvidence(publisher, claim);
      cover.isOpen = true;
      if (cover.opens === 0) log.closeEvidence(publisher, claim);
    } catch (error) {
      if (!isCodedError(error)) throw error;
      // The session has another owner by now, or this node stops.
      if (error.code === "STORE_OWNER_FENCED" || error.kind === "closed") return;
      if (error.kind !== "retry" && error.kind !== "limit") throw error;
      await pause();
    }
  }
}
