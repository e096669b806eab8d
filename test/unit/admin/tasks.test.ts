import { expect, test } from "vitest";
import type { DoorPort } from "../../../src/admin/ports.ts";
import type { TaskStore } from "../../../src/admin/task-work.ts";
import { Tasks } from "../../../src/admin/tasks.ts";
import {
  CodedError,
  replaceFile,
  SeededRandom,
  SimClock,
  SimDisk,
  silentLogger,
  sleep,
} from "../../../src/base/index.ts";
import type { Alarm, GenerationInfo, ShardInfo, WorkOptions } from "../../../src/store/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { adminWorld } from "../../support/admin-world.ts";

function machine(stepMs = 1000) {
  const clock = new SimClock();
  const disk = new SimDisk({ clock, random: new SeededRandom(1) });
  const random = new SeededRandom(2);
  const visited: number[] = [];
  const dropped: number[] = [];
  const generations = [10, 20, 30].flatMap((toUs) =>
    [1, 2, 3].map((shard) => ({ shard, toUs, state: "sealed", isHeld: false, physicalBytes: 400 })),
  );
  const state = { failAt: undefined as number | undefined, alarms: [] as Alarm[] };
  const operator: TaskStore["operator"] = {
    alarms: () => state.alarms,
    generations: (shard) =>
      generations.filter((each) => each.shard === shard) as unknown as GenerationInfo[],
    dropUntil: async (untilUs) => {
      await sleep(clock, stepMs);
      const due = generations.filter(({ toUs, isHeld }) => toUs <= untilUs && !isHeld);
      for (const each of due) generations.splice(generations.indexOf(each), 1);
      dropped.push(untilUs);
      return due.length;
    },
    shards: () => [1, 2, 3].map((number) => ({ number, generations: 3 }) as ShardInfo),
    verify: async ({ shard = 0, onShare, isCancelled }: WorkOptions = {}) => {
      visited.push(shard);
      for (let done = 1; done <= 4; done++) {
        await sleep(clock, stepMs);
        onShare?.(done / 4);
        if (isCancelled?.())
          throw new CodedError("STORE_WORK_CANCELLED", "closed", "cancelled", {});
        if (state.failAt === shard) throw new Error("unreadable");
      }
      return { slabs: 1, blocks: 4, ttvs: 10, findings: [] };
    },
    compact: async () => ({
      ...{ slabs: 0, shards: 1, bytesBefore: 0, bytesAfter: 0, logBytesFreed: 0 },
    }),
    repack: async () => ({
      ...{ slabs: 2, packed: 1, withoutRoom: 0, blocksBefore: 9, blocksAfter: 2 },
      ...{ bytesBefore: 9, bytesAfter: 4, ttvsExpired: 3 },
    }),
  };
  const doorway = { isShut: false, isForGood: false, count: 0, moved: [] as number[] };
  const door: DoorPort = {
    get isShut() {
      return doorway.isShut;
    },
    get count() {
      return doorway.count;
    },
    shut: async (isForGood) => void Object.assign(doorway, { isShut: true, isForGood }),
    open: () => void Object.assign(doorway, { isShut: false }),
    moveSome: (countMax) => {
      const count = Math.min(countMax, doorway.count);
      doorway.count -= count;
      doorway.moved.push(count);
      return count;
    },
  };
  const messages = {} as TaskStore["messages"];
  const store: TaskStore = { operator, messages, door: () => door };
  const open = async (): Promise<Tasks> => {
    await clock.complete(disk.makeDir("admin"));
    return clock.complete(Tasks.open("admin", { disk, clock, random, logger: silentLogger }));
  };
  const pass = (ms: number): Promise<void> => clock.complete(sleep(clock, ms), 10 * ms + 60_000);
  return { clock, disk, store, doorway, open, pass, visited, state, dropped, generations };
}

