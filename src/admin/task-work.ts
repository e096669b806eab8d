// What tasks do, by kind. Each work goes in steps, between which it looks whether it is to stop, and
// notes in what is kept of its task how far it is: the next process goes on from there.

import { type Clock, type Disk, isCodedError, joinPath, pause, sleep } from "../base/index.ts";
import {
  type ShardInfo,
  type ShardNumber,
  type StoreOperator,
  storeErrors,
  type WorkOptions,
  type WorkProgress,
} from "../store/index.ts";
import type { Task } from "./contract.ts";
import { type ExportPosition, type ExportStore, exportMessages } from "./export.ts";
import { countHistory } from "./history.ts";
import type { DoorPort, ReachPort } from "./ports.ts";

export type TaskKind = Exclude<Task["kind"], "move">;

export type TaskOptions = {
  readonly database?: string;
  readonly shard?: ShardNumber;
  /** Of `drop`. */
  readonly untilUs?: number;
  readonly force?: boolean;
  /** Of `export`. */
  readonly filter?: string;
  readonly fromUs?: number;
  readonly toUs?: number;
  /** Of `evacuate`. */
  readonly ratePerS?: number;
  readonly forGood?: boolean;
};

/** What the work is done on: the store of a ready node. */
export type TaskStore = {
  readonly operator: Pick<
    StoreOperator,
    "shards" | "generations" | "dropUntil" | "verify" | "compact" | "repack" | "alarms"
  >;
  readonly messages: ExportStore;
  readonly reach?: ReachPort | undefined;
  /** @throws ADMIN_NOT_SERVED at a store node. */
  readonly door: () => DoorPort;
};

export type Report = { [key: string]: number | string | unknown[] };

/** As a task is kept. */
export type StoredTask = {
  readonly id: string;
  readonly kind: TaskKind;
  /** An export that was given no end notes here the one that it takes. */
  options: TaskOptions;
  readonly startedMs: number;
  state: Task["state"];
  shardsLeft: ShardNumber[];
  shardsTotal: number;
  report: Report;
  /** Of work that goes shard by shard: bytes of each that it has to look at, as they were at first. */
  sizes?: Readonly<Record<ShardNumber, number>>;
  /** What its work told last. */
  progress?: WorkProgress | undefined;
  /** How far an export is. */
  position?: ExportPosition;
  endedMs: number | undefined;
  error: string | undefined;
};

export type TaskRun = {
  readonly stored: StoredTask;
  readonly store: TaskStore;
  readonly clock: Clock;
  readonly disk: Disk;
  /** Where files of exports lie. */
  readonly exportsDir: string;
  readonly isStopped: () => boolean;
  readonly onProgress: (progress: WorkProgress | undefined) => void;
  /** Durable when it resolves, or told in the log. */
  readonly save: () => Promise<void>;
};

/** Ends early, without an error, when it is stopped. */
export function workOff(run: TaskRun): Promise<void> {
  const { kind } = run.stored;
  if (kind === "export") return patiently(run, exportAll, "position");
  if (kind === "drop") return patiently(run, dropGenerations, "progress");
  if (kind === "evacuate") return evacuateClients(run);
  return eachShard(run, kind);
}

/** Between two looks at a replica that is being copied. */
const copyWaitMs = 1_000;
const behindCodes = [
  "ADMIN_NO_COPY",
  "ADMIN_BEHIND",
  "ADMIN_NO_MAJORITY",
  "ADMIN_NODE_NOT_READY",
  // No leader has answered a step of a drop, which may be done twice.
  "STORE_FATE_UNKNOWN",
];

/** One that has begun goes on when the node has caught up; a new one is refused. */
async function patiently(
  run: TaskRun,
  work: (run: TaskRun) => Promise<void>,
  signOfBegin: "position" | "progress",
): Promise<void> {
  while (!run.isStopped()) {
    try {
      return await work(run);
    } catch (error) {
      const isBehind = isCodedError(error) && behindCodes.includes(error.code);
      if (!isBehind || run.stored[signOfBegin] === undefined) throw error;
      const { progress } = run.stored;
      if (progress !== undefined) run.onProgress({ ...progress, what: "waiting for a copy" });
      await sleep(run.clock, copyWaitMs);
    }
  }
}

/**
 * @throws STORE_DATABASE_NOT_FOUND where the one asked for is gone, whoever has its name now;
 * STORE_SHARD_NOT_FOUND where only a shard of it was named.
 */
function checkDatabase({ stored: { options, shardsLeft }, store }: TaskRun): void {
  const { database, shard } = options;
  if (database === undefined && shard === undefined) return;
  if (store.operator.shards(database).some(({ number }) => shardsLeft.includes(number))) return;
  if (database !== undefined) throw storeErrors.databaseMissing({ database });
  if (shard !== undefined) throw storeErrors.shardMissing({ shard });
}

