// A scan of a LevelDB that nobody has written to since it was opened reads its tables itself. It gives
// what a cursor gives, and leaves to one whatever it cannot read.

import fs from "node:fs";
import { join } from "node:path";
import { afterEach, expect, test, vi } from "vitest";
import {
  type Disk,
  nodeDisk,
  SeededRandom,
  silentLogger,
  systemClock,
} from "../../src/base/index.ts";
import { createClassicDriver, type KvRange } from "../../src/kv/index.ts";
import { levelFault } from "../../src/kv/level/check.ts";
import { skimTables } from "../../src/kv/level/skim.ts";
import { DurableKv } from "../../src/store/durable-kv.ts";
import { MapSlab } from "../../src/store/map/map-slab.ts";
import { rowPrefix, ShardStore } from "../../src/store/shard-store.ts";
import { amount } from "../support/amount.ts";
import { KvBench } from "../support/store-parts.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

afterEach(() => void vi.restoreAllMocks());

function open(
  path: string,
  disk: Disk = nodeDisk,
  options = {},
  counters = { skimsGivenUp: 0 },
): Promise<DurableKv> {
  const driver = createClassicDriver({ disk });
  return DurableKv.open(path, options, {
    driver,
    clock: systemClock,
    logger: silentLogger,
    counters,
  });
}

const lineOf = (key: Buffer | string, value: Buffer) => `${key}=${value.toString("hex")}`;

async function byCursor(kv: DurableKv, range: KvRange = {}): Promise<string[]> {
  const lines: string[] = [];
  await kv.scan(range, (key, value) => lines.push(lineOf(key, value)));
  return lines;
}

/** `onRow` is told how many there are so far. */
async function byScan(kv: DurableKv, onRow = (_count: number): void => undefined) {
  const cursors = vi.spyOn(kv, "cursor");
  const lines: string[] = [];
  await kv.scanTexts({}, (key, value) => onRow(lines.push(lineOf(key, value))));
  return { lines, cursorCount: cursors.mock.calls.length };
}

/** Some are the beginnings of others, and a few longer than what is lent. */
function drawKey(random: SeededRandom): Buffer {
  const tail = random.chance(0.02) ? "x".repeat(300) : ["", "\0", "é", "/a"][random.below(4)];
  return Buffer.from(random.chance(0.002) ? "" : `${random.below(400)}${tail}`);
}

/** From nothing to more than is read at a time. Blocks of noise are stored as they are. */
function drawValue(random: SeededRandom, isNoise: boolean): Buffer {
  const sizeBytes = random.below(random.chance(0.01) ? 40_000 : random.chance(0.2) ? 400 : 40);
  return isNoise ? random.bytes(sizeBytes) : Buffer.alloc(sizeBytes, random.bytes(3));
}

/** Tables on several levels, with older values and deletions. The last rows are in a write log. */
async function fillAtRandom(path: string, random: SeededRandom): Promise<void> {
  const kv = await open(path, nodeDisk, { writeBufferBytes: 64 * 1024 });
  for (let left = random.between(5, 40); left > 0; left--) {
    const isNoise = random.chance(0.3);
    await kv.write((batch) => {
      for (let at = 0; at < 150; at++) {
        if (random.chance(0.25)) batch.delete(drawKey(random));
        else batch.put(drawKey(random), drawValue(random, isNoise));
      }
    });
  }
  await kv.close();
}

test.each(Array.from({ length: amount(6, 100) }, (_, seed) => seed))(
  "the tables give of any range what a cursor gives (seed %i)",
  (seed) =>
    withTemporaryFolder(async (path) => {
      const random = new SeededRandom(seed);
      await fillAtRandom(path, random);
      const kv = await open(path);
      const ranges: KvRange[] = [{}, { gt: drawKey(random) }, { lte: drawKey(random) }];
      for (let n = 0; n < 12; n++) ranges.push({ gte: drawKey(random), lt: drawKey(random) });
      const expected = await Promise.all(ranges.map((range) => byCursor(kv, range)));
      // No compaction takes a file away.
      await kv.close();
      for (const [at, range] of ranges.entries()) {
        const lines: string[] = [];
        const parts = { disk: nodeDisk, path, isClosed: () => false, gaveUp: vi.fn() };
        const rest = await skimTables(parts, range, (key, value) => lines.push(lineOf(key, value)));
        expect([rest, lines]).toEqual([undefined, expected[at]]);
      }
    }),
);

const rowCount = 9000;
const keyAt = (n: number) => `${String.fromCharCode(rowPrefix.lastMatch)}${10_000 + n}`;

