import { expect, onTestFinished, test, vi } from "vitest";
import { syncFully } from "../../../src/base/index.ts";
import { segmentHeaderBytes } from "../../../src/log/format.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { MapShard } from "../../../src/store/map/map-shard.ts";
import { FirstReplicaRun } from "../../support/first-replica-run.ts";
import { LogHarness, makeRecord } from "../../support/log-harness.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const segment = "data/log/00000001.wal";

const harms = {
  removed: ({ disk }: StoreMachine) => disk.remove(segment).then(() => disk.syncDir("data/log")),
  garbled: async ({ disk }: StoreMachine) => disk.garble(segment, 0, 64 * 1024),
  shortened: async ({ disk }: StoreMachine) => {
    const file = await disk.open(segment, "write");
    await file.truncate(disk.peek(segment).indexOf("kept") + 300);
    await syncFully(file);
  },
};

async function put(m: StoreMachine, store: LocalStore, value: string): Promise<void> {
  await m.clock.complete(append(store, appendRequest("t", value)));
}

async function harmed(harm: keyof typeof harms, seed = 1): Promise<StoreMachine> {
  const m = new StoreMachine({ seed, store: { shards: 1 } });
  const { store } = await m.boot();
  await put(m, store, "kept");
  await m.clock.complete(store.checkpoint());
  await put(m, store, "lost".repeat(200));
  await m.clock.advance(100);
  m.kill();
  await m.clock.complete(harms[harm](m));
  return m;
}

async function bootAndRead(m: StoreMachine): Promise<Reader> {
  const reader = new Reader((await m.boot()).store, ["#"], new Map());
  await m.clock.advance(100);
  return reader;
}

test.each(["removed", "garbled", "shortened"] as const)(
  "readers hear of an only segment that was %s, wherever the start that found it was cut off",
  async (harm) => {
    for (let ms = 0, isStarted = false; !isStarted; ms++) {
      const m = await harmed(harm, ms);
      void m.open().then(async ({ store }) => {
        await store.start();
        isStarted = true;
      });
      await m.clock.advance(ms);
      m[ms % 2 === 0 ? "kill" : "crash"]();
      const reader = await bootAndRead(m);
      expect(reader.values).toEqual(["kept"]);
      expect(reader.missedReports, `after ${ms} ms`).toMatchObject([{ reason: "damaged" }]);
    }
  },
);

test("a loss is remembered through several starts that are cut off", async () => {
  const m = await harmed("removed");
  for (let start = 0; start < 3; start++) {
    await m.clock.complete(m.open());
    await m.clock.advance(100);
    m.crash();
  }
  expect((await bootAndRead(m)).missedReports).toMatchObject([{ reason: "damaged" }]);
});

test("a loss that all shards have recorded is no damage to the next start", async () => {
  const m = await harmed("removed");
  await m.boot();
  m.crash();
  expect((await m.boot()).log.damage).toEqual([]);
});

test("a start that has no room to note the loss goes on, and tells of it", async () => {
  const m = await harmed("removed");
  m.disk.inject({ on: "open", path: "log/lost-", fails: "ENOSPC" });
  expect((await bootAndRead(m)).missedReports).toMatchObject([{ reason: "damaged" }]);
  expect(m.events.map(({ event }) => event)).toContain("log.loss_note_failed");
});

test("a shard with records behind a lost flush is clear at the next start too", async () => {
  const harness = new LogHarness({ settings: { keepsLoss: true } });
  const log = await harness.open();
  const ends: number[] = [];
  for (const shard of [1, 2]) {
    await harness.appendAll(log, [makeRecord(shard, 1)]);
    ends.push(segmentHeaderBytes + log.counters.bytes);
  }
  await harness.appendAll(log, [makeRecord(1, 2)]);
  await harness.close(log);
  harness.disk.garble(segment, ends[0]!, 8);
  for (let start = 0; start < 2; start++) {
    const again = await harness.open();
    expect([again.gapsOf(1).length, again.gapsOf(2).length, again.damage.length]).toEqual([
      0, 1, 1,
    ]);
    expect(await harness.names()).toContain("lost-3");
    await harness.close(again);
  }
});

