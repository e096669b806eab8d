// Wills of sessions in memory, kept in the store so that they outlive their node (decision 103).
//
// Keeps
// - A connection has a row of its own. Its will goes out by whoever exchanges that row for a mark, in
//   one guarded write: its node, the node that its client comes to, or the leader of the shard.
// - A will that may have a row never goes out in another way, but at a node by itself whose disk
//   is full: one that needs no room goes to who is connected, and the row is deleted when that works.
// - A connection whose row somebody else has taken is ended: its client was said to be gone.
// - No client waits for a row longer than `takeoverWait`; the write is tried until it has worked.
//
// Leaves the marks to `WillFirer`, and who counts as dead to `LeftWills` or, on a cluster, `Sweeps`.

import { isCodedError, settlesWithin } from "../base/index.ts";
import { followRows, type MapEntry, type MapShard } from "../store/index.ts";
import type { Will } from "./api.ts";
import type { SessionContext } from "./context.ts";
import { decodeKeptWill, encodeKeptWill, type KeptWill, type Owner } from "./core/records.ts";
import { keptWillPrefix, keptWillsOf, keyLevel } from "./keys.ts";
import { Lanes } from "./lanes.ts";
import { eachEntry } from "./listing.ts";
import type { MemorySession } from "./memory.ts";
import type { BuiltWrites } from "./state-writer.ts";
import { deleteKey } from "./stored-session.ts";
import { Turnstile } from "./turnstile.ts";
import type { WillFirer } from "./wills.ts";

export type KeptWillsParts = {
  readonly context: SessionContext;
  /** This start of this node. */
  readonly owner: Owner;
  /** False: connections get no row yet. */
  readonly keeps: () => boolean;
  readonly turnstile: Turnstile;
  readonly wills: WillFirer;
};

/** Where other nodes write rows too. */
export type KeptWillsFollower = {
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
  /** Ends the pause between two attempts at its row. */
  hurry?: () => void;
};

/** Of a connection that has ended. `removing`: as `#remove`. */
type Ending = {
  readonly own: Own;
  readonly removing: Promise<number | undefined>;
  isFinished: boolean;
};

/** Rows of a client looked at by a CONNECT; it has one for each node that failed under it. */
const rowsMax = 16;

export class KeptWills {
  readonly owner: Owner;
  readonly #parts: KeptWillsParts;
  readonly #byKey = new Map<string, Own>();
  readonly #bySession = new Map<MemorySession, Own>();
  /** By client id, oldest first: those whose marks a full disk has kept waiting. */
  readonly #overdue = new Map<string, Ending[]>();
  /** Two rows of a client are never put by one write: their commit times name their marks. */
  readonly #puts = new Turnstile();
  #count = 0;
  #isStopped = false;

  constructor(parts: KeptWillsParts) {
    this.#parts = parts;
    this.owner = parts.owner;
  }

  async follow(shard: MapShard, { owned, taken }: KeptWillsFollower): Promise<void> {
    const { context } = this.#parts;
    const gone = (key: string): void => {
      const own = this.#byKey.get(key);
      if (own === undefined) return;
      own.row = "gone";
      // Not within the apply.
      if (own.fate === undefined) context.clock.soon(() => taken(own.session));
    };
    await followRows(shard, keptWillPrefix, {
      put: (key, value) => {
        const record = this.#byKey.has(key) ? undefined : this.#read({ key, value });
        if (record !== undefined) owned(shard, record.owner);
      },
      gone,
      exchanged: (keys) => {
        for (const { key, row, session } of this.#byKey.values()) {
          const isHere = context.store.state(session.clientId) === shard;
          if (isHere && row === "there" && !keys.has(key)) gone(key);
        }
      },
    });
  }

  /** What fails from now on is left to the others, or to the next start. */
  stop(): void {
    this.#isStopped = true;
  }

  // -------------------------------------------------------------- of this node