test("a task goes over all shards, tells how far it is, and sums up what it found", async () => {
  const { open, store, clock, pass } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  await pass(2500);
  const running = tasks.get(id);
  expect(running).toMatchObject({
    state: "running",
    phase: "shard 1 of 3",
    done: 600,
    total: 3600,
  });
  expect(running.etaMs).toBeGreaterThan(8000);
  expect(running.etaMs).toBeLessThan(15_000);
  await pass(12_000);
  expect(tasks.get(id)).toMatchObject({
    ...{ state: "done", phase: "done", done: 3, total: 3, unit: "shards" },
    report: { slabs: 3, blocks: 12, ttvs: 30, findings: [] },
  });
  expect(tasks.activeCount).toBe(0);
});

test("done and total are of all shards by their sizes, also when paused and after a restart", async () => {
  const { open, store, clock, pass, generations } = machine();
  Object.assign(generations[1] as object, { physicalBytes: 6800 });
  let tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  await pass(5500);
  const whole = { total: 10_000, unit: "bytes" };
  expect(tasks.get(id)).toMatchObject({ ...whole, phase: "shard 2 of 3", done: 1200 + 1900 });
  await clock.complete(tasks.steer(id, "pause"));
  await clock.complete(tasks.close());
  generations.length = 0;
  tasks = await open();
  tasks.begin(store);
  expect(tasks.get(id)).toMatchObject({ ...whole, state: "paused", done: 3100 });
  await clock.complete(tasks.steer(id, "resume"));
  await pass(4500);
  expect(tasks.get(id)).toMatchObject({ ...whole, phase: "shard 3 of 3", done: 8800 });
});

test("packing anew is a task like others", async () => {
  const { open, store, clock, pass } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("repack", {}));
  await pass(100);
  expect(tasks.get(id)).toMatchObject({
    ...{ kind: "repack", state: "done" },
    report: { slabs: 6, packed: 3, blocksBefore: 27, blocksAfter: 6, ttvsExpired: 9 },
  });
});

test("a paused task stops between two steps, and goes on with its shard when resumed", async () => {
  const { open, store, clock, pass, visited } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  await pass(5500);
  expect((await clock.complete(tasks.steer(id, "pause"))).state).toBe("paused");
  await pass(60_000);
  expect(visited).toEqual([1, 2]);
  await clock.complete(tasks.steer(id, "resume"));
  await pass(20_000);
  expect(visited).toEqual([1, 2, 2, 3]);
  expect(tasks.get(id)).toMatchObject({ state: "done", report: { slabs: 3 } });
});

test("one that is paused and resumed before it saw so is answered at once, and is at work once", async () => {
  const { open, store, clock, pass, visited } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  await pass(500);
  for (let round = 0; round < 3; round++) {
    await clock.complete(tasks.steer(id, "pause"), 100);
    expect(await clock.complete(tasks.steer(id, "resume"), 100)).toMatchObject({
      state: "running",
    });
  }
  await pass(30_000);
  // What was under way is given up, those that had not begun never do.
  expect(visited).toEqual([1, 1, 2, 3]);
  expect(tasks.get(id)).toMatchObject({ state: "done", report: { slabs: 3 } });
});

test("a cancelled task ends, and what has ended cannot be steered", async () => {
  const { open, store, clock, pass } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  await clock.complete(tasks.steer(id, "cancel"));
  await pass(20_000);
  expect(tasks.get(id).state).toBe("cancelled");
  for (const verb of ["pause", "resume", "cancel"] as const) {
    await expect(clock.complete(tasks.steer(id, verb))).rejects.toThrow(`cannot ${verb} task`);
  }
});

test("a task survives a restart: the shards behind it are not done again", async () => {
  const { open, store, clock, pass, visited, disk } = machine();
  const before = await open();
  before.begin(store);
  const { id } = await clock.complete(before.start("verify", {}));
  await pass(5500);
  await clock.complete(before.close());
  disk.crash();
  const after = await open();
  expect(after.get(id).state).toBe("running");
  after.begin(store);
  await pass(20_000);
  expect(visited).toEqual([1, 2, 2, 3]);
  expect(after.get(id)).toMatchObject({ state: "done", report: { slabs: 3, blocks: 12 } });
});

