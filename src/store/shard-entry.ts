// Entries of a shard on their way through its log, and who is told of their items.

import { ByteWriter, type Counters } from "../base/index.ts";
import { EntryNames } from "./entry-names.ts";
import type { Item } from "./machine.ts";

export type OpenEntry = {
  readonly writer: ByteWriter;
  readonly names: EntryNames;
  readonly items: Item[];
  /** Where each item ends in the entry. */
  readonly ends: number[];
  /** Of all `items`. */
  count: number;
  lastUs: number;
};

export function beginEntry(
  writer: ByteWriter,
  timeUs: number,
  options: { readonly mayRefer: boolean },
): OpenEntry {
  const names = new EntryNames(options);
  return { writer: writer.u64(timeUs), names, items: [], ends: [], count: 0, lastUs: timeUs };
}

/** A proposed entry; those before `told` know of it. */
export type WaitingEntry = {
  readonly index: number;
  /** What was proposed: other bytes under this index are somebody else's. */
  readonly payload: Buffer | undefined;
  readonly writer: ByteWriter;
  readonly items: readonly Item[];
  readonly ends: readonly number[];
  told: number;
  /** Those who are told early were. */
  isEarlyTold: boolean;
};

/** Nobody will ever see it in the log. */
export const neverProposed = ({ writer, items, ends }: OpenEntry): WaitingEntry => ({
  writer,
  items,
  ends,
  payload: undefined,
  index: 0,
  told: 0,
  isEarlyTold: false,
});

/** An entry is proposed early at this size: readers of the log hold one entry in memory. */
export const entryBytesMax = 256 * 1024;
/** Of a map shard: an entry is applied in one turn, and a write there costs several appends. */
export const mapItemsMax = 64;
/** The first item's time, its kind and its distance stand before its body. */
export const itemOverheadBytes = 8 + 1 + 8;
const writerBytesMin = 512;
/** One entry is synced while the next is filled. */
const sparesMax = 2;

/**
 * What entries are written into. Memory that nobody has a view of is used again: the processor has it
 * in its cache, and new memory it has not.
 */
export class EntryMemory {
  readonly #spares: ByteWriter[] = [];
  /** What the last entry took: a new writer begins with about as much. */
  lastBytes = 0;

  /** For an entry that begins with this item. A spare is lost where readers see a later one in it. */
  writerFor({ hasOwnBytes }: Item): ByteWriter {
    const spare = hasOwnBytes === true ? this.#spares.pop() : undefined;
    return spare ?? new ByteWriter(Math.max(writerBytesMin, this.lastBytes));
  }

  /** REQUIRES: nobody reads what it holds any more. */
  giveBack(writer: ByteWriter): void {
    if (this.#spares.length >= sparesMax || writer.capacityBytes > 2 * entryBytesMax) return;
    writer.reset();
    this.#spares.push(writer);
  }
}

export const shardCounterHelp = {
  itemsCooked: "appends, writes and commands that this node has decided as the leader of a shard",
  entriesProposed: "entries of shards, of one item or many, that this node has put into the log",
  entriesApplied: "entries of shards applied, replayed ones included",
  entriesLost: "entries proposed here that another leader's took the place of",
  checkpoints: "checkpoints of shards committed",
  checkpointsFailed: "checkpoints of shards that did not come about",
  backlogsCopied: "times that entries were copied out of the log for want of a checkpoint",
  callbackErrors: "errors thrown by those who were told that their append or write was done",
};

export type ShardCounters = Counters<typeof shardCounterHelp>;
