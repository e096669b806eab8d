// What takes the place of rows of a shared group that cannot be read (decision 099). Where it is not
// known how far a group had come, messages come again and none is passed over. A row of a version that
// this build does not know is no damage: it is left to a build that reads it.

import { isCodedError } from "../../base/index.ts";
import type { MapEntry, MapWrite, Positions } from "../../store/index.ts";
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
import { deleteKey } from "../stored-session.ts";
import type { GroupSource } from "./stored-group.ts";

export type OnCorrupt = (key: string, error: unknown) => void;

/** None as a rule. At a node by itself, which has no row `start`, before its logs are open. */
export async function readRepairsAtStart(
  source: GroupSource,
  name: string,
  sentUntil: Positions,
  onCorrupt: OnCorrupt,
): Promise<MapWrite[]> {
  const claim = await source.get(groupKeys(name).claim);
  if (claim === undefined) return [];
  const value = encodeGroup(name);
  const writes = isDamaged(claim, decodeGroup, onCorrupt) ? [{ key: claim.key, value }] : [];
  const spare = { cursor: encodeCursor({ positions: new Map(), dropped: 0 }), sentUntil };
  return [...writes, ...(await readProgressRepairs(source, name, spare, onCorrupt))];
}

export async function readProgressRepairs(
  source: GroupSource,
  name: string,
  spare: { readonly cursor: Buffer; readonly sentUntil: Positions },
  onCorrupt: OnCorrupt,
): Promise<MapWrite[]> {
  const keys = groupKeys(name);
  const writes: MapWrite[] = [];
  const goesBack = isDamaged(await source.get(keys.cursor), decodeCursor, onCorrupt);
  if (goesBack) writes.push({ key: keys.cursor, value: spare.cursor });
  if (isDamaged(await source.get(keys.ids), decodeIds, onCorrupt) || goesBack) {
    // Everything that is stored may have been sent. A group takes no packet ids.
    const times = { sentUntil: spare.sentUntil, doubtUntil: new Map() };
    writes.push({
      key: keys.ids,
      value: encodeIds({ exact: false, next: 1, reservedEnd: 1, ...times }),
    });
  }
  // One that stayed would keep every message from being dropped as consumed.
  await source.eachOut(keys.outPrefix, (row) => {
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
