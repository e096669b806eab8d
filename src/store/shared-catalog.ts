// The catalogue where several nodes share `meta`: a change is one transaction at any node, and every
// node opens, alters and closes its databases as its replica applies it
// (docs/decisions/098-databases-on-a-cluster.md).
//
// Keeps: what is open follows the rows as they are now, not the way they came about; a shard that was
// dropped here is never opened again, whatever a replay shows. After a start or a copy, older entries
// are applied over rows that may be newer, and a database may seem gone that is not: nothing is
// concluded from the rows before a barrier has passed.

import {
  type Cancel,
  type Clock,
  type CodedError,
  isCodedError,
  type Logger,
  sleep,
  toError,
} from "../base/index.ts";
import type { MapShard, ShardNumber } from "./api.ts";
import {
  applyChange,
  builtInDatabases,
  cataloguePrefix,
  checkMeant,
  createDatabase,
  type DatabaseRecord,
  fitDatabase,
  isSame,
  type Origin,
  readCatalogue,
  readDatabase,
  readNextShard,
  replaceDatabase,
} from "./catalog.ts";
import type { Databases, OpenDatabase } from "./databases.ts";
import { storeErrors } from "./errors.ts";
import { fencePrefix } from "./map/decision.ts";
import type { DatabaseChange, DatabaseSpec } from "./operator-api.ts";

/** The replicas of shards that come and go. */
export interface CatalogueReplicas {
  /** Why databases cannot be changed: not all nodes would follow. */
  refusal(): Promise<CodedError | undefined>;
  /** Of shards that are made now. @throws what may be tried again. */
  origin(): Promise<Origin>;
  /** Before these shards are opened. */
  expect(shards: readonly ShardNumber[], origin: Origin): void;
  /** Its replica here has ended for ever. */
  isDropped(shard: ShardNumber): boolean;
  /** Ends the replicas of all shards that are gone, durably. */
  drop(isGone: (shard: ShardNumber) => boolean): Promise<void>;
}

export type SharedCatalogueParts = {
  readonly databases: Databases;
  readonly replicas: CatalogueReplicas;
  readonly clock: Clock;
  readonly logger: Logger;
  /** In the turn in which it is open; resolves when topics may go there. */
  readonly onOpened: (database: OpenDatabase) => Promise<void>;
  readonly onFailure: (error: CodedError) => void;
};

const retryMs = 50;
/** Longer than an election. */
const settleMsMax = 15_000;
/** Reads of the catalogue fail while its rows are exchanged for those of another replica. */
const readAttemptsMax = 100;

export class SharedCatalogue {
  readonly #parts: SharedCatalogueParts;
  /** Open, and not yet given their topics. */
  readonly #coming = new Set<OpenDatabase>();
  #following: Promise<void> | undefined;
  #isStale = false;
  /** How often the rows became those of another replica, and which of these a barrier has passed. */
  #exchanges = 0;
  #passed = -1;
  #unwatch: Cancel | undefined;
  #isClosed = false;

  constructor(parts: SharedCatalogueParts) {
    this.#parts = parts;
  }

  /** What is to be open, as far as this replica knows. */
  async read(): Promise<DatabaseRecord[]> {
    return this.#admit(await readCatalogue(this.#meta()));
  }

