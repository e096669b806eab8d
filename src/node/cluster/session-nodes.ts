// The other nodes of a cluster as sessions see them.

import { type ClusterNode, versionOf } from "../../cluster/index.ts";
import type { SessionNodes } from "../../session/index.ts";

export function sessionNodes({
  channel,
  host,
  roster,
}: Pick<ClusterNode, "channel" | "host" | "roster">): SessionNodes {
  return {
    node: channel.node,
    start: channel.start,
    peers: () => channel.peers(),
    startOf: (node) => channel.startOf(node),
    onPeersChanged: (listener) => channel.onPeersChanged(listener),
    ask: (node, kind, bytes, timeoutMs) => channel.ask(node, kind, bytes, timeoutMs),
    handle: (kind, handler) => channel.handle(kind, handler),
    keepsWills: () => roster.roster.version >= versionOf.keptWills,
    readsBundles: () => roster.roster.version >= versionOf.bundles,
    readsRetainedRefs: () => roster.roster.version >= versionOf.retainedRefs,
    leads: (shard) => host.group(shard)?.leader === channel.node,
  };
}
