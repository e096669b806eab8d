// Who is asked before a database is dropped: its holds, and readers that the caller knows of
// (docs/decisions/028-dropping-a-database.md).
//
// Keeps: what somebody needed when the drop was asked for goes only by force, and is then logged and
// counted. The look and the drop are two steps: what comes between them is not seen.

import { type Logger, toError } from "../base/index.ts";
import { builtInDatabases } from "./catalog.ts";
import type { Databases } from "./databases.ts";
import { storeErrors } from "./errors.ts";
import type { DatabaseDropOptions, OwedReaders } from "./operator-api.ts";

export const dropCounterHelp = {
  databasesForced: "databases dropped by force while a hold or a backlog needed them",
  backlogsForced: "sessions and shared groups that may have had a backlog in such a database",
};

export type DropParts = {
  readonly databases: Databases;
  readonly changes: Pick<Databases, "drop">;
  /** Of the catalogue, where other nodes change it too. */
  readonly barrier: () => Promise<void> | undefined;
  readonly counters: Record<keyof typeof dropCounterHelp, number>;
  readonly logger: Logger;
};

const nobody: OwedReaders = { sessions: 0, groups: 0, names: [] };

/** @throws STORE_DATABASE_NOT_FOUND, STORE_DATABASE_BUILT_IN, STORE_DATABASE_NEEDED. */
export async function dropDatabase(
  parts: DropParts,
  database: string,
  { force = false, owedIn }: DatabaseDropOptions,
): Promise<void> {
  const { databases, changes, counters, logger } = parts;
  if (builtInDatabases.includes(database)) throw storeErrors.databaseBuiltIn({ database });
  await catchUp(parts, database).catch((error: unknown) => {
    if (!force) throw error;
    // One whose shards have no leader must have a way out.
    logger.warn("store.database_drop_unsure", { database, reason: toError(error).message });
  });
  const logs = databases.find(database)?.logs ?? [];
  const shards = logs.map(({ number }) => number);
  const owed = owedIn === undefined || shards.length === 0 ? nobody : await owedIn(shards);
  const holds = [...new Set(logs.flatMap((log) => log.holds.list.map(({ name }) => name)))];
  const by = describeNeeds(holds, owed);
  if (by !== "" && !force) throw storeErrors.databaseNeeded({ database, by });
  await changes.drop(database);
  if (by === "") return;
  counters.databasesForced++;
  counters.backlogsForced += owed.sessions + owed.groups;
  logger.warn("store.database_drop_forced", { database, holds, ...owed });
}

/** Holds and messages that another node has acked are known behind it. */
async function catchUp({ databases, barrier }: DropParts, database: string): Promise<void> {
  await barrier();
  await Promise.all((databases.find(database)?.logs ?? []).map(({ shard }) => shard.barrier()));
}

/** Empty where nobody needs it. */
function describeNeeds(holds: readonly string[], { sessions, groups, names }: OwedReaders): string {
  const needs = holds.map((name) => `hold ${name}`);
  if (sessions + groups > 0) {
    const among = `${names.join(", ")}${sessions + groups > names.length ? " and others" : ""}`;
    needs.push(`${sessions} sessions and ${groups} shared groups with a backlog (${among})`);
  }
  return needs.join(", ");
}
