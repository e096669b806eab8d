// Long work that is watched and steered: it can be paused, goes on after a restart, and tells how far
// it is. What a task has found and where it stands is in one small file of the data directory, written
// after each step (`task-work.ts`); a step that was begun is begun again.
//
// Bounded: tasks at work, tasks remembered, findings kept of one task. A cancelled or paused task stops
// between two steps. The file of an export goes with its task.
//
// A file that cannot be written keeps no task from beginning or going on: it may be what makes room.
// But a cancel or a pause succeeds only once it is written, since a restart would undo it.

import {
  type Clock,
  type Disk,
  isCodedError,
  joinPath,
  type Logger,
  type Random,
  settlesWithin,
  toError,
} from "../base/index.ts";
import type { Task } from "./contract.ts";
import { adminErrors } from "./errors.ts";
import { type ListKind, readList, writeList } from "./list-file.ts";
import {
  exportPath,
  type StoredTask,
  type TaskKind,
  type TaskOptions,
  type TaskStore,
  unitOf,
  workOff,
} from "./task-work.ts";

export type TaskVerb = "pause" | "resume" | "cancel";

export type TaskComponents = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
};

const fileName = "tasks.json";
const activeMax = 4;
const keptMax = 100;
/** On a full volume a step may wait for room. */
const stepWaitMsMax = 10_000;
const exportsFolder = "exports";
/** What else lies there is somebody's own. */
const exportName = /^(export-[0-9a-f]{8})\.ndjson$/;

type Live = {
  readonly stored: StoredTask;
  /** Where the rate is measured from: the first word of this run, or the start of a phase. */
  since: { readonly atMs: number; readonly done: number } | undefined;
  work: Promise<void> | undefined;
  /** Tells the work that is under way to stop, whatever the task is asked to do next. */
  stop: () => void;
  /** Its cancel or pause has failed to be written, and may be repeated. */
  isStopUnsaved?: boolean;
};

export class Tasks {
  readonly #path: string;
  readonly #exportsDir: string;
  readonly #components: TaskComponents;
  readonly #tasks = new Map<string, Live>();
  #store: TaskStore | undefined;
  #saving: Promise<void> = Promise.resolve();
  /** Why the last write has failed. */
  #saveFault: Error | undefined;
  #stopped = false;
  /** The close has not waited for a step, which the end of the store makes fail. */
  #isLeft = false;

  private constructor(dir: string, components: TaskComponents) {
    this.#path = joinPath(dir, fileName);
    this.#exportsDir = joinPath(dir, exportsFolder);
    this.#components = components;
  }

