// A replica that its group has let go gives up its snapshot and its log, and keeps term and vote.
//
// Keeps: it is in repair, durably, before anything goes, so a crash at any step leaves what damage
// leaves: a replica that gives no vote until a leader has brought it up to date.

import { DiskQueue } from "./disk-queue.ts";
import { emptySnapshot, type GroupStores } from "./group-boot.ts";
import type { GroupMeta } from "./meta-file.ts";

/** In a later `epoch` it has promised nothing. REQUIRES: the group is closed, and writes no more. */
export async function clearReplica(
  { log, metas, snapshots }: GroupStores,
  found: GroupMeta,
  epoch: number,
): Promise<void> {
  const { group, incarnation } = found;
  const promised = epoch === found.epoch ? found.hardState : { term: 0, vote: 0 };
  const life = { epoch, incarnation: incarnation + 1, configurationIndex: 0, lost: undefined };
  const hardState = { ...promised, commit: 0 };
  await metas.saved({ ...found, ...life, hardState, repairing: true, removed: true });
  await snapshots.write({ group, epoch, meta: emptySnapshot, machineVersion: 0 }, []);
  log.forget(group);
  // Its records may lie in segments that others keep: one at index 1 replaces them all.
  const queue = new DiskQueue(log, group, epoch, 1);
  await queue.cutAbove(emptySnapshot);
}
