// What an operator is told where a shard does not answer a read at this node. Raft and the store say
// only who leads; the way out depends on whether this node still has a part in the shard.

import { adminErrors } from "../../admin/index.ts";
import { isCodedError } from "../../base/index.ts";
import { type ClusterNode, clusterErrors } from "../../cluster/index.ts";

const unledCodes = ["RAFT_NOT_LEADER", "RAFT_READ_TIMEOUT", "STORE_NOT_LEADER"];

/** Any other error is given back as it is. */
export function withWayOut({ board, roster, node }: ClusterNode, error: unknown): unknown {
  if (!isCodedError(error)) return error;
  if (error.code === "RAFT_HOST_CLOSED") return adminErrors.starting({ state: "stopping" }, error);
  // One that is evacuated is not always told when it is taken out.
  const isLeaving = roster.roster.sites.get(node)?.state === "evacuating";
  if (isLeaving && error.code === "CLUSTER_ROSTER_UNREACHED") {
    const advice = `node ${node} is evacuated, and may have left: ask another node how things stand`;
    const waitedMs = Number(error.details.waitedMs);
    return clusterErrors.rosterUnreached({ waitedMs, advice }, error);
  }
  if (!unledCodes.includes(error.code)) return error;
  const shard = Number(error.details.shard ?? error.details.group);
  const leader = board.leaderOf(shard);
  const isLed = leader !== 0 && leader !== node;
  if (!isLeaving && !board.isOutOfDate(shard)) {
    if (isLed) return adminErrors.behind({ shard, leader }, error);
    return adminErrors.noMajority({ shard }, error);
  }
  const where = isLed ? `node ${leader}` : "another node";
  return adminErrors.noCopy({ shard, where }, error);
}
