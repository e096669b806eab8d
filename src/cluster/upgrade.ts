// Who may take part at which version of a cluster, and how the version is raised
// (docs/decisions/097-cluster-versions.md).
//
// Keeps: a raise is proposed only when every site has said that it speaks the version.

import type { CodedError } from "../base/index.ts";
import { formatVersions, type Versions } from "./core/versions.ts";
import { clusterErrors } from "./errors.ts";
import type { RosterClient } from "./roster-client.ts";

/** Why a release has no place in a cluster of that version. */
export function versionRefusal(versions: Versions, version: number): CodedError | undefined {
  const { min, max } = versions;
  const speaks = formatVersions(versions);
  if (version > max) return clusterErrors.releaseOld({ speaks, version });
  return version < min ? clusterErrors.releaseNew({ speaks, version, min }) : undefined;
}

/**
 * Raises the cluster to the newest version of this node's release, and resolves with it when it is in
 * force here. May be repeated. @throws CLUSTER_CHANGE_REFUSED, CLUSTER_ROSTER_UNREACHED.
 */
export async function raiseVersion(client: RosterClient): Promise<number> {
  const version = client.versions.max;
  await client.catchUp();
  if (client.roster.version >= version) return version;
  const sites = [...client.roster.sites.values()].filter(({ state }) => state !== "left");
  const nodes = sites.map(({ node }) => node);
  const spoken = await client.spoken(nodes);
  for (const { node, name } of sites) {
    const said = spoken.get(node);
    if (said !== undefined && said.max >= version) continue;
    const what =
      said === undefined
        ? `does not say that it speaks version ${version}: start it with this release, or forget it`
        : `speaks ${formatVersions(said)}, not ${version}: start it with this release first`;
    throw clusterErrors.refused({ reason: `node ${node}, ${name}, ${what}` });
  }
  await client.change({ kind: "raise", version, nodes });
  await client.catchUp();
  return version;
}

/**
 * Before the store is opened: the roster here may be behind that of the `others`.
 * @throws CLUSTER_RELEASE_TOO_OLD, CLUSTER_RELEASE_TOO_NEW, CLUSTER_ROSTER_UNREACHED.
 */
export async function checkVersion(client: RosterClient, others: readonly number[]): Promise<void> {
  const { versions } = client;
  const spoken = [...(await client.spoken(others)).values()];
  const heard = Math.max(0, ...spoken.map(({ inForce }) => inForce));
  const mayBeBehind = client.roster.version < Math.max(heard, versions.min);
  if (mayBeBehind && heard <= versions.max) await client.catchUp();
  const refusal = versionRefusal(versions, Math.max(heard, client.roster.version));
  if (refusal !== undefined) throw refusal;
}
