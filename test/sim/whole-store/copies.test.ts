// A replica that was away for longer than its log reaches back copies what it lacks.

import { expect, onTestFinished, test, vi } from "vitest";
import type { SeededRandom } from "../../../src/base/index.ts";
import {
  type CopyAnswer,
  type CopyMessage,
  type CopyQuestion,
  decodeCopyMessage,
  encodeCopyMessage,
} from "../../../src/cluster/core/copy-codec.ts";
import { defaultKeepSettings, type KeepSettings, RaftLogs } from "../../../src/cluster/index.ts";
import { defaultCopySettings, RemoteCopy } from "../../../src/cluster/remote-copy.ts";
import { StoreReader } from "../../../src/contracts/store-reader.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { amount } from "../../support/amount.ts";
import { begin, copiedBy, goOn, messages, Rig, state } from "../../support/copies-rig.ts";
import type { ReplicaMachine } from "../../support/replica-machine.ts";

test("a replica that was away for long gets only the slabs that it lacks", async () => {
  const rig = await begin("copies 1");
  await rig.run(rig.node(3).stop());
  await goOn(rig);
  await rig.run(rig.open(rig.node(3)));
  await rig.expectEqual();
  const [copied] = copiedBy(rig.node(3));
  expect(copied).toMatchObject({ slabsKept: 1, slabsCopied: 2, slabsJoined: 1, slabsResumed: 0 });
  expect(await rig.foldersOf(rig.node(3))).toHaveLength(3);
});

test("of the slab that was current, only what lies above its own checkpoint is sent", async () => {
  const rig = await begin("copies 10");
  const third = rig.node(3);
  rig.valueBytes = 15_000;
  await rig.publish(400);
  await rig.settle();
  // It alone takes a checkpoint here: the blocks of the others lie on both sides of it.
  await rig.run(third.process!.store!.checkpoint());
  await rig.run(third.stop());
  await rig.publish(20);
  await rig.cut();
  await rig.run(rig.open(third));
  await rig.expectEqual();
  const [copied] = copiedBy(third);
  expect(copied).toMatchObject({ slabsKept: 1, slabsCopied: 1, slabsJoined: 1 });
  // Of 6 MB: 21 messages, and for each of 15 streams the first part of a block.
  expect(copied?.bytes).toBeLessThan(21 * 15_500 + 15 * 46_000);
  await rig.run(third.stop());
  const store = await rig.run(rig.open(third));
  const some = new StoreReader(store, ["t/1/+"]);
  await rig.run(some.atTail());
  expect(some.values).toEqual(rig.values.filter((value) => Number(value) % 5 === 1));
  expect(await rig.run(store.operator.verify())).toMatchObject({ findings: [] });
});

test("a slab whose own part does not go with the other's is copied whole", async () => {
  const rig = await begin("copies 11");
  const third = rig.node(3);
  await rig.run(third.stop());
  await goOn(rig);
  const kv = await rig.run(third.kv.attach().open("data/db/messages/s0003/g00000002/index"));
  const [first] = await rig.run(kv.cursor({}).next(1));
  await rig.run(kv.batch().delete(first![0]).write({ sync: true }));
  await rig.run(kv.close());
  await rig.run(rig.open(third));
  await rig.expectEqual();
  expect(copiedBy(third)).toMatchObject([{ slabsCopied: 2, slabsJoined: 0 }]);
  expect(third.events.map(({ event }) => event)).toContain("store.slab_copied_whole");
});

/** Of 20,000 rows, 4 MB, 60 change while it is away. Resolves with the bytes that it is sent. */
async function returnToMap(): Promise<number | undefined> {
  const rig = await begin("copies 13");
  const row = (at: number, fill: number) => ({ key: `r/${at}`, value: Buffer.alloc(180, fill) });
  for (let from = 0; from < 20_000; from += 500) {
    await rig.put(Array.from({ length: 500 }, (_, at) => row(from + at, 1)));
  }
  await rig.settle();
  await rig.cut();
  await rig.run(rig.node(3).stop());
  for (let at = 0; at < 20_000; at += 1_000) {
    await rig.put([row(at, 2), row(at + 0.5, 3), { key: `r/${at + 300}`, value: undefined }]);
  }
  await rig.cut();
  await rig.run(rig.open(rig.node(3)));
  await rig.expectEqual();
  return copiedBy(rig.node(3), state)[0]?.bytes;
}