test("a verify whose database is dropped meanwhile fails; one of all databases goes on", async () => {
  const { open, store, clock, pass } = machine();
  const tasks = await open();
  tasks.begin(store);
  const one = await clock.complete(tasks.start("verify", { database: "m" }));
  const all = await clock.complete(tasks.start("verify", {}));
  store.operator.verify = () => Promise.reject(storeErrors.shardMissing({ shard: 2 }));
  store.operator.shards = (database) => {
    if (database === undefined) return [];
    throw storeErrors.databaseMissing({ database });
  };
  await pass(20_000);
  expect(tasks.get(one.id)).toMatchObject({ state: "failed", error: "there is no database m" });
  expect(tasks.get(all.id).state).toBe("done");
});

test.each([
  ["drop", { untilUs: 100, force: true }],
  ["verify", {}],
] as const)("a %s fails where another database has taken the name", async (kind, options) => {
  const { open, store, clock, pass, generations } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start(kind, { database: "m", ...options }));
  await clock.complete(tasks.steer(id, "pause"));
  await pass(5_000);
  const later = { shard: 4, toUs: 40, state: "sealed", isHeld: false, physicalBytes: 400 };
  generations.push(later);
  store.operator.shards = () => [{ number: 4, generations: 1 } as ShardInfo];
  store.operator.verify = () => Promise.reject(storeErrors.shardMissing({ shard: 1 }));
  await clock.complete(tasks.steer(id, "resume"));
  await pass(20_000);
  expect(generations).toContain(later);
  expect(tasks.get(id)).toMatchObject({ state: "failed", error: "there is no database m" });
});

test("a verify of one shard fails where that is dropped: it has looked at nothing", async () => {
  const { open, store, clock, pass } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", { shard: 2 }));
  await clock.complete(tasks.steer(id, "pause"));
  store.operator.verify = () => Promise.reject(storeErrors.shardMissing({ shard: 2 }));
  store.operator.shards = () => [{ number: 1 } as ShardInfo];
  await clock.complete(tasks.steer(id, "resume"));
  await pass(20_000);
  expect(tasks.get(id)).toMatchObject({ state: "failed", error: "there is no such shard: 2" });
});

test("a task that fails says why", async () => {
  const { open, store, clock, pass, state } = machine();
  state.failAt = 2;
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  await pass(20_000);
  expect(tasks.get(id)).toMatchObject({
    state: "failed",
    error: "unreadable",
    report: { slabs: 1 },
  });
});

test("no more than four are at work, and only before a node is none", async () => {
  const { open, store, clock } = machine();
  const tasks = await open();
  await expect(clock.complete(tasks.start("verify", {}))).rejects.toThrow("not ready");
  tasks.begin(store);
  for (let count = 0; count < 4; count++) await clock.complete(tasks.start("verify", {}));
  await expect(clock.complete(tasks.start("verify", {}))).rejects.toThrow("at their limit of 4");
  await clock.complete(tasks.close());
});

test("one shard only, if it exists", async () => {
  const { open, store, clock, pass, visited } = machine();
  const tasks = await open();
  tasks.begin(store);
  await expect(clock.complete(tasks.start("verify", { shard: 9 }))).rejects.toThrow("no shard 9");
  await clock.complete(tasks.start("verify", { shard: 2 }));
  await pass(10_000);
  expect(visited).toEqual([2]);
});

test("a damaged file of tasks is forgotten, not fatal", async () => {
  const { open, clock, disk } = machine();
  await open();
  const file = await clock.complete(disk.open("admin/tasks.json", "create"));
  await clock.complete(file.close());
  expect((await open()).list()).toEqual([]);
});

test("files of exports outlive a damaged file of tasks, and are named", async () => {
  const { clock, disk } = machine();
  await clock.complete(disk.makeDir("admin/exports"));
  for (const name of ["tasks.json", "exports/export-0123abcd.ndjson", "exports/mine.ndjson"]) {
    const file = await clock.complete(disk.open(`admin/${name}`, "create"));
    await clock.complete(file.close());
  }
  const warned: string[] = [];
  const logger = { ...silentLogger, warn: (event: string) => void warned.push(event) };
  await clock.complete(Tasks.open("admin", { disk, clock, random: new SeededRandom(1), logger }));
  expect(warned).toEqual(["admin.tasks_damaged", "admin.export_orphaned"]);
  expect(await clock.complete(disk.list("admin/exports"))).toHaveLength(2);
});

