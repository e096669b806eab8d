// Rows of last matches: what waits for a checkpoint, which may never come.

import { describe, expect, onTestFinished, test, vi } from "vitest";
import { SeededRandom } from "../../../src/base/index.ts";
import { WordTable } from "../../../src/store/core/place.ts";
import { InterestTable } from "../../../src/store/pools/interest.ts";
import { unsettledMax } from "../../../src/store/pools/long-lists.ts";
import { MatchTimesTable } from "../../../src/store/pools/match-times.ts";
import type { RowChange, RowPieces, ShardStore } from "../../../src/store/shard-store.ts";
import { CachedTrie } from "../../../src/topic/index.ts";

const nowhere: ReadonlyMap<number, number> = new Map();

function createTable(shards = 1): InterestTable<object> {
  const table = new InterestTable<object>(() => 0);
  for (let shard = 1; shard <= shards; shard++) table.addShard(shard);
  return table;
}

const lasting = (topic: string) => ({ topic, expiryUs: 0 });

/** The rows of one shard's store, by filter. */
class Rows {
  readonly rows = new Map<string, Buffer>();

  readonly store = {
    checkpoint: { timeUs: 0 },
    scanTexts: async (prefix: Buffer, visit: (key: string, value: Buffer) => void) => {
      for (const [text, value] of this.rows) visit(`${prefix}${text}`, value);
    },
  } as unknown as ShardStore;

  write(piece: readonly RowChange[]): void {
    for (const [key, value] of piece) {
      if (value === undefined) this.rows.delete(key.toString("utf8", 1));
      else this.rows.set(key.toString("utf8", 1), value);
    }
  }

  /** A checkpoint that comes about. */
  takeFrom(table: InterestTable<object>, pieces: RowPieces = table.takeChanges(0)): void {
    for (let isLast = false; !isLast;) {
      const { done = false, value } = pieces.next();
      this.write(value);
      isLast = done;
    }
    table.finish(0, true);
  }
}

test("filters that come and go while no checkpoint is taken leave nothing behind", () => {
  const table = createTable(3);
  const use = {};
  for (let n = 0; n < 10_000; n++) {
    const filter = `a/${n}/+`;
    const entry = table.addUse(filter, nowhere, use);
    // Every other is granted QoS 0, and not counted.
    if (n % 2 === 0) {
      table.add(filter, nowhere);
      table.match(0, lasting(`a/${n}/x`), n + 1);
      table.remove(filter);
    }
    table.removeUse(entry, use);
  }
  expect([table.filterCount, table.dirtyCount]).toEqual([0, 0]);
});

test("topics of more than a kilobyte are matched and not remembered", () => {
  const table = createTable();
  table.add("t/+", nowhere);
  for (const length of [1022, 1023, 60_000]) {
    expect(table.wants(`t/${"x".repeat(length)}`)).toBe(true);
  }
  expect(table.cachedCount).toBe(1);
});

test("a place keeps its matches while filters of other branches come and go", () => {
  const table = createTable();
  const place = new WordTable(10).place(1, [], true);
  const wide = table.add("t/#", nowhere);
  expect(table.rowsAt("t/1", place)).toEqual([wide]);
  const matches = vi.spyOn(CachedTrie.prototype, "match");
  table.add("t/2/#", nowhere);
  expect([table.rowsAt("t/1", place), matches.mock.calls]).toEqual([[wide], []]);
  matches.mockRestore();
  const narrow = table.add("t/+", nowhere);
  expect(table.rowsAt("t/1", place)).toEqual([wide, narrow]);
  table.remove("t/#");
  expect(table.rowsAt("t/1", place)).toEqual([narrow]);
});

test("a filter that has a row waits until it is removed, once in each shard", () => {
  const table = createTable();
  const rows = new Rows();
  table.add("a", nowhere);
  rows.takeFrom(table);
  expect([...rows.rows.keys()]).toEqual(["a"]);
  for (let n = 0; n < 100; n++) {
    table.remove("a");
    expect(table.dirtyCount).toBe(1);
    table.add("a", nowhere);
  }
  table.remove("a");
  rows.takeFrom(table);
  expect([rows.rows.size, table.dirtyCount]).toEqual([0, 0]);
});