/** What the work of a kind counts, for a task that has not told anything yet. */
export function unitOf(kind: TaskKind): string {
  if (kind === "export") return "messages";
  if (kind === "drop") return "generations";
  return kind === "evacuate" ? "clients" : "bytes";
}

export function exportPath(exportsDir: string, id: string): string {
  return joinPath(exportsDir, `${id}.ndjson`);
}

// ---------------------------------------------------------------- shard by shard

type ShardKind = "verify" | "compact" | "repack";

/** Shards differ much in size, so it is bytes that tell how far the whole is. */
async function eachShard(run: TaskRun, kind: ShardKind): Promise<void> {
  const { stored, store, isStopped, onProgress, save } = run;
  stored.sizes ??= sizesOf(store, kind, stored.shardsLeft);
  const { sizes, shardsTotal } = stored;
  const total = sum(Object.values(sizes));
  for (const shard of stored.shardsLeft) {
    if (isStopped()) return;
    const what = `shard ${shardsTotal - stored.shardsLeft.length + 1} of ${shardsTotal}`;
    const behind = total - sum(stored.shardsLeft.map((each) => sizes[each] ?? 0));
    const onShare = (share: number): void => {
      const done = behind + Math.floor(share * (sizes[shard] ?? 0));
      if (!isStopped()) onProgress({ done, total, unit: "bytes", what });
    };
    onShare(0);
    const options: WorkOptions = { shard, isCancelled: isStopped, onShare };
    try {
      addTo(stored.report, await store.operator[kind](options));
    } catch (error) {
      if (isStopped() && isCodedError(error, "STORE_WORK_CANCELLED")) return;
      // Its database was dropped since the task began.
      if (!isCodedError(error, "STORE_SHARD_NOT_FOUND")) throw error;
    }
    // Else "no findings" would be a lie.
    checkDatabase(run);
    stored.shardsLeft = stored.shardsLeft.slice(1);
    await save();
  }
  onProgress({ done: shardsTotal, total: shardsTotal, unit: "shards", what: "ending" });
}

function sizesOf({ operator }: TaskStore, kind: ShardKind, wanted: readonly ShardNumber[]) {
  const sizeOf = ({ number, generations, physicalBytes }: ShardInfo): number => {
    const slabs = generations === 0 ? [] : operator.generations(number);
    const bytesOf = (isOf: (state: string) => boolean): number =>
      sum(slabs.filter(({ state }) => isOf(state)).map((slab) => slab.physicalBytes));
    if (kind === "verify") return bytesOf((state) => state !== "dropping");
    if (kind === "repack") return bytesOf((state) => state === "sealed");
    return Math.max(0, physicalBytes - bytesOf((state) => state !== "sealed"));
  };
  const shards = operator.shards().filter(({ number }) => wanted.includes(number));
  return Object.fromEntries(shards.map((shard) => [shard.number, sizeOf(shard)]));
}

const sum = (counts: readonly number[]): number => counts.reduce((a, b) => a + b, 0);

const findingsMax = 1000;

/** Adds counts up and lists together, up to a limit. */
function addTo(report: Report, part: object): void {
  for (const [key, value] of Object.entries(part)) {
    const before = report[key];
    if (typeof value === "number") report[key] = (typeof before === "number" ? before : 0) + value;
    else if (Array.isArray(value)) {
      report[key] = [...(Array.isArray(before) ? before : []), ...value].slice(0, findingsMax);
    }
  }
}

// ---------------------------------------------------------------- dropping

const lookMs = 200;

/** The oldest first, one end of a generation after the other. Then waits until folders are gone. */
async function dropGenerations(run: TaskRun): Promise<void> {
  const { stored, store, clock, isStopped, onProgress, save } = run;
  const { database = "messages", untilUs = 0, force = false } = stored.options;
  const { operator } = store;
  await store.reach?.logs(database);
  checkDatabase(run);
  const all = () => operator.shards(database).flatMap(({ number }) => operator.generations(number));
  const left = () =>
    all().filter(({ state, toUs }) => state !== "dropping" && (toUs ?? Infinity) <= untilUs);
  const droppedBefore = Number(stored.report.generations ?? 0);
  const total = droppedBefore + left().length;
  const ends = [...new Set(left().map(({ toUs = 0 }) => toUs))].sort((a, b) => a - b);
  const tell = (step: string): void => {
    const done = Number(stored.report.generations ?? 0);
    // Each step ends with a checkpoint, which may wait for room as long as there is none.
    const isShort = operator.alarms().some(({ name }) => name.startsWith("volume_"));
    const what = isShort ? `${step}; the volume lacks room` : step;
    onProgress({ done, total, unit: "generations", what });
  };
  for (const endUs of ends) {
    if (isStopped()) return;
    tell("dropping");
    const dropped = await operator.dropUntil(endUs, { database, force });
    addTo(stored.report, { generations: dropped });
    await save();
  }
  // Where the generations of those end is not known here.
  if (!isStopped() && operator.shards(database).some(({ isElsewhere }) => isElsewhere)) {
    addTo(stored.report, { generations: await operator.dropUntil(untilUs, { database, force }) });
  }
  stored.report.held = left().length;
  while (!isStopped()) {
    tell("removing folders");
    if (!all().some(({ state }) => state === "dropping")) return;
    await sleep(clock, lookMs);
  }
}

