// The rows of QoS 2 evidence: what was applied since the last checkpoint, over the shard store.
//
// Most publishers never have a row, and each of them is opened when it connects. So a bit is kept for
// the hash of every owner that has or had one stored: where it is not set, the store is not asked.
// And most ids are released before a checkpoint has seen them. Of these nothing is left: an id is
// taken only while it is free, so the store has no row to delete that is not noted already.
// The leader of a replicated shard looks up an owner for each batch that names it. Most have a claim
// and no id: that is remembered until their rows change.
// Each key holds the name of its owner. Where that is long and many of its ids change at once, they
// all move into one row, its *list*, which is read and written anew until it is empty. An owner has
// a list or rows of single ids, never both.

import { assertPresent, ByteWriter, createLru, hash32, SerialMap } from "../base/index.ts";
import type { KvBatch } from "../kv/index.ts";
import { isLongName } from "./entry-names.ts";
import { IdList, isList, visitList } from "./evidence-list.ts";
import { rowPrefix, type ShardStore } from "./shard-store.ts";

export type RowOwner = { readonly publisher: string; readonly incarnation: number };
export type TakenId = RowOwner & { readonly packetId: number };

/** A number is the owner epoch of a claim. */
type Mark = "taken" | "routed" | number;

/** Of an owner. By packet id: whether it is routed; and the owner epoch of its claim, 0 for none. */
export type OwnerRows = { readonly ids: Map<number, boolean>; claimUs: number };

/** Of one owner, by packet id. An id that is in both is put. */
type Changes = { readonly deletes: Set<number>; readonly puts: SerialMap<Mark> };

/** By the name of their owner. */
type DirtyRows = Map<string, Changes>;

/**
 * What a checkpoint writes for the ids of an owner: its list, if any is left, in place of these.
 */
type Listed = { readonly list: Buffer | undefined; readonly singles: readonly number[] };

/** Values of rows. */
const taken = Buffer.from([1]);
const routed = Buffer.from([2]);
/** Before the owner epoch of a claim, in the row of an id that no packet has. */
const claimMark = 3;
export const claimId = 0;

const allRows = Buffer.from([rowPrefix.evidence]);
const idBytes = 2;
/**
 * Behind the name in the key of a list. It is the owner's last: a scan that goes on in a store that
 * was opened anew finds there the ids that have moved meanwhile.
 */
const listSuffix = "\xff\xff\xff";
/** What a name has beside its publisher. */
const nameOverheadBytes = 10;
/** Changes of a checkpoint that begin a list: for fewer, rows are cheaper than the read. */
const listedChangesMin = 8;
/** Lists that are read at a time; each may take a millisecond of the turn in which it comes. */
const listReadsMax = 32;
/** With 10,000 owners of rows in a shard, one in fourteen of the others is looked for in vain. */
const ownerBits = 2 ** 17;
/** Some 20,000 publishers of a shard; those silent for the longest are read from the store again. */
const bareClaimsBytesMax = 4 * 1024 * 1024;
/** What one takes beside its name. */
const bareClaimBytes = 160;

type BareClaim = Pick<OwnerRows, "claimUs">;