test("a row of an earlier start goes with its filter, though that was counted before it was read", async () => {
  const rows = new Rows();
  const before = createTable();
  for (const filter of ["kept", "given up", "never met", "only used"]) before.add(filter, nowhere);
  rows.takeFrom(before);
  const table = createTable();
  for (const filter of ["kept", "given up"]) table.add(filter, nowhere);
  table.addUse("only used", nowhere, {});
  await table.load(0, rows.store);
  table.remove("given up");
  rows.takeFrom(table);
  expect([...rows.rows.keys()]).toEqual(["kept"]);
});

describe("a checkpoint that has written its first piece", () => {
  function begin() {
    const [table, rows] = [createTable(), new Rows()];
    for (let n = 0; n < 600; n++) table.add(`a/${n}`, nowhere);
    rows.takeFrom(table);
    for (let n = 0; n < 600; n++) table.match(0, lasting(`a/${n}`), 10);
    const pieces = table.takeChanges(0);
    rows.write(pieces.next().value);
    const countAt = (timeUs: bigint): number =>
      [...rows.rows.values()].filter((row) => row.readBigUInt64BE() === timeUs).length;
    return { table, rows, pieces, countAt };
  }

  test("writes later matches where it has not been yet, and leaves the others to the next", () => {
    const { table, rows, pieces, countAt } = begin();
    expect(countAt(10n)).toBe(200);
    for (const topic of ["a/0", "a/599"]) table.match(0, lasting(topic), 20);
    rows.takeFrom(table, pieces);
    expect([countAt(10n), countAt(20n), table.dirtyCount]).toEqual([599, 1, 1]);
  });

  test("leaves no older row of a filter that comes back at a place that it has passed", () => {
    const { table, rows, pieces, countAt } = begin();
    for (const filter of ["a/599", "a/0"]) table.remove(filter);
    table.add("a/599", new Map([[1, 10]]));
    rows.takeFrom(table, pieces);
    expect(countAt(0n)).toBe(0);
    rows.takeFrom(table);
    expect([rows.rows.size, countAt(10n)]).toEqual([599, 599]);
  });

  test("and fails at the second leaves that and the rest to the next", () => {
    const { table, rows, pieces, countAt } = begin();
    pieces.next();
    table.finish(0, false);
    expect(table.dirtyCount).toBe(400);
    rows.takeFrom(table);
    expect(countAt(10n)).toBe(600);
  });
});

describe("after any history, a checkpoint leaves exactly the rows of the filters that are counted", () => {
  test.each([1, 2, 3, 4, 5, 6, 7, 8])("seed %i", async (seed) => {
    const random = new SeededRandom(seed);
    const rows = new Rows();
    const filters = ["a", "b", "c", "+", "#"];
    let table = createTable();
    let refs = new Map<string, number>();
    let write: readonly RowChange[] | undefined;
    const step: Record<string, () => Promise<void> | void> = {
      add: () => {
        const filter = random.pick(filters);
        table.add(filter, nowhere);
        refs.set(filter, (refs.get(filter) ?? 0) + 1);
      },
      remove: () => {
        const filter = random.pick(filters);
        const count = refs.get(filter) ?? 0;
        if (count === 0) return;
        table.remove(filter);
        refs.set(filter, count - 1);
      },
      match: () => void table.match(0, lasting(random.pick(["a", "b", "c"])), 1),
      capture: () => {
        write ??= table.takeChanges(0).next().value;
      },
      finish: () => {
        if (write === undefined) return;
        const committed = random.chance(0.5);
        // One that is told to have failed may have been written all the same.
        if (committed || random.chance(0.5)) rows.write(write);
        write = undefined;
        table.finish(0, committed);
      },
      start: async () => {
        table = createTable();
        write = undefined;
        refs = new Map();
        for (const filter of filters) {
          if (random.chance(0.5)) continue;
          table.add(filter, nowhere);
          refs.set(filter, 1);
        }
        await table.load(0, rows.store);
      },
    };
    const names = ["add", "add", "remove", "remove", "match", "capture", "finish", "start"];
    for (let n = 0; n < 5000; n++) {
      await step[random.pick(names)]?.();
      if (n % 50 !== 0 || write !== undefined) continue;
      rows.takeFrom(table);
      const counted = filters.filter((filter) => (refs.get(filter) ?? 0) > 0);
      expect([...rows.rows.keys()].sort()).toEqual(counted.sort());
      expect(table.dirtyCount).toBe(0);
    }
  });
});

