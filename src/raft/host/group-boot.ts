// How a group wakes up: term and vote from the meta file, the state from the machine's own disk or
// from its snapshot, the rest from the shared log. What was synced and cannot be read any more
// puts the group into repair, and that is durable before anything is sent.
//
// Keeps: a replica whose term and vote are lost does not start; one that lost entries or its
// snapshot starts with a new incarnation, gives no vote, and fetches what is missing.

import { type Disk, isCodedError } from "../../base/index.ts";
import type { LogComponents, LogGap, WriteAheadLog } from "../../log/index.ts";
import { entryKinds } from "../codec.ts";
import { reaches } from "../core/doubt.ts";
import type { Entry, EntryPosition, RaftBoot, SnapshotMeta } from "../core/types.ts";
import { raftErrors } from "../errors.ts";
import { cutKind } from "./disk-queue.ts";
import { markCut } from "./doubt.ts";
import { metaPath } from "./identity.ts";
import { positionAfter } from "./machine-run.ts";
import type { SnapshotHead } from "./manifest.ts";
import { type GroupMeta, MetaFile } from "./meta-file.ts";
import type { SnapshotReader, SnapshotStore, StateMachine } from "./ports.ts";
import { entryOf } from "./read-back.ts";

export type GroupStores = {
  readonly log: WriteAheadLog;
  readonly metas: MetaFile;
  readonly metaPath: string;
  readonly snapshots: SnapshotStore;
  /** Of a stopped node: a damaged replica shows all that can be read, and so is not taken for blank. */
  readonly isSurvey?: true;
};

export type GroupBoot = {
  readonly meta: GroupMeta;
  readonly raft: RaftBoot;
  /** The snapshot that the log goes on from. */
  readonly base: SnapshotMeta;
  /** What is in the machine now: its index is `raft.applied`. */
  readonly position: SnapshotMeta;
  /** Why the group needs repair; undefined when it is whole. */
  readonly damage: string | undefined;
};

/** What a group begins with, and what one that lost its snapshot goes back to. */
export const emptySnapshot: SnapshotMeta = {
  index: 0,
  term: 0,
  configuration: { voters: [], learners: [] },
  configurationIndex: 0,
};

/** @throws RAFT_GROUP_UNKNOWN, RAFT_META_LOST, RAFT_VERSION_UNKNOWN, or what the machine says. */
export async function bootGroup(
  group: number,
  stores: GroupStores,
  machine: StateMachine,
): Promise<GroupBoot> {
  const { log, metas, snapshots } = stores;
  const snapshot = await openSnapshot(group, snapshots);
  const found = metas.get(group);
  if (found === undefined) {
    const isKnown = snapshot !== undefined || log.range(group) !== undefined;
    if (isKnown) throw raftErrors.metaLost({ group, path: stores.metaPath });
    throw raftErrors.groupUnknown({ group });
  }
  if (snapshot === undefined && isPristine(found, log)) throw raftErrors.groupUnknown({ group });
  const installed = await installBase(snapshot, machine);
  const { meta: base } = installed;
  let damage = installed.damage;
  let entries: Entry[] = [];
  let abridgedIndex = base.index;
  if (damage === undefined) {
    log.release(group, base.index);
    const read = await readEntries(log, group, base, machine);
    const isSuspect = !stores.isSurvey && mayBeSpliced(log, group, base.index, read.entries.length);
    if (!isSuspect) ({ entries, abridgedIndex } = read);
    // One that never had a term had nothing in a lost flush.
    const gaps = isPristine(found, log) ? [] : openGaps(log, group, base.index);
    damage =
      read.damage ??
      gapAbove(gaps, base.index) ??
      lossWithoutTrace(found, entries.at(-1)?.index ?? base.index);
  }
  // Cleared: the record that made its log void would keep the shared one for ever.
  const isVoid = found.removed && base.index === 0 && entries.length === 0;
  if (isVoid && damage === undefined) log.forget(group);
  const marked = damage === undefined ? found : await markRepairing(metas, found);
  const last = entries.at(-1) ?? base;
  const meta = await distrustCommit(metas, marked, last);
  const lastIndex = last.index;
  const applied = Math.max(base.index, Math.min(machine.durableIndex, lastIndex));
  const raft = {
    hardState: meta.hardState,
    snapshot: base,
    entries,
    abridgedIndex,
    applied,
    repairing: meta.repairing,
    lost: meta.lost,
  };
  const held = entries.filter(({ index }) => index <= applied);
  return { meta, raft, base, position: held.reduce(positionAfter, base), damage };
}

/** Made, and cut off before its first snapshot: it never answered anybody. */
export function isPristine(meta: GroupMeta, log: WriteAheadLog): boolean {
  const { term, vote } = meta.hardState;
  return term === 0 && vote === 0 && log.range(meta.group) === undefined;
}

/** The snapshot that counts, to be closed. */
export async function openSnapshot(
  group: number,
  snapshots: SnapshotStore,
): Promise<SnapshotReader | "damaged" | undefined> {
  try {
    return await snapshots.latest(group);
  } catch (error) {
    if (isCodedError(error, "RAFT_SNAPSHOT_DAMAGED")) return "damaged";
    throw error;
  }
}

type Installed = { readonly meta: SnapshotMeta; readonly damage: string | undefined };

