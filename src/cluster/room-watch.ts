// Nodes tell each other when quota or volume run short, and each refuses what no majority has room
// for (docs/decisions/101-room-of-a-majority.md).
//
// Keeps: a node with room says nothing; a word that is not repeated ends by itself.

import type { Cancel, Clock } from "../base/index.ts";
import type { RaftHost } from "../raft/index.ts";
import type { LocalStore, Shortage } from "../store/index.ts";
import { servingSites } from "./core/roster.ts";
import { decodeShortage, encodeShortage } from "./core/shortage-codec.ts";
import { type RosterMachine, rosterGroup } from "./roster-machine.ts";

export type RoomWatchParts = {
  readonly node: number;
  readonly host: RaftHost;
  readonly machine: RosterMachine;
  readonly room: LocalStore["room"];
  readonly clock: Clock;
};

/** What is written meanwhile comes out of the reserves. */
const sayMs = 250;
/** Outlasts a connection that is made anew. */
const holdsMs = 3_000;

export function watchRoom({ node, host, machine, room, clock }: RoomWatchParts): Cancel {
  const heard = new Map<number, { readonly shortage: Shortage; readonly atMs: number }>();
  const judge = (): void => {
    const voters = host.group(rosterGroup)?.status().configuration.voters ?? [];
    const byNode = new Map<number, Shortage>();
    for (const [from, { shortage, atMs }] of heard) {
      if (clock.elapsedMs() - atMs > holdsMs) heard.delete(from);
      else if (voters.includes(from)) byNode.set(from, shortage);
    }
    const { shortage: own } = room;
    if (own !== undefined && byNode.size > 0 && voters.includes(node)) byNode.set(node, own);
    // Any of them may be the replicas of one shard.
    const { spread, replicas } = machine.roster;
    room.heed({ voterCount: spread === "on" ? replicas : voters.length, byNode });
  };
  const say = (): void => {
    const { shortage } = room;
    if (shortage !== undefined) {
      const others = servingSites(machine.roster).filter((each) => each !== node);
      for (const other of others) host.tell(rosterGroup, other, encodeShortage(shortage));
    }
    if (heard.size > 0) judge();
    cancel = clock.schedule(sayMs, say);
  };
  let cancel = clock.schedule(sayMs, say);
  machine.onShortage = (from, bytes) => {
    const shortage = decodeShortage(bytes);
    if (shortage === undefined) return;
    heard.set(from, { shortage, atMs: clock.elapsedMs() });
    judge();
  };
  return () => {
    cancel();
    machine.onShortage = undefined;
  };
}