describe("what has expired does not wait", () => {
  const waits = (table: InterestTable<object>, afterUs: number, nowUs: number) =>
    table.mayWait("a", 1, { afterUs, nowUs });

  test("nor is it waited for behind a start; what lasts and what is newer does", async () => {
    let table = createTable();
    const rows = new Rows();
    table.add("a", nowhere);
    table.match(0, lasting("a"), 10);
    table.match(0, { topic: "a", expiryUs: 500 }, 20);
    table.match(0, { topic: "a", expiryUs: 400 }, 30);
    for (const how of ["now", "behind a start"]) {
      expect(waits(table, 9, 999), how).toBe(true);
      expect(waits(table, 10, 499), how).toBe(true);
      expect(waits(table, 10, 500), how).toBe(false);
      expect(waits(table, 30, 0), how).toBe(false);
      rows.takeFrom(table);
      table = createTable();
      table.add("a", nowhere);
      await table.load(0, rows.store);
    }
  });

  test("a row from before expiries were saved, and one that is missing, say that it lasts", async () => {
    const rows = new Rows();
    const row = Buffer.alloc(8);
    row.writeBigUInt64BE(20n);
    rows.rows.set("a", row);
    const table = createTable();
    table.add("a", nowhere);
    await table.load(0, rows.store);
    expect([waits(table, 19, 999), waits(table, 20, 0)]).toEqual([true, false]);
    expect(table.mayWait("b", 1, { afterUs: 0, nowUs: 0 })).toBeUndefined();
  });
});

test("a place keeps the filters of its topic until they change, and never a long list", () => {
  const table = createTable();
  const place = new WordTable(10).place(1, [], true);
  const topic = "a/b/c/d/e/f/g/h/i";
  for (let levels = 1; levels <= 9; levels++) {
    table.add(`${topic.slice(0, 2 * levels - 1)}/#`, nowhere);
    expect(table.rowsAt(topic, place)).toHaveLength(levels);
    expect(place.matches).toHaveLength(Math.min(levels, 8));
  }
});

test("a start writes no row again that it has read", async () => {
  const rows = new Rows();
  const [before, table] = [createTable(), createTable()];
  before.add("a", nowhere);
  rows.takeFrom(before);
  for (const filter of ["a", "new"]) table.add(filter, nowhere);
  await table.load(0, rows.store);
  expect(table.dirtyCount).toBe(1);
});

test("a filter that takes the place of another during a load may have matched up to the checkpoint", async () => {
  const rows = new Rows();
  const table = createTable();
  table.add("a", nowhere);
  rows.takeFrom(table);
  Object.assign(rows.store.checkpoint, { timeUs: 70 });
  const loading = table.load(0, rows.store);
  table.remove("a");
  table.add("b", nowhere);
  await loading;
  expect(table.lastMatchUs("b", 1)).toBe(70);
});

test("times and expiries of filters stay what they were when shards are added", () => {
  const table = createTable(2);
  for (const filter of ["a", "b"]) table.add(filter, nowhere);
  table.match(1, lasting("a"), 10);
  table.match(1, { topic: "b", expiryUs: 500 }, 20);
  for (let shard = 3; shard <= 9; shard++) table.addShard(shard);
  const waits = (filter: string, nowUs: number) => table.mayWait(filter, 2, { afterUs: 0, nowUs });
  expect([waits("a", 500), waits("b", 499), waits("b", 500)]).toEqual([true, true, false]);
});

test("among many filters a load tells those that have a row from their neighbours", async () => {
  const filters = Array.from({ length: 200 }, (_, n) => `a/${n}`);
  const [rows, before, table] = [new Rows(), createTable(), createTable()];
  for (const filter of filters.filter((_, n) => n % 3 === 0)) before.add(filter, nowhere);
  rows.takeFrom(before);
  Object.assign(rows.store.checkpoint, { timeUs: 9 });
  for (const filter of filters) table.add(filter, nowhere);
  await table.load(0, rows.store);
  const times = filters.map((filter) => table.lastMatchUs(filter, 1));
  expect(times).toEqual(filters.map((_, n) => (n % 3 === 0 ? 0 : 9)));
});

test("a shard that is gone keeps no times, neither of the filters before nor of later ones", () => {
  const table = createTable(2);
  const start = new Map([1, 2].map((shard) => [shard, 7]));
  const before = table.addUse("before", start, {});
  table.removeShard(1);
  const later = table.addUse("later", start, {});
  for (const entry of [before, later]) {
    expect([0, 1].map((ordinal) => table.lastMatchOf(entry, ordinal))).toEqual([0, 7]);
  }
});