test("a start that has no room to take the note away goes on", async () => {
  const m = await harmed("removed");
  const { store } = await m.clock.complete(m.open());
  m.disk.inject({ on: "names", path: "log/lost-", fails: "ENOSPC" });
  await m.clock.complete(store.start());
  expect(m.events.map(({ event }) => event)).toContain("log.loss_note_failed");
});

async function segments({ clock, disk }: StoreMachine): Promise<string[]> {
  const entries = await clock.complete(disk.list("data/log"));
  return entries.map(({ name }) => `data/log/${name}`).filter((path) => path.endsWith(".wal"));
}

function lossCount(m: StoreMachine): number {
  return m.events.filter(({ event }) => event === "store.entries_lost").length;
}

test.each(["removed", "garbled", "shortened"] as const)(
  "a reader that has passed a segment that was %s hears of the loss of all that came behind",
  async (harm) => {
    const m = await harmed(harm);
    const { store } = await m.boot();
    const before = new Reader(store, ["#"], new Map());
    await m.clock.advance(100);
    const positions = new Map(before.subscriber.positions());
    await put(m, store, "lost too");
    await m.clock.advance(100);
    m.kill();
    for (const path of await segments(m)) await m.clock.complete(m.disk.remove(path));
    const reader = new Reader((await m.boot()).store, ["#"], positions);
    await m.clock.advance(100);
    expect(reader.values).toEqual([]);
    expect(reader.missedReports).toMatchObject([{ reason: "damaged" }]);
  },
);

/** The last entry of the messages has rotted, in a segment that a sound shard needs. */
async function rottedBesideOther(seed: number): Promise<StoreMachine> {
  const m = new StoreMachine({ seed, store: { shards: 1 } });
  const { store } = await m.boot();
  await put(m, store, "rotted");
  const writes = [{ key: "k", value: Buffer.from("v") }];
  await m.clock.complete(new Promise((done) => store.state("x").write(writes, [], done)));
  m.kill();
  m.disk.garble(segment, m.disk.peek(segment).indexOf("rotted"), 6);
  return m;
}

test.each(["removed", "garbled", "shortened", "rotted"] as const)(
  "what was %s is not told again behind a start that came to its end",
  async (harm) => {
    for (let seed = 0; seed < 8; seed++) {
      const m = await (harm === "rotted" ? rottedBesideOther(seed) : harmed(harm, seed));
      await m.boot();
      const count = lossCount(m);
      expect(count).toBeGreaterThan(0);
      m.crash();
      await m.boot();
      expect(lossCount(m), `seed ${seed}`).toBe(count);
    }
  },
);

test("a checkpoint of a sound shard that hangs does not hold up a start behind a loss", async () => {
  const m = await rottedBesideOther(1);
  const { store } = await m.clock.complete(m.open());
  const hung = vi.spyOn(MapShard.prototype, "capture").mockReturnValue({
    prepare: () => new Promise(() => undefined),
    addRows: () => undefined,
    finish: () => undefined,
  });
  onTestFinished(() => hung.mockRestore());
  await m.clock.complete(store.start(), 11_000);
  expect(hung).toHaveBeenCalled();
});

test("a quiet shard whose last entry has rotted does not keep the log, and goes on", async () => {
  const m = await rottedBesideOther(1);
  const { store, log } = await m.boot();
  await m.clock.complete(store.checkpoint());
  expect(log.pinnedBy()).toBeUndefined();
  await put(m, store, "next");
  m.crash();
  expect((await bootAndRead(m)).values).toEqual(["next"]);
  expect(lossCount(m)).toBe(1);
});

test("a directory with the note of a loss becomes a first replica, and has recorded it", async () => {
  const run = new FirstReplicaRun(1);
  const m = run.machine;
  await run.fill();
  await m.clock.complete(harms.removed(m));
  await m.clock.complete(m.open());
  m.kill();
  const hasNote = () => m.clock.complete(m.disk.exists("data/log/lost-1"));
  expect(await hasNote()).toBe(true);
  const count = lossCount(m);
  await run.become();
  expect(lossCount(m)).toBeGreaterThan(count);
  expect(await hasNote()).toBe(false);
  await run.heldByMember();
});