  /** Before CONNACK. REQUIRES: the client's turn. */
  async keep(session: MemorySession, { hasQuorum }: { hasQuorum: boolean }): Promise<void> {
    const { keeps, context } = this.#parts;
    const { clientId, will } = session;
    if (will === undefined || this.#isStopped || !keeps()) return;
    const key = `${keptWillsOf(clientId)}${keyLevel(this.owner.start)}/${++this.#count}`;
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
    const { context, owner } = this.#parts;
    const { key, will, row, session } = own;
    const { clientId, user } = session;
    const { growthRefusal } = context.store;
    if (row === "none" && growthRefusal !== undefined) throw growthRefusal;
    const value = encodeKeptWill({ clientId, user, will, owner });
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
    const { context, turnstile, wills } = this.#parts;
    const { clientId } = session;
    const own = this.#bySession.get(session);
    this.#bySession.delete(session);
    if (own !== undefined) own.fate = fate;
    if (own === undefined || own.row === "none") {
      if (own !== undefined) this.#byKey.delete(own.key);
      if (fate === "publish") await wills.publishUnstored(session);
      return;
    }
    const isUrgent = fate === "publish" && context.owner === undefined && this.#isDiskFull();
    // A mark would wait for room, and no other node is there to find the row. The row stays until
    // the will is out: a hook may make it one that needs room.
    if (isUrgent && !this.#needsRoom(own.will) && (await wills.tryUnmarked(session, own.will))) {
      own.fate = "cancel";
      void this.#remove(own); // never rejects
      return;
    }
    const ending = { own, removing: this.#remove(own), isFinished: false };
    if (await this.#inTime(ending.removing)) return this.#finish(ending);
    if (isUrgent) this.#overdue.set(clientId, [...(this.#overdue.get(clientId) ?? []), ending]);
    const finish = (): Promise<void> => turnstile.run(clientId, () => this.#finish(ending));
    void ending.removing.then(finish); // never rejects
  }

  /** A will of this client has waited for room, which is there now. */
  hasOverdue(clientId: string): boolean {
    return this.#overdue.has(clientId) && !this.#isDiskFull();
  }

  /** Its client is back: they come before what it says. REQUIRES: the client's turn. */
  async finishOverdue(clientId: string): Promise<void> {
    const endings = this.#overdue.get(clientId) ?? [];
    for (const { own } of endings) own.hurry?.();
    if (!(await this.#inTime(Promise.all(endings.map(({ removing }) => removing))))) return;
    for (const ending of endings) await this.#finish(ending);
  }

  /** Publishes the will, once. REQUIRES: the client's turn. Never rejects. */
  async #finish(ending: Ending): Promise<void> {
    if (ending.isFinished) return;
    ending.isFinished = true;
    const { wills } = this.#parts;
    const { own } = ending;
    const { clientId } = own.session;
    const left = this.#overdue.get(clientId)?.filter((other) => other !== ending) ?? [];
    if (left.length > 0) this.#overdue.set(clientId, left);
    else this.#overdue.delete(clientId);
    const epoch = await ending.removing;
    if (this.#isStopped || own.fate === "cancel") return;
    if (own.row === "none") return wills.publishUnstored(own.session);
    if (epoch === undefined) return;
    // A mark that is left is adopted by the leader, or by the next start.
    await wills.finishMarked(clientId, epoch).catch((error) => this.#failed(clientId, error));
  }

  #isDiskFull(): boolean {
    return this.#parts.context.store.refusal?.code === "STORE_DISK_FULL";
  }

  /** It reaches nobody unless it is stored, as far as is known before hooks are asked. */
  #needsRoom({ topic, qos, retain }: Will): boolean {
    const { store, settings } = this.#parts.context;
    return retain || ((qos > 0 || settings.storeQos0) && store.interest.wants(topic));
  }

  /** The epoch of the mark, where this node may have made one. */
  async #remove(own: Own): Promise<number | undefined> {
    const { key, session } = own;
    const { clientId } = session;
    let epoch: number | undefined;
    await own.putting;
    await this.#insist(own, async () => {
      if (own.fate === "cancel") {
        return this.#write(clientId, { writes: [deleteKey(key)], guards: [] });
      }
      const entry = await this.#parts.context.store.state(clientId).get(key);
      if (entry === undefined) return;
      const inDoubt = epoch;
      epoch = entry.timeUs;
      const { user } = session;
      if (!(await this.#mark(entry, { clientId, user, will: own.will }))) epoch = inDoubt;
    });
    this.#byKey.delete(key);
    return epoch;
  }

  // -------------------------------------------------------------- of others

  /**
   * Marks what a client has left with other owners that have failed; whether there was any.
   * REQUIRES: the client's turn.
   */
  async markLeft(
    clientId: string,
    hasFailed: (owner: Owner) => Promise<boolean>,
  ): Promise<boolean> {
    const shard = this.#parts.context.store.state(clientId);
    let hasMarked = false;
    for (const entry of await shard.list(keptWillsOf(clientId), { countMax: rowsMax })) {
      const record = this.#read(entry);
      if (record === undefined || record.owner.start === this.owner.start) continue;
      if ((await hasFailed(record.owner)) && (await this.#mark(entry, record))) hasMarked = true;
    }
    return hasMarked;
  }

  /** Whether this client has a row of another connection than one that lasts here. */
  async hasFormer(clientId: string): Promise<boolean> {
    const shard = this.#parts.context.store.state(clientId);
    const rows = await shard.list(keptWillsOf(clientId), { countMax: rowsMax });
    return rows.some(
      ({ key }) => !this.#byKey.has(key) || this.#byKey.get(key)?.fate !== undefined,
    );
  }

  /** Who has a row in the shard. */
  async listClients(shard: MapShard): Promise<string[]> {
    const clientIds: string[] = [];
    await shard.scan(keptWillPrefix, (key, value) => {
      const record = this.#read({ key, value });
      if (record !== undefined) clientIds.push(record.clientId);
    });
    return clientIds;
  }

  /** Publishes the wills of owners that are dead. Rejects when one is left. */
  async sweep(shard: MapShard, isDead: (owner: Owner) => boolean): Promise<void> {
    const lanes = new Lanes(this.#parts.context.settings.timerJobsMax);
    let failure: unknown;
    await eachEntry(shard, keptWillPrefix, async (entry) => {
      const record = this.#read(entry);
      if (record === undefined || !isDead(record.owner)) return;
      await lanes.run(() =>
        this.#fire(entry, record, isDead).catch((error: unknown) => {
          failure = error;
        }),
      );
    });
    await lanes.idle();
    if (failure !== undefined) throw failure;
  }

  /** A mark that waits for room gives up the client's turn meanwhile: the client may come back. */
  async #fire(entry: MapEntry, record: KeptWill, isDead: (owner: Owner) => boolean): Promise<void> {
    const { turnstile, wills } = this.#parts;
    const { clientId, owner } = record;
    const finish = (): Promise<void> => wills.finishMarked(clientId, entry.timeUs);
    const { late } = await turnstile.run(clientId, async () => {
      if (this.#isStopped || !isDead(owner)) return {};
      const marking = this.#mark(entry, record);
      if (!(await this.#inTime(marking))) return { late: marking };
      if (await marking) await finish();
      return {};
    });
    if (await late) await turnstile.run(clientId, finish);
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
  async #insist(own: Own, step: (attempt: number) => Promise<void>): Promise<void> {
    const { clock, settings, counters } = this.#parts.context;
    for (let attempt = 1; attempt === 1 || !this.#isStopped; attempt++) {
      try {
        return await step(attempt);
      } catch (error) {
        counters.writesFailed++;
        if (attempt === 1) this.#failed(own.session.clientId, error);
      }
      const delayMs = Math.min(settings.retryDelayMs * 2 ** attempt, settings.retryDelayMsMax);
      if (this.#isStopped) return;
      await new Promise<void>((go) => {
        own.hurry = go;
        clock.schedule(delayMs, go);
      });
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
