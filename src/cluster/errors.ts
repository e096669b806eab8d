// The codes of the cluster room.

import { defineErrors } from "../base/index.ts";

export const clusterErrors = defineErrors({
  commandCorrupt: {
    code: "CLUSTER_COMMAND_CORRUPT",
    kind: "corrupt",
    message: "entry {index} of shard {shard} holds no command of a shard",
    help: "The group stops on this node. Look at the versions of all nodes, then at its disk.",
  },
  stateLost: {
    code: "CLUSTER_STATE_LOST",
    kind: "corrupt",
    message:
      "shard {shard} holds its state up to {held}, and its log begins behind {base}: its folder was " +
      "lost or replaced. Say `flagstone cluster join` with an empty directory, a new name in " +
      "cluster.node and neither cluster.seeds nor cluster.expect, start that, and then say " +
      "`flagstone cluster forget` with the number of this node",
    help:
      "The other members have the shard. Keep this directory until the new node has taken its " +
      "place.",
  },
  logShort: {
    code: "CLUSTER_LOG_SHORT",
    kind: "corrupt",
    message:
      "shard {shard} holds its state up to {held}, its log ends at {last}, and no other member " +
      "has the rest: log/ is older than db/, or the node was in the middle of a copy. Keep this " +
      "directory, and say `flagstone cluster recover` at another node that is left, or on a copy " +
      "that was made of a stopped node",
    help: "Files that are copied one after the other while a node runs are not of one moment.",
  },
  snapshotForeign: {
    code: "CLUSTER_SNAPSHOT_FOREIGN",
    kind: "invalid",
    message: "a snapshot of shard {shard} is not what this release makes of a shard",
    help: "Look at the versions of all nodes.",
  },
  foundingInvalid: {
    code: "CLUSTER_FOUNDING_INVALID",
    kind: "invalid",
    message: "the cluster {cluster} cannot be formed: {reason}",
    help: "Give all first members the same list of names, this node's own among them.",
  },
  rosterCorrupt: {
    code: "CLUSTER_ROSTER_CORRUPT",
    kind: "corrupt",
    message: "the roster's entry or snapshot at {index} holds nothing that this release reads",
    help: "Start the release that the other nodes run, or a later one; then look at this disk.",
  },
  rosterUnreached: {
    code: "CLUSTER_ROSTER_UNREACHED",
    kind: "retry",
    message: "no leader of the roster answered within {waitedMs} ms: {advice}",
    help: "A majority of its members must be up and reach each other; then ask again.",
  },
  refused: {
    code: "CLUSTER_CHANGE_REFUSED",
    kind: "invalid",
    message: "{reason}",
    help: "Look at the sites of the cluster and their states first.",
  },
  clockOff: {
    code: "CLUSTER_CLOCK_OFF",
    kind: "invalid",
    message:
      "the clock of this node is {offMs} ms {which} node {node}'s; {maxMs} ms are taken: set the " +
      "clock, by NTP for example, and start again",
    help: "A leader's clock gives commit times.",
  },
  kindMixed: {
    code: "CLUSTER_KIND_MIXED",
    kind: "invalid",
    message: "this node {is}, and node {node}, {name}, of the cluster {cluster} {other}",
    help: "Members are of one kind: set cluster.storeOnly to true at all of them, or at none.",
  },
  releaseOld: {
    code: "CLUSTER_RELEASE_TOO_OLD",
    kind: "invalid",
    message:
      "the cluster is at version {version}, and this release speaks {speaks}: start the release " +
      "that the other nodes run",
    help:
      "The version of a cluster is never lowered. The directory goes on under a release that " +
      "speaks it.",
  },
  releaseNew: {
    code: "CLUSTER_RELEASE_TOO_NEW",
    kind: "invalid",
    message:
      "the cluster is at version {version}, and this release speaks {speaks}: raise it to {min} " +
      "with an earlier release first",
    help:
      "Run a release that speaks both at all nodes, say `flagstone cluster upgrade`, then start " +
      "this one.",
  },
  versionLow: {
    code: "CLUSTER_VERSION_LOW",
    kind: "invalid",
    message:
      "{what} from version {needed} of a cluster on, and this one is at {version}: say " +
      "`flagstone cluster upgrade` first",
    help: "All nodes must run a release that speaks that version.",
  },
  voterLeaving: {
    code: "CLUSTER_VOTER_LEAVING",
    kind: "retry",
    message: "no database is made while node {node}, which is being evacuated, still votes",
    help: "Start the nodes that stay, so that it can leave, or say `flagstone cluster stay`.",
  },
  dirInUse: {
    code: "CLUSTER_DIR_IN_USE",
    kind: "invalid",
    message:
      "{dir} holds the data of a node ({found}) and cannot join a cluster: choose an empty directory",
    help: "Nothing is dropped to join.",
  },
  notMember: {
    code: "CLUSTER_NOT_MEMBER",
    kind: "invalid",
    message:
      "{dir} is of no member of a cluster, and no first members are given to form one with: say " +
      "`flagstone cluster join` first. In place of a lost disk, join with a new name in " +
      "cluster.node, start, and then say `flagstone cluster forget` with the number of the lost " +
      "node",
    help: "Ask a member of the cluster to take it in, or give the list of the first members.",
  },
  left: {
    code: "CLUSTER_NODE_LEFT",
    kind: "invalid",
    message: "node {node} left the cluster and never comes back",
    help: "Join with an empty directory, under a new number.",
  },
  dirForeign: {
    code: "CLUSTER_DIR_FOREIGN",
    kind: "invalid",
    message:
      '"{dir}" was formed under other names than {keys}: give this node its own directory, or an ' +
      "empty one if it has never been ready. If it is the right one, write the names of then, or " +
      "leave out cluster.seeds and cluster.expect: a member starts under any name without them. " +
      "`flagstone cluster status` at any member shows the names, also at this one once it runs",
    help:
      "Names in a list of first members tell a directory that was mounted by mistake. Hosts and " +
      "ports in it may change. The identity of a directory holds only a hash of the names.",
  },
  dirDisplaced: {
    code: "CLUSTER_DIR_DISPLACED",
    kind: "invalid",
    message:
      '"{dir}" is a copy of the data directory of a member, or its log/ is a copy. If that was ' +
      "moved here, has not run since and never will, say `flagstone cluster adopt`. A backup " +
      "must not take its place, for it lacks what the member has acked since: say `flagstone " +
      "cluster join` with an empty directory, a new name in cluster.node and neither " +
      "cluster.seeds nor cluster.expect, start that, and then say `flagstone cluster forget` " +
      "with the old number; where the others are no majority, see `flagstone cluster recover`",
    help:
      "Its file raft/starts, or its folder log/, is not the one that it last ran with. Where " +
      "only log/ is, take that away: the others give back what it held. Nothing was changed, and " +
      "no other member has heard of it.",
  },
  dirCopied: {
    code: "CLUSTER_DIR_COPIED",
    kind: "invalid",
    message:
      '"{dir}" is an older copy of the data directory of node {node}, was overtaken by a copy, ' +
      "or has lost raft/starts: {name} has heard of a later start. If a copy has been part of a " +
      "majority, what its original had acked may be lost. It does not start again: keep it, stop " +
      "whatever runs as node {node}, say `flagstone cluster join` with an empty directory, a new " +
      "name in cluster.node and neither cluster.seeds nor cluster.expect, start that, and then " +
      "say `flagstone cluster forget {node}`; where the others are no majority, see `flagstone " +
      "cluster recover`",
    help:
      "It may have forgotten what the member promised, and must not vote in its name. Replace " +
      "the member (`flagstone cluster join` under a new name, then `cluster forget`), and delete " +
      "nothing before that is done. Only `flagstone cluster recover` lets this directory start " +
      "again, alone.",
  },
  dirRetired: {
    code: "CLUSTER_DIR_RETIRED",
    kind: "invalid",
    message:
      '"{dir}" was called a copy by another member, and does not start again: keep it, stop whatever ' +
      "runs as its node, say `flagstone cluster join` with an empty directory, a new name in " +
      "cluster.node and neither cluster.seeds nor cluster.expect, start that, and then say " +
      "`flagstone cluster forget` with the old number; where the others are no majority, see " +
      "`flagstone cluster recover`",
    help: "An earlier start ended with CLUSTER_DIR_COPIED: see there.",
  },
  dirDamaged: {
    code: "CLUSTER_DIR_DAMAGED",
    kind: "corrupt",
    message:
      '"{dir}" does not start as its member, since {fault}: keep it, say `flagstone cluster ' +
      "join` with an empty directory, a new name in cluster.node and neither cluster.seeds nor " +
      "cluster.expect, start that, and then say `flagstone cluster forget` with the old number; " +
      "where the others are no majority, stop them and say `flagstone cluster recover` at each " +
      "node that is left, or on a backup",
    help:
      "It may have forgotten what the member promised, and must not vote in its name. Where " +
      "raft/starts alone is damaged, `flagstone cluster recover` can go on with this directory " +
      "too.",
  },
  initRefused: {
    code: "CLUSTER_INIT_REFUSED",
    kind: "invalid",
    message: "{dir} cannot become the first replica of a cluster: {reason}",
    help:
      "It is as it was. Start the node by itself once, look at what it says, stop it, and try " +
      "again.",
  },
  recoveryRefused: {
    code: "CLUSTER_RECOVERY_REFUSED",
    kind: "invalid",
    message: "{dir} does not go on alone: {reason}",
    help:
      "No voter is changed. Look with `flagstone cluster recover` at what each node that is left " +
      "holds.",
  },
  peerUnreached: {
    code: "CLUSTER_PEER_UNREACHED",
    kind: "retry",
    message: "node {node} is not reached",
    help: "Look whether it runs, and at the network between the nodes.",
  },
  peerBusy: {
    code: "CLUSTER_PEER_BUSY",
    kind: "retry",
    message: "too much is on the way to node {node} to ask it anything more",
    help: "It or the network to it is slower than what is published; it is asked again later.",
  },
  forwardsCrowded: {
    code: "CLUSTER_FORWARDS_CROWDED",
    kind: "retry",
    message: "too many messages of this node wait for the leader of shard {shard}",
    help: "The shard has no majority, or takes less than is published. Try again, or more slowly.",
  },
  peerSilent: {
    code: "CLUSTER_PEER_SILENT",
    kind: "retry",
    message: "node {node} did not answer within {waitedMs} ms",
    help: "Look at its load and at the network between the nodes.",
  },
  peerFailed: {
    code: "CLUSTER_PEER_FAILED",
    kind: "retry",
    message: "node {node} cannot do what it was asked for: {reason}",
    help: "Look at the log of that node.",
  },
  stopped: {
    code: "CLUSTER_START_STOPPED",
    kind: "closed",
    message: "the node was told to stop before a majority of its cluster was there",
    help: "Start it again when the other nodes are up.",
  },
});