test("of a map, behind its first page, only the rows around those that differ are sent", async () => {
  expect(await returnToMap()).toBeLessThan(450_000);
});

test("a row that a copy had staged before it was cut off does not outlive its deletion", async () => {
  const rig = await begin("copies 14");
  const third = rig.node(3);
  await rig.run(third.stop());
  await rig.put([{ key: "goes", value: Buffer.from("x") }]);
  await goOn(rig);
  await rig.cut();
  third.onPhase = (name) => {
    const isStaged = third.kv.paths.some((path) => /state.*map-1$/.test(path));
    if (name === "copy.staged" && isStaged) third.end("kill");
  };
  void rig.open(third);
  await rig.world.clock.advance(10_000);
  expect(third.process).toBeUndefined();
  third.onPhase = () => undefined;
  await rig.put([{ key: "goes", value: undefined }]);
  await goOn(rig);
  await rig.cut();
  await rig.run(rig.open(third));
  await rig.expectEqual();
});

test("a former release is not told which rows are known, and sends them all", async () => {
  const { receive } = RemoteCopy.prototype;
  const former = vi.spyOn(RemoteCopy.prototype, "receive");
  onTestFinished(() => former.mockRestore());
  former.mockImplementation(function (this: RemoteCopy, id, answer, incarnation) {
    receive.call(this, id, { ...answer, takesKnown: undefined } as never, incarnation);
  });
  expect(await returnToMap()).toBeGreaterThan(3_900_000);
});

test("a copy ends under steady writes, although each round of it outlasts the log", async () => {
  const rig = new Rig("copies 12");
  rig.world.copies = { ...defaultCopySettings, bytesPerSecondMax: 100_000 };
  await rig.format();
  await rig.leadElsewhere();
  const third = rig.node(3);
  await rig.publish(5);
  await rig.cut();
  await rig.publish(5);
  await rig.settle();
  // What it applies again behind its start is checkpointed while it copies.
  third.end("kill");
  rig.world.clock.schedule(15_000, () => void third.process?.store?.checkpoint());
  rig.valueBytes = 4_000;
  await rig.publish(500);
  await rig.cut();
  await rig.run(rig.open(third));
  // Some 40 kB a second, for two minutes at most.
  for (let second = 0; second < 120 && copiedBy(third).length === 0; second++) {
    await rig.publish(9);
    await rig.cut();
  }
  await rig.expectEqual();
  const copies = copiedBy(third);
  expect(copies[0]?.rounds).toBeGreaterThan(2);
  const bytes = copies.reduce((sum, copy) => sum + copy.bytes, 0);
  expect(bytes).toBeLessThan(1.2 * 4_000 * rig.values.length);
});

test("readers of a replica go on through a copy: each TTV once, in order", async () => {
  const rig = await begin("copies 2");
  const { network } = rig.world;
  const third = rig.node(3);
  const reader = new StoreReader(third.process?.store as LocalStore, ["#"]);
  const late = new StoreReader(third.process?.store as LocalStore, ["t/1/+"], { room: 2 });
  await rig.run(reader.atTail());
  for (const { siteId } of [rig.node(1), rig.node(2)]) {
    network.cut(siteId, third.siteId);
    network.cut(third.siteId, siteId);
  }
  await rig.world.clock.advance(4_000);
  await goOn(rig);
  network.mend();
  await rig.settle();
  late.giveRoom(1_000);
  await rig.publish(10);
  await rig.settle();
  await rig.run(Promise.all([reader.atTail(), late.atTail()]));
  expect(copiedBy(third)).toHaveLength(1);
  expect(reader.values).toEqual(rig.values);
  expect(late.values).toEqual(rig.values.filter((value) => Number(value) % 5 === 1));
  expect(third.process?.host.counters.snapshotsInstalled).toBeGreaterThan(0);
  await rig.expectEqual();
});

const phases = ["page", "slab", "synced", "staged", "left", "switched", "entered"];

test("a power cut at each step of a copy leaves the one state or the other", async () => {
  const rig = await begin("copies 3");
  const third = rig.node(3);
  let cuts = 0;
  // A map of one page has one of it.
  const steps = [...phases, ...phases.slice(1)];
  for (const [round, phase] of steps.entries()) {
    await rig.run(third.stop());
    await goOn(rig);
    let left = round < phases.length ? 1 : 2;
    third.onPhase = (name) => {
      if (name !== `copy.${phase}` || --left !== 0) return;
      cuts++;
      third.end("power");
      rig.world.clock.schedule(50, () => void rig.open(third));
    };
    void rig.open(third);
    await rig.settle();
    third.onPhase = () => undefined;
    expect(left, phase).toBeLessThanOrEqual(0);
  }
  await rig.expectEqual();
  expect(cuts).toBe(steps.length);
  await rig.run(third.stop());
  await rig.run(rig.open(third));
  await rig.expectEqual();
  const store = third.process?.store as LocalStore;
  expect(await rig.foldersOf(third)).toHaveLength(store.operator.generations(messages).length);
});

