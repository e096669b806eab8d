// The writes by which a shared group of a cluster begins, gets a dealer and ends. Any node may make
// them at any time: each is guarded by what was read, and throws STORE_GUARD_FAILED if that is old.
// They go to the shard one by one: in a shared write no guard would see what another one changes.
//
// Keeps
// - A group starts behind all that was stored before its claim: whoever finds no claim behind a
//   barrier knows that no cursor will bring what it has in hand.
// - A group does not end under a new member: that one rewrites `start` behind its subscription's row,
//   and the end is guarded by `start` as it was before the members were counted.

import type { MapGuard, MapShard, MapWrite, Positions, Store } from "../../store/index.ts";
import { tryReachLogs } from "../barriers.ts";
import { encodeCursor, encodeGroup } from "../core/records.ts";
import { readStoredGroup, type StoredGroup, sourceOf } from "../groups/stored-group.ts";
import { groupKeys } from "../keys.ts";
import { deleteKey } from "../stored-session.ts";
import { decodeStart, readRepairs } from "./start-row.ts";

/** Deletes of one write. */
const removedMax = 900;

/** Makes the group, or keeps it from ending. Resolves with the commit time of its claim. */
export async function keepGroup(store: Store, name: string): Promise<number> {
  const shard = store.state(name);
  const keys = groupKeys(name);
  await shard.barrier();
  const made = [{ key: keys.claim, value: encodeGroup(name) }, deleteKey(keys.start)];
  const epoch =
    (await shard.get(keys.claim))?.timeUs ??
    (await write(shard, made, [{ key: keys.claim, timeUs: undefined }]));
  const claimed = { key: keys.claim, timeUs: epoch };
  const start = await shard.get(keys.start);
  if (start !== undefined) {
    await write(shard, [{ key: keys.start, value: start.value }], [claimed]);
    return epoch;
  }
  await tryReachLogs(store);
  // One that a node made by itself has a cursor already.
  const value =
    (await shard.get(keys.cursor))?.value ?? encodeCursor({ positions: store.tail(), dropped: 0 });
  const writes = [keys.cursor, keys.start].map((key) => ({ key, value }));
  await write(shard, writes, [claimed, { key: keys.start, timeUs: undefined }]);
  return epoch;
}

/** Fences whoever has dealt, and reads what that one left. Undefined: another was later still. */
export async function claimGroup(
  store: Store,
  name: string,
  onCorrupt: (key: string, error: unknown) => void,
): Promise<StoredGroup | undefined> {
  const shard = store.state(name);
  const key = groupKeys(name).claim;
  const timeUs = await keepGroup(store, name);
  const epoch = await write(shard, [{ key, value: encodeGroup(name) }], [{ key, timeUs }]);
  // What was dealt elsewhere would count as gone where it is not applied yet.
  await tryReachLogs(store);
  const repairs = await readRepairs(store, name, onCorrupt);
  while (repairs.length > 0) {
    await write(shard, repairs.splice(0, removedMax), [{ key, timeUs: epoch }]);
  }
  const stored = await readStoredGroup(sourceOf(shard), name, onCorrupt);
  if (stored === undefined || (await shard.get(key))?.timeUs !== epoch) return undefined;
  return stored;
}

/** Removes the group, unless `isWanted` says otherwise once all subscriptions are known here. */
export async function endGroup(store: Store, name: string, isWanted: () => boolean): Promise<void> {
  const shard = store.state(name);
  const { claim, start, cursor, ids, untold, outPrefix } = groupKeys(name);
  const unjoined = { key: start, timeUs: (await shard.get(start))?.timeUs };
  await Promise.all(store.stateShards.map((each) => each.barrier()));
  if (isWanted()) return;
  const timeUs = await write(shard, [{ key: claim, value: encodeGroup(name) }], [unjoined]);
  const guards = [unjoined, { key: claim, timeUs }];
  for (;;) {
    const left = (await shard.list(outPrefix, { countMax: removedMax })).map(({ key }) => key);
    const isLast = left.length < removedMax;
    if (isLast) left.push(ids, untold, cursor, start, claim);
    await write(shard, left.map(deleteKey), guards);
    if (isLast) return;
  }
}

/** Behind a barrier: where the cursor of the group began, or why that cannot be said. */
export async function readStart(
  store: Store,
  name: string,
): Promise<Positions | "none" | "beginning"> {
  const shard = store.state(name);
  const keys = groupKeys(name);
  await shard.barrier();
  if ((await shard.get(keys.claim)) === undefined) return "none";
  const start = await shard.get(keys.start);
  return start === undefined ? "beginning" : decodeStart(start.value);
}

function write(shard: MapShard, writes: MapWrite[], guards: MapGuard[]): Promise<number> {
  return new Promise((resolve, reject) => {
    shard.write(
      writes,
      guards,
      (error, timeUs) => (error === undefined ? resolve(timeUs) : reject(error)),
      "admitted",
    );
  });
}
