// Who is asked, and who is told, before a database is dropped: its holds, its publishers at QoS 2, and
// readers that the caller knows of (docs/decisions/028-dropping-a-database.md).
//
// Keeps: what somebody needs goes only by force, and is then logged, counted and told to its readers.
// The last look is taken when this node sends nothing there any more, and what it had sent is applied.
// Other nodes write on until they hear of the drop; a hold that they set conflicts with it, and so
// does a last look that has grown old.

import { isCodedError, type Logger, toError } from "../base/index.ts";
import { cookedApplied } from "./applied-waits.ts";
import { builtInDatabases } from "./catalog.ts";
import { conflictSettingsDefault } from "./core/conflicts.ts";
import { type Databases, holdsByShard, type OpenDatabase, shardOf } from "./databases.ts";
import { storeErrors } from "./errors.ts";
import type { EvidenceRouter } from "./evidence-router.ts";
import type { TakenId } from "./evidence-rows.ts";
import type { LogShard } from "./log-shard.ts";
import type { DatabaseDropOptions, OwedReaders } from "./operator-api.ts";
import { defaultDatabase } from "./routes.ts";
import type { SharedCatalogue } from "./shared-catalog.ts";

export const dropCounterHelp = {
  databasesForced: "databases dropped by force while a hold or a backlog needed them",
  backlogsForced: "sessions and shared groups that may have had a backlog in such a database",
};

export type DropParts = {
  readonly databases: Databases;
  /** A node by itself needs no `lookAtHolds`: it takes none for a database that is barred. */
  readonly changes: Pick<SharedCatalogue, "drop">;
  readonly evidence: Pick<EvidenceRouter, "handedOn">;
  /** Of the catalogue; only where other nodes change it too. */
  readonly barrier: (() => Promise<void>) | undefined;
  readonly counters: Record<keyof typeof dropCounterHelp, number>;
  readonly logger: Logger;
};

type Needs = OwedReaders & {
  readonly holds: readonly string[];
  /** Publishes at QoS 2 that would be stored again if they were repeated. */
  readonly unreleased: number;
};

const nobody: OwedReaders = { sessions: 0, groups: 0, names: [] };
/** Packet ids whose evidence is moved at a time. */
const movesMax = 512;

/**
 * @throws STORE_DATABASE_NOT_FOUND, STORE_DATABASE_BUILT_IN, STORE_DATABASE_NEEDED,
 * STORE_DATABASE_DROP_LATE.
 */
export async function dropDatabase(
  parts: DropParts,
  database: string,
  options: DatabaseDropOptions,
): Promise<void> {
  if (builtInDatabases.includes(database)) throw storeErrors.databaseBuiltIn({ database });
  await (options.force === true ? dropByForce : dropUnneeded)(parts, database, options);
}

async function dropUnneeded(parts: DropParts, name: string, { owedIn }: DatabaseDropOptions) {
  await parts.barrier?.();
  const database = parts.databases.get(name);
  const refuseNeeded = (owed: OwedReaders, unreleased: number): void => {
    const by = describeNeeds({ holds: holdsOf(database), unreleased, ...owed });
    if (by !== "") throw storeErrors.databaseNeeded({ database: name, by });
  };
  await catchUp(parts, database);
  const hasGrown = watchGrowth(database);
  refuseNeeded(await owedBy(database, owedIn), await unreleasedIn(parts, database));
  const refuseNew = (unreleased: number): void => {
    refuseNeeded(nobody, unreleased);
    if (owedIn === undefined || !hasGrown()) return;
    const by = "those for whom messages are still being stored in it";
    throw storeErrors.databaseNeeded({ database: name, by });
  };
  await parts.databases.barred(database, async () => {
    await catchUp(parts, database);
    refuseNew(await unreleasedIn(parts, database));
    await keepEvidence(parts, database);
    try {
      await parts.changes.drop(name, database.record.shards[0], async () => {
        await catchUp(parts, database);
        refuseNew(0);
      });
    } catch (error) {
      if (parts.barrier === undefined || !isCodedError(error, "STORE_TX_CONFLICT")) throw error;
      const seconds = conflictSettingsDefault.windowMs / 1000;
      throw storeErrors.databaseDropLate({ database: name, seconds }, error);
    }
  });
}

/** One whose shards have no leader, or cannot be read, must have a way out. */
async function dropByForce(parts: DropParts, name: string, options: DatabaseDropOptions) {
  const { databases, changes, counters, logger } = parts;
  const unsure = (error: unknown): undefined => {
    logger.warn("store.database_drop_unsure", { database: name, reason: toError(error).message });
  };
  const isCurrent = await parts.barrier?.().then(() => true, unsure);
  if (parts.barrier && !isCurrent && !databases.find(name)) return changes.drop(name);
  const database = databases.get(name);
  await databases.barred(database, async () => {
    await catchUp(parts, database).catch(unsure);
    const owed = (await owedBy(database, options.owedIn).catch(unsure)) ?? nobody;
    const unreleased = (await unreleasedIn(parts, database).catch(unsure)) ?? 0;
    const needs = { holds: holdsOf(database), unreleased, ...owed };
    await keepEvidence(parts, database).catch(unsure);
    if (database.logs.length > 0) await options.giveUp?.(database.record.shards).catch(unsure);
    await changes.drop(name, database.record.shards[0]);
    if (describeNeeds(needs) === "") return;
    counters.databasesForced++;
    counters.backlogsForced += owed.sessions + owed.groups;
    logger.warn("store.database_drop_forced", { database: name, ...needs });
  });
}