export class EvidenceRows {
  readonly #store: ShardStore;
  readonly #foldsNames: () => boolean;
  /** What the next checkpoint writes. */
  #dirty: DirtyRows = new Map();
  #flushing: DirtyRows | undefined;
  /** Of `#flushing`, by the name of their owner. */
  readonly #listed = new Map<string, Listed>();
  /** Checkpoints that went into the store: whoever scans it meanwhile scans again. */
  #committedCount = 0;
  /** From the first row on. The key of a list has a bit too. */
  #mayHaveRows: Uint8Array | undefined;
  /** Resolves when the owners that an earlier process has left have their bits. */
  #surveyed: Promise<void> | undefined;
  #isSurveyed = false;
  #hasLostReleases = false;
  /** By the name of their owner, who has no other row. */
  readonly #bareClaims = createLru<BareClaim>(
    bareClaimsBytesMax,
    (_, name) => bareClaimBytes + name.length,
  );

  constructor(store: ShardStore, foldsNames: () => boolean) {
    this.#store = store;
    this.#foldsNames = foldsNames;
  }

  /** REQUIRES: the id is free. */
  take(id: TakenId, mark: "taken" | "routed"): void {
    const { deletes, puts } = this.#changesOf(id);
    if (this.#hasLostReleases) deletes.add(id.packetId);
    puts.set(id.packetId, mark);
  }

  claim(owner: RowOwner, ownerEpoch: number): void {
    const { deletes, puts } = this.#changesOf(owner);
    // It may take the place of an earlier one.
    deletes.add(claimId);
    puts.set(claimId, ownerEpoch);
  }

  release(owner: RowOwner, packetId: number): void {
    const { deletes, puts } = this.#changesOf(owner);
    if (!puts.delete(packetId)) deletes.add(packetId);
  }

  /** The log has a hole: an id that is taken behind it may still have its row. */
  entriesLost(): void {
    this.#hasLostReleases = true;
  }

  /** Without the store: true only where it has no row. */
  isBlank(owner: RowOwner): boolean {
    if (!this.#isSurveyed) return false;
    if (this.#mayHaveRows === undefined && this.#dirty.size === 0) return true;
    const name = ownerName(owner);
    if ((this.#dirty.get(name)?.puts.size ?? 0) > 0) return false;
    return !this.#isNoted(name);
  }

  async load(owner: RowOwner): Promise<OwnerRows> {
    this.#surveyed ??= this.#survey();
    await this.#surveyed;
    const name = ownerName(owner);
    const bare = this.#bareClaims.get(name);
    const found: OwnerRows = { ids: new Map(), claimUs: bare?.claimUs ?? 0 };
    if (bare !== undefined || this.isBlank(owner)) return found;
    const { ids } = found;
    for (let count = -1; count !== this.#committedCount;) {
      count = this.#committedCount;
      ids.clear();
      found.claimUs = 0;
      await this.#store.scan(Buffer.from(name, "latin1"), (key, value) => {
        if (isList(value)) return visitList(value, (id, isRouted) => ids.set(id, isRouted));
        const id = key.readUInt16BE(key.length - idBytes);
        if (id === claimId) found.claimUs = Number(value.readBigUInt64BE(1));
        else ids.set(id, value.equals(routed));
      });
    }
    for (const rows of [this.#flushing, this.#dirty]) {
      const changes = rows?.get(name);
      if (changes === undefined) continue;
      if (changes.deletes.has(claimId)) found.claimUs = 0;
      for (const packetId of changes.deletes) ids.delete(packetId);
      for (const [packetId, mark] of changes.puts.entries()) {
        if (typeof mark === "number") found.claimUs = mark;
        else ids.set(packetId, mark === "routed");
      }
    }
    if (ids.size === 0 && found.claimUs > 0) this.#bareClaims.set(name, { claimUs: found.claimUs });
    return found;
  }

  /** All ids that are taken and not released. */
  async unreleased(): Promise<TakenId[]> {
    const byOwner = new Map<string, Set<number>>();
    const idsOf = (name: string) => byOwner.getOrInsertComputed(name, () => new Set());
    for (let count = -1; count !== this.#committedCount;) {
      count = this.#committedCount;
      byOwner.clear();
      await this.#store.scan(allRows, (key, value) => {
        const ids = idsOf(nameOfRow(key, value));
        if (isList(value)) visitList(value, (id) => ids.add(id));
        else ids.add(key.readUInt16BE(key.length - idBytes));
      });
    }
    for (const rows of [this.#flushing, this.#dirty]) {
      for (const [name, { deletes, puts }] of rows ?? []) {
        const ids = idsOf(name);
        for (const packetId of deletes) ids.delete(packetId);
        for (const packetId of puts.keys()) ids.add(packetId);
      }
    }
    return [...byOwner].flatMap(([name, ids]) => {
      const { publisher, incarnation } = parseName(name);
      ids.delete(claimId);
      return Array.from(ids, (packetId) => ({ publisher, incarnation, packetId }));
    });
  }

  /** Takes the rows that changed since the last capture: `prepare`, add them, then `finish`. */
  capture(): (batch: KvBatch) => void {
    this.#flushing = this.#dirty;
    this.#dirty = new Map();
    const rows = this.#flushing;
    for (const [name, { puts }] of rows) if (puts.size > 0) this.#note(name);
    return (batch) => {
      for (const [owner, { deletes, puts }] of rows) {
        const keyOf = (packetId: number) => Buffer.from(rowName(owner, packetId), "latin1");
        const listed = this.#listed.get(owner);
        const hasRow = (packetId: number) => listed === undefined || packetId === claimId;
        for (const id of deletes) if (hasRow(id) && !puts.has(id)) batch.delete(keyOf(id));
        for (const [id, mark] of puts.entries()) {
          if (hasRow(id)) batch.put(keyOf(id), encodeMark(mark));
        }
        if (listed === undefined) continue;
        for (const packetId of listed.singles) batch.delete(keyOf(packetId));
        const key = Buffer.from(owner + listSuffix, "latin1");
        if (listed.list === undefined) batch.delete(key);
        else batch.put(key, listed.list);
      }
    };
  }

  /** Makes the lists of what was captured. */
  async prepare(): Promise<void> {
    const rows = assertPresent(this.#flushing, "prepare without capture");
    const long = [...rows].filter(([name, changes]) => isLong(name) && countIds(changes) > 0);
    if (long.length === 0) return;
    this.#surveyed ??= this.#survey();
    await this.#surveyed;
    for (let from = 0; from < long.length; from += listReadsMax) {
      const some = long.slice(from, from + listReadsMax);
      // None may end behind `finish`.
      const ends = await Promise.allSettled(some.map((each) => this.#makeList(...each)));
      for (const end of ends) if (end.status === "rejected") throw end.reason;
    }
  }

  /**
   * A list that is there is kept up, whoever wrote it: this replica may be a copy of a later one.
   */
  async #makeList(name: string, changes: Changes): Promise<void> {
    const begins = countIds(changes) >= listedChangesMin && this.#foldsNames();
    if (!begins && !this.#isNoted(name + listSuffix)) return;
    const ids = new IdList();
    const singles: number[] = [];
    let hasList = false;
    await this.#store.scan(Buffer.from(name, "latin1"), (key, value) => {
      const id = key.readUInt16BE(key.length - idBytes);
      if (isList(value)) {
        hasList = true;
        visitList(value, ids.take);
      } else if (id !== claimId) {
        singles.push(id);
        ids.take(id, value.equals(routed));
      }
    });
    if (!begins && !hasList) return;
    for (const id of changes.deletes) ids.release(id);
    for (const [id, mark] of changes.puts.entries()) {
      if (id !== claimId) ids.take(id, mark === "routed");
    }
    this.#note(name + listSuffix);
    this.#listed.set(name, { list: ids.encode(), singles });
  }

  finish(committed: boolean): void {
    const rows = assertPresent(this.#flushing, "finish without capture");
    this.#flushing = undefined;
    this.#listed.clear();
    if (committed) {
      this.#committedCount++;
      return;
    }
    // Newer changes win over those that have failed, which may be in the store all the same.
    for (const [name, failed] of rows) {
      const { deletes, puts } = this.#changesNamed(name);
      for (const [packetId, mark] of failed.puts.entries()) {
        if (!deletes.has(packetId) && !puts.has(packetId)) puts.set(packetId, mark);
      }
      for (const packetId of [...failed.deletes, ...failed.puts.keys()]) deletes.add(packetId);
    }
  }

  #changesOf(owner: RowOwner): Changes {
    return this.#changesNamed(ownerName(owner));
  }

  #changesNamed(name: string): Changes {
    this.#bareClaims.delete(name);
    let changes = this.#dirty.get(name);
    if (changes === undefined) {
      changes = { deletes: new Set(), puts: new SerialMap() };
      this.#dirty.set(name, changes);
    }
    return changes;
  }

  async #survey(): Promise<void> {
    try {
      await this.#store.scan(allRows, (key, value) => {
        const name = nameOfRow(key, value);
        this.#note(name);
        if (isList(value)) this.#note(name + listSuffix);
      });
      this.#isSurveyed = true;
    } catch (error) {
      this.#surveyed = undefined;
      throw error;
    }
  }

  #isNoted(name: string): boolean {
    const bit = hash32(name) % ownerBits;
    return ((this.#mayHaveRows?.[bit >>> 3] ?? 0) & (1 << (bit & 7))) !== 0;
  }

  #note(name: string): void {
    this.#mayHaveRows ??= new Uint8Array(ownerBits / 8);
    const bit = hash32(name) % ownerBits;
    this.#mayHaveRows[bit >>> 3] = (this.#mayHaveRows[bit >>> 3] as number) | (1 << (bit & 7));
  }
}

