// Whether the cluster can do without a site now. The roster counts sites; who answers it cannot know,
// so the node that is asked looks at that before it proposes (docs/decisions/092-roster.md).
//
// Keeps: a site is forgotten only where the other voters that answer are a majority of each of its
// groups, since nothing of it is taken from that entry on; and evacuated only where that can end. It is
// a look, not a lock: it knows nothing of a node that dies behind it, or of another order meanwhile.

import type { NodeId } from "../raft/index.ts";
import type { Board, GroupView } from "./board.ts";
import type { ClusterNode } from "./cluster-node.ts";
import { wantedOf } from "./controller.ts";
import { applyCommand, type Roster } from "./core/roster.ts";
import { clusterErrors } from "./errors.ts";
import { rosterGroup } from "./roster-machine.ts";

export type Shrinking = { readonly kind: "evacuate" | "forget"; readonly node: NodeId };

type Look = {
  /** As it would be behind the command. */
  readonly roster: Roster;
  readonly node: NodeId;
  readonly answering: ReadonlySet<NodeId>;
  readonly isLog: (shard: number) => boolean;
  readonly board: Pick<Board, "isOutOfDate">;
};

const recoverCommand = "`flagstone cluster recover`";

/**
 * A repeat passes, and so does what the roster refuses itself.
 * @throws CLUSTER_CHANGE_REFUSED, CLUSTER_ROSTER_UNREACHED: then nothing was proposed.
 */
export async function checkShrinking(
  { roster: client, board, store }: Pick<ClusterNode, "roster" | "board" | "store">,
  command: Shrinking,
): Promise<void> {
  const { kind, node } = command;
  const answering = new Set(await client.answering());
  const isLog = (shard: number): boolean => store.logShards.includes(shard);
  const faultOf = kind === "forget" ? forgetFault : evacuateFault;
  const check = (): void => {
    const { roster } = applyCommand(client.roster, command);
    if (roster.sites.get(node)?.state === client.roster.sites.get(node)?.state) return;
    for (const view of board.views().toSorted((one, other) => one.group - other.group)) {
      const reason = faultOf(view, { roster, node, answering, isLog, board });
      if (reason !== undefined) throw clusterErrors.refused({ reason });
    }
  };
  // Without a majority nothing is caught up with, and the way out shall be told all the same.
  check();
  await client.catchUp();
  check();
}

/**
 * The roster does not know whether a site was active before its evacuation. One that never started
 * would get shards, and a vote in new ones. @throws as `checkShrinking`.
 */
export async function checkStaying(
  { roster: client }: Pick<ClusterNode, "roster">,
  node: NodeId,
): Promise<void> {
  await client.catchUp();
  if (client.roster.sites.get(node)?.state !== "evacuating") return;
  if (client.group.status().configuration.voters.includes(node)) return;
  if ((await client.answering()).includes(node)) return;
  const fault = `node ${node} holds nothing and does not answer`;
  throw clusterErrors.refused({ reason: `${fault}: let it go, and join with an empty directory` });
}

function forgetFault({ group, configuration }: GroupView, look: Look): string | undefined {
  const { roster, node, answering, isLog, board } = look;
  const { voters, learners } = configuration;
  // A spread shard goes on by `cluster recover --shard`, before or behind this.
  if (!answering.has(node) && roster.spread !== "never" && isLog(group)) return undefined;
  if (board.isOutOfDate(group)) {
    const fault = `this node has no current copy of ${nameOf(group)}, which may need node ${node}`;
    return `${fault}: ask a node that has one, or start it; else see ${recoverCommand}`;
  }
  if (!answering.has(node)) {
    return voters.includes(node) ? stalledFault(group, voters, look) : undefined;
  }
  if (!voters.includes(node) && !learners.includes(node)) return undefined;
  // Until the leader hears of this it may give the node a vote, and let others go.
  const goes = (each: NodeId) => answering.has(each) && roster.sites.get(each)?.state !== "active";
  const others = voters.filter((each) => each !== node && !goes(each));
  if (2 * others.filter((each) => answering.has(each)).length > others.length + 1) return undefined;
  const way = wayOut(others, look) ?? "evacuate it instead";
  const left = `without node ${node} ${nameOf(group)} has no majority of its voters`;
  return stalledFault(group, voters, look) ?? `${left} (${voters.join(" ")}): ${way}`;
}

function evacuateFault({ group, configuration }: GroupView, look: Look): string | undefined {
  const { roster, node, answering, isLog } = look;
  if (!configuration.voters.includes(node)) return undefined;
  const stalled = stalledFault(group, configuration.voters, look);
  const staying = wantedOf(roster, group, isLog);
  if (stalled !== undefined) return stalled;
  // Nobody is taken away before all that are wanted vote.
  const coming = staying.filter((each) => !configuration.voters.includes(each));
  const missed = wayOut(coming, look);
  if (missed !== undefined)
    return `${nameOf(group)} goes to a node that does not answer: ${missed}`;
  if (isMajority(staying, answering)) return undefined;
  const left = `without node ${node} ${nameOf(group)} has no majority of those that stay`;
  return `${left} (${staying.join(" ")}): ${wayOut(staying, look) ?? "join another site first"}`;
}

/** No member of a group is changed while it has no majority. */
function stalledFault(group: number, voters: readonly NodeId[], look: Look): string | undefined {
  if (isMajority(voters, look.answering)) return undefined;
  const silent = voters.filter((each) => !look.answering.has(each));
  const fault = `${nameOf(group)} has no majority of its voters (${voters.join(" ")})`;
  return `${fault}: start ${nodesOf(silent)}, or see ${recoverCommand} if that cannot be`;
}

/** Undefined where all of them answer that may come back. */
function wayOut(nodes: readonly NodeId[], { roster, answering }: Look): string | undefined {
  const silent = nodes.filter(
    (each) => !answering.has(each) && roster.sites.get(each)?.state !== "left",
  );
  if (silent.length === 0) return undefined;
  return `start ${nodesOf(silent)} first, or forget what is lost for good`;
}

function isMajority(nodes: readonly NodeId[], answering: ReadonlySet<NodeId>): boolean {
  return 2 * nodes.filter((each) => answering.has(each)).length > nodes.length;
}

function nameOf(group: number): string {
  return group === rosterGroup ? "the roster" : `shard ${group}`;
}

function nodesOf(nodes: readonly NodeId[]): string {
  return nodes.map((node) => `node ${node}`).join(" or ");
}