/** Writes, between which each replica cuts and packs its blocks as it likes. */
async function wander(rig: Rig, random: SeededRandom, machines = rig.machines): Promise<void> {
  for (let step = random.between(2, 6); step > 0; step--) {
    await rig.publish(random.between(1, 25));
    const store = random.pick(machines).process?.store;
    if (store !== undefined) await rig.run(store.checkpoint());
    if (random.chance(0.15)) await rig.rotate();
    if (store !== undefined && random.chance(0.3))
      await rig.run(store.operator.repack({ all: true }));
  }
}

const seeds = Array.from({ length: amount(2, 6, 300) }, (_, at) => at + 1);

test.each(seeds)("slabs are joined however each replica has cut them, seed %i", async (seed) => {
  const rig = await begin(`joined ${seed}`);
  const [third, random] = [rig.node(3), rig.world.random.split("joined")];
  for (let round = 0; round < 4; round++) {
    await rig.leadElsewhere();
    await wander(rig, random);
    third.end(random.pick(["kill", "power"] as const));
    await wander(rig, random);
    await rig.cut();
    let left = random.between(1, 20);
    third.onPhase = (name) => {
      if (!name.startsWith("copy.") || --left !== 0) return;
      third.end("power");
      rig.world.clock.schedule(50, () => void rig.open(third));
    };
    void rig.open(third);
    await wander(rig, random, [rig.node(1), rig.node(2)]);
    await rig.settle();
    third.onPhase = () => undefined;
  }
  await rig.expectEqual();
  expect(third.events.filter(({ event }) => event === "store.slab_copied_whole")).toEqual([]);
  expect(copiedBy(third).some(({ slabsJoined }) => slabsJoined > 0)).toBe(true);
});

test("a copy that lost its source goes on at the next, and keeps the slabs that it has", async () => {
  const rig = await begin("copies 4");
  const third = rig.node(3);
  await rig.run(third.stop());
  await goOn(rig);
  await rig.rotate();
  await rig.publish(5);
  await rig.cut();
  let slabs = 0;
  third.onPhase = (name) => {
    if (name !== "copy.slab" || ++slabs !== 2) return;
    const leads = ({ process }: ReplicaMachine): boolean =>
      process?.host.group(messages)?.role === "leader";
    const source = rig.machines.find(leads) as ReplicaMachine;
    source.end("power");
    rig.world.clock.schedule(20_000, () => void rig.open(source));
  };
  void rig.open(third);
  await rig.settle();
  const [copied] = copiedBy(third);
  expect(copied?.slabsResumed).toBeGreaterThan(0);
  await rig.expectEqual();
});

/** The others take checkpoints as it goes, and again before it returns: those cut their logs. */
async function returnAfter(awayMs: number, keep: KeepSettings): Promise<ReplicaMachine> {
  const rig = new Rig("copies 5");
  rig.world.keep = keep;
  await rig.format();
  await rig.leadElsewhere();
  await rig.run(rig.node(3).stop());
  await goOn(rig);
  await rig.world.clock.advance(awayMs);
  await rig.cut();
  await rig.run(rig.open(rig.node(3)));
  await rig.expectEqual();
  return rig.node(3);
}

test("a replica that was away for a short time finds what it lacks in the log", async () => {
  const third = await returnAfter(20_000, defaultKeepSettings);
  expect(third.process?.logs.counters.copyQuestions).toBe(0);
});

test("a replica that was away for longer than the log is kept copies what it lacks", async () => {
  const third = await returnAfter(20_000, { ...defaultKeepSettings, keepMs: 15_000 });
  expect(copiedBy(third)).toHaveLength(1);
});

