import { afterEach, describe, expect, test, vi } from "vitest";
import { ByteReader, readFile, SeededRandom, silentLogger } from "../../../src/base/index.ts";
import { SimProcessDisk } from "../../../src/base/sim-process-disk.ts";
import { DurableKv } from "../../../src/store/durable-kv.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { type MapCopy, mapCopySizesDefault, readMapCopy } from "../../../src/store/map/map-copy.ts";
import { RowCache } from "../../../src/store/map/row-cache.ts";
import { checkCopies } from "../../../src/store/spot-check.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const dir = "data/db/state/s0002";
/** A tenth of a megabyte stands for gigabytes. */
const small = {
  wholeBytesMax: 4_000,
  partBytes: 2_000,
  bytesMax: 100_000,
  changedKeysMin: 100,
  cachedKeysMax: 0,
};

afterEach(() => void vi.restoreAllMocks());

const machine = (seed: number, mapCopySizes = small) =>
  new StoreMachine({ seed, store: { shards: 1, stateShards: 1, mapCopySizes } });

function write(m: StoreMachine, store: LocalStore, key: string, value: string | undefined) {
  const writes = [{ key, value: value === undefined ? undefined : Buffer.from(value) }];
  const written = new Promise<void>((resolve, reject) => {
    store.state(key).write(writes, [], (error) => (error ? reject(error) : resolve()));
  });
  return m.clock.complete(written);
}

async function all(m: StoreMachine, store: LocalStore): Promise<Record<string, string>> {
  const entries = await m.clock.complete(store.stateShards[0]!.list("k", { countMax: 1_000 }));
  return Object.fromEntries(entries.map(({ key, value }) => [key, value.toString()]));
}

const copies = async (m: StoreMachine): Promise<string[]> => {
  const entries = await m.clock.complete(m.disk.attach().list(dir));
  return entries.map(({ name }) => name).filter((name) => name.startsWith("map.copy"));
};

/** Undefined for what was deleted. */
async function copiedTexts(m: StoreMachine): Promise<Record<string, string | undefined>> {
  const place = { dir, quarantineDir: "aside", disk: m.disk.attach(), logger: silentLogger };
  const { rows } = (await m.clock.complete(readMapCopy(place))) as MapCopy;
  const textOf = (key: string) => Buffer.from(key, "latin1").toString().replace("\0", "/");
  return Object.fromEntries([...rows].map(([key, row]) => [textOf(key), row?.toString("utf8", 9)]));
}

/** Rows far above what is copied as one file; then some change, go and come, over three checkpoints. */
async function fill(m: StoreMachine): Promise<Record<string, string>> {
  const { store } = await m.boot();
  for (let n = 0; n < 100; n++) await write(m, store, `k/${n}`, `first ${n}`.padEnd(200, "."));
  await m.clock.complete(store.checkpoint());
  for (let round = 0; round < 3; round++) {
    await write(m, store, `k/${round}`, `changed ${round}`);
    await write(m, store, `k/${10 + round}`, undefined);
    // More than are looked up together.
    for (let n = 0; n < 40; n++) await write(m, store, `k/new${round}-${n}`, "new");
    await m.clock.complete(store.checkpoint());
  }
  // The log lets go of what is checkpointed: only the copies have it then.
  for (let n = 0; n < 40; n++) await write(m, store, `other/${n}`, "x".repeat(3_000));
  for (let n = 0; n < 40; n++) await write(m, store, `other/${n}`, undefined);
  await m.clock.complete(store.checkpoint());
  await m.clock.advance(1_000);
  return all(m, store);
}

