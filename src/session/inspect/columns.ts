// The memory of the table of sessions: a row for each client, in columns that the collector does not
// look into (docs/decisions/120-packed-tables.md). Only who is connected, or has several filters, has
// an object. What the rows say, and when, is left to table.ts.

import { ListColumn, NameTable, NumberColumn, noRow, TextColumn } from "../../base/index.ts";
import type { FilterRow, Store } from "../../store/index.ts";
import type { Owner } from "../core/records.ts";
import { ClientOrder } from "./client-order.ts";
import type { ClosedState } from "./closed-state.ts";

/** A session with a connection. */
export interface ConnectedState {
  /** Messages wait that were not sent yet. */
  readonly hasBacklog: boolean;
  /** As it would be closed now. */
  readonly closedState: ClosedState;
}

export type CountedFilters = Pick<Store["interest"], "rowOf" | "filterAt">;

export const flag = {
  /** It was closed here, and has left no will, no job and nothing in flight. */
  bare: 1,
  /** Its rows in the store, where they are followed: nobody else removes it then. */
  live: 2,
  due: 4,
} as const;

export class SessionColumns {
  /** Levels of clients in keys. One without a name stands for filters alone. */
  readonly levels = new NameTable();
  readonly order = new ClientOrder(this);
  readonly flags = new NumberColumn();
  /** The state shard that it is stored in, as far as rows have told. */
  readonly shards = new NumberColumn();
  readonly dueUs = new NumberColumn(Float64Array);
  /** Packed; "" behind an end without notice, until somebody reads it. */
  readonly closed = new TextColumn();
  readonly connected = new Map<number, ConnectedState>();
  /** Whose connection its client has, at another node of a cluster. */
  readonly elsewhere = new Map<number, Owner>();
  /** Where they are not the level. */
  readonly #clientIds = new TextColumn();
  /** Of those that have sessions; "" = anonymous. */
  readonly #userNames = new NameTable();
  readonly #sessionsByUser = new NumberColumn();
  readonly #users = new NumberColumn();
  /** Filters above QoS 0 and not shared, by their rows in the store, which has the texts. */
  readonly #counted = new ListColumn();
  readonly #interest: CountedFilters;
  /** Those that keep nothing for this session by themselves, as names within its row. */
  readonly #others = new ListColumn();
  readonly #otherNames = new NameTable();
  #deletedCount = 0;
  #subscriptionCount = 0;

  constructor(interest: CountedFilters) {
    this.#interest = interest;
  }

  get rowsEnd(): number {
    return this.levels.rowsEnd;
  }

  /** While it stays the same, no row has gone to another client. */
  get deletedCount(): number {
    return this.#deletedCount;
  }

  get subscriptionCount(): number {
    return this.#subscriptionCount;
  }

  hasName(row: number): boolean {
    return this.#users.get(row) !== noRow;
  }

  /** "" without a name. `level`: for who has it at hand. */
  clientOf(row: number, level?: string): string {
    if (!this.hasName(row)) return "";
    return this.#clientIds.get(row) || (level ?? this.levels.textOf(row));
  }

  isOfOtherUser(row: number, user: string): boolean {
    return this.hasName(row) && this.#users.get(row) !== this.#userNames.find(user);
  }

  sessionsOf(user: string): number {
    return this.#sessionsByUser.get(this.#userNames.find(user));
  }

  /** Only the store knows how it stands. What another node does with it shows in its records alone. */
  isUnknown(row: number): boolean {
    const isOpen = this.closed.equals(row, "") || this.elsewhere.has(row);
    return isOpen && this.hasName(row) && !this.connected.has(row);
  }

  /** The row of a session, which is this user's from now on. */
  name(level: string, clientId: string, user: string): number {
    const row = this.levels.intern(level);
    if (!this.hasName(row)) {
      if (clientId !== level) this.#clientIds.set(row, clientId);
      this.order.changed(row);
    }
    this.#setUser(row, this.#userNames.intern(user));
    return row;
  }

  /** All but its filters, which say what their rows say until those are gone. */
  forget(row: number): void {
    this.#setUser(row, noRow);
    this.order.changed(row);
    this.#clientIds.set(row, "");
    this.closed.set(row, "");
    this.flags.set(row, 0);
    this.connected.delete(row);
    this.elsewhere.delete(row);
    this.#deleteIfBlank(row);
  }

  #setUser(row: number, user: number): void {
    const before = this.#users.get(row);
    this.#users.set(row, user);
    if (user !== noRow) this.#sessionsByUser.add(user, 1);
    if (before !== noRow && this.#sessionsByUser.add(before, -1) === 0) {
      this.#userNames.delete(before);
    }
  }

  #deleteIfBlank(row: number): void {
    if (this.hasName(row) || this.filterCount(row) > 0) return;
    this.shards.set(row, 0);
    this.dueUs.set(row, 0);
    this.levels.delete(row);
    this.#deletedCount++;
  }

  // -------------------------------------------------------------- filters

  countedOf(row: number): readonly FilterRow[] {
    return this.#counted.get(row);
  }

  filterCount(row: number): number {
    return this.#counted.get(row).length + this.#others.get(row).length;
  }

  listFilters(row: number): string[] {
    const filters = this.#counted.get(row).map((counted) => this.#interest.filterAt(counted));
    for (const other of this.#others.get(row)) filters.push(this.#otherNames.textOf(other));
    return filters;
  }

  /** Undefined: it is not subscribed. */
  isCounted(row: number, filter: string): boolean | undefined {
    if (this.filterCount(row) === 0) return undefined;
    if (this.#otherNames.find(filter, row) !== noRow) return false;
    return this.#counted.get(row).includes(this.#interest.rowOf(filter) ?? noRow) || undefined;
  }

  /** REQUIRES: it is not subscribed. */
  addFilter(row: number, filter: string, counted: FilterRow | undefined): void {
    this.#subscriptionCount++;
    if (counted === undefined) this.#others.add(row, this.#otherNames.intern(filter, row));
    else this.#counted.add(row, counted);
  }

  /** REQUIRES: it is subscribed. */
  deleteFilter(row: number, filter: string): void {
    this.#subscriptionCount--;
    const other = this.#otherNames.find(filter, row);
    if (other === noRow) {
      this.#counted.delete(row, this.#interest.rowOf(filter) ?? noRow);
    } else {
      this.#others.delete(row, other);
      this.#otherNames.delete(other);
    }
    this.#deleteIfBlank(row);
  }
}