/** Messages of one publisher come in rows. */
let lastNamed = { publisher: "", incarnation: -1, name: "" };

/**
 * What its rows begin with, as latin1: `e` | publisher | 0 | incarnation u64. Client ids hold no
 * U+0000, so no name begins with another.
 */
export function ownerName({ publisher, incarnation }: RowOwner): string {
  if (lastNamed.incarnation !== incarnation || lastNamed.publisher !== publisher) {
    const key = new ByteWriter().u8(rowPrefix.evidence).raw(Buffer.from(publisher));
    const name = key.u8(0).u64(incarnation).finish().toString("latin1");
    lastNamed = { publisher, incarnation, name };
  }
  return lastNamed.name;
}

function encodeMark(mark: Mark): Buffer {
  if (typeof mark === "number") return new ByteWriter(9).u8(claimMark).u64(mark).finish();
  return mark === "routed" ? routed : taken;
}

function rowName(owner: string, packetId: number): string {
  return owner + String.fromCharCode(packetId >>> 8, packetId & 0xff);
}

function nameOfRow(key: Buffer, value: Buffer): string {
  return key.toString("latin1", 0, key.length - (isList(value) ? listSuffix.length : idBytes));
}

/** By its bytes. Part of the format: lists of others are not looked for. */
function isLong(name: string): boolean {
  return isLongName(name.slice(nameOverheadBytes));
}

/** Packet ids that change; one that is in both may count twice. */
function countIds({ deletes, puts }: Changes): number {
  return deletes.size + puts.size - Number(deletes.has(claimId)) - Number(puts.has(claimId));
}

function parseName(name: string): RowOwner {
  const key = Buffer.from(name, "latin1");
  const incarnationAt = key.length - 8;
  return {
    publisher: key.toString("utf8", 1, incarnationAt - 1),
    incarnation: Number(key.readBigUInt64BE(incarnationAt)),
  };
}
