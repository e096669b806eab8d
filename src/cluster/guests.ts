// Sites that joined while this member was away. It hears of them in the roster, and may get the roster
// from them alone: so it takes them at their word (docs/decisions/112-guests.md).
//
// Keeps: only while the roster has no leader here; only numbers that the roster has not given; never
// at an only voter, without whom nobody has joined.

import type { Logger } from "../base/index.ts";
import type { Member, RaftHost } from "../raft/index.ts";
import { type RosterMachine, rosterGroup } from "./roster-machine.ts";

type Parts = {
  /** Undefined until it is open. */
  readonly host: RaftHost | undefined;
  readonly machine: RosterMachine;
  readonly logger: Logger;
};

export function receiveGuest(guest: Member, { host, machine, logger }: Parts): void {
  const status = host?.group(rosterGroup)?.status();
  if (status === undefined || status.leader !== 0) return;
  const { node, name } = guest;
  const isAlone = status.configuration.voters.join() === String(status.id);
  if (isAlone || machine.roster.sites.has(node)) return;
  if (host?.receive(guest)) logger.info("cluster.guest_received", { node, name });
}