test.each(["removed", "garbled", "shortened"] as const)(
  "a database that is made behind a start that found a segment %s has lost nothing",
  async (harm) => {
    const m = await harmed(harm);
    const { store } = await m.boot();
    const count = lossCount(m);
    const spec = { name: "later", shards: 1, topics: ["later/#"] };
    await m.clock.complete(store.operator.createDatabase(spec));
    expect(lossCount(m)).toBe(count);
    m.crash();
    await m.boot();
    expect(lossCount(m)).toBe(count);
  },
);

test("what a slab loses right before what the log has lost is told too", async () => {
  const m = await harmed("removed");
  await m.stop(await m.boot());
  for (const path of m.kv.paths) if (/\/(blocks|index)$/.test(path)) m.kv.hollow(path, () => false);
  const reader = await bootAndRead(m);
  expect(reader.values).toEqual([]);
  expect(reader.missedReports).toMatchObject([{ count: 1 }, { estimated: true }]);
});

/** The same, but nothing says whose flush it was; the sound shard takes no checkpoint. */
async function holeBesideStuck(how: "hangs" | "fails") {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store, log } = await m.boot();
  await m.clock.advance(100);
  const offset = segmentHeaderBytes + log.counters.bytes;
  await put(m, store, "rotted");
  const writes = [{ key: "k", value: Buffer.from("v") }];
  await m.clock.complete(new Promise((done) => store.state("x").write(writes, [], done)));
  m.kill();
  m.disk.garble(segment, offset, 8);
  const next = await m.clock.complete(m.open());
  const stuck = vi.spyOn(MapShard.prototype, "capture").mockReturnValue({
    prepare: () => new Promise((_, reject) => how === "fails" && reject(new Error("no"))),
    addRows: () => undefined,
    finish: () => undefined,
  });
  onTestFinished(() => stuck.mockRestore());
  const startAndCrash = async () => {
    await m.clock.complete(next.store.start(), 21_000);
    m.crash();
    stuck.mockRestore();
  };
  return { m, startAndCrash };
}

test.each(["hangs", "fails"] as const)(
  "a loss is not told again because the checkpoint of a sound shard %s",
  async (how) => {
    const { m, startAndCrash } = await holeBesideStuck(how);
    await startAndCrash();
    const count = lossCount(m);
    const { store } = await m.boot();
    expect(lossCount(m)).toBe(count);
    expect(String((await m.clock.complete(store.state("x").get("k")))?.value)).toBe("v");
    m.crash();
    expect((await bootAndRead(m)).missedReports).toMatchObject([{ reason: "damaged" }]);
  },
);

test.each([{ hangs: true }, { fails: "ENOSPC" }] as const)(
  "a start behind a loss goes on where a sound shard cannot be copied out either: %o",
  async (fault) => {
    const { m, startAndCrash } = await holeBesideStuck("hangs");
    m.disk.inject({ on: "write", path: "backlog-", ...fault });
    await startAndCrash();
    const { store } = await m.boot();
    expect(String((await m.clock.complete(store.state("x").get("k")))?.value)).toBe("v");
  },
);

test("a configured database that was lost with its record and its folder is told of it", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  await m.clock.complete((await m.boot()).store.checkpoint());
  const restart = async () => {
    const databases = [{ name: "later", shards: 1, topics: ["t"] }];
    const { store } = await m.clock.complete(m.open({ databases }));
    await m.clock.complete(store.start());
    return store;
  };
  m.kill();
  await put(m, await restart(), "lost");
  m.crash();
  for (const path of await segments(m)) await m.clock.complete(m.disk.remove(path));
  for (const path of m.kv.paths.filter((each) => each.includes("/later/"))) {
    await m.clock.complete(m.kv.attach().destroy(path));
  }
  await m.clock.complete(m.disk.removeDir("data/db/later"));
  const fields = expect.objectContaining({ shard: (await restart()).shardOf("t", "p") });
  expect(m.events).toContainEqual({ event: "store.entries_lost", fields });
});
