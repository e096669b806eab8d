// Reading what is stored of durable shared groups, and which of their messages members have bound.

import { isCodedError } from "../../base/index.ts";
import type { MapEntry, MapShard, Positions } from "../../store/index.ts";
import {
  type AssignedRecord,
  decodeAssigned,
  decodeCursor,
  decodeGroup,
  decodeIds,
  decodeUntold,
  type IdsRecord,
  type InFlightSource,
} from "../core/records.ts";
import {
  groupClaimSuffix,
  groupKeys,
  groupOutPrefixOf,
  groupPrefix,
  sendNumberOfKey,
  sessionKeys,
} from "../keys.ts";
import { eachEntry } from "../listing.ts";
import { inFlightOf } from "../stored-session.ts";

export type StoredGroup = {
  /** The whole shared filter. */
  readonly name: string;
  readonly epoch: number;
  readonly cursor: Positions;
  readonly dropped: number;
  /** As `readUntold`, where that was asked. */
  readonly untoldCount?: number;
  readonly ids: IdsRecord | undefined;
  /** In the order in which they were dealt. */
  readonly assigned: ReadonlyArray<{ readonly number: number; readonly record: AssignedRecord }>;
};

/** Where the rows of groups are read from. */
export interface GroupSource {
  get(key: string): Promise<MapEntry | undefined>;
  /** The records under the `outPrefix` of a group, in key order. */
  eachOut(outPrefix: string, visit: (row: MapEntry) => void): Promise<void>;
}

/** Each read asks the shard. */
export function sourceOf(shard: MapShard): GroupSource {
  return {
    get: (key) => shard.get(key),
    eachOut: (outPrefix, visit) => eachEntry(shard, outPrefix, visit),
  };
}

export interface ListedGroups extends GroupSource {
  /** Damaged claims are told to `onCorrupt` and left out. */
  names(onCorrupt: (key: string, error: unknown) => void): string[];
}

/**
 * All groups of a state shard by one listing, for a start: by itself each takes eight trips to the
 * disk. REQUIRES: nobody else writes them meanwhile.
 */
export async function listGroups(shard: MapShard): Promise<ListedGroups> {
  const rows = new Map<string, MapEntry>();
  const outs = new Map<string, MapEntry[]>();
  const note = (row: MapEntry): void => {
    const outPrefix = groupOutPrefixOf(row.key);
    if (outPrefix === undefined) rows.set(row.key, row);
    else outs.getOrInsertComputed(outPrefix, () => []).push(row);
  };
  // Only a listing has the times of claims, but one that finds nothing is dear (decision 134).
  let hasRows = false;
  await shard.scan(groupPrefix, () => {
    hasRows = true;
  });
  if (hasRows) await eachEntry(shard, groupPrefix, note);
  return {
    get: async (key) => rows.get(key),
    eachOut: async (outPrefix, visit) => {
      for (const row of outs.get(outPrefix) ?? []) visit(row);
    },
    names: (onCorrupt) => {
      const names = new Set<string>();
      for (const { key, value } of rows.values()) {
        try {
          if (key.endsWith(groupClaimSuffix)) names.add(decodeGroup(value));
        } catch (error) {
          onCorrupt(key, error);
        }
      }
      return [...names];
    },
  };
}

/** Undefined when the group is not stored. A damaged record of a message is passed over. */
export async function readStoredGroup(
  source: GroupSource,
  name: string,
  onCorrupt: (key: string, error: unknown) => void,
): Promise<StoredGroup | undefined> {
  const keys = groupKeys(name);
  const claim = await source.get(keys.claim);
  if (claim === undefined) return undefined;
  const cursorEntry = await source.get(keys.cursor);
  const idsEntry = await source.get(keys.ids);
  const cursor = cursorEntry === undefined ? undefined : decodeCursor(cursorEntry.value);
  const assigned = await readAssigned(source, name, onCorrupt);
  // A write that was cut in parts has its records in the order of dealing, and the cursor behind them.
  const positions = new Map(cursor?.positions);
  for (const { record } of assigned) {
    const { shard: number, timeUs: dealtUs } = record.ref;
    positions.set(number, Math.max(dealtUs, positions.get(number) ?? 0));
  }
  return {
    name,
    epoch: claim.timeUs,
    cursor: positions,
    dropped: cursor?.dropped ?? 0,
    ids: idsEntry === undefined ? undefined : decodeIds(idsEntry.value),
    assigned,
  };
}

/** Of what a group has lost, how much no member has acknowledged. Behind damage, all. */
export async function readUntold(
  source: GroupSource,
  { name, dropped }: StoredGroup,
  onCorrupt: (key: string, error: unknown) => void,
): Promise<number> {
  const row = await source.get(groupKeys(name).untold);
  if (row === undefined) return 0;
  return readable(() => decodeUntold(row.value), row.key, onCorrupt) ?? dropped;
}

/** The records of messages that were dealt and are not done. A damaged one is passed over. */
export async function readAssigned(
  source: GroupSource,
  name: string,
  onCorrupt: (key: string, error: unknown) => void,
): Promise<StoredGroup["assigned"]> {
  const assigned: Array<{ number: number; record: AssignedRecord }> = [];
  await source.eachOut(groupKeys(name).outPrefix, ({ key, value }) => {
    const record = readable(() => decodeAssigned(value), key, onCorrupt);
    if (record !== undefined) assigned.push({ number: sendNumberOfKey(key), record });
  });
  return assigned;
}

/** What shared groups have dealt to a client and its session has bound, as `boundName` names it. */
export async function boundRefs(
  shard: MapShard,
  clientId: string,
  onCorrupt: (key: string, error: unknown) => void,
): Promise<Set<string>> {
  const bound = new Set<string>();
  await eachEntry(shard, sessionKeys(clientId).outPrefix, (row: MapEntry) => {
    for (const { record } of readable(() => inFlightOf(row), row.key, onCorrupt) ?? []) {
      const name = boundName(record.source);
      if (name !== undefined) bound.add(name);
    }
  });
  return bound;
}

/** Undefined for what no group has dealt. */
export function boundName(source: InFlightSource): string | undefined {
  if (source.kind !== "log" || source.group === undefined) return undefined;
  return `${source.ref.shard}:${source.ref.timeUs} ${source.group}`;
}

function readable<T>(
  decode: () => T,
  key: string,
  onCorrupt: (key: string, error: unknown) => void,
): T | undefined {
  try {
    return decode();
  } catch (error) {
    if (!isCodedError(error) || error.kind !== "corrupt") throw error;
    onCorrupt(key, error);
    return undefined;
  }
}
