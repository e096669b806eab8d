// Opens the shards of databases: folder, shard store, slabs or map, replay. What was opened is closed
// by the closer that comes back with it.

import {
  type Clock,
  Closer,
  type CodedError,
  createCounters,
  type Disk,
  joinPath,
  type Logger,
  toError,
} from "../base/index.ts";
import type { KvDriver } from "../kv/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import type { ShardNumber } from "./api.ts";
import { Backlogs } from "./backlogs.ts";
import type { BlockRoom } from "./block-room.ts";
import { type DatabaseRecord, databaseNamePattern } from "./catalog.ts";
import { CommitClock, StoreTime } from "./commit-clock.ts";
import { stageLog } from "./copies/log-staging.ts";
import { stageMap } from "./copies/map-staging.ts";
import { StagedSweep, stagedFolders } from "./copies/staged.ts";
import type { LtsSettings } from "./core/lts.ts";
import type { DurableKv } from "./durable-kv.ts";
import { storeErrors } from "./errors.ts";
import { EvidenceTable } from "./evidence.ts";
import type { GroupShard } from "./group-freeing.ts";
import { HangWatch } from "./hang-watch.ts";
import { HoldTable } from "./holds.ts";
import { LogShard, logShardCounterHelp } from "./log-shard.ts";
import type { LogState } from "./log-state.ts";
import { visitLogged } from "./logged-ttvs.ts";
import type { ShardMachine } from "./machine.ts";
import { type LeftCopy, MapCopier, type MapCopySizes } from "./map/map-copy.ts";
import { mapFolder, removeMaps } from "./map/map-folder.ts";
import { MapRoom } from "./map/map-room.ts";
import { MapShard, mapCounterHelp, type StageMap } from "./map/map-shard.ts";
import { MapSlab } from "./map/map-slab.ts";
import { openMapStore } from "./map/map-store.ts";
import type { Membership } from "./membership.ts";
import { endMending, type MendParts, markDamaged } from "./mending.ts";
import { createPacer, OpenEntries } from "./pacing.ts";
import type { UseTable } from "./pools/filter-use.ts";
import { rebuildLogStore, rebuildMapStore } from "./rebuild.ts";
import { createRoomWait, isStoreShortage } from "./room-wait.ts";
import { Shard } from "./shard.ts";
import { shardCounterHelp } from "./shard-entry.ts";
import { LocalLog, LogSender, type ShardLog, type ShardLogs } from "./shard-log.ts";
import type { ShardStore } from "./shard-store.ts";
import { openShardStore } from "./shard-store-open.ts";
import type { BlockReader } from "./slab/block-reader.ts";
import { Generations } from "./slab/generations.ts";
import type { OpenSlabs } from "./slab/open-slabs.ts";
import { SlabFolders } from "./slab/slab-folders.ts";
import { parseFolderName } from "./slab/slab-name.ts";
import { storeNames } from "./slab/slab-pair.ts";
import type { SlabCounters } from "./slab/slab-stores.ts";
import { WriterTable } from "./writers.ts";

export type ShardOpenerParts = {
  readonly dir: string;
  readonly quarantineDir: string;
  readonly disk: Disk;
  readonly kv: KvDriver;
  readonly log: WriteAheadLog;
  readonly shardLogs: ShardLogs | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly reader: BlockReader;
  readonly openSlabs: OpenSlabs;
  readonly blockRoom: BlockRoom;
  readonly slabCounters: SlabCounters;
  readonly mapCopySizes: MapCopySizes;
  readonly phase: (name: string) => void;
  readonly onFailure: (error: CodedError) => void;
  /** A shard has switched to what it copied: no count of sealed blocks or rows knows of that. */
  readonly onCopied: (member: Membership) => void;
};

/** What a log shard needs of its database. */
export type LogShardContext = {
  readonly member: Membership;
  readonly interest: UseTable;
  readonly ordinal: number;
  readonly lts: () => LtsSettings;
  /** A block of it was sealed. */
  readonly onSealed: (log: LogShard) => void;
  /** Its state is another replica's: readers at the tail, which was at `tailUs`, are behind. */
  readonly onMoved: (log: LogShard, tailUs: number) => void;
};

