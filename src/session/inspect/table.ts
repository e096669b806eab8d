// What is known of every durable session without reading anything: enough to find the few that are in
// trouble among very many.
//
// A session costs a row with its filters and, while its client is away, its cursor: what the
// deadline record of a closed session says, so that a start reads no more keys for it.

import { noRow, type Slices } from "../../base/index.ts";
import type { FilterRow } from "../../store/index.ts";
import type { SessionQuery } from "../api.ts";
import type { Owner } from "../core/records.ts";
import { keyLevel } from "../keys.ts";
import { type ClosedState, packState } from "./closed-state.ts";
import { type ConnectedState, type CountedFilters, flag, SessionColumns } from "./columns.ts";
import { TableEntry } from "./entry.ts";

/** What a row in the store says of a session, whichever node wrote it. */
export type FollowedRow = {
  readonly clientId: string;
  readonly user: string | undefined;
} & (
  | { readonly isLive: true; readonly elsewhere: Owner | undefined }
  | { readonly dueUs: number; readonly closed: ClosedState }
);

export class SessionTable {
  readonly #columns: SessionColumns;
  /** The last one found: each filter of a session asks again, and a level may be 1 KiB. */
  readonly #found = { level: "", row: noRow, deletedCount: -1 };

  constructor(interest: CountedFilters) {
    this.#columns = new SessionColumns(interest);
  }

  get size(): number {
    return this.#columns.levels.size;
  }

  /** Of all its sessions. */
  get subscriptionCount(): number {
    return this.#columns.subscriptionCount;
  }