async function installBase(
  snapshot: SnapshotReader | "damaged" | undefined,
  machine: StateMachine,
): Promise<Installed> {
  const lost = { meta: emptySnapshot, damage: "its snapshot is lost" };
  if (snapshot === undefined || snapshot === "damaged") return lost;
  const { manifest } = snapshot;
  try {
    if (manifest.meta.index > machine.durableIndex) {
      checkMachineVersion(manifest, machine);
      await machine.install(manifest, readPieces(snapshot));
    }
    return { meta: manifest.meta, damage: undefined };
  } catch (error) {
    if (isCodedError(error, "RAFT_SNAPSHOT_DAMAGED")) return lost;
    throw error;
  } finally {
    await snapshot.close();
  }
}

/** @throws RAFT_VERSION_UNKNOWN. */
export function checkMachineVersion({ machineVersion }: SnapshotHead, machine: StateMachine): void {
  if (machineVersion <= machine.version) return;
  const known = machine.version;
  throw raftErrors.versionUnknown({ what: "snapshot", version: machineVersion, known });
}

export async function* readPieces(reader: SnapshotReader): AsyncGenerator<Buffer, void, void> {
  for (let chunk = 0; chunk < reader.manifest.chunks.length; chunk++) {
    yield await reader.read(chunk);
  }
}

type ReadEntries = {
  readonly entries: Entry[];
  readonly abridgedIndex: number;
  readonly damage: string | undefined;
};

async function readEntries(
  log: WriteAheadLog,
  group: number,
  base: SnapshotMeta,
  machine: StateMachine,
): Promise<ReadEntries> {
  const entries: Entry[] = [];
  let damage: string | undefined;
  let lastTerm = base.term;
  let abridgedIndex = base.index;
  try {
    await log.read(group, base.index + 1, (record) => {
      if (record.kind === cutKind || damage !== undefined) return;
      const { index, term } = record;
      const due = base.index + entries.length + 1;
      if (index !== due || term < lastTerm) {
        damage = `the log goes on at ${index}, ${due} was due`;
        return;
      }
      lastTerm = term;
      const needed = record.kind === entryKinds.command ? machine.neededBytes?.(index) : undefined;
      if (needed !== undefined) abridgedIndex = index;
      entries.push(entryOf(record, needed));
    });
  } catch (error) {
    const isDamage =
      isCodedError(error, "LOG_RECORD_UNREADABLE") || isCodedError(error, "RAFT_ENTRY_CORRUPT");
    if (!isDamage) throw error;
    damage = error.message;
  }
  return { entries, abridgedIndex, damage };
}

/**
 * Lost records may have replaced some before them. Where later ones follow on those without a hole, the
 * log would agree with the leader's at its end, and not before it.
 */
function mayBeSpliced(log: WriteAheadLog, group: number, baseIndex: number, readCount: number) {
  const lastIndex = log.range(group)?.lastIndex ?? 0;
  return openGaps(log, group, baseIndex).some(({ fromIndex, toIndex = 0 }) => {
    const isStillHole = fromIndex > baseIndex + readCount && fromIndex <= lastIndex;
    return toIndex > baseIndex && !isStillHole;
  });
}

/** Not those behind which all above the snapshot was written anew, as a repair does. */
function openGaps(log: WriteAheadLog, group: number, baseIndex: number): LogGap[] {
  return log
    .gapsOf(group)
    .filter(({ replacedFromIndex: from }) => from === undefined || from > baseIndex + 1);
}

function gapAbove(gaps: readonly LogGap[], index: number): string | undefined {
  const gap = gaps.find(({ toIndex }) => toIndex === undefined || toIndex > index);
  return gap && `the log lost records ${gap.fromIndex} to ${gap.toIndex ?? "its end"}`;
}

/** What the log itself cannot tell: it ends below what was committed here. */
function lossWithoutTrace({ hardState: { commit } }: GroupMeta, lastIndex: number) {
  if (commit <= lastIndex) return undefined;
  return `the log ends at ${lastIndex}, ${commit} was committed here`;
}

/**
 * Records that are lost may have replaced entries of an earlier term, which stand in the log again, and
 * below the commit index. What is committed of them a leader has to say.
 */
async function distrustCommit(metas: MetaFile, found: GroupMeta, last: EntryPosition) {
  const { hardState, repairing, lost } = found;
  const hasLost = repairing || (lost !== undefined && !reaches(last, lost));
  if (!hasLost || last.term >= hardState.term || hardState.commit === 0) return found;
  const meta = { ...found, hardState: { ...hardState, commit: 0 } };
  await metas.saved(meta);
  return meta;
}

/**
 * The log is gone as a whole: puts all groups that ever answered into repair, and returns them. Only
 * the first start behind the loss sees it, and may end long before it has opened them all.
 */
export async function markLogGone(metas: MetaFile): Promise<number[]> {
  const stored = metas.groups().flatMap((group) => metas.get(group) ?? []);
  const lost = stored.filter(({ hardState }) => hardState.term > 0);
  await Promise.all(lost.map((meta) => markRepairing(metas, meta)));
  return lost.map(({ group }) => group);
}

type LossMarks = Required<Pick<LogComponents, "beforeFirst" | "beforeCut">>;

/** For the log of a formatted directory: what it has lost is marked before it goes on. */
export function lossMarks(disk: Disk, dir: string): LossMarks {
  const withMetas = async (mark: (metas: MetaFile) => Promise<unknown>): Promise<void> => {
    const metas = await MetaFile.open(disk, metaPath(dir));
    try {
      await mark(metas);
    } finally {
      await metas.close();
    }
  };
  return {
    beforeFirst: () => withMetas(markLogGone),
    beforeCut: (flush) => withMetas((metas) => markCut(metas, flush)),
  };
}

async function markRepairing(metas: MetaFile, found: GroupMeta): Promise<GroupMeta> {
  const meta = { ...found, repairing: true, incarnation: found.incarnation + 1 };
  await metas.saved(meta);
  return meta;
}