test("no power cut brings back the file of an export that is forgotten", async () => {
  const { clock, disk } = machine();
  await clock.complete(disk.makeDir("admin/exports"));
  const id = "export-0123abcd";
  const task = { id, kind: "export", state: "done", endedMs: 1, shardsLeft: [] };
  const list = Buffer.from(JSON.stringify({ format: 1, tasks: [task] }));
  for (let round = 0; round < 8; round++) {
    await clock.complete(replaceFile(disk, "admin/tasks.json", list));
    await clock.complete(replaceFile(disk, `admin/exports/${id}.ndjson`, Buffer.from("{}")));
    const parts = { disk, clock, random: new SeededRandom(1), logger: silentLogger };
    await clock.complete(Tasks.open("admin", parts).then((tasks) => tasks.remove(id)));
    disk.crash();
    expect(await clock.complete(disk.list("admin/exports"))).toEqual([]);
  }
});

test("a drop goes from the oldest on, tells how far it is, and can be stopped between two ends", async () => {
  const { open, store, clock, pass, dropped } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("drop", { untilUs: 20 }));
  await pass(500);
  const running = tasks.get(id);
  expect(running).toMatchObject({ done: 0, total: 6, unit: "generations", phase: "dropping" });
  await clock.complete(tasks.steer(id, "pause"));
  await pass(10_000);
  expect(dropped).toEqual([10]);
  await clock.complete(tasks.steer(id, "resume"));
  await pass(10_000);
  expect(dropped).toEqual([10, 20]);
  expect(tasks.get(id)).toMatchObject({ state: "done", report: { generations: 6, held: 0 } });
});

test("a drop tells what is held and stays, and waits until the folders are gone", async () => {
  const { open, store, clock, pass, generations } = machine();
  const tasks = await open();
  tasks.begin(store);
  Object.assign(generations[0] as object, { isHeld: true });
  const removing = { shard: 2, toUs: 5, state: "dropping", isHeld: true, physicalBytes: 400 };
  generations.push(removing);
  const { id } = await clock.complete(tasks.start("drop", { untilUs: 10 }));
  await pass(5000);
  expect(tasks.get(id)).toMatchObject({ state: "running", phase: "removing folders", done: 2 });
  generations.splice(generations.indexOf(removing), 1);
  await pass(1000);
  expect(tasks.get(id)).toMatchObject({ state: "done", report: { generations: 2, held: 1 } });
});

test("a drop that waits on a full volume says so, for as long as that lasts", async () => {
  const { open, store, clock, pass, generations, state } = machine();
  const tasks = await open();
  tasks.begin(store);
  generations.push({ shard: 2, toUs: 5, state: "dropping", isHeld: true, physicalBytes: 400 });
  const { id } = await clock.complete(tasks.start("drop", { untilUs: 10 }));
  await pass(5000);
  state.alarms = [{ name: "volume_low", subject: "volume" } as Alarm];
  await pass(1000);
  expect(tasks.get(id).phase).toBe("removing folders; the volume lacks room");
  state.alarms = [{ name: "slab_hangs", subject: "volume" } as Alarm];
  await pass(1000);
  expect(tasks.get(id).phase).toBe("removing folders");
});

test("a cancel is answered while the step of a drop waits for room, and no other follows", async () => {
  const { open, store, clock, pass, dropped } = machine(600_000);
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("drop", { untilUs: 30 }));
  await pass(1000);
  expect((await clock.complete(tasks.steer(id, "cancel"), 11_000)).state).toBe("cancelled");
  await pass(2_000_000);
  expect([tasks.get(id).state, dropped]).toEqual(["cancelled", [10]]);
});

test("a drop whose step finds no leader goes on when there is one", async () => {
  const { open, store, clock, pass, dropped } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("drop", { untilUs: 30 }));
  const { dropUntil } = store.operator;
  store.operator.dropUntil = () => Promise.reject(storeErrors.fateUnknown({ shard: 2 }));
  await pass(5_000);
  expect([tasks.get(id).state, dropped]).toEqual(["running", [10]]);
  store.operator.dropUntil = dropUntil;
  await pass(5_000);
  expect(tasks.get(id)).toMatchObject({ state: "done", report: { generations: 9, held: 0 } });
});