  get(clientId: string): TableEntry | undefined {
    const level = keyLevel(clientId);
    const row = this.#rowAt(level);
    return row === noRow ? undefined : new TableEntry(this.#columns, row, level);
  }

  /** The client of a level in keys; "" where no session has it. */
  clientAt(level: string): string {
    return this.#columns.clientOf(this.#rowAt(level), level);
  }

  isOfOtherUser(clientId: string, user: string | undefined): boolean {
    const row = this.#rowAt(keyLevel(clientId));
    return row !== noRow && this.#columns.isOfOtherUser(row, user ?? "");
  }

  /** Sessions of a user. */
  countOf(user: string | undefined): number {
    return this.#columns.sessionsOf(user ?? "");
  }

  /** Before `among` or `behind`, for who can wait: they would sort very many new ones in one turn. */
  prepareOrder(slices: Slices): Promise<void> {
    return this.#columns.order.prepare(slices);
  }

  /** Where to look for what a query asks for, in order of client ids. */
  among({ clientId, clientIdPrefix = "" }: SessionQuery): Iterable<TableEntry> {
    if (clientId === undefined) return this.behind(clientIdPrefix, "");
    const named = this.get(clientId);
    return named?.clientId === clientId && clientId.startsWith(clientIdPrefix) ? [named] : [];
  }

  /** Sessions with a prefix from the first behind `after` on, in order of client ids. */
  *behind(prefix: string, after: string): Iterable<TableEntry> {
    for (const row of this.#columns.order.from((id) => id >= prefix && id > after)) {
      const entry = new TableEntry(this.#columns, row);
      if (!entry.clientId.startsWith(prefix)) return;
      yield entry;
    }
  }

  /**
   * In no order, which spares sorting them; also filters whose session was not met. Those that come or
   * go meanwhile may be missing.
   */
  *all(): Iterable<TableEntry> {
    const columns = this.#columns;
    for (let row = 1, end = columns.rowsEnd; row < end; row++) {
      if (columns.hasName(row) || columns.filterCount(row) > 0) yield new TableEntry(columns, row);
    }
  }

  /** Those of which a query needs what only the store knows. */
  unknown(): TableEntry[] {
    const rows = this.#rowsWhere((row) => this.#columns.isUnknown(row));
    return rows.map((row) => new TableEntry(this.#columns, row));
  }

  // -------------------------------------------------------------- filters

  /**
   * A stored subscription, whose session may not have been met yet. REQUIRES: it is not subscribed; the
   * store counts one that is `counted` until it is deleted here.
   */
  addFilter(shard: number, level: string, filter: string, counted: FilterRow | undefined): void {
    const row = this.#columns.levels.intern(level);
    this.#columns.shards.set(row, shard);
    this.#columns.addFilter(row, filter, counted);
  }

  /** REQUIRES: it is subscribed. */
  deleteFilter(level: string, filter: string): void {
    this.#columns.deleteFilter(this.#rowAt(level), filter);
  }

  /** Undefined: it is not subscribed. */
  isCounted(level: string, filter: string): boolean | undefined {
    return this.#columns.isCounted(this.#rowAt(level), filter);
  }

  /** Of one session. */
  filtersAt(level: string): Iterable<string> {
    return this.#columns.listFilters(this.#rowAt(level));
  }

  /** All that is subscribed by the rows of a state shard; who reads it may delete what it was given. */
  *filtersOf(shard: number): Iterable<{ readonly level: string; readonly filter: string }> {
    const { shards, levels } = this.#columns;
    for (const row of this.#rowsWhere((each) => shards.get(each) === shard)) {
      const level = levels.textOf(row);
      for (const filter of this.#columns.listFilters(row)) yield { level, filter };
    }
  }

  // -------------------------------------------------------------- what the store says

  load(clientId: string, user: string | undefined, closed: ClosedState | undefined): void {
    this.#columns.closed.set(this.#name(clientId, user), packState(closed));
  }

  followed(shard: number, said: FollowedRow): void {
    const { shards, flags, dueUs, closed, connected, elsewhere } = this.#columns;
    const row = this.#name(said.clientId, said.user);
    shards.set(row, shard);
    elsewhere.delete(row);
    if ("isLive" in said) {
      flags.setBits(row, flag.live);
      if (said.elsewhere !== undefined) elsewhere.set(row, said.elsewhere);
      closed.set(row, "");
    } else {
      flags.setBits(row, flag.due);
      dueUs.set(row, said.dueUs);
      if (!connected.has(row)) closed.set(row, packState(said.closed));
    }
  }

  /** True: none is left. Without `dueUs` any deadline is meant. */
  lostRow(level: string, lost: { readonly live?: true; readonly dueUs?: number }): boolean {
    const { flags, dueUs } = this.#columns;
    const row = this.#rowAt(level);
    if (row === noRow) return false;
    const isMeant = lost.dueUs === undefined || lost.dueUs === dueUs.get(row);
    if (lost.live) flags.clearBits(row, flag.live);
    else if (isMeant) flags.clearBits(row, flag.due);
    return !this.#isStored(row);
  }

  dropWithoutRows(level: string): void {
    const row = this.#rowAt(level);
    if (row !== noRow && !this.#isStored(row)) this.#columns.forget(row);
  }

  levelsOf(shard: number, kind: "live" | "due"): string[] {
    const { shards, flags, levels } = this.#columns;
    const has = (row: number): boolean =>
      flags.hasBits(row, flag[kind]) && shards.get(row) === shard;
    return this.#rowsWhere(has).map((row) => levels.textOf(row));
  }

  // -------------------------------------------------------------- what happens to sessions here

  connected(clientId: string, user: string | undefined, state: ConnectedState): void {
    const row = this.#name(clientId, user);
    this.#columns.connected.set(row, state);
    this.#columns.closed.set(row, "");
  }

  closed(clientId: string, state: ClosedState | undefined): void {
    const { flags, closed, connected, elsewhere } = this.#columns;
    const row = this.#rowAt(keyLevel(clientId));
    if (!this.#columns.hasName(row)) return;
    connected.delete(row);
    flags.clearBits(row, flag.bare);
    // Claimed by another node since.
    closed.set(row, elsewhere.has(row) ? "" : packState(state));
  }

  /** Behind `closed`: it has left no will, no job and nothing in flight. */
  leftBare(clientId: string): void {
    const row = this.#rowAt(keyLevel(clientId));
    if (this.#columns.hasName(row)) this.#columns.flags.setBits(row, flag.bare);
  }

  /** True once behind `leftBare`: whoever asks is about to write. */
  takeBare(clientId: string): boolean {
    const row = this.#rowAt(keyLevel(clientId));
    const isBare = this.#columns.flags.hasBits(row, flag.bare);
    this.#columns.flags.clearBits(row, flag.bare);
    return isBare;
  }

  removed(clientId: string): void {
    const level = keyLevel(clientId);
    this.#columns.connected.delete(this.#rowAt(level));
    this.dropWithoutRows(level);
  }

  #name(clientId: string, user: string | undefined): number {
    return this.#columns.name(keyLevel(clientId), clientId, user ?? "");
  }

  #isStored(row: number): boolean {
    return this.#columns.flags.hasBits(row, flag.live | flag.due);
  }

  #rowAt(level: string): number {
    const { levels, deletedCount } = this.#columns;
    const found = this.#found;
    if (found.deletedCount === deletedCount && found.level === level) return found.row;
    const row = levels.find(level);
    if (row === noRow) return row;
    found.level = level;
    found.row = row;
    found.deletedCount = deletedCount;
    return row;
  }

  #rowsWhere(isWanted: (row: number) => boolean): number[] {
    const rows: number[] = [];
    for (let row = 1; row < this.#columns.rowsEnd; row++) if (isWanted(row)) rows.push(row);
    return rows;
  }
}