/** Three tables, one behind the other, which LevelDB has no reason to compact. Gives their paths. */
async function fillInOrder(path: string): Promise<string[]> {
  const random = new SeededRandom(1);
  for (let from = 0; from < rowCount; from += rowCount / 3) {
    const kv = await open(path, nodeDisk, { flushAtCloseBytes: 0 });
    await kv.write((batch) => {
      for (let n = from; n < from + rowCount / 3; n++) {
        batch.put(
          Buffer.from(keyAt(n)),
          Buffer.concat([Buffer.alloc(9, 1).fill(0, 1), random.bytes(40)]),
        );
      }
    });
    await kv.close();
  }
  const names = fs.readdirSync(path).filter((name) => name.endsWith(".ldb"));
  return names.sort().map((name) => join(path, name));
}

/** Its files of tables are counted, and `isGone` may hide them. */
function watchedDisk(isGone = (_path: string) => false) {
  const tables = { open: 0, opened: 0 };
  /** What they were read into. */
  const reads: Uint8Array[] = [];
  const disk: Disk = Object.create(nodeDisk);
  disk.open = async (path, mode) => {
    const file = await nodeDisk.open(isGone(path) ? `${path}.gone` : path, mode);
    if (!path.endsWith(".ldb")) return file;
    tables.open++;
    tables.opened++;
    const read = file.read.bind(file);
    file.read = (bytes, position) => {
      reads.push(bytes);
      return read(bytes, position);
    };
    const close = file.close.bind(file);
    file.close = () => close().then(() => void tables.open--);
    return file;
  };
  return { disk, tables, reads };
}

test("what a start scans needs no cursor: last matches, and the rows of a map", () =>
  withTemporaryFolder(async (path) => {
    await fillInOrder(path);
    const kv = await open(path);
    const store = await ShardStore.open(kv, 1);
    const { clock, counters } = new KvBench();
    const expected = (await byCursor(kv)).map((line) => line.replace(/=.{18}/, "="));
    const cursors = vi.spyOn(kv, "cursor");
    const [keys, lines]: [string[], string[]] = [[], []];
    await store.scanTexts(Buffer.from([rowPrefix.lastMatch]), (key) => keys.push(key));
    await new MapSlab(kv, clock, counters).scan("", (key, value) => lines.push(lineOf(key, value)));
    await kv.close();
    expect(keys).toEqual(Array.from({ length: rowCount }, (_, n) => keyAt(n)));
    expect([lines, cursors.mock.calls]).toEqual([expected, []]);
  }));

test("only the tables of a range are opened", () =>
  withTemporaryFolder(async (path) => {
    await fillInOrder(path);
    const { disk, tables } = watchedDisk();
    const kv = await open(path, disk);
    const openedFor = async (from: number, to: number): Promise<number> => {
      const before = tables.opened;
      const range = { gte: Buffer.from(keyAt(from)), lt: Buffer.from(keyAt(to)) };
      await kv.scanTexts(range, () => undefined);
      return tables.opened - before;
    };
    expect([await openedFor(3100, 5900), await openedFor(3100, 3200)]).toEqual([1, 1]);
    expect(tables.open).toBe(0);
    await kv.close();
  }));

test("a few rows of a large store need no cursor, and a small store is not skimmed", () =>
  withTemporaryFolder(async (folder) => {
    await fillInOrder(join(folder, "large"));
    const small = await open(join(folder, "small"), nodeDisk, { flushAtCloseBytes: 0 });
    await small.write((batch) => batch.put(Buffer.from(keyAt(1)), Buffer.alloc(1)));
    await small.close();
    const counts: number[] = [];
    for (const name of ["large", "small"]) {
      const kv = await open(join(folder, name));
      const cursors = vi.spyOn(kv, "cursor");
      await kv.scanTexts({ lt: Buffer.from(keyAt(2)) }, () => undefined);
      await kv.close();
      counts.push(cursors.mock.calls.length);
    }
    expect(counts).toEqual([0, 1]);
  }));

test("skims at the same time read into memory of their own, and leave it to those that follow", () =>
  withTemporaryFolder(async (path) => {
    await fillInOrder(path);
    const { disk, reads } = watchedDisk();
    const counters = { skimsGivenUp: 0 };
    const kv = await open(path, disk, {}, counters);
    const lines = await byCursor(kv);
    const from = async (row: number): Promise<void> => {
      const found: string[] = [];
      const range = { gte: Buffer.from(keyAt(row)) };
      await kv.scanTexts(range, (key, value) => found.push(lineOf(key, value)));
      expect(found).toEqual(lines.slice(row));
    };
    reads.length = 0;
    for (const rows of [
      [0, 1500],
      [700, 2200],
    ])
      await Promise.all(rows.map(from));
    await kv.close();
    expect(counters.skimsGivenUp).toBe(0);
    // Twelve without; a full collection between them takes two.
    expect(new Set(reads.map(({ buffer }) => buffer)).size).toBeLessThan(10);
  }));