describe("many filters that match the same", () => {
  const alike = Array.from({ length: 32 }, (_, n) => {
    const words = Array.from({ length: 5 }, (_, at) => ((n >> at) & 1 ? "+" : "a"));
    return `${words.join("/")}/#`;
  });
  const topic = "a/a/a/a/a";

  function countWrites(): () => number {
    const spies = (["matched", "raise"] as const).map((name) =>
      vi.spyOn(MatchTimesTable.prototype, name),
    );
    onTestFinished(() => void vi.restoreAllMocks());
    return () => spies.reduce((sum, { mock }) => sum + mock.calls.length, 0);
  }

  test("their rows are written for the first TTV and when somebody asks, not for each", () => {
    const table = createTable();
    for (const filter of alike) table.add(filter, nowhere);
    const writes = countWrites();
    for (let n = 1; n <= 1000; n++) table.match(0, lasting(`${topic}/${n}`), n);
    expect(alike.map((filter) => table.lastMatchUs(filter, 1))).toEqual(alike.map(() => 1000));
    expect(writes()).toBe(2 * alike.length);
  });

  test("a new filter whose start lies ahead has the time of its last match", () => {
    const table = createTable();
    for (const filter of alike) table.add(filter, new Map([[1, 1000]]));
    for (const timeUs of [1, 2]) table.match(0, lasting(topic), timeUs);
    expect(table.lastMatchUs(alike[0]!, 1)).toBe(2);
  });

  test("lists that wait for somebody to ask are bounded", () => {
    const table = createTable();
    const rows = alike.map((filter) => table.add(filter, nowhere));
    const writes = countWrites();
    for (let n = 0; n <= unsettledMax; n++) {
      const list = [...rows];
      for (const timeUs of [2 * n + 1, 2 * n + 2]) table.matched(0, list, timeUs, 0);
    }
    expect(writes()).toBe((2 * unsettledMax + 1) * rows.length);
  });

  test.each([1, 2, 3, 4, 5])("all is as if each were matched by itself, seed %i", (seed) => {
    const random = new SeededRandom(seed);
    const pick = <T>(all: readonly T[]): T => all[random.below(all.length)]!;
    const tables = [createTable(2), createTable(2)] as const;
    const [together, single] = tables;
    const saved = tables.map(() => new Rows());
    const counted = new Set<string>();
    const used = new Map<string, Array<() => void>>();
    for (let timeUs = 1; timeUs <= 5000; timeUs++) {
      const [filter, ordinal, draw] = [pick(alike), random.below(2), random.below(100)];
      if (draw < 3) {
        const wasCounted = counted.delete(filter);
        for (const table of tables) wasCounted ? table.remove(filter) : table.add(filter, nowhere);
        if (!wasCounted) counted.add(filter);
      } else if (draw < 6) {
        for (const end of used.get(filter) ?? []) end();
        if (used.delete(filter)) continue;
        const ends = tables.map((table) => {
          const entry = table.addUse(filter, nowhere, table);
          return () => table.removeUse(entry, table);
        });
        used.set(filter, ends);
      } else if (draw < 7) {
        for (const [at, table] of tables.entries()) saved[at]!.takeFrom(table);
        expect(saved[0]!.rows).toEqual(saved[1]!.rows);
      } else if (draw < 12) {
        const when = { afterUs: timeUs - random.below(20), nowUs: timeUs + random.below(100) };
        const [got, wanted] = tables.map((table) => [
          table.mayWait(filter, ordinal + 1, when),
          table.lastMatchUs(filter, ordinal + 1),
          table.dirtyCount,
        ]);
        expect(got).toEqual(wanted);
      } else {
        const name = pick([topic, topic, "a/a/b/a/a", "b/a/a/a/a", "b/b/b/a/a"]);
        const expiryUs = pick([0, timeUs + random.below(100)]);
        const rows = single.rowsAt(name, undefined);
        const wanted = rows.flatMap((row) => single.matched(ordinal, [row], timeUs, expiryUs));
        const got = together.match(ordinal, { topic: name, expiryUs }, timeUs);
        expect(got.map(({ row }) => row)).toEqual(wanted.map(({ row }) => row));
      }
    }
  });
});
