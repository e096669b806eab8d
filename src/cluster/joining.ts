// How an empty directory becomes the disk of a site that joins a cluster: it gets its ids, a member
// takes the site into the roster, and the members that it names are kept. Each step may be repeated.
// And how the directory of a member that was moved by copying is that member again.

import { type Disk, joinPath, type Random } from "../base/index.ts";
import {
  adoptLife,
  drawUuid,
  findRaftData,
  formatRaftDir,
  type Identity,
  type Member,
  MemberTable,
  readIdentity,
  type Uuid,
} from "../raft/index.ts";
import type { Roster } from "./core/roster.ts";
import { clusterErrors } from "./errors.ts";
import { clusterIdOf, type Founding, raftDirOf } from "./founding.ts";

/**
 * The identity with which the directory asks to join.
 * @throws CLUSTER_DIR_IN_USE for one that holds data of a node, or is of another cluster.
 */
export async function prepareSite(
  disk: Disk,
  place: { readonly dir: string; readonly clusterId: Uuid; readonly random: Random },
): Promise<Identity> {
  const { dir, clusterId, random } = place;
  const raftDir = raftDirOf(dir);
  const isPrepared = (await findRaftData(disk, raftDir)) !== undefined;
  if (isPrepared) {
    const identity = await readIdentity(disk, raftDir);
    if (identity.clusterId === clusterId) return identity;
    throw clusterErrors.dirInUse({ dir, found: "a site of another cluster" });
  }
  await checkEmpty(disk, dir);
  return formatRaftDir(disk, raftDir, { clusterId, siteId: drawUuid(random), random });
}

/** Nothing is dropped to join, or to form. @throws CLUSTER_DIR_IN_USE. */
export async function checkEmpty(disk: Disk, dir: string): Promise<void> {
  for (const name of ["log", "db"]) {
    if (await disk.exists(joinPath(dir, name))) throw clusterErrors.dirInUse({ dir, found: name });
  }
}

/** Whether the directory is a member of a cluster, and opens without any list. */
export async function isMemberDir(disk: Disk, dir: string): Promise<boolean> {
  const raftDir = raftDirOf(dir);
  return (await disk.exists(raftDir)) && (await MemberTable.open(disk, raftDir)).isFormed;
}

/**
 * Whether it joined under the name of a first member that had left: the list is not of its making.
 * REQUIRES: `isMemberDir`.
 */
export async function hasJoinedAgain(
  disk: Disk,
  { dir, name }: { readonly dir: string; readonly name: string },
  founding: Founding,
): Promise<boolean> {
  const { clusterId, diskId } = await readIdentity(disk, raftDirOf(dir));
  const members = (await MemberTable.open(disk, raftDirOf(dir))).all();
  const own = members.find((member) => member.diskId === diskId);
  const isLater = own?.name === name && own.node > founding.members.length;
  return isLater && clusterId === clusterIdOf(founding);
}

/**
 * Takes the copied directory of a stopped member for the original; false if it was that already.
 * @throws CLUSTER_NOT_MEMBER, and as `adoptLife`.
 */
export async function adoptMember(disk: Disk, dir: string): Promise<boolean> {
  const raftDir = raftDirOf(dir);
  // A first member counts its starts before the cluster is formed.
  if ((await findRaftData(disk, raftDir)) === undefined) throw clusterErrors.notMember({ dir });
  return adoptLife(disk, raftDir);
}

/**
 * Keeps, durably, whom the cluster named when it took this site in.
 * REQUIRES: this disk is among them.
 */
export async function becomeMember(
  disk: Disk,
  dir: string,
  members: readonly Member[],
): Promise<void> {
  const table = await MemberTable.open(disk, raftDirOf(dir));
  await table.admit(members);
}

/** All sites of the roster, for one that joins. */
export function membersOf({ sites }: Roster): Member[] {
  return [...sites.values()].map(({ node, siteId, diskId, name, address, state }) => {
    return { node, siteId, diskId, name, address, removed: state === "left" };
  });
}