test("a task that has ended is forgotten, one that has not is not", async () => {
  const { open, store, clock, pass } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  await expect(clock.complete(tasks.remove(id))).rejects.toThrow("cannot forget task");
  await pass(20_000);
  await clock.complete(tasks.remove(id));
  expect((await open()).list()).toEqual([]);
});

test("an evacuation lets nobody in, sends so many a second away, and is done when all have gone", async () => {
  const { open, store, clock, pass, doorway } = machine();
  const tasks = await open();
  tasks.begin(store);
  doorway.count = 30;
  const { id } = await clock.complete(tasks.start("evacuate", { ratePerS: 15, forGood: true }));
  await pass(950);
  expect(doorway).toMatchObject({ isShut: true, isForGood: true });
  expect(doorway.count).toBeGreaterThan(14);
  expect(doorway.count).toBeLessThan(18);
  expect(Math.max(...doorway.moved)).toBeLessThanOrEqual(2);
  expect(tasks.get(id)).toMatchObject({ state: "running", total: 30, unit: "clients" });
  await clock.complete(tasks.steer(id, "pause"));
  const left = doorway.count;
  await pass(5_000);
  expect(doorway).toMatchObject({ isShut: true, count: left });
  await clock.complete(tasks.steer(id, "resume"));
  await pass(5_000);
  expect(tasks.get(id)).toMatchObject({ state: "done", report: { clients: 30 } });
  expect(doorway.isShut).toBe(true);
});

test("an evacuation that is cancelled lets clients in again, and a restart ends it", async () => {
  const { open, store, clock, pass, doorway } = machine();
  const tasks = await open();
  tasks.begin(store);
  doorway.count = 1_000;
  const first = await clock.complete(tasks.start("evacuate", { ratePerS: 10 }));
  await pass(500);
  await clock.complete(tasks.cancelEvacuations());
  expect(tasks.get(first.id)).toMatchObject({ state: "cancelled" });
  expect(doorway.isShut).toBe(false);
  const second = await clock.complete(tasks.start("evacuate", { ratePerS: 10 }));
  await clock.complete(tasks.close());
  doorway.isShut = false;
  const next = await open();
  next.begin(store);
  await pass(500);
  expect(next.get(second.id)).toMatchObject({ state: "cancelled" });
  expect(doorway.isShut).toBe(false);
});

test.each([
  ["cancelled", ["resume", "cancel"]],
  ["paused", ["resume", "pause"]],
] as const)(
  "a drop that is %s while its resumption is written drops no more",
  async (state, verbs) => {
    const { open, store, clock, pass, dropped } = machine();
    const tasks = await open();
    tasks.begin(store);
    const { id } = await clock.complete(tasks.start("drop", { untilUs: 30 }));
    await clock.complete(tasks.steer(id, "pause"));
    await pass(2000);
    await clock.complete(Promise.all(verbs.map((verb) => tasks.steer(id, verb))));
    await pass(10_000);
    expect([tasks.get(id).state, dropped]).toEqual([state, [10]]);
  },
);

test("a task that two have resumed at once stops at the next pause", async () => {
  const { open, store, clock, pass } = machine();
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  const verbs = ["pause", "resume", "pause", "resume"] as const;
  await clock.complete(Promise.all(verbs.map((verb) => tasks.steer(id, verb))));
  await clock.complete(tasks.steer(id, "pause"));
  await pass(20_000);
  expect(tasks.get(id).state).toBe("paused");
});

test("clients stay out until the last evacuation is cancelled, by however many at once", async () => {
  const { open, store, clock, pass, doorway } = machine();
  const tasks = await open();
  tasks.begin(store);
  doorway.count = 1_000;
  const start = () => clock.complete(tasks.start("evacuate", { ratePerS: 10 }));
  const [first] = [await start(), await start(), await start()];
  await clock.complete(tasks.steer(first.id, "cancel"));
  await pass(500);
  expect(doorway.isShut).toBe(true);
  await clock.complete(Promise.all([tasks.cancelEvacuations(), tasks.cancelEvacuations()]));
  expect([doorway.isShut, tasks.activeCount]).toEqual([false, 0]);
});

