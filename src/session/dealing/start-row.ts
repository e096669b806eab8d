// The row `start`, which only a shared group of a cluster has, and what takes the place of damaged
// rows by it (groups/damage.ts has the rules).

import { isCodedError } from "../../base/index.ts";
import type { MapWrite, Positions, Store } from "../../store/index.ts";
import { decodeCursor, encodeCursor } from "../core/records.ts";
import { isDamaged, type OnCorrupt, readProgressRepairs } from "../groups/damage.ts";
import { sourceOf } from "../groups/stored-group.ts";
import { groupKeys } from "../keys.ts";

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
  const start = await shard.get(groupKeys(name).start);
  if (start === undefined) return [];
  const value = encodeCursor({ positions: decodeStart(start.value), dropped: 0 });
  const writes = isDamaged(start, decodeCursor, onCorrupt) ? [{ key: start.key, value }] : [];
  const spare = { cursor: value, sentUntil: store.tail() };
  return [...writes, ...(await readProgressRepairs(sourceOf(shard), name, spare, onCorrupt))];
}