/** What was asked of it at this node, or acked by another, is applied here behind it. */
async function catchUp({ evidence }: DropParts, { logs, placed }: OpenDatabase): Promise<void> {
  await evidence.handedOn();
  await Promise.all(logs.map((log) => log.shard.barrier() ?? cookedApplied(log)));
  await Promise.all(placed.map((each) => each.refresh()));
}

/** Whether messages may have come since. A copy brings them uncounted, in generations of its own. */
function watchGrowth(database: OpenDatabase): () => boolean {
  const storedBefore = storedIn(database);
  const before = database.logs.map(({ generations }) => generations);
  return () =>
    storedIn(database) > storedBefore ||
    database.logs.some(({ generations }, at) => generations !== before[at]);
}

function storedIn({ logs, placed }: OpenDatabase): number {
  const followed = placed.reduce((sum, { followedCount }) => sum + followedCount, 0);
  return logs.reduce((sum, { appendedCount }) => sum + appendedCount, followed);
}

async function owedBy({ logs, record }: OpenDatabase, owedIn: DatabaseDropOptions["owedIn"]) {
  return owedIn === undefined || logs.length === 0 ? nobody : owedIn(record.shards);
}

function holdsOf(database: OpenDatabase): string[] {
  return [...new Set(holdsByShard(database).flatMap(([, holds]) => holds.map(({ name }) => name)))];
}

/** On a cluster only the node that serves a publisher may change its evidence: it cannot be kept. */
async function unreleasedIn(parts: DropParts, { logs, placed }: OpenDatabase): Promise<number> {
  if (parts.barrier === undefined) return 0;
  let count = 0;
  for (const [at, { evidence }] of logs.entries()) {
    const found = await (placed[at] ?? evidence).unreleased();
    count += typeof found === "number" ? found : await countRepeatable(parts, found);
  }
  return count;
}

/** `messages` knows an id first and forgets it last: what it lacks is of a session that ended. */
async function countRepeatable({ databases }: DropParts, ids: readonly TakenId[]): Promise<number> {
  const { logs, placed } = databases.get(defaultDatabase);
  const nameOf = (id: TakenId): string => `${id.incarnation} ${id.packetId} ${id.publisher}`;
  let count = 0;
  for (const [home, some] of Map.groupBy(ids, ({ publisher }) => shardOf(logs, publisher))) {
    await home.shard.barrier();
    const found = await (placed[logs.indexOf(home)] ?? home.evidence).unreleased();
    const known = new Set((typeof found === "number" ? some : found).map(nameOf));
    count += some.filter((id) => known.has(nameOf(id))).length;
  }
  return count;
}

/** At a node by itself: `messages` knows from now on that these have been stored. */
async function keepEvidence({ barrier, databases }: DropParts, { logs }: OpenDatabase) {
  if (barrier !== undefined) return;
  const homes = databases.get(defaultDatabase).logs;
  for (const away of logs) {
    const ids = await away.evidence.unreleased();
    const move = (id: TakenId) => moveEvidence(id, away, shardOf(homes, id.publisher));
    while (ids.length > 0) await Promise.all(ids.splice(-movesMax).map(move));
  }
}

/** Its publisher may release the id meanwhile, and use it again. */
async function moveEvidence(id: TakenId, away: LogShard, home: LogShard): Promise<void> {
  const visited: LogShard[] = [];
  try {
    for (const log of [away, home]) {
      if (!(await log.evidence.visit(id))) return;
      visited.push(log);
    }
    if (!away.evidence.isTaken(id) || !home.evidence.isTaken(id)) return;
    if (home.evidence.isRouted(id)) await takeUnrouted(id, home);
  } finally {
    for (const { evidence } of visited) evidence.close(id.publisher, id);
  }
}

function takeUnrouted(
  { publisher, incarnation, packetId }: TakenId,
  home: LogShard,
): Promise<void> {
  const evidence = { incarnation, ownerEpoch: home.evidence.ownerEpochOf(publisher), packetId };
  return new Promise((resolve, reject) => {
    // Both in one entry, which an empty one has room for: no crash leaves the id free.
    home.shard.flush();
    home.release({ publisher, ...evidence }, () => undefined);
    home.append({ ...noMessage, publisher, evidence }, (error) =>
      error === undefined ? resolve() : reject(error),
    );
  });
}

const noMessage = {
  topic: "",
  form: "raw",
  qos: 2,
  retain: false,
  expiryUs: 0,
  expiryOffset: 0,
  frame: Buffer.alloc(0),
  keep: false,
} as const;

/** Empty where nobody needs it. */
function describeNeeds({ holds, unreleased, sessions, groups, names }: Needs): string {
  const needs = holds.map((name) => `hold ${name}`);
  if (sessions + groups > 0) {
    const among = `${names.join(", ")}${sessions + groups > names.length ? " and others" : ""}`;
    needs.push(`${sessions} sessions and ${groups} shared groups with a backlog (${among})`);
  }
  if (unreleased > 0) needs.push(`${unreleased} publishes at QoS 2 that may be repeated`);
  return needs.join(", ");
}
