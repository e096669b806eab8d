// How sessions without a deadline stand: their connection ended without notice or with a stop, or is
// another node's. There may be as many as there were clients, so their records are read in pages that
// go over many sessions, and not one session after the other.
//
// Only what a page holds whole is taken. A session with more records, or with damaged ones, stays
// unknown: whoever needs it reads it by itself.

import { isCodedError } from "../../base/index.ts";
import {
  isFullPage,
  type MapEntry,
  type MapShard,
  mapPageBytesMax,
  type Store,
} from "../../store/index.ts";
import type { SessionQuery } from "../api.ts";
import type { SessionContext } from "../context.ts";
import { countInFlight } from "../core/in-flight-rows.ts";
import { decodeCursor } from "../core/records.ts";
import { prefixOf, sessionPrefix, stateKeys } from "../keys.ts";
import { Lanes } from "../lanes.ts";
import { closedStateOf, readStoredSession } from "../stored-session.ts";
import type { ClosedState } from "./closed-state.ts";
import type { TableEntry } from "./entry.ts";

/** Some thirty sessions at rest; little beside the cost of a call where only one is wanted. */
const pageBounds = { countMax: 128, bytesMax: mapPageBytesMax };

/** Fewer are not worth a lane: its last page is read in part for nothing. */
const laneSessionsMin = 64;
/** Of each shard, 1,000 keys together: about what a search does in a turn beside a checkpoint. */
const pageLanesMax = 8;
/** Sessions that are read by themselves at the same time. */
const singleLanesMax = 16;

/** A query for which states have to be learned first. */
export function asksState({ backlog, dropped }: SessionQuery): boolean {
  return backlog !== undefined || dropped !== undefined;
}

/** Reads what only the store knows: of a session at another node each time, else once. */
export async function learnStates(
  context: SessionContext,
  entries: readonly TableEntry[],
): Promise<void> {
  const lanes = new Lanes(singleLanesMax);
  const unknown = entries.filter((entry) => entry.isUnknown);
  if (unknown.length === 0) return;
  for (const entry of await readLeftStates(context.store, unknown, pageLanesMax)) {
    await lanes.run(async () => {
      const stored = await readStoredSession(context, entry.clientId).catch(() => undefined);
      if (stored !== undefined) entry.learned(closedStateOf(stored));
    });
  }
  await lanes.idle();
}

/**
 * Gives entries without a connection here their state; resolves with those that still lack it.
 * `lanesMax`: pages of one shard that are read at the same time. Each waits for several turns of the
 * loop, which the checkpoint behind a replay makes long.
 */
export async function readLeftStates(
  store: Store,
  entries: readonly TableEntry[],
  lanesMax: number,
): Promise<TableEntry[]> {
  const byShard = new Map<MapShard, TableEntry[]>();
  for (const entry of entries) {
    const shard = store.state(entry.clientId);
    const known = byShard.get(shard);
    if (known === undefined) byShard.set(shard, [entry]);
    else known.push(entry);
  }
  const lanes: Array<Promise<TableEntry[]>> = [];
  for (const [shard, some] of byShard) {
    // Nearly the order of their keys; where it is not, a page more is read.
    some.sort((a, b) => (a.clientId < b.clientId ? -1 : 1));
    const count = Math.max(laneSessionsMin, Math.ceil(some.length / lanesMax));
    for (let at = 0; at < some.length; at += count) {
      lanes.push(readLane(shard, some.slice(at, at + count)));
    }
  }
  return (await Promise.all(lanes)).flat();
}

async function readLane(shard: MapShard, entries: readonly TableEntry[]): Promise<TableEntry[]> {
  const wanted = new Map(entries.map((entry) => [prefixOf(entry.clientId), entry]));
  const left: TableEntry[] = [];
  for (const [prefix, entry] of wanted) {
    // The start and a search read the same ones.
    if (!entry.isUnknown) continue;
    for (const [found, state] of await readPage(shard, prefix, wanted)) {
      wanted.get(found)?.learned(state);
      wanted.delete(found);
    }
    if (wanted.delete(prefix)) left.push(entry);
  }
  return left;
}

/** Of the wanted sessions from that with `prefix` on, by the prefixes of their keys. */
async function readPage(
  shard: MapShard,
  prefix: string,
  wanted: ReadonlyMap<string, unknown>,
): Promise<Map<string, ClosedState>> {
  const states = new Map<string, ClosedState>();
  try {
    const page = await shard.list(sessionPrefix, { afterKey: prefix, ...pageBounds });
    for (const [found, records] of bySession(page)) {
      const state = wanted.has(found) ? stateIn(found, records) : undefined;
      if (state !== undefined) states.set(found, state);
    }
  } catch (error) {
    // Damage is told by whoever needs the record.
    if (!isCodedError(error)) throw error;
  }
  return states;
}

/** Without the last one of a full page, which may go on in the next. */
function* bySession(page: readonly MapEntry[]): Iterable<[prefix: string, records: MapEntry[]]> {
  let prefix = "";
  let records: MapEntry[] = [];
  for (const record of page) {
    const own = record.key.slice(0, record.key.indexOf("/", sessionPrefix.length) + 1);
    if (own !== prefix) {
      yield [prefix, records];
      prefix = own;
      records = [];
    }
    records.push(record);
  }
  if (!isFullPage(page, pageBounds)) yield [prefix, records];
}

function stateIn(prefix: string, records: readonly MapEntry[]): ClosedState | undefined {
  const keys = stateKeys(prefix);
  const cursor = records.find(({ key }) => key === keys.cursor);
  if (cursor === undefined) return undefined;
  const { positions, dropped } = decodeCursor(cursor.value);
  const inFlight = records
    .filter(({ key }) => key.startsWith(keys.outPrefix))
    .reduce((sum, { value }) => sum + countInFlight(value), 0);
  return { cursor: positions, inFlight, dropped };
}