describe("the copy of many rows", () => {
  test("is in parts: all rows once, then what changed; older parts go", async () => {
    const m = machine(1);
    await fill(m);
    const names = await copies(m);
    expect(names.length).toBeGreaterThan(4);
    const groups = new Set(names.flatMap((name) => /-(\d+)-/.exec(name)?.[1] ?? []));
    expect(groups.size).toBe(1);
  });

  test.each([
    { cachedKeysMax: 10, changed: 200, group: 1 },
    { cachedKeysMax: 10, changed: 201, group: 2 },
    { cachedKeysMax: 300, changed: 300, group: 1 },
    { cachedKeysMax: 300, changed: 301, group: 2 },
    { cachedKeysMax: 900, changed: 801, group: 2 },
  ])(
    "of 800 is group $group when $changed have changed, of $cachedKeysMax that may be cached",
    async ({ cachedKeysMax, changed, group }) => {
      const m = machine(7, { ...small, cachedKeysMax });
      const { store } = await m.boot();
      for (const count of [800, changed]) {
        for (let n = 0; n < count; n++) await write(m, store, `k/${n}`, "a");
        await m.clock.complete(store.checkpoint());
      }
      expect(await copies(m)).toContain(`map.copy-${group}-0`);
    },
  );

  test.each([
    { keyCount: 10, times: 3, group: 1 },
    { keyCount: 11, times: 1, group: 2 },
  ])(
    "remembers a long key as one for each KiB: group $group behind $keyCount of them",
    async ({ keyCount, times, group }) => {
      const m = machine(7, { ...small, bytesMax: 1_000_000 });
      const { store } = await m.boot();
      for (let n = 0; n < 100; n++) await write(m, store, `k/${n}`, "a".repeat(200));
      await m.clock.complete(store.checkpoint());
      for (let n = 0; n < keyCount * times; n++) {
        await write(m, store, `k/${n % keyCount}`.padEnd(10_000, "."), "b");
      }
      await m.clock.complete(store.checkpoint());
      expect(await copies(m)).toContain(`map.copy-${group}-0`);
      expect(await copiedTexts(m)).toEqual(await all(m, store));
    },
  );

  test("cuts much that has changed into parts too", async () => {
    const m = machine(8);
    const { store } = await m.boot();
    const partsAfter = async (count: number, letter: string): Promise<number> => {
      for (let n = 0; n < count; n++) await write(m, store, `k/${n}`, letter.repeat(200));
      await m.clock.complete(store.checkpoint());
      return (await copies(m)).length;
    };
    const before = await partsAfter(200, "a");
    expect((await partsAfter(50, "b")) - before).toBe(5);
    const expected = await all(m, store);
    m.kill();
    m.kv.hollow(`${dir}/map`);
    expect(await all(m, (await m.boot()).store)).toEqual(expected);
  });

  test("is written anew by a compaction: what was deleted is in no part of it", async () => {
    const m = machine(9);
    const { store } = await m.boot();
    for (let n = 0; n < 100; n++) await write(m, store, `k/${n}`, `first ${n}`.padEnd(200, "."));
    await m.clock.complete(store.checkpoint());
    for (let n = 0; n < 99; n++) await write(m, store, `k/${n}`, undefined);
    await m.clock.complete(store.checkpoint());
    expect((await copies(m)).length).toBeGreaterThan(4);
    await m.clock.complete(store.operator.compact());
    expect(await copies(m)).toEqual(["map.copy"]);
    m.kill();
    expect(await all(m, (await m.boot()).store)).toHaveProperty("k/99");
  });

  test.each(["damage", "hollow"] as const)("mends a store with %s wholly", async (how) => {
    const m = machine(2);
    const expected = await fill(m);
    m.kill();
    m.kv[how](`${dir}/map`);
    for (let start = 0; start < 2; start++) {
      const { store } = await m.boot();
      expect(await all(m, store)).toEqual(expected);
      expect(store.operator.alarms()).toEqual([]);
      m.crash();
    }
    const mended = m.events.filter(({ event }) => event === "store.map_mended");
    expect(mended.map(({ fields }) => fields?.isComplete)).toEqual([true]);
  });

  async function beyondMending(): Promise<StoreMachine> {
    const m = machine(3);
    await fill(m);
    m.kill();
    m.disk.flipBit(`${dir}/${(await copies(m)).find((name) => name.endsWith("-1"))}`, 300);
    m.kv.hollow(`${dir}/map`);
    return m;
  }

  test("with a rotten part is no copy, and says so", async () => {
    const m = await beyondMending();
    await m.boot();
    const mended = m.events.filter(({ event }) => event === "store.map_mended");
    expect(mended.map(({ fields }) => fields?.isComplete)).toEqual([false]);
    expect(m.events.map(({ event }) => event)).toContain("store.copy_damaged");
  });

  test("that cannot mend its store leaves an alarm, at each start within a week", async () => {
    const m = await beyondMending();
    const dayUs = 24 * 3600 * 1_000_000;
    // The start that finds it tells, however old the rows were.
    for (const days of [8, -2]) {
      m.clock.stepWall(days * dayUs);
      const { store } = await m.boot();
      expect(store.operator.alarms()).toMatchObject([
        {
          name: "data_damaged",
          subject: "shard 2 of state",
          message: expect.stringMatching(/^rows/),
        },
      ]);
      m.crash();
    }
    m.clock.stepWall(2 * dayUs);
    expect((await m.boot()).store.operator.alarms()).toEqual([]);
  });

  test("cut short by a full volume stands as it was before, and is made whole later", async () => {
    const m = machine(4);
    const { store } = await m.boot();
    for (let n = 0; n < 100; n++) await write(m, store, `k/${n}`, "a".repeat(200));
    await m.clock.complete(store.checkpoint());
    await write(m, store, "k/1", "b");
    m.disk.inject({ on: "write", path: "map.copy", times: 1, fails: "ENOSPC" });
    await m.clock.complete(store.checkpoint());
    await write(m, store, "k/2", "c");
    await m.clock.complete(store.checkpoint());
    const expected = await all(m, store);
    m.kill();
    m.kv.hollow(`${dir}/map`);
    const again = (await m.boot()).store;
    expect(await all(m, again)).toEqual(expected);
  });

  test("of the process before stays whole when the first one of the next is cut short", async () => {
    const m = machine(6);
    const first = (await m.boot()).store;
    for (let n = 0; n < 100; n++) await write(m, first, `k/${n}`, "a".repeat(200));
    await m.clock.complete(first.checkpoint());
    const expected = await all(m, first);
    m.kill();
    const second = (await m.boot()).store;
    // They fill the first part, and the log lets go of the others.
    for (let n = 0; n < 120; n++) await write(m, second, `before/${n}`, "b".repeat(500));
    m.disk.inject({ on: "write", path: "-1.new", fails: "ENOSPC" });
    await m.clock.complete(second.checkpoint());
    await m.clock.advance(1_000);
    expect(m.events.map(({ event }) => event)).toContain("store.copy_failed");
    m.kill();
    m.disk.heal();
    m.kv.hollow(`${dir}/map`);
    expect(await all(m, (await m.boot()).store)).toEqual(expected);
  });

  test("cut short again and again takes the room of one more at most", async () => {
    const m = machine(8);
    const { store } = await m.boot();
    for (let round = 0; round < 5; round++) {
      for (let n = 0; n < 110; n++) await write(m, store, `k/${n}`, "a".repeat(200));
      await m.clock.complete(store.checkpoint());
      if (round === 0) m.disk.inject({ on: "write", path: "-2.new", times: 99, fails: "ENOSPC" });
    }
    const groups = (await copies(m)).flatMap((name) => /-(\d+)-/.exec(name)?.[1] ?? []);
    expect(new Set(groups)).toEqual(new Set(["1", "2"]));
  });

  test("has the changes of a checkpoint that failed on its way", async () => {
    const m = machine(10);
    const { store } = await m.boot();
    for (let n = 0; n < 100; n++) await write(m, store, `k/${n}`, "a".repeat(200));
    await m.clock.complete(store.checkpoint());
    for (let n = 0; n < 110; n++) await write(m, store, `k/new${n}`, "b".repeat(200));
    vi.spyOn(DurableKv.prototype, "cursor").mockRejectedValueOnce(new Error("opened anew"));
    await expect(m.clock.complete(store.checkpoint())).rejects.toThrow();
    await write(m, store, "k/1", "c");
    await m.clock.complete(store.checkpoint());
    const expected = await all(m, store);
    m.kill();
    m.kv.damage(`${dir}/map`);
    expect(await all(m, (await m.boot()).store)).toEqual(expected);
  });

  test("above the limit there is none, and what was there goes", async () => {
    const m = machine(5);
    const { store } = await m.boot();
    for (let n = 0; n < 20; n++) await write(m, store, `k/${n}`, "a".repeat(500));
    await m.clock.complete(store.checkpoint());
    expect(await copies(m)).not.toEqual([]);
    for (let n = 0; n < 300; n++) await write(m, store, `k/${n}`, "a".repeat(500));
    await m.clock.complete(store.checkpoint());
    expect(await copies(m)).toEqual([]);
    expect(m.events.map(({ event }) => event)).toContain("store.map_too_large_to_copy");
  });

  async function aboveLimit() {
    const m = machine(5);
    const { store } = await m.boot();
    for (let n = 0; n < 300; n++) await write(m, store, `k/${n}`, "a".repeat(500));
    await m.clock.complete(store.checkpoint());
    return { m, store };
  }

  test("above the limit is not tried again for an hour", async () => {
    const { m, store } = await aboveLimit();
    const triedAt: number[] = [];
    for (let minutes = 25; minutes <= 150; minutes += 25) {
      await m.clock.advance(25 * 60_000);
      await write(m, store, "k/1", `${minutes}`);
      m.events.length = 0;
      await m.clock.complete(store.checkpoint());
      if (m.events.some(({ event }) => event === "store.map_too_large_to_copy"))
        triedAt.push(minutes);
    }
    expect(triedAt).toEqual([75, 150]);
  });

  test("that could not be removed above the limit goes with the next checkpoint", async () => {
    const m = machine(5);
    const { store } = await m.boot();
    const copiesBehind = async (count: number): Promise<string[]> => {
      for (let n = 0; n < count; n++) await write(m, store, `k/${n}`, "a".repeat(500));
      await m.clock.complete(store.checkpoint());
      return copies(m);
    };
    await copiesBehind(5);
    const { remove } = SimProcessDisk.prototype;
    const failing = vi.spyOn(SimProcessDisk.prototype, "remove");
    failing.mockImplementation(function (this: SimProcessDisk, path) {
      return path.endsWith("map.copy") ? Promise.reject(new Error("EIO")) : remove.call(this, path);
    });
    expect(await copiesBehind(300)).toEqual(["map.copy"]);
    failing.mockRestore();
    expect(await copiesBehind(1)).toEqual([]);
  });

  test.each([
    ["deleted", undefined],
    ["written large", "b".repeat(600)],
  ])("is written anew where more than a quarter of the rows are %s", async (_, value) => {
    const m = machine(7, { ...small, bytesMax: 1_000_000, cachedKeysMax: 900 });
    const { store } = await m.boot();
    for (let n = 0; n < 600; n++) await write(m, store, `k/${n}`, "a".repeat(300));
    await m.clock.complete(store.checkpoint());
    for (const [count, group] of [
      [150, 1],
      [151, 2],
    ] as const) {
      // Each twice: a key counts once.
      for (let round = 0; round < 2; round++) {
        for (let n = 0; n < count; n++) await write(m, store, `k/${n}`, value);
        await m.clock.advance(2_000);
      }
      await m.clock.complete(store.checkpoint());
      expect(await copies(m)).toContain(`map.copy-${group}-0`);
    }
  });

  test("is back with the compaction that finds the rows below the limit", async () => {
    const { m, store } = await aboveLimit();
    for (let n = 100; n < 300; n++) await write(m, store, `k/${n}`, undefined);
    await m.clock.complete(store.checkpoint());
    await m.clock.complete(store.operator.compact());
    expect(await copiedTexts(m)).toEqual(await all(m, store));
  });

  test("begins at 1 MiB and ends at 1 GiB", () => {
    expect(mapCopySizesDefault).toMatchObject({ wholeBytesMax: 2 ** 20, bytesMax: 2 ** 30 });
  });
});

