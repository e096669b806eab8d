// Wills of sessions in memory, kept in the store so that they outlive their node (decision 103).
//
// Keeps
// - A connection has a row of its own. Its will goes out by whoever exchanges that row for a mark, in
//   one guarded write: its node, the node that its client comes to, or the leader of the shard.
// - A will that may have a row never goes out in another way.
// - A connection whose row somebody else has taken is ended: its client was said to be gone.
// - No client waits for a row longer than `takeoverWait`; the write is tried until it has worked.
//
// Leaves the marks to `WillFirer`, and who counts as dead to `Sweeps`.

import { isCodedError, sleep } from "../../base/index.ts";
import { followRows, type MapEntry, type MapShard } from "../../store/index.ts";
import type { Will } from "../api.ts";
import type { SessionContext } from "../context.ts";
import { decodeKeptWill, encodeKeptWill, type KeptWill, type Owner } from "../core/records.ts";
import { keptWillPrefix, keptWillsOf, keyLevel, sessionKeys } from "../keys.ts";
import { Lanes } from "../lanes.ts";
import type { MemorySession } from "../memory.ts";
import type { SessionNodes } from "../nodes.ts";
import { settlesWithin } from "../settles-within.ts";
import type { BuiltWrites } from "../state-writer.ts";
import { deleteKey, eachEntry } from "../stored-session.ts";
import { Turnstile } from "../turnstile.ts";
import type { WillFirer } from "../wills.ts";

export type KeptWillsParts = {
  readonly context: SessionContext;
  readonly nodes: SessionNodes;
  readonly turnstile: Turnstile;
  readonly wills: WillFirer;
  /** A row names this owner. Called within the apply. */
  readonly owned: (shard: MapShard, owner: Owner) => void;
  /** Another node publishes its will. */
  readonly taken: (session: MemorySession) => void;
};

type Fate = "publish" | "cancel";

type Own = {
  readonly key: string;
  readonly session: MemorySession;
  readonly will: Will;
  /** `sent`: whether it is there is not known. */
  row: "none" | "sent" | "there" | "gone";
  /** Undefined while its connection lasts. */
  fate: Fate | undefined;
  putting: Promise<void>;
};

const aliveKind = "session.alive";
/** Rows of a client looked at by a CONNECT; it has one for each node that failed under it. */
const rowsMax = 16;
/** Between two looks at a mark that another node is busy with: about as long as its writes take. */
const markLookMs = 20;

export class KeptWills {
  readonly #parts: KeptWillsParts;
  readonly #byKey = new Map<string, Own>();
  readonly #bySession = new Map<MemorySession, Own>();
  /** Two rows of a client are never put by one write: their commit times name their marks. */
  readonly #puts = new Turnstile();
  #count = 0;
  #isStopped = false;

  constructor(parts: KeptWillsParts) {
    this.#parts = parts;
    parts.nodes.handle(aliveKind, () => new Uint8Array());
  }

  async follow(shard: MapShard): Promise<void> {
    const { context, owned } = this.#parts;
    await followRows(shard, keptWillPrefix, {
      put: (key, value) => {
        const record = this.#byKey.has(key) ? undefined : this.#read({ key, value });
        if (record !== undefined) owned(shard, record.owner);
      },
      gone: (key) => this.#gone(key),
      exchanged: (keys) => {
        for (const { key, row, session } of this.#byKey.values()) {
          const isHere = context.store.state(session.clientId) === shard;
          if (isHere && row === "there" && !keys.has(key)) this.#gone(key);
        }
      },
    });
  }

  /** What fails from now on is left to the others. */
  stop(): void {
    this.#isStopped = true;
  }

  // -------------------------------------------------------------- of this node