  /** Reads what a former process left; nothing runs before `begin`. */
  static async open(dir: string, components: TaskComponents): Promise<Tasks> {
    const tasks = new Tasks(dir, components);
    for (const stored of await readTasks(tasks.#path, components)) tasks.#add(stored);
    await tasks.#removeLeftFiles();
    return tasks;
  }

  /** The node is ready: what was running goes on. */
  begin(store: TaskStore): void {
    this.#store = store;
    for (const live of this.#tasks.values()) {
      const { stored } = live;
      // Its clients went with the process, and come back to this one.
      if (isActive(live) && stored.kind === "evacuate") this.#cancelled(stored);
      if (stored.state === "running") this.#run(live, store);
    }
  }

  get activeCount(): number {
    return this.#active().length;
  }

  /** Newest first. */
  list(): Task[] {
    return [...this.#tasks.values()].map((live) => this.#view(live)).toReversed();
  }

  /** @throws ADMIN_THING_NOT_FOUND. */
  get(id: string): Task {
    return this.#view(this.#find(id));
  }

  /** Durable when it resolves, or told in the log. @throws ADMIN_BUSY, STORE_DATABASE_NOT_FOUND. */
  async start(kind: TaskKind, options: TaskOptions): Promise<Task> {
    const store = this.#store;
    if (store?.reach !== undefined) await store.reach.database(options.database);
    if (store === undefined || this.#stopped) throw adminErrors.starting({ state: "not ready" });
    if (this.#active().length >= activeMax)
      throw adminErrors.busy({ what: "tasks", max: activeMax });
    const { random, clock } = this.#components;
    const all = store.operator.shards(options.database).map(({ number }) => number);
    const shards = options.shard === undefined ? all : all.filter((each) => each === options.shard);
    if (options.shard !== undefined && shards.length === 0) {
      throw adminErrors.thingMissing({ thing: "shard", name: options.shard });
    }
    const live = this.#add({
      id: `${kind}-${random.bytes(4).toString("hex")}`,
      kind,
      options,
      startedMs: Math.floor(clock.wallUs() / 1000),
      state: "running",
      shardsLeft: shards,
      shardsTotal: shards.length,
      report: {},
      endedMs: undefined,
      error: undefined,
    });
    await this.#forgetOld();
    await this.#save();
    this.#run(live, store);
    return this.#view(live);
  }

  /**
   * Forgets a task that has ended, with the file of an export.
   * @throws ADMIN_THING_NOT_FOUND, ADMIN_TASK_STATE, ADMIN_TASK_NOT_SAVED.
   */
  async remove(id: string): Promise<void> {
    const live = this.#find(id);
    const { stored } = live;
    if (stored.endedMs === undefined) {
      throw adminErrors.taskState({ task: id, state: stored.state, verb: "forget" });
    }
    if (live.isStopUnsaved) await this.#demandSaved(live);
    await this.#forget(id);
    await this.#save();
  }

  /** The file of an export that is done. @throws ADMIN_THING_NOT_FOUND, ADMIN_TASK_STATE. */
  exported(id: string): { readonly path: string; readonly bytes: number } {
    const { stored } = this.#find(id);
    if (stored.kind !== "export" || stored.state !== "done") {
      throw adminErrors.taskState({ task: id, state: stored.state, verb: "download" });
    }
    return { path: exportPath(this.#exportsDir, id), bytes: stored.position?.bytes ?? 0 };
  }

  /** @throws ADMIN_THING_NOT_FOUND, ADMIN_TASK_STATE; ADMIN_TASK_NOT_SAVED, with the work stopped. */
  async steer(id: string, verb: TaskVerb): Promise<Task> {
    const live = this.#find(id);
    const { state } = live.stored;
    if (live.isStopUnsaved && verb !== "resume" && state === steps[verb].running) {
      await this.#demandSaved(live);
      return this.#view(live);
    }
    const next = steps[verb][state];
    if (next === undefined) throw adminErrors.taskState({ task: id, state, verb });
    live.stored.state = next;
    if (verb !== "resume") live.stop();
    if (verb === "cancel") this.#cancelled(live.stored);
    await this.#save();
    if (next === "cancelled") {
      await this.#stepEnded(live);
      await this.#removeFile(live.stored);
      if (isEvacuation(live) && !this.#active().some(isEvacuation)) this.#store?.door().open();
    }
    if (verb === "resume" && this.#store !== undefined) this.#run(live, this.#store);
    // The file of an export may have made room. No evacuation goes on after a restart.
    if (verb !== "resume" && !isEvacuation(live)) await this.#demandSaved(live);
    return this.#view(live);
  }

  async cancelEvacuations(): Promise<void> {
    const evacuations = this.#active().filter(isEvacuation);
    await Promise.all(evacuations.map(({ stored }) => this.steer(stored.id, "cancel")));
  }

  /** Stops the work between two steps; the next process goes on with it. */
  async close(): Promise<void> {
    this.#stopped = true;
    const steps = Promise.all([...this.#tasks.values()].map(({ work }) => work));
    this.#isLeft = !(await settlesWithin(this.#components.clock, stepWaitMsMax, steps));
    await this.#saving;
    if (this.#saveFault !== undefined) await this.#save();
  }

  /** A file must not be written behind its removal, nor a door shut behind its opening. */
  async #stepEnded(live: Live): Promise<void> {
    const { stored, work = Promise.resolve() } = live;
    if (stored.kind === "export" || isEvacuation(live)) await work;
    else await settlesWithin(this.#components.clock, stepWaitMsMax, work);
  }

  /** Writes once more where the last write has failed. @throws ADMIN_TASK_NOT_SAVED. */
  async #demandSaved(live: Live): Promise<void> {
    if (this.#saveFault !== undefined) await this.#save();
    const fault = this.#saveFault;
    live.isStopUnsaved = fault !== undefined;
    if (fault === undefined) return;
    const { id, state } = live.stored;
    throw adminErrors.taskNotSaved({ task: id, state, reason: fault.message }, fault);
  }

  #active(): Live[] {
    return [...this.#tasks.values()].filter(isActive);
  }

  #cancelled(stored: StoredTask): void {
    stored.state = "cancelled";
    stored.endedMs = Math.floor(this.#components.clock.wallUs() / 1000);
  }

  #find(id: string): Live {
    const live = this.#tasks.get(id);
    if (live === undefined) throw adminErrors.thingMissing({ thing: "task", name: id });
    return live;
  }

  #add(stored: StoredTask): Live {
    const live: Live = { stored, since: undefined, work: undefined, stop: () => undefined };
    this.#tasks.set(stored.id, live);
    return live;
  }

  async #forgetOld(): Promise<void> {
    for (const [id, { stored }] of this.#tasks) {
      if (this.#tasks.size <= keptMax) return;
      if (stored.endedMs !== undefined) await this.#forget(id);
    }
  }

  async #forget(id: string): Promise<void> {
    const { stored } = this.#find(id);
    this.#tasks.delete(id);
    await this.#removeFile(stored);
  }

  /** An end is written before its file goes; and a task may be forgotten, or never written. */
  async #removeLeftFiles(): Promise<void> {
    const { disk, logger } = this.#components;
    const entries = await disk.list(this.#exportsDir).catch((error: unknown) => {
      if (isCodedError(error, "DISK_NOT_FOUND")) return [];
      logger.warn("admin.export_not_removed", { error: toError(error) });
      return [];
    });
    for (const { name } of entries) {
      const id = exportName.exec(name)?.[1];
      if (id === undefined) continue;
      const state = this.#tasks.get(id)?.stored.state;
      if (state === "cancelled" || state === "failed")
        await this.#removeFile({ id, kind: "export" });
      if (state !== undefined) continue;
      // It may be all that is left of its messages.
      const advice = "no task names it, and it may not be whole: take it or remove it";
      logger.warn("admin.export_orphaned", { path: joinPath(this.#exportsDir, name), advice });
    }
  }

  async #removeFile({ id, kind }: Pick<StoredTask, "id" | "kind">): Promise<void> {
    if (kind !== "export") return;
    const { disk, logger } = this.#components;
    try {
      await disk.remove(exportPath(this.#exportsDir, id));
      // Before its task is forgotten: a file that a power cut brought back would stay for good.
      await disk.syncDir(this.#exportsDir);
    } catch (error) {
      if (isCodedError(error, "DISK_NOT_FOUND")) return; // no export has come to make the folder
      logger.warn("admin.export_not_removed", { task: id, error: toError(error) });
    }
  }

  /** Behind what is under way, which is told to stop: never two at one task. */
  #run(live: Live, store: TaskStore): void {
    const { logger } = this.#components;
    const { id, kind, state } = live.stored;
    // Others may have steered it while it was saved.
    if (state !== "running") return;
    live.stop();
    let isStopped = false;
    live.stop = () => {
      isStopped = true;
    };
    const work = async (): Promise<void> => {
      try {
        await this.#workOff(live, store, () => this.#stopped || isStopped);
      } catch (error) {
        if (this.#isLeft) return;
        logger.error("admin.task_failed", { task: id, kind, error: toError(error) });
        if (live.stored.endedMs !== undefined) return;
        live.stored.error = toError(error).message;
        await this.#end(live, "failed");
        await this.#removeFile(live.stored);
      }
    };
    live.work = live.work === undefined ? work() : live.work.then(work);
  }

  async #workOff(live: Live, store: TaskStore, isStopped: () => boolean): Promise<void> {
    const { stored } = live;
    const { clock, disk } = this.#components;
    // The work before this one may have failed.
    if (isStopped() || stored.state !== "running") return;
    live.since = undefined;
    await workOff({
      stored,
      store,
      clock,
      disk,
      exportsDir: this.#exportsDir,
      isStopped,
      onProgress: (progress) => {
        stored.progress = progress;
        if (progress === undefined) live.since = { atMs: clock.elapsedMs(), done: 0 };
        else live.since ??= { atMs: clock.elapsedMs(), done: progress.done };
      },
      save: () => this.#save(),
    });
    if (!isStopped()) await this.#end(live, "done");
  }

  async #end(live: Live, state: "done" | "failed"): Promise<void> {
    live.stored.state = state;
    live.stored.endedMs = Math.floor(this.#components.clock.wallUs() / 1000);
    await this.#save();
  }

  #view({ stored, since }: Live): Task {
    const { progress } = stored;
    const { id, kind, options, state, startedMs, endedMs } = stored;
    const isRunning = state === "running";
    const done = progress?.done ?? 0;
    const total = progress?.total ?? 0;
    const ratePerS = isRunning ? rateOf(since, done, this.#components.clock.elapsedMs()) : 0;
    const left = Math.max(0, total - done);
    return {
      id,
      kind,
      state,
      options: { ...options },
      startedMs,
      endedMs,
      phase: isRunning ? (progress?.what ?? "starting") : state,
      done,
      total,
      unit: progress?.unit ?? unitOf(kind),
      ratePerS,
      etaMs: isRunning && ratePerS > 0 ? Math.round((left / ratePerS) * 1000) : undefined,
      report: { ...stored.report },
      error: stored.error,
    };
  }

  /** One write after the other, always of what is true then. */
  #save(): Promise<void> {
    this.#saving = this.#saving
      .then(async () => {
        const tasks = [...this.#tasks.values()].map(({ stored }) => stored);
        await writeList(this.#components.disk, this.#path, kind, tasks);
        this.#saveFault = undefined;
      })
      .catch((error: unknown) => {
        this.#saveFault = toError(error);
        this.#components.logger.warn("admin.tasks_not_saved", { error: this.#saveFault });
      });
    return this.#saving;
  }
}

const steps: Readonly<Record<TaskVerb, Partial<Record<Task["state"], Task["state"]>>>> = {
  pause: { running: "paused" },
  resume: { paused: "running" },
  cancel: { running: "cancelled", paused: "cancelled" },
};

function isActive({ stored: { state } }: Live): boolean {
  return state === "running" || state === "paused";
}

function isEvacuation({ stored }: Live): boolean {
  return stored.kind === "evacuate";
}

/** A second, to a tenth. What earlier runs have done took none of this one's time. */
function rateOf(since: Live["since"], done: number, nowMs: number): number {
  if (since === undefined || nowMs <= since.atMs) return 0;
  // The last word of work by shards counts in another unit.
  return Math.round((Math.max(0, done - since.done) / (nowMs - since.atMs)) * 10_000) / 10;
}

async function readTasks(path: string, { disk, logger }: TaskComponents): Promise<StoredTask[]> {
  const tasks = await readList(disk, path, kind);
  if (tasks !== undefined) return tasks;
  logger.warn("admin.tasks_damaged", {
    path,
    advice: "former tasks are forgotten; start them anew",
  });
  return [];
}

function isStored(value: unknown): value is StoredTask {
  const task = value as Partial<StoredTask> | null;
  return typeof task?.id === "string" && Array.isArray(task.shardsLeft);
}

const kind: ListKind<StoredTask> = { name: "tasks", isItem: isStored };
