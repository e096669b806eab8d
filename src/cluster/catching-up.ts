// When a member that was started has what the others committed without it. From then on another one may
// be stopped: a node serves before, and in the meantime a shard has a majority only with both others.

import { type Clock, sleep } from "../base/index.ts";
import type { Group, RaftHost } from "../raft/index.ts";
import { clusterErrors } from "./errors.ts";
import { ReadRounds } from "./read-rounds.ts";

const againMs = 250;

/** Resolves when each group that it votes in has come to a read index, or after `stop`. */
export async function catchUpAll(host: RaftHost, clock: Clock, stop: AbortSignal): Promise<void> {
  for (const { group } of host.status()) {
    while (!stop.aborted && !(await isLevel(host.group(group), clock))) await sleep(clock, againMs);
  }
}

async function isLevel(group: Group | undefined, clock: Clock): Promise<boolean> {
  if (group === undefined) return true;
  const { state, configuration } = group.status();
  if (state === "repairing") return false;
  if (state !== "up" || !configuration.voters.includes(group.node)) return true;
  const late = () => clusterErrors.stopped({});
  const reading = new ReadRounds({ clock, read: async () => group.read(), late }).join();
  // Without a leader, or far behind: it is asked again.
  return reading.then(
    () => true,
    () => false,
  );
}