test("a task that fails behind its resumption stays failed", async () => {
  const { open, store, clock, pass, dropped } = machine();
  const { dropUntil } = store.operator;
  store.operator.dropUntil = async () => {
    store.operator.dropUntil = dropUntil;
    await sleep(clock, 1000);
    throw new Error("unreadable");
  };
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("drop", { untilUs: 30 }));
  for (const verb of ["pause", "resume"] as const) await clock.complete(tasks.steer(id, verb));
  await pass(10_000);
  expect([tasks.get(id).state, dropped]).toEqual(["failed", []]);
});

test("a node that leaves its cluster does not say that it takes clients again", async () => {
  const { ask, node } = await adminWorld();
  Object.assign(node.parts.door, { isShut: true });
  const { status, json } = await ask("/api/v1/clients/admit", { method: "POST" });
  expect([status, json]).toMatchObject([409, { code: "ADMIN_NODE_LEAVING" }]);
});

/** A drop at its first step, on a disk that takes no file of tasks until `makeRoom`. */
async function dropOnFullDisk() {
  const world = machine();
  const { open, store, clock, disk, pass } = world;
  const tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("drop", { untilUs: 30 }));
  const makeRoom = disk.inject({ on: "write", path: "tasks", fails: "ENOSPC", times: Infinity });
  const stateAfterRestart = async () => {
    const next = await open();
    next.begin(store);
    await pass(10_000);
    return next.get(id).state;
  };
  return { ...world, tasks, id, makeRoom, stateAfterRestart };
}

test.each([
  ["cancel", "cancelled"],
  ["pause", "paused"],
] as const)(
  "a %s that is not written stops the work, fails, and is repeated",
  async (verb, state) => {
    const { tasks, id, clock, pass, dropped, makeRoom, stateAfterRestart } = await dropOnFullDisk();
    const steer = () => clock.complete(tasks.steer(id, verb));
    await expect(steer()).rejects.toMatchObject({ code: "ADMIN_TASK_NOT_SAVED" });
    await pass(10_000);
    await expect(steer()).rejects.toMatchObject({ code: "ADMIN_TASK_NOT_SAVED" });
    makeRoom();
    expect((await steer()).state).toBe(state);
    await expect(steer()).rejects.toMatchObject({ code: "ADMIN_TASK_STATE" });
    expect([await stateAfterRestart(), dropped]).toEqual([state, [10]]);
  },
);

test("a task whose cancel is not written is not forgotten, and a stop writes it", async () => {
  const { tasks, id, clock, makeRoom, stateAfterRestart } = await dropOnFullDisk();
  await clock.complete(Promise.allSettled([tasks.steer(id, "cancel")]));
  const removal = clock.complete(tasks.remove(id));
  await expect(removal).rejects.toMatchObject({ code: "ADMIN_TASK_NOT_SAVED" });
  makeRoom();
  await clock.complete(tasks.close());
  expect(await stateAfterRestart()).toBe("cancelled");
});

test("an evacuation, which a restart ends anyway, is begun and cancelled on a full disk", async () => {
  const { tasks, clock, doorway } = await dropOnFullDisk();
  doorway.count = 1_000;
  await clock.complete(tasks.start("evacuate", { ratePerS: 10 }));
  await clock.complete(tasks.cancelEvacuations());
  expect(doorway.isShut).toBe(false);
});

test("a close does not wait for ever for a step, and the next process goes on with it", async () => {
  const { open, store, clock, pass } = machine();
  let fail: (error: Error) => void = () => undefined;
  store.operator.verify = () => new Promise((_, reject) => (fail = reject));
  let tasks = await open();
  tasks.begin(store);
  const { id } = await clock.complete(tasks.start("verify", {}));
  await pass(1_000);
  await clock.complete(tasks.close(), 11_000);
  // As the end of the store makes it.
  fail(storeErrors.closed());
  await pass(1_000);
  tasks = await open();
  expect(tasks.get(id).state).toBe("running");
});
