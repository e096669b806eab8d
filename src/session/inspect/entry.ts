// One session of the table, and what can be said of it without reading.
//
// An entry is made for who asks, and may be kept: it always shows how its client stands now, and
// never another client that has got its row.

import { isCodedError } from "../../base/index.ts";
import type { FilterRow, Positions, ShardNumber, Store } from "../../store/index.ts";
import type { BacklogPage, SessionQuery } from "../api.ts";
import type { Owner } from "../core/records.ts";
import { sharedTopicFilter } from "../groups/member.ts";
import { type ClosedState, packState, type StateView, viewState } from "./closed-state.ts";
import type { ConnectedState, SessionColumns } from "./columns.ts";

export class TableEntry {
  /** "" where only filters of it have been met. */
  readonly clientId: string;
  readonly #columns: SessionColumns;
  readonly #level: string;
  readonly #firstRow: number;
  readonly #deletedCount: number;

  constructor(columns: SessionColumns, row: number, level = columns.levels.textOf(row)) {
    this.clientId = columns.clientOf(row, level);
    this.#columns = columns;
    this.#level = level;
    this.#firstRow = row;
    this.#deletedCount = columns.deletedCount;
  }

  get connected(): ConnectedState | undefined {
    return this.#columns.connected.get(this.#row());
  }

  /** Whose connection its client has, at another node of a cluster. */
  get elsewhere(): Owner | undefined {
    return this.#columns.elsewhere.get(this.#row());
  }

  get isConnectedSomewhere(): boolean {
    return this.connected !== undefined || this.elsewhere !== undefined;
  }

  /** Only the store knows how it stands. */
  get isUnknown(): boolean {
    return this.#columns.isUnknown(this.#row());
  }

  /** Undefined where an end without notice has left it unknown. */
  get state(): StateView | undefined {
    return this.connected?.closedState ?? viewState(this.#columns.closed.get(this.#row()));
  }

  /** Its filters above QoS 0 that are not shared; not to be kept. */
  get counted(): readonly FilterRow[] {
    return this.#columns.countedOf(this.#row());
  }

  /** Of all kinds. */
  get filterCount(): number {
    return this.#columns.filterCount(this.#row());
  }

  listFilters(): string[] {
    return this.#columns.listFilters(this.#row());
  }

  /** What the store has said, unless something newer is known by now. */
  learned(state: ClosedState): void {
    if (this.isUnknown) this.#columns.closed.set(this.#row(), packState(state));
  }

  #row(): number {
    const { deletedCount, levels } = this.#columns;
    return deletedCount === this.#deletedCount ? this.#firstRow : levels.find(this.#level);
  }
}

/** Whether a session is what a query asks for, as far as is known without reading. */
export function isMatch(
  entry: TableEntry,
  { state, backlog, dropped }: SessionQuery,
  { store, nowUs }: { readonly store: Store; readonly nowUs: number },
): boolean {
  if (state !== undefined && (state === "connected") !== entry.isConnectedSomewhere) return false;
  // What is not known is not "none": a claim at another node may just have made it so.
  if ((backlog === false || dropped === false) && entry.state === undefined) return false;
  if (dropped !== undefined && dropped !== (entry.state?.dropped ?? 0) > 0) return false;
  return backlog === undefined || backlog === hasBacklog(entry, store, nowUs);
}

/** So far the stored cursor of a client that keeps up may be behind: several checkpoints. */
const trailsUs = 5_000_000;

/**
 * Whether what `isMatch` has taken for its backlog is sure enough to end a session for it. "None" is
 * not where a message is in flight, or may wait in a shared group; "some" is a guess until one is read.
 */
export async function isBacklogCertain(
  entry: TableEntry,
  backlog: boolean,
  { nowUs, peek }: { readonly nowUs: number; peek(): Promise<BacklogPage | undefined> },
): Promise<boolean> {
  const inFlight = entry.state?.inFlight;
  if (!backlog) {
    const isMember = entry.listFilters().some((filter) => sharedTopicFilter(filter) !== undefined);
    return inFlight === 0 && !isMember;
  }
  const isElsewhere = entry.elsewhere !== undefined;
  if (!isElsewhere && inFlight) return true;
  const page = await peek().catch((error: unknown) => {
    if (!isCodedError(error) || error.kind !== "corrupt") throw error;
  });
  const first = page?.messages[0];
  if (first === undefined || !isElsewhere) return first !== undefined;
  // A retained message is as old as its publication, though it was sent just now.
  return first.message.timeUs < nowUs - trailsUs && !(first.inFlight && first.message.retain);
}

/** Where something may wait for a session that was not sent yet: how far it has read there. */
export function waitingBehind(entry: TableEntry, store: Store, nowUs: number): Positions {
  const found = new Map<number, number>();
  if (!hasBacklog(entry, store, nowUs)) return found;
  const { state, counted } = entry;
  for (const shard of store.logShards) {
    const when = { afterUs: state?.cursor.get(shard) ?? 0, nowUs };
    const mayWait = (row: FilterRow): boolean => store.interest.mayWait(row, shard, when) ?? true;
    if (counted.some(mayWait)) found.set(shard, when.afterUs);
  }
  return found;
}

/** False: its client is away, and its records hold on to nothing in these shards, expired or not. */
export function mayBeOwed(
  entry: TableEntry,
  store: Store,
  shards: readonly ShardNumber[],
): boolean {
  const state = entry.isConnectedSomewhere ? undefined : entry.state;
  if (state === undefined || state.inFlight > 0) return true;
  const get = (shard: ShardNumber) =>
    shards.includes(shard) ? state.cursor.get(shard) : Number.POSITIVE_INFINITY;
  return store.interest.anyWaits(entry.counted, { get }, 0);
}

/** By what matched last and how long it lasts: false is certain, but for a clock that goes back. */
export function hasBacklog(entry: TableEntry, store: Store, nowUs: number): boolean {
  const { connected } = entry;
  if (connected !== undefined) return connected.hasBacklog;
  const { state, counted } = entry;
  if (state === undefined) return false;
  return state.inFlight > 0 || store.interest.anyWaits(counted, state.cursor, nowUs);
}
