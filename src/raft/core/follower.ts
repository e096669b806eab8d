// What a node does with what its leader sends: appends, heartbeats, snapshots.
//
// Keeps: entries are replaced only where their terms differ; the commit index never passes the last
// entry known to agree with the leader; every acceptance leaves after the sync of what it promises.

import { fail } from "../../base/index.ts";
import { entryBytes } from "./log.ts";
import { becomeFollower } from "./roles.ts";
import type { RaftState } from "./state.ts";
import type {
  AppendRequest,
  AppendResponse,
  Entry,
  Heartbeat,
  NodeId,
  SnapshotMessage,
  SnapshotMeta,
} from "./types.ts";

/** A sign of life from the leader of this term. */
export function heardLeader(state: RaftState, leader: NodeId): void {
  if (state.role !== "follower") becomeFollower(state, state.term);
  state.leader = leader;
  state.electionElapsed = 0;
}

export function onAppend(state: RaftState, message: AppendRequest): void {
  const { log } = state;
  heardLeader(state, message.from);
  if (message.prevIndex < log.commit) {
    accept(state, message.from, log.commit);
    return;
  }
  if (log.termAt(message.prevIndex) !== message.prevTerm) {
    // A refusal would bring the append before it, which is accepted, and this one again, for ever.
    if (message.prevIndex === log.commit) fail(lostCommit(log.commit));
    reject(state, message);
    return;
  }
  mergeEntries(state, message.entries);
  const lastIndex = message.prevIndex + message.entries.length;
  log.commitTo(Math.min(message.commit, lastIndex));
  accept(state, message.from, lastIndex);
}

export function onHeartbeat(state: RaftState, message: Heartbeat): void {
  const { log } = state;
  const { from, commit, round } = message;
  heardLeader(state, from);
  if (commit <= log.lastIndex) {
    // Only a log that ends in this term is known to be the leader's: where the disk has lost what was
    // acknowledged, entries that it had replaced may be back. Appends bring the commit index too.
    if (log.lastTerm === state.term) log.commitTo(commit);
  } else {
    // The leader never names more than we acknowledged: our disk has lost it, and nobody else knows.
    const hint = { hintIndex: log.lastIndex, hintTerm: log.lastTerm };
    answer(state, from, { rejected: true, index: commit, ...hint });
  }
  const type = "heartbeat-resp";
  state.outbox.push({ type, from: state.id, to: from, term: state.term, round });
}

export function onSnapshot(state: RaftState, message: SnapshotMessage): void {
  const { log } = state;
  const { snapshot } = message;
  heardLeader(state, message.from);
  if (snapshot.index > log.commit) {
    // A log that agrees up to the snapshot keeps what it holds beyond.
    if (log.termAt(snapshot.index) === snapshot.term) log.commitTo(snapshot.index);
    else restore(state, snapshot);
  }
  accept(state, message.from, log.commit);
}

/**
 * Hands the entries above the commit index to the disk again, as if a leader had replaced them by
 * themselves, where they are all that is left of the log. A crash in between may lose some that were
 * acknowledged. So only below `committedIndex`, which a majority holds without this node, and no
 * change of members or terms: docs/decisions/200-tails-that-move.md.
 */
export function rewriteTail(state: RaftState, committedIndex: number, bytesMax: number): void {
  const { log, configurations } = state;
  const { commit, lastIndex } = log;
  if (state.role === "leader" || state.repairing || committedIndex <= lastIndex) return;
  const isAllLeft = log.startIndex === commit && log.storedIndex <= commit && commit < lastIndex;
  if (!isAllLeft || log.persisted < lastIndex || configurations.newestIndex > commit) return;
  // The first entry of a term bars the changes of members that earlier leaders have left unfinished.
  if (log.termAt(commit + 1) !== log.lastTerm) return;
  const entries = log.tail(commit + 1);
  if (entries.reduce((sum, entry) => sum + entryBytes(entry), 0) > bytesMax) return;
  truncateFrom(state, commit + 1);
  mergeEntries(state, entries);
}

/** A leader of an earlier term is told the term of today, so that it steps down. */
export function answerDeposed(state: RaftState, from: NodeId): void {
  const { log } = state;
  answer(state, from, { rejected: true, index: 0, hintIndex: log.lastIndex, hintTerm: 0 });
}

/** Only where a disk loses what it has synced (docs/decisions/108-last-flush.md). */
function lostCommit(index: number): string {
  const fault = `the leader has another entry ${index} than was committed here`;
  return `${fault}: a member has lost synced data; replace this node`;
}

function mergeEntries(state: RaftState, entries: readonly Entry[]): void {
  const { log } = state;
  for (const entry of entries) {
    const held = log.termAt(entry.index);
    if (held === entry.term) continue;
    if (held !== undefined) truncateFrom(state, entry.index);
    log.append(entry);
    if (entry.kind === "membership") {
      state.configurations.add(entry.index, entry.configuration);
    }
  }
}

function truncateFrom(state: RaftState, index: number): void {
  state.log.truncateFrom(index);
  state.configurations.truncateFrom(index);
  // What is on its way to the disk and was replaced here must not count when it arrives.
  for (const flight of state.diskFlights) {
    flight.lastIndex = Math.min(flight.lastIndex, index - 1);
  }
}

function restore(state: RaftState, snapshot: SnapshotMeta): void {
  const { log } = state;
  for (const flight of state.diskFlights) {
    flight.lastIndex = Math.min(flight.lastIndex, log.commit);
  }
  log.restore(snapshot);
  state.configurations.restore(snapshot.configurationIndex, snapshot.configuration);
  state.snapshot = snapshot;
  state.incoming = snapshot;
}

function accept(state: RaftState, to: NodeId, index: number): void {
  answer(state, to, { rejected: false, index, hintIndex: 0, hintTerm: 0 });
}

function reject(state: RaftState, message: AppendRequest): void {
  const { prevIndex, prevTerm } = message;
  const hint = state.log.lastIndexWithin(prevIndex, prevTerm);
  const { index: hintIndex, term: hintTerm } = hint;
  answer(state, message.from, { rejected: true, index: prevIndex, hintIndex, hintTerm });
}

type Answer = Pick<AppendResponse, "rejected" | "index" | "hintIndex" | "hintTerm">;

function answer(state: RaftState, to: NodeId, fields: Answer): void {
  state.outboxAfterSync.push({
    type: "append-resp",
    from: state.id,
    to,
    term: state.term,
    rejected: fields.rejected,
    index: fields.index,
    hintIndex: fields.hintIndex,
    hintTerm: fields.hintTerm,
    commit: state.log.commit,
  });
}
