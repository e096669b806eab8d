// Raft knows no commands: what it says of a directory that it refuses, with those of the way out.

import { isCodedError } from "../../base/index.ts";
import { clusterErrors } from "../../cluster/index.ts";

/** Any other error is given back as it is. */
export function withCommands(error: unknown, dir: string): unknown {
  if (!isCodedError(error)) return error;
  const { code, details } = error;
  const damaged = (fault: string) => clusterErrors.dirDamaged({ dir, fault }, error);
  switch (code) {
    case "RAFT_DIR_COPIED":
      return clusterErrors.dirRetired({ dir }, error);
    case "RAFT_DIR_DISPLACED":
      return clusterErrors.dirDisplaced({ dir }, error);
    case "RAFT_IDENTITY_FOREIGN": {
      const isCluster = details.what === "cluster";
      const keys = isCluster ? "cluster.name and those in cluster.seeds" : "cluster.node";
      return clusterErrors.dirForeign({ dir, keys }, error);
    }
    case "RAFT_DIR_DAMAGED":
      return damaged(`${details.path} is damaged in both copies`);
    case "RAFT_DIR_WIPED":
      return damaged(`${details.dir} has lost its identity, and still holds ${details.found}`);
    case "RAFT_IDENTITY_REFUSED":
      return damaged("the cluster knows another disk under its name: it was wiped or replaced");
    case "RAFT_META_LOST":
      return damaged(`terms and votes cannot be read in ${details.path}`);
    default:
      return error;
  }
}
