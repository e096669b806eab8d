// Entries leave memory once they are applied and durable; a leader reads from the shared log what a
// follower lacks of them (docs/decisions/162-entries-on-disk.md).
//
// Keeps: one read a follower, of at most the group's share and one entry; what is sent has the index
// and the term that the core knows; entries that cannot be read are never passed over: the log is cut
// above them, and who lacks them gets a snapshot.

import { isShortage, type Logger, toError } from "../../base/index.ts";
import type { LogRecord, WriteAheadLog } from "../../log/index.ts";
import { decodeEntryPayload } from "../codec.ts";
import { entryBytes } from "../core/log.ts";
import type { Raft } from "../core/raft.ts";
import type { Entry, Lack, NodeId } from "../core/types.ts";
import { raftErrors } from "../errors.ts";
import type { HostCounters } from "./counters.ts";
import type { HostSettings } from "./ports.ts";

export type ReadBackHost = {
  readonly log: WriteAheadLog;
  readonly settings: HostSettings;
  readonly counters: HostCounters;
  readonly logger: Logger;
  /** Of `loadedBytesMax`, for each group. */
  readonly shareBytes: () => number;
};

export type ReadBackParts = {
  readonly group: number;
  readonly raft: Raft;
  readonly isUp: () => boolean;
  readonly wake: () => void;
  /** One step towards a log without what is applied now. */
  readonly cutLog: () => void;
};

/** Appends that one read fills. It begins up to 1 MiB of the log before its first entry. */
const appendsPerRead = 4;

export class ReadBack {
  readonly #host: ReadBackHost;
  readonly #parts: ReadBackParts;
  readonly #reads = new Map<NodeId, Promise<void>>();
  /** The highest that could not be read. */
  #damagedIndex = 0;
  /** Behind a failure. */
  #restTicks = 0;

  constructor(host: ReadBackHost, parts: ReadBackParts) {
    this.#host = host;
    this.#parts = parts;
  }

  tick(): void {
    const { raft, cutLog } = this.#parts;
    const { settings, shareBytes } = this.#host;
    raft.unload({ entries: settings.keptEntries, bytes: shareBytes() });
    if (this.#restTicks > 0) this.#restTicks--;
    if (this.#damagedIndex > raft.startIndex) cutLog();
  }

  /** Begins a read for each follower that will soon have got all that was sent to it. */
  turn(): void {
    if (this.#restTicks > 0) return;
    const { settings, shareBytes } = this.#host;
    for (const lack of this.#parts.raft.lacks()) {
      const bytesMax = Math.min(shareBytes(), appendsPerRead * settings.raft.appendBytesMax);
      if (this.#reads.has(lack.node) || lack.inflightBytes > bytesMax) continue;
      this.#reads.set(lack.node, this.#serve(lack, bytesMax));
    }
  }

  /** Resolves when no file is open for it. */
  async rested(): Promise<void> {
    await Promise.all(this.#reads.values());
  }

  async #serve(lack: Lack, bytesMax: number): Promise<void> {
    const { raft, isUp, wake } = this.#parts;
    const { term } = raft;
    const isWanted = (): boolean =>
      isUp() && raft.term === term && lack.fromIndex > raft.startIndex;
    const entries: Entry[] = [];
    const failure = await this.#read(lack, bytesMax, entries, isWanted).catch(toError);
    this.#reads.delete(lack.node);
    if (isUp()) wake();
    if (!isWanted()) return;
    this.#host.counters.entriesReadBack += entries.length;
    raft.sendStored(lack.node, entries);
    if (failure !== undefined) this.#noteFailure(lack.fromIndex + entries.length, failure);
  }

  async #read(
    { fromIndex, toIndex }: Lack,
    bytesMax: number,
    entries: Entry[],
    isWanted: () => boolean,
  ): Promise<undefined> {
    const { group, raft } = this.#parts;
    let bytes = 0;
    const isEnough = (): boolean => bytes > bytesMax || fromIndex + entries.length > toIndex;
    const visit = (record: LogRecord): "enough" | undefined => {
      const index = fromIndex + entries.length;
      if (record.index !== index || record.term !== raft.termAt(index)) return "enough";
      const entry = entryOf(record);
      entries.push(entry);
      bytes += entryBytes(entry);
      return isEnough() || !isWanted() ? "enough" : undefined;
    };
    await this.#host.log.read(group, fromIndex, visit, bytesMax);
    if (!isEnough()) throw raftErrors.entryCorrupt({ reason: "it is not in the log" });
  }

  #noteFailure(index: number, error: Error): void {
    const { counters, logger, settings } = this.#host;
    counters.readBacksFailed++;
    this.#restTicks = settings.raft.electionTicks;
    const mayPass = isShortage(error);
    if (!mayPass) this.#damagedIndex = Math.max(this.#damagedIndex, index);
    const next = mayPass ? "tried again" : "who lacks it gets a snapshot; check this disk";
    const { group } = this.#parts;
    logger.error("raft.entry_unreadable", { group, index, reason: error.message, next });
  }
}

/** With a copy of its data, or of their beginning. @throws RAFT_ENTRY_CORRUPT, RAFT_VERSION_UNKNOWN. */
export function entryOf(record: LogRecord, bytesMax?: number): Entry {
  const { index, term, kind, version } = record;
  const payload = new Uint8Array(record.payload.subarray(0, bytesMax));
  return decodeEntryPayload(index, term, { kind, version, payload });
}