test("a sealed slab that has lost a block gets that one, and is kept", async () => {
  const rig = await begin("copies 6");
  const third = rig.node(3);
  await rig.run(third.stop());
  await goOn(rig);
  const path = "data/db/messages/s0003/g00000001/blocks";
  const kv = await rig.run(third.kv.attach().open(path));
  const [first] = await rig.run(kv.cursor({}).next(1));
  await rig.run(
    kv
      .batch()
      .delete(first?.[0] as Buffer)
      .write({ sync: true }),
  );
  await rig.run(kv.close());
  await rig.run(rig.open(third));
  await rig.expectEqual();
  expect(copiedBy(third)[0]).toMatchObject({ slabsKept: 1, slabsCopied: 2 });
});

/** Both stores of its first slab lose all rows; it goes on with that, as former releases do. */
async function loseSlab(rig: Rig, machine: ReplicaMachine): Promise<void> {
  const lenient = vi.spyOn(RaftLogs.prototype, "hasOthers", "get").mockReturnValue(false);
  onTestFinished(() => lenient.mockRestore());
  await rig.run(machine.stop());
  for (const name of ["blocks", "index"])
    machine.kv.damage(`data/db/messages/s0003/g00000001/${name}`);
}

test("a sealed slab that has lost blocks and their rows is copied anew", async () => {
  const rig = await begin("copies 7");
  await loseSlab(rig, rig.node(3));
  await goOn(rig);
  await rig.run(rig.open(rig.node(3)));
  await rig.expectEqual();
  expect(copiedBy(rig.node(3))[0]).toMatchObject({ slabsKept: 0, slabsCopied: 3 });
});

test("a whole slab does not give way to a damaged one", async () => {
  const rig = await begin("copies 8");
  await rig.run(rig.node(3).stop());
  await goOn(rig);
  const givers = [rig.node(1), rig.node(2)];
  for (const each of givers) await loseSlab(rig, each);
  await rig.run(Promise.all(rig.machines.map((each) => rig.open(each))));
  await rig.settle();
  const reader = new StoreReader(rig.node(3).process?.store as LocalStore, ["#"]);
  await rig.run(reader.atTail());
  expect(copiedBy(rig.node(3))).toHaveLength(1);
  expect(reader.values).toEqual(rig.values);
});

test("messages about copies come back as they were, and broken ones are refused", () => {
  const after = Buffer.from([1, 2]);
  const rows = [[Buffer.from("k"), Buffer.from("v")] as const];
  const questions: CopyQuestion[] = [
    { kind: "facts", token: 7, from: 300 },
    { kind: "slab", number: 2, pack: 1, store: "index", after },
    { kind: "map", after: undefined },
    { kind: "rest", after, known: [Buffer.alloc(32, 1), Buffer.alloc(32, 2)] },
    { kind: "hash", number: 9 },
  ];
  const answers: CopyAnswer[] = [
    { kind: "rows", rows, isEnd: true },
    { kind: "rows", rows, isEnd: false, takesKnown: true },
    { kind: "hash", hash: "ab" },
    { kind: "busy" },
    { kind: "gone" },
  ];
  const all: CopyMessage[] = [
    ...questions.map((question, id) => ({ kind: "question", id, question }) as const),
    ...answers.map((answer, id) => ({ kind: "answer", id, answer }) as const),
  ];
  for (const message of all) {
    const bytes = encodeCopyMessage(message);
    expect(decodeCopyMessage(bytes)).toEqual(message);
    for (let end = 0; end < bytes.length; end++) {
      expect(decodeCopyMessage(bytes.subarray(0, end))).toBeUndefined();
    }
    expect(decodeCopyMessage(Buffer.concat([bytes, Buffer.from([0])]))).toBeUndefined();
  }
});

test("a replica that was cleared, and could not write its copy, is not taken for damaged", async () => {
  const rig = await begin("copies 9");
  const third = rig.node(3);
  const heal = third.disk.inject({ on: "write", path: "store.copy", fails: "ENOSPC", times: 2 });
  expect(await rig.run(third.process!.logs.clear(messages, 1))).toBe(true);
  third.end("kill");
  heal();
  await rig.run(rig.open(third));
  await goOn(rig);
  await rig.expectEqual();
});

test("a slab that was copied is not left in its write log, where it is not compressed", async () => {
  const rig = await begin("copies as tables");
  rig.node(3).end("kill");
  await goOn(rig);
  const open = vi.spyOn(rig.node(3).kv, "open");
  await rig.run(rig.open(rig.node(3)));
  await rig.settle();
  const [, options] = open.mock.calls.find(([path]) => /p1\d{3}\/blocks/.test(path))!;
  expect(options?.flushAtCloseBytes).toBeGreaterThan(0);
});
