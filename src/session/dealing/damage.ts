// What takes the place of rows of a shared group that cannot be read (decision 099). Where it is not
// known how far a group had come, messages come again and none is passed over. A row of a version that
// this build does not know is no damage: it is left to a build that reads it.

import { isCodedError } from "../../base/index.ts";
import type { MapEntry, MapWrite, Positions, Store } from "../../store/index.ts";
import {
  decodeAssigned,
  decodeCursor,
  decodeIds,
  encodeCursor,
  encodeIds,
} from "../core/records.ts";
import { groupKeys } from "../keys.ts";
import { deleteKey, eachEntry } from "../stored-session.ts";
import type { OnCorrupt } from "./bindings.ts";

/** Of the row `start`. Where it is damaged the cursor counts as bringing all that is stored. */
export function decodeStart(value: Uint8Array): Positions {
  try {
    return decodeCursor(value).positions;
  } catch (error) {
    if (!isCodedError(error, "SESSION_RECORD_CORRUPT")) throw error;
    return new Map();
  }
}

/** None as a rule. REQUIRES: former dealers are fenced, and what they dealt is applied here. */
export async function readRepairs(
  store: Store,
  name: string,
  onCorrupt: OnCorrupt,
): Promise<MapWrite[]> {
  const shard = store.state(name);
  const keys = groupKeys(name);
  const isDamaged = (row: MapEntry | undefined, decode: (value: Buffer) => unknown): boolean => {
    if (row === undefined) return false;
    try {
      decode(row.value);
      return false;
    } catch (error) {
      if (!isCodedError(error, "SESSION_RECORD_CORRUPT")) throw error;
      onCorrupt(row.key, error);
      return true;
    }
  };
  const start = await shard.get(keys.start);
  if (start === undefined) return [];
  const writes: MapWrite[] = [];
  const value = encodeCursor({ positions: decodeStart(start.value), dropped: 0 });
  if (isDamaged(start, decodeCursor)) writes.push({ key: keys.start, value });
  const goesBack = isDamaged(await shard.get(keys.cursor), decodeCursor);
  if (goesBack) writes.push({ key: keys.cursor, value });
  if (isDamaged(await shard.get(keys.ids), decodeIds) || goesBack) {
    // Everything that is stored may have been sent. A group takes no packet ids.
    const times = { sentUntil: store.tail(), doubtUntil: new Map() };
    writes.push({
      key: keys.ids,
      value: encodeIds({ exact: false, next: 1, reservedEnd: 1, ...times }),
    });
  }
  // One that stayed would keep every message from being dropped as consumed.
  await eachEntry(shard, keys.outPrefix, (row) => {
    if (isDamaged(row, decodeAssigned)) writes.push(deleteKey(row.key));
  });
  return writes;
}