  /**
   * Makes a database of the configuration where there is none; one that is there stays as it is. Waits
   * for a majority where they differ. @throws as `fitDatabase`, `createDatabase`.
   */
  async ensure(spec: DatabaseSpec): Promise<void> {
    const find = async () =>
      (await readCatalogue(this.#meta())).find(({ name }) => name === spec.name);
    if (isAsWanted(await find(), spec)) return;
    await this.#meta().barrier();
    const found = await find();
    if (found === undefined || found.isDropped) return this.#make(spec);
    if (isSame(fitDatabase(found, spec), found)) return;
    this.#parts.logger.warn("store.database_unlike_configured", { database: spec.name });
  }

  /** From now on. `onCurrent` runs once all that was changed before is known here. */
  follow(onCurrent: () => void): void {
    const applied = (): void => this.#changed();
    const replaced = (): undefined => {
      this.#exchanges++;
      void this.#untilCurrent(() => undefined);
    };
    this.#unwatch = this.#meta().watch(cataloguePrefix, { applied, replaced });
    void this.#untilCurrent(onCurrent);
  }

  /** Behind it the databases here are as all changes that were acked before have left them. */
  async barrier(): Promise<void> {
    await this.#pass();
    await this.#settled();
  }

  /** Of a log shard. It may not be known here yet; of one that is dropped nothing is waited for. */
  async shardBarrier(number: ShardNumber): Promise<void> {
    const find = () => this.#parts.databases.logs.find((each) => each.number === number);
    if (find() === undefined) await this.barrier();
    try {
      await find()?.shard.barrier();
    } catch (error) {
      if (find() !== undefined) throw error;
    }
  }

  async create(spec: DatabaseSpec): Promise<OpenDatabase> {
    const { databases, replicas } = this.#parts;
    await this.#beforeChange();
    await createDatabase(this.#meta(), spec, await replicas.origin());
    await this.#settled();
    return databases.get(spec.name);
  }

  /** A change of how topics are learned ends the current generations. */
  async alter(name: string, change: DatabaseChange): Promise<OpenDatabase> {
    await this.#beforeChange();
    const spec = { ...change, name };
    const before = await replaceDatabase(this.#meta(), name, (record) => fitDatabase(record, spec));
    await this.#settled();
    const database = this.#parts.databases.get(name);
    if (!isSame(before.layoutOptions, database.record.layoutOptions)) {
      await Promise.all(database.logFronts.map((log) => log.rotate()));
    }
    return database;
  }

  /**
   * `lookAtHolds` refuses it by throwing. It is part of the transaction, and so has to be short: a
   * hold that comes behind it has it taken again, as does a commit that comes late.
   */
  async drop(name: string, shard?: ShardNumber, lookAtHolds?: () => Promise<void>): Promise<void> {
    if (builtInDatabases.includes(name)) throw storeErrors.databaseBuiltIn({ database: name });
    await this.#beforeChange();
    await replaceDatabase(this.#meta(), name, async (record, tx) => {
      checkMeant(record, shard);
      if (lookAtHolds === undefined) return;
      await tx.get(fencePrefix + name);
      await lookAtHolds();
    });
    await this.#following;
  }

  /**
   * No drop that has looked at the holds by now is committed.
   * @throws STORE_DATABASE_NOT_FOUND where one was sooner.
   */
  async fenceDrops({ name, shards }: DatabaseRecord): Promise<void> {
    if (builtInDatabases.includes(name)) return;
    await this.#meta().transact(async (tx) => tx.delete(fencePrefix + name));
    await this.#pass();
    checkMeant(await readDatabase(this.#meta(), name), shards[0]);
  }

  /** Nothing is opened or closed by it when this resolves. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#unwatch?.();
    await this.#following;
  }

  #meta(): MapShard {
    return this.#parts.databases.mapShard("meta", "");
  }

  /** A barrier of `meta`, behind which its rows are one state. */
  async #pass(): Promise<void> {
    const exchanges = this.#exchanges;
    await this.#meta().barrier();
    if (exchanges !== this.#exchanges) return this.#pass();
    if (this.#passed === exchanges || this.#unwatch === undefined) return;
    this.#passed = exchanges;
    this.#changed();
  }

  #changed(): void {
    this.#isStale = true;
    this.#following ??= this.#follow();
  }

  async #beforeChange(): Promise<void> {
    const refusal = await this.#parts.replicas.refusal();
    if (refusal !== undefined) throw refusal;
    await this.#pass();
  }

  async #make(spec: DatabaseSpec): Promise<void> {
    const { replicas } = this.#parts;
    // Nodes that do not follow begin every shard with the first members of the cluster.
    const origin = (await replicas.refusal()) === undefined ? await replicas.origin() : undefined;
    try {
      await createDatabase(this.#meta(), spec, origin);
    } catch (error) {
      if (!isCodedError(error, "STORE_DATABASE_EXISTS")) throw error;
      await this.ensure(spec); // another node was sooner
    }
  }

  async #settled(): Promise<void> {
    const { clock } = this.#parts;
    const endMs = clock.elapsedMs() + settleMsMax;
    await this.#following;
    for (const database of [...this.#coming]) {
      while (this.#coming.has(database)) {
        if (this.#isClosed) throw storeErrors.closed();
        if (clock.elapsedMs() > endMs)
          throw storeErrors.databaseUnready({ database: database.record.name });
        await sleep(clock, retryMs);
      }
    }
  }

  async #untilCurrent(then: () => void): Promise<void> {
    while (!this.#isClosed) {
      try {
        await this.#pass();
        await this.#following;
        if (!this.#isClosed) then();
        return;
      } catch {
        // No majority yet, which the node's readiness tells.
        await sleep(this.#parts.clock, retryMs);
      }
    }
  }

  async #follow(): Promise<void> {
    try {
      // Watchers are told within the apply: the rest of the entry comes first.
      await Promise.resolve();
      while (this.#isStale && !this.#isClosed) {
        this.#isStale = false;
        await this.#align();
      }
    } catch (error) {
      this.#fail(error);
    } finally {
      this.#following = undefined;
    }
  }

  async #align(): Promise<void> {
    const { databases, replicas } = this.#parts;
    const passed = this.#passed;
    const { next, records } = await this.#look();
    if (passed !== this.#exchanges) return;
    const live = new Set([this.#meta().number, ...records.flatMap(({ shards }) => shards)]);
    const isGone = (shard: ShardNumber): boolean => shard < next && !live.has(shard);
    const gone = databases.list.filter(({ record }) => record.shards.some(isGone));
    for (const database of gone) databases.retire(database);
    try {
      await replicas.drop(isGone);
    } finally {
      for (const database of gone) await databases.release(database);
    }
    databases.sweep(isGone);
    for (const record of this.#admit(records)) {
      const open = databases.find(record.name);
      if (open !== undefined) databases.follow(open, record);
      else if (!this.#isClosed) await this.#open(record);
    }
    this.#route();
  }

  /** The number first: whatever was given before it and is not listed after it has been dropped. */
  async #look(): Promise<{ next: ShardNumber; records: DatabaseRecord[] }> {
    for (let attempt = 1; ; attempt++) {
      try {
        const next = await readNextShard(this.#meta());
        return { next, records: await readCatalogue(this.#meta()) };
      } catch (error) {
        if (attempt >= readAttemptsMax || this.#isClosed) throw error;
        await sleep(this.#parts.clock, retryMs);
      }
    }
  }

  #admit(records: readonly DatabaseRecord[]): DatabaseRecord[] {
    const { replicas } = this.#parts;
    const kept = records.filter(
      ({ isDropped, shards }) => !isDropped && !shards.some((shard) => replicas.isDropped(shard)),
    );
    for (const record of kept) replicas.expect(record.shards, record);
    return kept;
  }

  async #open(record: DatabaseRecord): Promise<void> {
    const { databases, logger, onOpened } = this.#parts;
    if (record.layout === "log") databases.announce(record);
    await databases.open(record, (database) => {
      this.#coming.add(database);
      onOpened(database).then(
        () => {
          this.#coming.delete(database);
          this.#route();
        },
        (error: unknown) => this.#fail(error),
      );
    });
    logger.info("store.database_created", { database: record.name });
  }

  /** All anew and the oldest first, so that equal filters are decided alike at every node. */
  #route(): void {
    const { databases } = this.#parts;
    for (const database of databases.list) {
      databases.routes.remove(database.record.name);
      if (!this.#coming.has(database)) databases.activate(database);
    }
  }

  /** A node that lacks a database would serve its sessions without it. */
  #fail(error: unknown): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#parts.onFailure(storeErrors.failed({ reason: toError(error).message }, error));
  }
}

function isAsWanted(record: DatabaseRecord | undefined, spec: DatabaseSpec): boolean {
  if (record === undefined || record.isDropped) return false;
  const { layout = record.layout, shards = record.shards.length } = spec;
  const fits = layout === record.layout && shards === record.shards.length;
  return fits && isSame(applyChange(record, spec), record);
}
