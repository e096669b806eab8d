// Votes of a node that cut a damaged flush off its log. That is a write torn by a power cut, or rot
// in what was acknowledged, and the disk cannot say which (docs/decisions/108-last-flush.md; Alagappan
// et al., "Protocol-Aware Recovery for Consensus-Based Storage", 3.4).
//
// Keeps: it backs only a log that holds what it may have lost, or the best one there is, which it
// knows once every other voter has asked for its vote or given it one. The doubt ends by itself when
// its own log has come as far. Leaves to the host how long a voter that is away is waited for.

import { type RaftState, voters } from "./state.ts";
import { type EntryPosition, type NodeId, noNode } from "./types.ts";

/** Whether a log that ends at `end` is at least as up to date as one that ends at `other`. */
export function reaches(end: EntryPosition, other: EntryPosition): boolean {
  return end.term === other.term ? end.index >= other.index : end.term > other.term;
}

/** Of a candidate, or of a log. */
type LogEnd = { readonly lastIndex: number; readonly lastTerm: number };

/** The log of that member goes no further. It may be a voter by an entry that is lost here. */
export function noteLogEnd(state: RaftState, node: NodeId, log: LogEnd): void {
  state.doubt?.ends.set(node, endOf(log));
}

/** Whether no entry that was acknowledged here, and is left anywhere, is lost if that log leads. */
export function mayBack(state: RaftState, log: LogEnd): boolean {
  const { doubt } = state;
  const end = endOf(log);
  if (doubt === undefined || reaches(end, doubt.lost)) return true;
  const areAllHeard = voters(state).every((voter) => voter === state.id || doubt.ends.has(voter));
  return areAllHeard && [...doubt.ends.values()].every((other) => reaches(end, other));
}

/** Whether the log here has not yet come as far as it may have gone. */
export function isDoubting({ doubt, log }: RaftState): boolean {
  return doubt !== undefined && !reaches(endOf(log), doubt.lost);
}

/** Others have been heard, and there is no leader while this node doubts. */
export function isHeldByDoubt(state: RaftState): boolean {
  if (state.leader !== noNode || state.repairing || !isDoubting(state)) return false;
  return state.doubt?.ends.size !== 0;
}

function endOf({ lastIndex: index, lastTerm: term }: LogEnd): EntryPosition {
  return { index, term };
}