type OpenShard = GroupShard & { readonly store: ShardStore; readonly closer: Closer };
export type OpenMapShard = OpenShard & {
  readonly map: MapShard;
  /** What was lost up to this commit time is no news: an earlier start has told of it. */
  readonly pastLossUs: number;
};
export type OpenLogShard = OpenShard & { readonly log: LogShard };

/** A map drops nothing by its age, so this ends the alarm of a loss: somebody has seen it by then. */
const lossNewsUs = 7 * 24 * 3600 * 1_000_000;

type LoadContext = LogShardContext & { readonly sweep: StagedSweep };

export class ShardOpener {
  readonly time: StoreTime;
  readonly hangs: HangWatch;
  readonly sender: LogSender;
  /** One set for all shards: it does not go back when a database is dropped. */
  readonly counters = createCounters({
    ...shardCounterHelp,
    ...logShardCounterHelp,
    ...mapCounterHelp,
  });
  readonly #parts: ShardOpenerParts;
  readonly #entries: OpenEntries;
  /** The database of each shard whose folder was asked for, and not removed. */
  readonly #housed = new Map<ShardNumber, string>();
  readonly #emptyings = new Map<string, Promise<void>>();

  constructor(parts: ShardOpenerParts) {
    this.#parts = parts;
    this.#entries = new OpenEntries(parts.clock);
    this.sender = new LogSender(parts.clock, this.#entries.flushMaps);
    this.hangs = new HangWatch(parts, parts.slabCounters);
    this.time = new StoreTime(parts.clock, parts.logger);
  }

  async openMap(
    database: DatabaseRecord,
    number: ShardNumber,
    member: Membership,
  ): Promise<OpenMapShard> {
    const closer = new Closer();
    try {
      const dir = await this.#makeDir(database.name, number);
      const store = await this.#openStore(dir, number, closer);
      const { epoch } = store.checkpoint;
      const { kv, damage, copy, left, folder } = await openMapStore(dir, store, this.#mendParts());
      const isLocal = this.#parts.shardLogs === undefined;
      const knownIndex = typeof copy === "string" ? 0 : copy.index;
      if (isLocal) {
        const log = this.#makeLocalLog(dir, number);
        await rebuildMapStore({ ...this.#mendParts(), dir, store, log }, kv);
      } else if (
        damage !== undefined &&
        knownIndex !== store.checkpoint.index &&
        this.#hasOthers()
      ) {
        // What is left of it would differ from the other replicas.
        await kv.close();
        throw storeErrors.replicaDamaged({ dir, reason: damage.reason });
      }
      const makeSlab = (opened: DurableKv, found?: LeftCopy): MapSlab =>
        new MapSlab(
          opened,
          this.#mendParts().clock,
          this.#parts.slabCounters,
          (deltaBytes) => member.rowsChanged(deltaBytes),
          {
            copier: new MapCopier({ dir, ...this.#mendParts() }, this.#parts.mapCopySizes, found),
            room: this.#parts.blockRoom,
          },
        );
      let place = folder;
      const stage: StageMap = async (source) => {
        const { phase } = this.#parts;
        const own = map.supply(store);
        const staged = await stageMap(source, { dir, store, own, phase, kv: this.#mendParts() });
        const settle = async (): Promise<void> => {
          place = staged.folder;
          await removeMaps(dir, place, this.#mendParts()).catch((error: unknown) => {
            if (!isStoreShortage(error)) throw error;
            // The next copy or start removes it.
            this.#parts.logger.warn("store.copy_failed", { path: dir, reason: error.message });
          });
          this.#parts.onCopied(member);
        };
        return { ...staged, settle, slab: makeSlab(staged.kv) };
      };
      const replica = { stage, loadWriters: () => WriterTable.open(store) };
      const room = new MapRoom(member, database.name);
      const slab = makeSlab(kv, left);
      const map: MapShard = new MapShard(slab, room, this.counters, isLocal ? undefined : replica);
      closer.own(map);
      await map.load();
      const shard = this.#makeShard(dir, store, map);
      map.attach(shard);
      const fromIndex = damage !== undefined && isLocal ? await shard.replayAgain() : undefined;
      await shard.recover();
      map.claim();
      if (damage !== undefined) {
        const { index, timeUs } = store.checkpoint;
        const isComplete =
          damage.isWhole || knownIndex >= index || (fromIndex ?? index + 1) <= knownIndex + 1;
        const fields = { shard: number, database: database.name, reason: damage.reason };
        this.#parts.logger.error("store.map_mended", { ...fields, fromIndex, isComplete });
        // Any row may be gone, and no reader of a map is told. The checkpoint below keeps it.
        if (!isComplete) shard.noteLoss({ fromUs: 0, toUs: timeUs, countMax: timeUs });
      }
      if (damage !== undefined || copy === "damaged" || store.isMended) await proveAgain(shard);
      if (damage !== undefined) await endMending(kv.path, this.#mendParts());
      const size = remembered(
        async () => (await this.#sizeOf(dir, place)) + (await this.#besideBytes(dir)),
      );
      const isSound = damage === undefined && !store.isMended && shard.epoch === epoch;
      const pastLossUs = isSound ? this.#parts.clock.wallUs() - lossNewsUs : 0;
      return { shard, map, log: undefined, store, pastLossUs, ...size, closer };
    } catch (error) {
      await closer.close();
      throw error;
    }
  }

  async openLog(
    database: DatabaseRecord,
    number: ShardNumber,
    context: LogShardContext,
  ): Promise<OpenLogShard> {
    const closer = new Closer();
    try {
      const dir = await this.#makeDir(database.name, number);
      const store = await this.#openStore(dir, number, closer);
      if (this.#parts.shardLogs === undefined) {
        const log = this.#makeLocalLog(dir, number);
        await rebuildLogStore({ ...this.#mendParts(), dir, store, log });
      }
      const log = await this.#recoverLog(dir, store, context, closer);
      const size = remembered(
        async () => (await log.generations.measure()) + (await this.#besideBytes(dir)),
      );
      return { shard: log.shard, log, store, ...size, closer };
    } catch (error) {
      await closer.close();
      throw error;
    }
  }

  /** Databases that have a folder, be it empty. */
  async listDatabases(): Promise<string[]> {
    const entries = await this.#parts.disk.list(this.#parts.dir);
    // Not `lost+found` of a volume that is mounted here: only its owner may list that.
    return entries
      .filter(({ name, isDirectory }) => isDirectory && databaseNamePattern.test(name))
      .map(({ name }) => name);
  }

  /** Their shards that have a folder, open or not. */
  async listFolders(
    databases: readonly string[],
  ): Promise<Array<{ database: string; number: ShardNumber }>> {
    const { disk, dir } = this.#parts;
    const found = [];
    for (const database of databases) {
      for (const { name } of await disk.list(joinPath(dir, database))) {
        if (/^s\d+$/.test(name)) found.push({ database, number: Number(name.slice(1)) });
      }
    }
    return found;
  }

  /** Removes what a shard left on disk. REQUIRES: it is closed. */
  async remove(database: string, number: ShardNumber): Promise<void> {
    const { disk, kv } = this.#parts;
    const dir = this.#dirOf(database, number);
    const parent = joinPath(this.#parts.dir, database);
    this.#housed.delete(number);
    if (!(await disk.exists(dir))) {
      // A process that was killed may have removed it, and a power cut would bring it back.
      if (await disk.exists(parent)) await disk.syncDir(parent);
      return;
    }
    for (const entry of await disk.list(dir)) {
      if (parseFolderName(entry.name) === undefined) continue;
      for (const name of storeNames) await kv.destroy(joinPath(dir, entry.name, name));
    }
    await removeMaps(dir, undefined, this.#mendParts());
    // By name: stores in memory have no folder that a list would show.
    for (const name of [mapFolder(0), "store"]) await kv.destroy(joinPath(dir, name));
    await disk.removeDir(dir);
    await disk.syncDir(parent);
  }

  /** Removes the folder of a database, unless something is in it or coming, or it is a link. */
  async removeEmpty(database: string): Promise<void> {
    if ([...this.#housed.values()].includes(database)) return;
    const { disk, dir, logger } = this.#parts;
    const path = joinPath(dir, database);
    const remove = async (): Promise<void> => {
      const entry = (await disk.list(dir)).find(({ name }) => name === database);
      if (entry?.isDirectory && (await disk.list(path)).length === 0) await disk.removeDir(path);
      await disk.syncDir(dir);
    };
    const emptying = remove().catch((error: unknown) => {
      logger.warn("store.database_removal_failed", { database, reason: toError(error).message });
    });
    this.#emptyings.set(database, emptying);
    await emptying;
    this.#emptyings.delete(database);
  }

  async #recoverLog(
    dir: string,
    store: ShardStore,
    context: LogShardContext,
    closer: Closer,
  ): Promise<LogShard> {
    const { ordinal, interest, member } = context;
    await interest.load(ordinal, store);
    const { phase } = this.#parts;
    const place = { dir, store, phase, kv: this.#mendParts() };
    const sweep = closer.own(new StagedSweep({ dir, ...place.kv }, new SlabFolders(place)));
    const load = (): Promise<LogState> =>
      this.#loadLog(dir, store, { ...context, sweep }, () => log);
    const mayWait = (): boolean => this.#hasOthers() && log.shard.failure === undefined;
    const onWaiting = (is: boolean) => this.#parts.shardLogs?.noteWaiting?.(store.shard, is);
    const withRoom = createRoomWait({ dir, ...this.#mendParts(), mayWait, onWaiting });
    const log: LogShard = new LogShard({
      ordinal,
      interest,
      phase,
      withRoom,
      room: this.#parts.blockRoom,
      counters: this.counters,
      load: () => withRoom(load),
      state: await load(),
      stage: (source, facts) =>
        sweep.around(() =>
          stageLog(source, facts, { ...place, own, generations: log.generations }),
        ),
      onMoved: (tailUs) => {
        context.onMoved(log, tailUs);
        this.#parts.onCopied(member);
      },
    });
    const own = log.supply(store);
    closer.own(log);
    const shard = this.#makeShard(dir, store, log, member);
    log.attach(shard);
    await shard.recover();
    await log.begin();
    if (store.isMended) await proveAgain(shard);
    return log;
  }

  async #loadLog(
    dir: string,
    store: ShardStore,
    context: LoadContext,
    log: () => LogShard,
  ): Promise<LogState> {
    const writers = await WriterTable.open(store);
    const holds = new HoldTable();
    await holds.load(store);
    const generations = await this.#openGenerations(dir, store, context, log);
    return { writers, holds, generations, evidence: new EvidenceTable(store, this.#foldsNames) };
  }

  #openGenerations(
    dir: string,
    store: ShardStore,
    { member, interest, ordinal, lts, onSealed, sweep }: LoadContext,
    log: () => LogShard,
  ): Promise<Generations> {
    const { log: wal, shardLogs, logger, reader, openSlabs, slabCounters, phase } = this.#parts;
    return Generations.open(
      {
        dir,
        openSlabs,
        slabCounters,
        room: this.#parts.blockRoom,
        reader: reader.among(shardLogs?.blocksOf?.(store.shard)),
        lts,
        logger,
        phase,
        kv: {
          ...this.#mendParts(),
          hasOthers: this.#hasOthers(),
          refuse: (reason) => this.#refuse(dir, reason),
        },
        whenCopied: (run) => store.whenCopied(run),
        staged: () => stagedFolders({ dir, ...this.#mendParts() }, store.checkpoint.index),
        onStagedPassed: (own) => sweep.checkpointed(store.checkpoint.index, own),
        recoveries: () => store.checkpoint.recoveries,
        logged: async (visit) => {
          // Entries of a replicated log are judged by their fences, which are not known here.
          if (shardLogs === undefined) await visitLogged(wal, store.shard, logger, visit);
        },
        onLost: (lost) => interest.lost(ordinal, lost),
        onSetAside: () => void checkpointFor(log()).catch(() => undefined), // the shard logged why
        onFailure: (error) =>
          log().shard.fail(storeErrors.failed({ reason: error.message }, error)),
        onSealed: (sizeBytes) => {
          member.group.grown(sizeBytes);
          onSealed(log());
        },
        onMemory: (deltaBytes) => member.addMemory(deltaBytes),
      },
      store,
    );
  }

  #dirOf(database: string, number: ShardNumber): string {
    return joinPath(this.#parts.dir, database, shardFolder(number));
  }

  async #makeDir(database: string, number: ShardNumber): Promise<string> {
    const dir = this.#dirOf(database, number);
    this.#housed.set(number, database);
    if (this.#emptyings.has(database)) await this.#emptyings.get(database);
    await this.#parts.disk.makeDir(dir);
    return dir;
  }

  async #openStore(dir: string, number: ShardNumber, closer: Closer): Promise<ShardStore> {
    const parts = { ...this.#mendParts(), hasOthers: this.#hasOthers() };
    return closer.own(await openShardStore(dir, number, parts));
  }

  /** Its readers would miss what others have, and who copies from it would. */
  async #refuse(dir: string, reason: string): Promise<void> {
    if (!this.#hasOthers()) return;
    const error = storeErrors.replicaDamaged({ dir, reason });
    const marking = markDamaged(joinPath(dir, "store"), this.#mendParts());
    await marking.finally(() => this.#parts.onFailure(error));
    throw error;
  }

  #hasOthers(): boolean {
    return this.#parts.shardLogs?.hasOthers === true;
  }

  #mendParts(): MendParts {
    const { kv, clock, logger, disk, quarantineDir, slabCounters } = this.#parts;
    const { hangs } = this;
    return { driver: kv, clock, logger, disk, quarantineDir, hangs, counters: slabCounters };
  }

  #sizeOf(dir: string, name: string): Promise<number> {
    return this.#parts.kv.sizeBytes(joinPath(dir, name));
  }

  /** The shard store, and the files beside it: copies of rows, what was copied out of the log. */
  async #besideBytes(dir: string): Promise<number> {
    const { disk } = this.#parts;
    let sizeBytes = await this.#sizeOf(dir, "store");
    for (const { name, isDirectory } of await disk.list(dir)) {
      if (!isDirectory) sizeBytes += await disk.usedBytes(joinPath(dir, name));
    }
    return sizeBytes;
  }

  #makeLog(dir: string, number: ShardNumber, epoch: () => number): ShardLog {
    return this.#parts.shardLogs?.open(number) ?? this.#makeLocalLog(dir, number, epoch);
  }

  #makeLocalLog(dir: string, number: ShardNumber, epoch = (): number => 0): LocalLog {
    const { log, logger } = this.#parts;
    const backlogs = new Backlogs({ dir, ...this.#mendParts() });
    return new LocalLog(number, { log, logger, backlogs, sender: this.sender, epoch });
  }

  readonly #foldsNames = (): boolean => {
    const { shardLogs } = this.#parts;
    return shardLogs === undefined || shardLogs.foldsNames?.() === true;
  };

  /** `member`: of a log shard, whose appends go by the settings of its group. */
  #makeShard(dir: string, store: ShardStore, machine: ShardMachine, member?: Membership): Shard {
    const { clock, logger, phase, onFailure } = this.#parts;
    const { add, addMap } = this.#entries;
    const number = store.shard;
    const shard: Shard = new Shard({
      log: this.#makeLog(dir, number, () => shard.epoch),
      store,
      machine,
      member,
      logger,
      counters: this.counters,
      foldsNames: this.#foldsNames,
      endTurn: member ? createPacer(() => member.group.flush, clock, add) : addMap,
      phase,
      onFailure,
      time: new CommitClock(this.time),
    });
    return shard;
  }
}

/** Without it the next start mends once more, to the same end. */
async function proveAgain(shard: Shard): Promise<void> {
  await shard.checkpoint().catch(() => undefined); // the shard logged why
}

async function checkpointFor({ shard }: LogShard): Promise<void> {
  await shard.checkpoint();
  // One that was under way had begun before.
  while (shard.isAwaited) await shard.checkpoint();
}

function remembered(measure: () => Promise<number>): Pick<GroupShard, "measure" | "sizeBytes"> {
  let sizeBytes = 0;
  return {
    measure: async () => {
      sizeBytes = await measure();
      return sizeBytes;
    },
    sizeBytes: () => sizeBytes,
  };
}

export function shardFolder(number: ShardNumber): string {
  return `s${String(number).padStart(4, "0")}`;
}
