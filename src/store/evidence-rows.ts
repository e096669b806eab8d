// The rows of QoS 2 evidence: what was applied since the last checkpoint, over the shard store.
//
// Most publishers never have a row, and each of them is opened when it connects. So a bit is kept for
// the hash of every owner that has or had one: where it is not set, the store is not asked.

import { assertPresent, ByteWriter, hash32 } from "../base/index.ts";
import type { KvBatch } from "../kv/index.ts";
import { rowPrefix, type ShardStore } from "./shard-store.ts";

export type RowOwner = { readonly publisher: string; readonly incarnation: number };
export type TakenId = RowOwner & { readonly packetId: number };

/** A number is the owner epoch of a claim. */
export type Mark = "taken" | "routed" | "released" | number;

/** Of an owner. By packet id: whether it is routed; and the owner epoch of its claim, 0 for none. */
export type OwnerRows = { readonly ids: Map<number, boolean>; claimUs: number };

/** By the name of their owner, then by packet id. */
type DirtyRows = Map<string, Map<number, Mark>>;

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

export class EvidenceRows {
  readonly #store: ShardStore;
  /** What the next checkpoint writes. */
  #dirty: DirtyRows = new Map();
  #flushing: DirtyRows | undefined;
  /** Checkpoints that went into the store: whoever scans it meanwhile scans again. */
  #committedCount = 0;
  /** From the first owner on. */
  #mayHaveRows: Uint8Array | undefined;
  /** Resolves when the owners that an earlier process has left have their bits. */
  #surveyed: Promise<void> | undefined;
  #isSurveyed = false;

  constructor(store: ShardStore) {
    this.#store = store;
  }

  mark(owner: RowOwner, packetId: number, mark: Mark): void {
    const name = ownerName(owner);
    const ids = this.#dirty.get(name);
    if (ids !== undefined) return void ids.set(packetId, mark);
    this.#dirty.set(name, new Map([[packetId, mark]]));
    this.#noteOwner(name);
  }

  /** Without the store: true only where it has no row. */
  isBlank(owner: RowOwner): boolean {
    if (!this.#isSurveyed) return false;
    if (this.#mayHaveRows === undefined) return true;
    const bit = hash32(ownerName(owner)) % ownerBits;
    return ((this.#mayHaveRows[bit >>> 3] as number) & (1 << (bit & 7))) === 0;
  }

  async load(owner: RowOwner): Promise<OwnerRows> {
    this.#surveyed ??= this.#survey();
    await this.#surveyed;
    const name = ownerName(owner);
    const found: OwnerRows = { ids: new Map(), claimUs: 0 };
    if (this.isBlank(owner)) return found;
    const { ids } = found;
    for (let count = -1; count !== this.#committedCount; ) {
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
      for (const [packetId, mark] of rows?.get(name) ?? []) {
        if (packetId === claimId) found.claimUs = typeof mark === "number" ? mark : 0;
        else if (mark === "released") ids.delete(packetId);
        else ids.set(packetId, mark === "routed");
      }
    }
    return found;
  }

  /** All ids that are taken and not released. */
  async unreleased(): Promise<TakenId[]> {
    const names = new Set<string>();
    for (let count = -1; count !== this.#committedCount; ) {
      count = this.#committedCount;
      names.clear();
      await this.#store.scan(allRows, (key) => names.add(key.toString("latin1")));
    }
    for (const rows of [this.#flushing, this.#dirty]) {
      for (const [owner, ids] of rows ?? []) {
        for (const [packetId, mark] of ids) {
          if (mark === "released") names.delete(rowName(owner, packetId));
          else names.add(rowName(owner, packetId));
        }
      }
    }
    return [...names].map(parseRowName).filter(({ packetId }) => packetId !== claimId);
  }

  /** Takes the rows that changed since the last capture; give them to `finish`. */
  capture(): (batch: KvBatch) => void {
    this.#flushing = this.#dirty;
    this.#dirty = new Map();
    const rows = this.#flushing;
    return (batch) => {
      for (const [owner, ids] of rows) {
        for (const [packetId, mark] of ids) {
          const key = Buffer.from(rowName(owner, packetId), "latin1");
          if (mark === "released") batch.delete(key);
          else if (typeof mark === "number") batch.put(key, encodeClaim(mark));
          else batch.put(key, mark === "routed" ? routed : taken);
        }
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
    // Newer changes win over what could not be written.
    for (const [owner, ids] of this.#dirty) {
      rows.set(owner, new Map([...(rows.get(owner) ?? []), ...ids]));
    }
    this.#dirty = rows;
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

function encodeClaim(ownerEpoch: number): Buffer {
  return new ByteWriter(9).u8(claimMark).u64(ownerEpoch).finish();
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