describe("the copy of what has changed", () => {
  async function changedBehindCopy(count: number) {
    const m = machine(1, { ...small, changedKeysMin: count, partBytes: 50_000 });
    const { store } = await m.boot();
    for (let n = 0; n < 100; n++) await write(m, store, `k/${n}`, "a".repeat(200));
    await m.clock.complete(store.checkpoint());
    for (let n = 0; n < count; n++) await write(m, store, `k/${n}`, n % 2 ? undefined : "b");
    return { m, store };
  }

  test.each([
    ["has the rows", false, 0],
    ["has forgotten them", true, 45],
  ])("where the cache %s asks the store for so many", async (_, forgets, count) => {
    const { m, store } = await changedBehindCopy(90);
    if (forgets) vi.spyOn(RowCache.prototype, "get").mockReturnValue(undefined);
    const gets = vi.spyOn(DurableKv.prototype, "get");
    await m.clock.complete(store.checkpoint());
    expect(gets.mock.calls.filter(([key]) => Buffer.from(key).includes("k\0"))).toHaveLength(count);
    expect(await copiedTexts(m)).toEqual(await all(m, store));
  });

  test("takes some hundred rows in a turn", async () => {
    const { m, store } = await changedBehindCopy(1_600);
    const gets = vi.spyOn(RowCache.prototype, "get");
    const checkpoint = store.checkpoint();
    const seen = new Set<number>();
    const soon = m.clock.soon.bind(m.clock);
    vi.spyOn(m.clock, "soon").mockImplementation((task) => {
      seen.add(gets.mock.calls.length);
      soon(task);
    });
    await m.clock.complete(checkpoint);
    expect([...seen]).toEqual(expect.arrayContaining([256, 512, 768]));
  });

  test.each([1, 2, 3, 4])(
    "is never behind its checkpoint, whatever goes on (seed %i)",
    async (seed) => {
      const random = new SeededRandom(seed);
      const m = machine(seed, { ...small, cachedKeysMax: 100 });
      const { store } = await m.boot();
      const { get } = RowCache.prototype;
      vi.spyOn(RowCache.prototype, "get").mockImplementation(function (this: RowCache, key) {
        return random.chance(0.3) ? undefined : get.call(this, key);
      });
      const change = (text: string): Promise<void> => {
        const key = `k/${["", "é", "😀", "x".repeat(600)][random.below(4)]}${random.below(40)}`;
        return write(m, store, key, random.chance(0.3) ? undefined : text.repeat(random.below(40)));
      };
      for (let round = 0; round < 12; round++) {
        for (let left = random.below(60); left > 0; left--) await change(`${round}`);
        const overtaken = store.checkpoint();
        for (let left = random.below(10); left > 0; left--) await change("beside");
        await m.clock.complete(overtaken);
        await m.clock.complete(store.checkpoint());
        expect(await copiedTexts(m)).toEqual(await all(m, store));
      }
    },
  );
});