// ---------------------------------------------------------------- evacuating clients

const moveMs = 100;
export const moveRateDefault = 200;

/** Nobody is let in from the beginning, and until somebody says so. */
async function evacuateClients({
  stored,
  store,
  clock,
  isStopped,
  ...run
}: TaskRun): Promise<void> {
  const { ratePerS = moveRateDefault, forGood = false } = stored.options;
  const door = store.door();
  await door.shut(forGood);
  let moved = Number(stored.report.clients ?? 0);
  let owed = 0;
  while (!isStopped() && door.count > 0) {
    owed += (ratePerS * moveMs) / 1_000;
    const some = door.moveSome(Math.floor(owed));
    // Where there is nobody to send, nothing is saved up for a burst.
    owed = some === 0 ? Math.min(owed, 1) : owed - some;
    moved += some;
    stored.report.clients = moved;
    const progress = { done: moved, total: moved + door.count, unit: "clients" } as const;
    run.onProgress({ ...progress, what: "sending clients to other nodes" });
    await sleep(clock, moveMs);
  }
}

// ---------------------------------------------------------------- exporting

/** Counts first, once: what streams hold says little of a filter and a range of time. */
async function exportAll(run: TaskRun): Promise<void> {
  const { stored, store, clock, disk, exportsDir, isStopped, onProgress, save } = run;
  const { filter = "#", database, fromUs = 0 } = stored.options;
  const messages = viewOf(store, database);
  const toUs = stored.options.toUs ?? (await presentUs(messages, clock));
  stored.options = { ...stored.options, toUs };
  const wanted = { filter, fromUs, toUs };
  const tell = (what: string, done: number, total: number): void =>
    onProgress({ done, total, unit: "messages", what });
  let total = stored.progress?.total ?? 0;
  if (stored.position === undefined) {
    total = 0;
    await messages.reachLogs?.();
    for (const found of countHistory(messages, wanted)) {
      total += found;
      tell("counting", 0, total);
      // Nothing found: the disk is being read.
      await (found === 0 ? pause(clock, 1) : new Promise<void>((resolve) => clock.soon(resolve)));
      if (isStopped()) return;
    }
    // Later what goes is told by the count, and the file has what was saved.
    checkDatabase(run);
    onProgress(undefined);
    tell("exporting", 0, total);
  }
  await disk.makeDir(exportsDir);
  const position = await exportMessages(
    { store: messages, clock, disk },
    { ...wanted, path: exportPath(exportsDir, stored.id), position: stored.position },
    {
      isStopped,
      reached: (done) => tell("exporting", done, Math.max(total, done)),
      save: async (reached) => {
        stored.position = reached;
        await save();
      },
    },
  );
  // Retention, expiry or a drop took them after they were counted: the file is not all that was asked.
  if (position.isDone && position.messages < total) stored.report.gone = total - position.messages;
  if (position.missed) stored.report.missed = position.missed;
  stored.position = position;
  stored.report.messages = position.messages;
  stored.report.bytes = position.bytes;
}

/** Commit times do not go back with the wall clock, and on a cluster are those of other nodes. */
async function presentUs(messages: ExportStore, clock: Clock): Promise<number> {
  await messages.reachLogs?.();
  const tail = messages.tail();
  const lastsUs = messages.logShards.map((shard) => tail.get(shard) ?? 0);
  return Math.max(Math.floor(clock.wallUs()), ...lastsUs);
}

/** The messages of one database, or of all. */
function viewOf({ messages, operator }: TaskStore, database: string | undefined): ExportStore {
  const shards = database === undefined ? undefined : operator.shards(database);
  return {
    subscribe: (options) => messages.subscribe(options),
    tail: () => messages.tail(),
    allApplied: () => messages.allApplied?.(),
    reachLogs: messages.reachLogs,
    logShards: shards?.map(({ number }) => number) ?? messages.logShards,
  };
}
