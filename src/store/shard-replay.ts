// Replay: a shard's entries above its checkpoint, applied as they stand in the log, and what is
// missing between them.
//
// Invariants: an entry is applied once, in the order of indexes; a hole in the indexes is a loss
// and has bounds in commit time: everything missing lies above the time before it and below the
// first one after. Nothing is decided here: items say what was decided when they were cooked.

import { ByteReader } from "../base/index.ts";
import { entryVersionMax } from "./entry-names.ts";
import { storeErrors } from "./errors.ts";
import { entryItemsMax, entryKind, type ShardMachine } from "./machine.ts";
import type { ShardEntry, ShardLog } from "./shard-log.ts";
import type { RecoveryPoint } from "./shard-store.ts";

export type ReplayParts = {
  readonly shard: number;
  readonly log: ShardLog;
  readonly machine: ShardMachine;
  /** An entry is applied: its index and the time of its last item. */
  readonly applied: (index: number, timeUs: number) => void;
};

export type Replayed = {
  /** Index of the next entry. */
  readonly nextIndex: number;
  readonly lost: Array<Omit<RecoveryPoint, "epoch">>;
  /** Also right behind a recorded loss: all that was written since may be what is lost now. */
  readonly isTailLost: boolean;
};

export async function replayEntries(
  checkpointIndex: number,
  checkpointUs: number,
  parts: ReplayParts,
): Promise<Replayed> {
  const lost: Replayed["lost"] = [];
  let nextIndex = checkpointIndex + 1;
  let lastUs = checkpointUs;
  await parts.log.replay(nextIndex, async (entry) => {
    checkVersion(entry, parts.shard);
    if (entry.kind === entryKind.none) {
      nextIndex = entry.index + 1;
      parts.applied(entry.index, lastUs);
      return;
    }
    // A view of the log's buffer, and what follows may wait: keep a copy.
    const payload = Buffer.from(entry.payload);
    const missing = entry.index - nextIndex;
    if (missing > 0) {
      const toUs = new ByteReader(payload).u64() - 1;
      const countMax = Math.min(missing * entryItemsMax, toUs - lastUs);
      lost.push({ fromUs: lastUs, toUs, countMax });
      parts.machine.entriesLost();
    }
    nextIndex = entry.index + 1;
    lastUs = await replayEntry(payload, parts.machine);
    parts.applied(entry.index, lastUs);
  });
  const ends = parts.log.gaps.filter((gap) => (gap.toIndex ?? nextIndex) >= nextIndex);
  // Indexes known to be lost are passed: they keep their segment until a checkpoint has them.
  for (const { toIndex = 0 } of ends) nextIndex = Math.max(nextIndex, toIndex + 1);
  return { nextIndex, lost, isTailLost: ends.length > 0 };
}

/**
 * Applies what the log still has of the entries that are checkpointed already, to a slab that has lost
 * some of them. REQUIRES: items that hold absolute values; the entries behind are replayed next.
 */
export async function replayAgain(
  checkpointIndex: number,
  { shard, log, machine }: Omit<ReplayParts, "applied">,
): Promise<{ readonly fromIndex: number | undefined }> {
  let fromIndex: number | undefined;
  await log.replay(0, async (entry) => {
    if (entry.index > checkpointIndex) return;
    checkVersion(entry, shard);
    fromIndex ??= entry.index;
    await replayEntry(Buffer.from(entry.payload), machine);
  });
  return { fromIndex };
}

async function replayEntry(payload: Buffer, machine: ShardMachine): Promise<number> {
  const reader = new ByteReader(payload);
  let timeUs = reader.u64();
  while (reader.remaining > 0) {
    const kind = reader.u8();
    timeUs += reader.varint();
    const ready = machine.beforeReplay(kind, new ByteReader(payload, reader.offset));
    if (ready !== undefined) await ready;
    timeUs = applyRead(machine, kind, timeUs, reader);
  }
  return timeUs;
}

/** Applies the item at `body`, and maybe some behind it; returns the time of the last. */
export function applyRead(
  machine: ShardMachine,
  kind: number,
  timeUs: number,
  body: ByteReader,
  countMax = entryItemsMax,
): number {
  const count = countMax > 1 ? (machine.applyRun?.(kind, timeUs, body, countMax) ?? 0) : 0;
  if (count === 0) machine.apply(kind, timeUs, body);
  return timeUs + Math.max(0, count - 1);
}

/** @throws STORE_FORMAT_NEWER. */
export function checkVersion(entry: ShardEntry, shard: number): void {
  if (entry.kind === entryKind.none) return;
  if (entry.kind === entryKind.items && entry.version <= entryVersionMax) return;
  throw storeErrors.formatNewer({
    what: `entry ${entry.index} of shard ${shard}`,
    version: entry.version,
  });
}

/** Applies what was cooked as one item of `count`, and dispatches all but its end. */
export function applyAll(
  machine: ShardMachine,
  kind: number,
  firstUs: number,
  body: ByteReader,
  count: number,
): void {
  const lastUs = firstUs + count - 1;
  for (let timeUs = applyRead(machine, kind, firstUs, body, count); timeUs < lastUs;) {
    machine.dispatch(timeUs);
    timeUs = applyRead(machine, body.u8(), timeUs + body.varint(), body, lastUs - timeUs);
  }
}