  /** Before CONNACK. REQUIRES: the client's turn. */
  async keep(session: MemorySession, { hasQuorum }: { hasQuorum: boolean }): Promise<void> {
    const { nodes, context } = this.#parts;
    const { clientId, will } = session;
    if (will === undefined || !nodes.keepsWills()) return;
    const key = `${keptWillsOf(clientId)}${keyLevel(nodes.start)}/${++this.#count}`;
    const putting = Promise.resolve();
    const own: Own = { key, session, will, row: "none", fate: undefined, putting };
    this.#byKey.set(key, own);
    this.#bySession.set(session, own);
    const mayPut = hasQuorum && context.store.growthRefusal === undefined;
    own.putting = this.#insist(own, async (attempt) => {
      // Behind the barrier it is known whether a row of unknown fate was there and has been taken.
      if (isWanted(own) && (attempt > 1 || !mayPut)) await context.store.state(clientId).barrier();
      await this.#puts.run(clientId, () => this.#put(own));
    });
    if (mayPut) await this.#inTime(own.putting);
    if (own.row !== "there") context.counters.willsUnkept++;
  }

  async #put(own: Own): Promise<void> {
    if (!isWanted(own)) return;
    const { context, nodes } = this.#parts;
    const { key, will, row, session } = own;
    const { clientId, user } = session;
    const { growthRefusal } = context.store;
    if (row === "none" && growthRefusal !== undefined) throw growthRefusal;
    const value = encodeKeptWill({ clientId, user, will, owner: nodes });
    own.row = "sent";
    try {
      await this.#write(clientId, { writes: [{ key, value }], guards: [] });
      if (own.row === "sent") own.row = "there";
    } catch (error) {
      if (!isCodedError(error) || !["invalid", "limit"].includes(error.kind)) throw error;
      // Refused, so it has changed nothing.
      if (own.row === "sent") own.row = row;
      throw error;
    }
  }

  /** Its connection has ended. Once for a session. REQUIRES: the client's turn. Never rejects. */
  async end(session: MemorySession, fate: Fate): Promise<void> {
    const { turnstile, wills } = this.#parts;
    const { clientId } = session;
    const own = this.#bySession.get(session);
    this.#bySession.delete(session);
    if (own !== undefined) own.fate = fate;
    if (own === undefined || own.row === "none") {
      if (own !== undefined) this.#byKey.delete(own.key);
      if (fate === "publish") await wills.publishUnstored(session);
      return;
    }
    const removing = this.#remove(own);
    const publish = async (): Promise<void> => {
      const mayBeMarked = await removing;
      if (this.#isStopped || fate === "cancel") return;
      if (own.row === "none") await wills.publishUnstored(session);
      else if (mayBeMarked) await wills.finishPending(clientId);
    };
    // A mark that is left is adopted by the leader.
    const failed = (error: unknown): void => this.#failed(clientId, error);
    if (await this.#inTime(removing)) await publish().catch(failed);
    else removing.then(() => turnstile.run(clientId, publish)).catch(failed);
  }

  /** Whether this node may have marked the will. */
  async #remove(own: Own): Promise<boolean> {
    const { key, session } = own;
    const { clientId } = session;
    let mayBeMarked = false;
    await own.putting;
    await this.#insist(own, async () => {
      if (own.fate === "cancel") {
        return this.#write(clientId, { writes: [deleteKey(key)], guards: [] });
      }
      const entry = await this.#parts.context.store.state(clientId).get(key);
      if (entry === undefined) return;
      const wasInDoubt = mayBeMarked;
      mayBeMarked = true;
      const { user } = session;
      if (!(await this.#mark(entry, { clientId, user, will: own.will }))) mayBeMarked = wasInDoubt;
    });
    this.#byKey.delete(key);
    return mayBeMarked;
  }

  #gone(key: string): void {
    const own = this.#byKey.get(key);
    if (own === undefined) return;
    own.row = "gone";
    // Not within the apply.
    if (own.fate === undefined)
      this.#parts.context.clock.soon(() => this.#parts.taken(own.session));
  }

  // -------------------------------------------------------------- of others

  /**
   * Its client is here now: what failed nodes have left is marked, and so goes out before all that it
   * publishes. A node that answers knows better how its connection ended.
   * REQUIRES: the client's turn, behind a barrier.
   */
  async markLeft(clientId: string): Promise<void> {
    const { context, nodes } = this.#parts;
    const shard = context.store.state(clientId);
    let hasMarked = false;
    for (const entry of await shard.list(keptWillsOf(clientId), { countMax: rowsMax })) {
      const record = this.#read(entry);
      if (record === undefined || record.owner.start === nodes.start) continue;
      if (await this.#answers(record.owner)) continue;
      if (await this.#mark(entry, record)) hasMarked = true;
    }
    if (hasMarked || (await this.#othersPublished(shard, clientId))) return;
    // Its node has died too, or waits for an election: then this attempt waits with it, and may lose.
    await this.#parts.wills.finishPending(clientId);
    await this.#othersPublished(shard, clientId);
  }

  /** A CONNECT that fought for a mark could lose, and go on while the will is still to come. */
  async #othersPublished(shard: MapShard, clientId: string): Promise<boolean> {
    const { clock, settings } = this.#parts.context;
    const { firePrefix } = sessionKeys(clientId);
    const endMs = clock.elapsedMs() + settings.takeoverWaitMs;
    while ((await shard.list(firePrefix, { countMax: 1 })).length > 0) {
      if (this.#isStopped || clock.elapsedMs() >= endMs) return false;
      await sleep(clock, markLookMs);
    }
    return true;
  }

  async #answers({ node, start }: Owner): Promise<boolean> {
    const { nodes, context } = this.#parts;
    if (nodes.startOf(node) !== start) return false;
    try {
      await nodes.ask(node, aliveKind, new Uint8Array(), context.settings.takeoverWaitMs);
      return true;
    } catch (error) {
      if (!isCodedError(error)) throw error;
      context.counters.peersUnanswered++;
      return false;
    }
  }

  /** Publishes the wills of owners that are dead. Rejects when one is left. */
  async sweep(shard: MapShard, isDead: (owner: Owner) => boolean): Promise<void> {
    const { context, turnstile, wills } = this.#parts;
    const lanes = new Lanes(context.settings.timerJobsMax);
    let failure: unknown;
    await eachEntry(shard, keptWillPrefix, async (entry) => {
      const record = this.#read(entry);
      if (record === undefined || !isDead(record.owner)) return;
      const fire = async (): Promise<void> => {
        if (this.#isStopped || !isDead(record.owner)) return;
        if (await this.#mark(entry, record)) await wills.finishPending(record.clientId);
      };
      await lanes.run(() =>
        turnstile.run(record.clientId, fire).catch((error: unknown) => {
          failure = error;
        }),
      );
    });
    await lanes.idle();
    if (failure !== undefined) throw failure;
  }

  // -------------------------------------------------------------- rows

  /** False: the row has gone meanwhile. */
  async #mark({ key, timeUs }: MapEntry, record: Omit<KeptWill, "owner">): Promise<boolean> {
    // The mark first: the write of a large will is split, and its second part is guarded too.
    const writes = [this.#parts.wills.mark(record, timeUs, record.will).write, deleteKey(key)];
    try {
      await this.#write(record.clientId, { writes, guards: [{ key, timeUs }] });
      return true;
    } catch (error) {
      if (isCodedError(error, "STORE_GUARD_FAILED")) return false;
      throw error;
    }
  }

  async #write(clientId: string, built: BuiltWrites): Promise<void> {
    const { context } = this.#parts;
    await context.checkpointer(context.store.state(clientId)).writer.write(() => built);
  }

  #read({ key, value }: Pick<MapEntry, "key" | "value">): KeptWill | undefined {
    try {
      return decodeKeptWill(value);
    } catch (error) {
      if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      this.#parts.context.counters.recordsCorrupt++;
      this.#parts.context.logger.error("session.record_corrupt", { key, error });
      return undefined;
    }
  }

  /** Until it has worked, or this node stops. Never rejects. */
  async #insist({ session }: Own, step: (attempt: number) => Promise<void>): Promise<void> {
    const { clock, settings, counters } = this.#parts.context;
    for (let attempt = 1; attempt === 1 || !this.#isStopped; attempt++) {
      try {
        return await step(attempt);
      } catch (error) {
        counters.writesFailed++;
        if (attempt === 1) this.#failed(session.clientId, error);
      }
      const delayMs = Math.min(settings.retryDelayMs * 2 ** attempt, settings.retryDelayMsMax);
      if (!this.#isStopped) await sleep(clock, delayMs);
    }
  }

  #inTime(work: Promise<unknown>): Promise<boolean> {
    const { clock, settings } = this.#parts.context;
    return settlesWithin(clock, settings.takeoverWaitMs, work);
  }

  #failed(clientId: string, error: unknown): void {
    this.#parts.context.logger.warn("session.will_failed", { clientId, error });
  }
}

/** A row in doubt is put again even for a connection that is lost: its will has no other way. */
function isWanted({ row, fate }: Own): boolean {
  return row === "sent" ? fate !== "cancel" : row === "none" && fate === undefined;
}
