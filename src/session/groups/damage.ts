// What takes the place of rows of a shared group that cannot be read (decision 099). Where it is not
// known how far a group had come, messages come again and none is passed over. A row of a version that
// this build does not know is no damage: it is left to a build that reads it.

import { isCodedError } from "../../base/index.ts";
import type { MapEntry, MapShard, MapWrite, Positions, Store } from "../../store/index.ts";
import {
  decodeAssigned,
  decodeCursor,
  decodeGroup,
  decodeIds,
  encodeCursor,
  encodeGroup,
  encodeIds,
} from "../core/records.ts";
import { groupKeys } from "../keys.ts";
import { eachEntry } from "../listing.ts";
import { deleteKey } from "../stored-session.ts";

export type OnCorrupt = (key: string, error: unknown) => void;

/** None as a rule. At a node by itself, which has no row `start`, before its logs are open. */
export async function readRepairsAtStart(
  store: Store,
  name: string,
  nowUs: number,
  onCorrupt: OnCorrupt,
): Promise<MapWrite[]> {
  const shard = store.state(name);
  const claim = await shard.get(groupKeys(name).claim);
  if (claim === undefined) return [];
  const value = encodeGroup(name);
  const writes = isDamaged(claim, decodeGroup, onCorrupt) ? [{ key: claim.key, value }] : [];
  const spare = {
    cursor: encodeCursor({ positions: new Map(), dropped: 0 }),
    sentUntil: new Map(store.logShards.map((number) => [number, nowUs])),
  };
  return [...writes, ...(await readProgressRepairs(shard, name, spare, onCorrupt))];
}

export async function readProgressRepairs(
  shard: MapShard,
  name: string,
  spare: { readonly cursor: Buffer; readonly sentUntil: Positions },
  onCorrupt: OnCorrupt,
): Promise<MapWrite[]> {
  const keys = groupKeys(name);
  const writes: MapWrite[] = [];
  const goesBack = isDamaged(await shard.get(keys.cursor), decodeCursor, onCorrupt);
  if (goesBack) writes.push({ key: keys.cursor, value: spare.cursor });
  if (isDamaged(await shard.get(keys.ids), decodeIds, onCorrupt) || goesBack) {
    // Everything that is stored may have been sent. A group takes no packet ids.
    const times = { sentUntil: spare.sentUntil, doubtUntil: new Map() };
    writes.push({
      key: keys.ids,
      value: encodeIds({ exact: false, next: 1, reservedEnd: 1, ...times }),
    });
  }
  // One that stayed would keep every message from being dropped as consumed.
  await eachEntry(shard, keys.outPrefix, (row) => {
    if (isDamaged(row, decodeAssigned, onCorrupt)) writes.push(deleteKey(row.key));
  });
  return writes;
}

export function isDamaged(
  row: MapEntry | undefined,
  decode: (value: Buffer) => unknown,
  onCorrupt: OnCorrupt,
): boolean {
  if (row === undefined) return false;
  try {
    decode(row.value);
    return false;
  } catch (error) {
    if (!isCodedError(error, "SESSION_RECORD_CORRUPT")) throw error;
    onCorrupt(row.key, error);
    return true;
  }
}
