// A store by itself, without a broker: log, databases and their lock in one folder, or in memory.
//
// The folder is held by a kernel lock as long as the store is open; another process is told
// STORE_IN_USE. Subscribers whose messages must be kept while they are away count their filters in
// `prepare`, before the log is replayed.

import {
  type Clock,
  Closer,
  type CodedError,
  type Disk,
  guardLogger,
  isCodedError,
  joinPath,
  type Logger,
  nodeDisk,
  type Random,
  silentLogger,
  systemClock,
  systemRandom,
  toError,
} from "../base/index.ts";
import { createClassicDriver, type KvDriver, kvErrors } from "../kv/index.ts";
import { defaultLogSettings, type LogSettings, openLog, segmentBytesOf } from "../log/index.ts";
import { storeErrors } from "./errors.ts";
import { ensureStoreId } from "./identity.ts";
import { type MemoryMachine, memorySegmentBytes } from "./memory-machine.ts";
import { type StoreSettings, storeSettingsDefault } from "./settings.ts";
import { type LocalStore, openStore } from "./store.ts";

export type LocalStoreOptions = {
  /** Folder, made when it is not there. */
  readonly dir?: string;
  /** Instead of a folder: a machine in memory, which outlives the store. */
  readonly memory?: MemoryMachine;
  readonly settings?: Partial<Omit<StoreSettings, "dir" | "quarantineDir">>;
  readonly log?: Partial<LogSettings>;
  readonly clock?: Clock;
  readonly logger?: Logger;
  /** Draws the identity of a store that has none, and nothing else. Default: that of the system. */
  readonly random?: Random;
  /** Counts durable filters with `store.interest`. */
  readonly prepare?: (store: LocalStore) => Promise<void> | void;
};

export type OpenedStore = {
  readonly store: LocalStore;
  /**
   * Rejects with the first error after which nothing more is written; never resolves. A program that
   * does not look at it is not ended by it.
   */
  readonly failed: Promise<never>;
  /** Takes a last checkpoint and closes. Once. */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
};

type Components = {
  readonly disk: Disk;
  readonly kv: KvDriver;
  readonly random: Random;
  readonly clock: Clock;
  readonly logger: Logger;
};

/**
 * Opens a store and starts it. `await using opened = await openLocalStore({ dir: "./data" })`.
 *
 * @throws STORE_PLACE_MISSING, STORE_IN_USE, STORE_REPLICATED; what log and store refuse to open with.
 */
export async function openLocalStore(options: LocalStoreOptions): Promise<OpenedStore> {
  // Programs without types may give anything; no folder is made that nobody has named.
  const dir = options?.dir ?? (options?.memory?.disk === undefined ? "" : "store");
  if (typeof dir !== "string" || dir === "") throw storeErrors.placeMissing();
  const components = componentsOf(options);
  const closer = new Closer();
  const { promise: failed, reject: fail } = Promise.withResolvers<never>();
  failed.catch(() => undefined); // it is for those who look
  try {
    const store = await openInto(closer, dir, options, components, (error) => fail(asCoded(error)));
    return {
      store,
      failed,
      close: () => closer.close(),
      [Symbol.asyncDispose]: () => closer.close(),
    };
  } catch (error) {
    await closer.close().catch((closing: unknown) => {
      components.logger.warn("store.close_failed", { error: toError(closing) });
    });
    throw error;
  }
}

async function openInto(
  closer: Closer,
  dir: string,
  options: LocalStoreOptions,
  components: Components,
  onFailure: (error: Error) => void,
): Promise<LocalStore> {
  const { disk } = components;
  await disk.makeDir(dir);
  closer.own(await takeLock(components, dir));
  const raft = joinPath(dir, "raft");
  const isReplica = (await disk.exists(raft)) && (await disk.list(raft)).length > 0;
  if (isReplica) throw storeErrors.replicated({ dir });
  const logSettings = logSettingsOf(options, (await disk.space(dir)).totalBytes);
  const parts = { ...components, onFailure };
  const log = closer.own(await openLog(logSettings, parts, joinPath(dir, "log")));
  const store = closer.own(
    await openStore(
      {
        ...storeSettingsDefault,
        ...options.settings,
        dir: joinPath(dir, "db"),
        quarantineDir: joinPath(dir, "quarantine"),
      },
      { ...parts, log },
    ),
  );
  // Not the randomness of a machine in memory: two of them with one seed are two stores.
  store.identify(await ensureStoreId(store.meta, log, options.random ?? systemRandom));
  await options.prepare?.(store);
  await store.start();
  closer.defer(() => lastCheckpoint(store, components));
  return store;
}

/** The log counts against quotas. */
function logSettingsOf(
  { memory, settings, log }: LocalStoreOptions,
  volumeBytes: number,
): LogSettings {
  const usual = { ...defaultLogSettings, ...(memory === undefined ? {} : memoryLog) };
  const quotas = settings?.groups?.map(({ quotaBytes }) => quotaBytes || volumeBytes) ?? [];
  const segmentBytes = segmentBytesOf(usual.segmentBytes, Math.min(volumeBytes, ...quotas));
  return { ...usual, segmentBytes, ...log, keepsLoss: true };
}

/** On a full volume it would wait for space; closing the store ends it. */
const lastCheckpointMsMax = 10_000;

/** One that fails or is left costs nothing but replay at the next start. */
function lastCheckpoint(store: LocalStore, { clock, logger }: Components): Promise<void> {
  return new Promise((resolve) => {
    const cancel = clock.schedule(lastCheckpointMsMax, resolve);
    const failed = (error: unknown): void =>
      logger.warn("store.last_checkpoint_failed", { error: toError(error) });
    void store.checkpoint().catch(failed).then(cancel).then(resolve);
  });
}

const memoryLog = { segmentBytes: memorySegmentBytes, zeroFillBytes: 64 * 1024 };

function componentsOf({ memory, clock = systemClock, logger }: LocalStoreOptions): Components {
  const base = { clock, logger: guardLogger(logger ?? silentLogger) };
  if (memory === undefined) {
    const kv = createClassicDriver({ disk: nodeDisk });
    return { ...base, disk: nodeDisk, kv, random: systemRandom };
  }
  const { disk, kv } = memory;
  return { ...base, disk: disk.attach(), kv: kv.attach(), random: memory.nextRandom() };
}

async function takeLock({ kv, logger }: Components, dir: string) {
  const path = joinPath(dir, "lock");
  const open = () => kv.open(path, { writeBufferBytes: 64 * 1024 });
  try {
    return await open().catch(async (error: unknown) => {
      if (!isCodedError(error, kvErrors.corrupt.row.code)) throw error;
      // It holds nothing but the lock. One that is held is not removed, and opens for nobody.
      logger.warn("store.lock_rebuilt", { path, reason: error.message });
      await kv.destroy(path);
      return open();
    });
  } catch (error) {
    if (!isCodedError(error, kvErrors.locked.row.code)) throw error;
    throw storeErrors.inUse({ dir }, error);
  }
}

function asCoded(error: Error): CodedError {
  return isCodedError(error) ? error : storeErrors.failed({ reason: error.message }, error);
}