test("an opening verifies each block through one window, which is a small part of a table", () =>
  withTemporaryFolder(async (path) => {
    const [, middle = ""] = await fillInOrder(path);
    const { disk, reads } = watchedDisk();
    const options = { proof: undefined, verifyBytesMax: 2 ** 30 };
    expect(await levelFault(disk, path, options)).toBeUndefined();
    expect([...new Set(reads.map(({ buffer }) => buffer))]).toMatchObject([{ byteLength: 16_384 }]);
    const bytes = fs.readFileSync(middle);
    const faults = new Set<string | undefined>();
    // Up to the footer, of which a part is padding.
    for (let at = bytes.length - 49; at >= 0; at -= at > bytes.length - 1000 ? 20 : 1500) {
      const rotten = Buffer.from(bytes);
      rotten[at] = ~(rotten[at] as number);
      fs.writeFileSync(middle, rotten);
      faults.add((await levelFault(nodeDisk, path, options))?.replace(/^\S+ | at \d+/g, ""));
    }
    const parts = ["index", "list of filters", "filter", "block"];
    expect([...faults]).toEqual(parts.map((part) => `its ${part} is damaged`));
  }));

test("behind a write a cursor reads, which knows of it", () =>
  withTemporaryFolder(async (path) => {
    await fillInOrder(path);
    const kv = await open(path);
    await kv.write((batch) => batch.delete(Buffer.from(keyAt(7))));
    const { lines, cursorCount } = await byScan(kv);
    await kv.close();
    expect([lines.length, cursorCount]).toEqual([rowCount - 1, 1]);
  }));

test.each([
  ["once, it goes on without", 1, 0],
  ["for good, it goes on with", 9, 1],
])("where a table is gone %s a cursor, and each row comes once", (_, times, cursorCount) =>
  withTemporaryFolder(async (path) => {
    const [, middle] = await fillInOrder(path);
    let left = 0;
    const { disk, tables } = watchedDisk((name) => name === middle && left-- > 0);
    const kv = await open(path, disk);
    const lines = await byCursor(kv);
    left = times;
    expect(await byScan(kv)).toEqual({ lines, cursorCount });
    expect(tables.open).toBe(0);
    await kv.close();
  }),
);

test("a skim that gives up is counted, and none that ends or does not begin", () =>
  withTemporaryFolder(async (path) => {
    const [, middle] = await fillInOrder(path);
    let left = 0;
    const { disk } = watchedDisk((name) => name === middle && left-- > 0);
    const counters = { skimsGivenUp: 0 };
    const kv = await open(path, disk, {}, counters);
    await byScan(kv);
    left = 1;
    await byScan(kv);
    await kv.write((batch) => batch.delete(Buffer.from(keyAt(7))));
    await byScan(kv);
    await kv.close();
    expect(counters.skimsGivenUp).toBe(1);
  }));

test("a block with a wrong checksum is left to LevelDB", () =>
  withTemporaryFolder(async (path) => {
    const [, middle = ""] = await fillInOrder(path);
    const kv = await open(path);
    const lines = await byCursor(kv);
    await kv.close();
    const bytes = fs.readFileSync(middle);
    const at = bytes.indexOf(Buffer.from(lines[4500]?.slice(-40) ?? "", "hex"));
    fs.writeFileSync(middle, bytes.fill(0, at, at + 20));
    const rotten = await open(path);
    const expected = { lines: await byCursor(rotten), cursorCount: 1 };
    expect(await byScan(rotten)).toEqual(expected);
    await rotten.close();
  }));

test("a scan ends with its store, and with an error of its visitor", () =>
  withTemporaryFolder(async (path) => {
    await fillInOrder(path);
    const { disk, tables } = watchedDisk();
    const kv = await open(path, disk);
    const failing = byScan(kv, () => {
      throw new Error("mine");
    });
    await expect(failing).rejects.toThrow("mine");
    await expect(byScan(kv, () => void kv.close())).rejects.toMatchObject({ code: "KV_CLOSED" });
    await kv.close();
    expect(tables.open).toBe(0);
  }));

test("a scan does not take for its own the store that has come into the place of a closed one", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "map");
    await fillInOrder(path);
    const disk: Disk = Object.create(nodeDisk);
    const kv = await open(path, disk);
    vi.spyOn(disk, "list").mockImplementationOnce(async () => {
      await kv.close();
      fs.renameSync(path, join(folder, "old"));
      await (await open(path)).close();
      return nodeDisk.list(path);
    });
    await expect(byScan(kv)).rejects.toMatchObject({ code: "KV_CLOSED" });
  }));
