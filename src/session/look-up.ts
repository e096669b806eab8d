// The stored session that is resumed, taken over or due, read with as little of the disk as will do.
//
// At a node by itself the table has every durable session, and knows which of them have left no more
// than their few fixed rows: of most clients nothing is read, or those rows by their keys. Filters are
// read by their keys, unless they are many and not in memory. It is believed until damage shows; from
// then on, and on a cluster, all rows are listed (docs/decisions/057-connections.md).

import type { ShardNumber } from "../store/index.ts";
import type { SessionQuery } from "./api.ts";
import { ClaimSurvey } from "./claim-survey.ts";
import type { SessionContext } from "./context.ts";
import type { DurableSession } from "./durable.ts";
import { mayBeOwed } from "./inspect/entry.ts";
import { gentleSlices } from "./inspect/turns.ts";
import {
  hasRows,
  readKnownSession,
  readSessionOf,
  readStoredSession,
  type StoredSession,
} from "./stored-session.ts";

/** A session that is read by itself costs as much as so many in a listing of all. */
const singleReadCost = 4;

/**
 * The client of a query for nothing but its id, where the store has rows of a session that the table
 * does not list: damage has taken its row under `live/` or `due/`.
 */
export async function findUnlisted(
  { store, table }: SessionContext,
  { clientId, ...others }: SessionQuery,
): Promise<string | undefined> {
  if (clientId === undefined || Object.keys(others).length > 0) return undefined;
  if (table.get(clientId)?.clientId === clientId) return undefined;
  return (await hasRows(store.state(clientId), clientId)) ? clientId : undefined;
}

export class SessionLookUp {
  readonly #context: SessionContext;
  readonly #survey: ClaimSurvey;
  #isDoubted = false;

  constructor(context: SessionContext) {
    this.#context = context;
    this.#survey = new ClaimSurvey(context);
  }

  /** Nothing has to be read to know that this client has no durable session. */
  isAbsent(clientId: string): boolean {
    return this.#isTableWhole() && this.#context.table.get(clientId) === undefined;
  }

  /** Not even damage has hidden one from the table. REQUIRES: the client's turn at the turnstile. */
  isSurelyAbsent(clientId: string): boolean {
    return this.isAbsent(clientId) && !this.#survey.mayHaveClaim(clientId);
  }

  /** Rows of it have been met. False on a cluster, whose table may be behind. */
  isKnown(clientId: string): boolean {
    const { owner, table } = this.#context;
    return owner === undefined && table.get(clientId) !== undefined;
  }

  /** The store has, or may have, a session that the table lacks. */
  doubt(): void {
    this.#isDoubted = true;
  }

  /** REQUIRES: the client's turn at the turnstile. */
  read(clientId: string): Promise<StoredSession | undefined> {
    const { table } = this.#context;
    const entry = table.get(clientId);
    if (!this.#isTableWhole() || entry === undefined) {
      return readStoredSession(this.#context, clientId);
    }
    const bare = table.takeBare(clientId) ? (["closed"] as const) : undefined;
    return readKnownSession(this.#context, clientId, { filters: entry.listFilters(), bare });
  }

  /**
   * Of one that is taken over here. `epoch`: its own where its last state is written, else that of
   * its fence. REQUIRES: as `read`. @throws as `readSessionOf`.
   */
  readStopped(session: DurableSession, epoch: number): Promise<StoredSession | undefined> {
    const { table } = this.#context;
    const { clientId, will } = session;
    const entry = table.get(clientId);
    if (!this.#isTableWhole() || entry === undefined || epoch !== session.epoch) {
      return readSessionOf(this.#context, clientId, epoch);
    }
    const rows = will === undefined ? [] : (["will"] as const);
    const bare = session.isBare ? rows : undefined;
    return readKnownSession(this.#context, clientId, { filters: entry.listFilters(), bare });
  }

  /** See `Sessions.listMaybeOwed`. */
  async listMaybeOwed(shards: readonly ShardNumber[]): Promise<string[] | undefined> {
    const { store, table, clock } = this.#context;
    if (!this.#isTableWhole()) return undefined;
    const slices = gentleSlices(clock);
    const clientIds: string[] = [];
    for (const entry of table.all()) {
      // Filters without their session.
      if (entry.clientId === "") return undefined;
      if (mayBeOwed(entry, store, shards)) clientIds.push(entry.clientId);
      if (clientIds.length * singleReadCost > table.size) return undefined;
      const pause = slices.looked(1 + entry.counted.length);
      if (pause !== undefined) await pause;
    }
    return clientIds;
  }

  #isTableWhole(): boolean {
    const { owner, counters } = this.#context;
    return owner === undefined && !this.#isDoubted && counters.recordsCorrupt === 0;
  }
}