describe("the next process", () => {
  async function stop(m: StoreMachine, store: LocalStore): Promise<void> {
    await m.clock.complete(store.checkpoint());
    await m.clock.complete(store.close());
    m.kill();
  }

  async function copied(seed: number, sizes = small) {
    const m = machine(seed, sizes);
    const { store } = await m.boot();
    for (let n = 0; n < 100; n++) await write(m, store, `k/${n}`, "a".repeat(200));
    await stop(m, store);
    return { m, store: (await m.boot()).store };
  }

  /** Of the copy behind a start and a checkpoint, which has all rows. */
  async function groupsBehindStart(m: StoreMachine, value = "c"): Promise<string[]> {
    const { store } = await m.boot();
    await write(m, store, "k/50", value);
    await m.clock.complete(store.checkpoint());
    expect(await copiedTexts(m)).toEqual(await all(m, store));
    await stop(m, store);
    return [...new Set((await copies(m)).flatMap((name) => /-(\d+)-/.exec(name)?.[1] ?? []))];
  }

  test.each([2_000, 50_000])("goes on with parts of %i bytes", async (partBytes) => {
    const { m, store } = await copied(1, { ...small, partBytes });
    await write(m, store, "k/1", "b");
    await write(m, store, "k/2", undefined);
    await stop(m, store);
    expect(await groupsBehindStart(m)).toEqual(["1"]);
  });

  test("copies all rows once the changes of all processes are as large", async () => {
    const { m, store } = await copied(2);
    await stop(m, store);
    for (const group of ["1", "1", "2"]) {
      expect(await groupsBehindStart(m, "c".repeat(12_000))).toEqual([group]);
    }
  });

  test("copies all rows where a part is rotten, which the doctor finds too", async () => {
    const { m, store } = await copied(3);
    await stop(m, store);
    m.disk.flipBit(`${dir}/map.copy-1-3`, 300);
    const { damaged } = await m.clock.complete(checkCopies(m.disk.attach(), "data/db"));
    expect(damaged).toEqual([2]);
    expect(await groupsBehindStart(m)).toEqual(["2"]);
  });

  test("copies all rows where the copy is older than the checkpoint", async () => {
    const { m, store } = await copied(4);
    await write(m, store, "k/1", "b");
    m.disk.inject({ on: "write", path: "map.copy", times: 1, fails: "ENOSPC" });
    await stop(m, store);
    expect(await groupsBehindStart(m)).toEqual(["2"]);
  });

  test.each([
    [1_300, "kill"],
    [3_000, "kill"],
    [1_300, "close"],
  ])("copies a row that the log has lost, %i ms before a %s", async (ms, end) => {
    const { m, store } = await copied(5);
    await write(m, store, "k/1", "only in the store");
    await m.clock.advance(ms);
    if (end === "close") await m.clock.complete(store.close());
    m.kill();
    const disk = m.disk.attach();
    for (const { name } of await m.clock.complete(disk.list("data/log"))) {
      const path = `data/log/${name}`;
      const at = (await m.clock.complete(readFile(disk, path))).indexOf("only in the store");
      if (at >= 0) m.disk.flipBit(path, 8 * at);
    }
    expect(await groupsBehindStart(m)).toEqual(["2"]);
  });
});

test.each([
  ["one file", 10],
  ["parts", 100],
])("a start decodes the rows of a copy in %s only for a damaged store", async (_, count) => {
  const m = machine(10);
  const { store } = await m.boot();
  const value = "copied".padEnd(200, ".");
  for (let n = 0; n < count; n++) await write(m, store, `k/${n}`, value);
  await m.clock.complete(store.checkpoint());
  const decodedByStart = async (): Promise<number> => {
    const read = vi.spyOn(ByteReader.prototype, "bytes");
    await m.boot();
    const { length } = read.mock.results.filter((each) => each.value.includes(value));
    read.mockRestore();
    return length;
  };
  m.kill();
  expect(await decodedByStart()).toBe(0);
  m.kill();
  m.kv.hollow(`${dir}/map`);
  expect(await decodedByStart()).toBeGreaterThanOrEqual(count);
});
