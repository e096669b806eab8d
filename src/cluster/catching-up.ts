// When a member that was started has what the others committed without it. From then on another
// one may be stopped: a node serves before, and meanwhile its shards need both others.

import { type Clock, isCodedError, sleep } from "../base/index.ts";
import { type Group, notLeaderError, type RaftHost } from "../raft/index.ts";
import { ReadRounds } from "./read-rounds.ts";

/** Less than an operator's command waits between two looks. */
const againMs = 250;

/** Resolves when each group that it votes in has come to a read index; with false after `stop`. */
export async function catchUpAll(
  host: RaftHost,
  clock: Clock,
  stop: AbortSignal,
): Promise<boolean> {
  for (const { group } of host.status()) {
    while (!stop.aborted && !(await isLevel(host.group(group), clock))) await sleep(clock, againMs);
  }
  return !stop.aborted;
}

async function isLevel(group: Group | undefined, clock: Clock): Promise<boolean> {
  if (group === undefined) return true;
  const { state, configuration } = group.status();
  if (state === "repairing" || state === "failed") return false;
  if (state === "removed" || !configuration.voters.includes(group.node)) return true;
  const late = () => notLeaderError({ group: group.id, leader: group.leader, reason: "no answer" });
  try {
    await new ReadRounds({ clock, read: async () => group.read(), late }).join();
    return true;
  } catch (error) {
    // Without a leader, or far behind: `cluster status` shows it, and it is asked again.
    if (isCodedError(error)) return false;
    throw error;
  }
}
