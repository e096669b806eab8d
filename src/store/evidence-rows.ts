// The rows of QoS 2 evidence: what was applied since the last checkpoint, over the shard store.
//
// Most publishers never have a row, and each of them is opened when it connects. So a bit is kept for
// the hash of every owner that has or had one stored: where it is not set, the store is not asked.
// And most ids are released before a checkpoint has seen them. Of these nothing is left: an id is
// taken only while it is free, so the store has no row to delete that is not noted already.
// The leader of a replicated shard looks up an owner for each batch that names it. Most have a claim
// and no id: that is remembered until their rows change.

import { assertPresent, ByteWriter, createLru, hash32, SerialMap } from "../base/index.ts";
import type { KvBatch } from "../kv/index.ts";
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

/** Values of rows. */
const taken = Buffer.from([1]);
const routed = Buffer.from([2]);
/** Before the owner epoch of a claim, in the row of an id that no packet has. */
const claimMark = 3;
export const claimId = 0;

const allRows = Buffer.from([rowPrefix.evidence]);
const idBytes = 2;
/** With 10,000 owners of rows in a shard, one in fourteen of the others is looked for in vain. */
const ownerBits = 2 ** 17;
/** Some 20,000 publishers of a shard; those silent for the longest are read from the store again. */
const bareClaimsBytesMax = 4 * 1024 * 1024;
/** What one takes beside its name. */
const bareClaimBytes = 160;

type BareClaim = Pick<OwnerRows, "claimUs">;

export class EvidenceRows {
  readonly #store: ShardStore;
  /** What the next checkpoint writes. */
  #dirty: DirtyRows = new Map();
  #flushing: DirtyRows | undefined;
  /** Checkpoints that went into the store: whoever scans it meanwhile scans again. */
  #committedCount = 0;
  /** From the first row on. */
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

  constructor(store: ShardStore) {
    this.#store = store;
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
    const bit = hash32(name) % ownerBits;
    return ((this.#mayHaveRows?.[bit >>> 3] ?? 0) & (1 << (bit & 7))) === 0;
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
    const names = new Set<string>();
    for (let count = -1; count !== this.#committedCount;) {
      count = this.#committedCount;
      names.clear();
      await this.#store.scan(allRows, (key) => names.add(key.toString("latin1")));
    }
    for (const rows of [this.#flushing, this.#dirty]) {
      for (const [owner, { deletes, puts }] of rows ?? []) {
        for (const packetId of deletes) names.delete(rowName(owner, packetId));
        for (const packetId of puts.keys()) names.add(rowName(owner, packetId));
      }
    }
    return [...names].map(parseRowName).filter(({ packetId }) => packetId !== claimId);
  }

  /** Takes the rows that changed since the last capture; give them to `finish`. */
  capture(): (batch: KvBatch) => void {
    this.#flushing = this.#dirty;
    this.#dirty = new Map();
    const rows = this.#flushing;
    for (const [name, { puts }] of rows) if (puts.size > 0) this.#noteOwner(name);
    return (batch) => {
      for (const [owner, { deletes, puts }] of rows) {
        const keyOf = (packetId: number) => Buffer.from(rowName(owner, packetId), "latin1");
        for (const packetId of deletes) if (!puts.has(packetId)) batch.delete(keyOf(packetId));
        for (const [packetId, mark] of puts.entries()) batch.put(keyOf(packetId), encodeMark(mark));
      }
    };
  }

  finish(committed: boolean): void {
    const rows = assertPresent(this.#flushing, "finish without capture");
    this.#flushing = undefined;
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
      await this.#store.scan(allRows, (key) => {
        this.#noteOwner(key.toString("latin1", 0, key.length - idBytes));
      });
      this.#isSurveyed = true;
    } catch (error) {
      this.#surveyed = undefined;
      throw error;
    }
  }

  #noteOwner(name: string): void {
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

function parseRowName(name: string): TakenId {
  const key = Buffer.from(name, "latin1");
  const idAt = key.length - idBytes;
  const incarnationAt = idAt - 8;
  return {
    publisher: key.toString("utf8", 1, incarnationAt - 1),
    incarnation: Number(key.readBigUInt64BE(incarnationAt)),
    packetId: key.readUInt16BE(idAt),
  };
}
