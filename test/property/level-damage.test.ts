// Any damage of any file of a LevelDB: an open that is given the proof of the last sync either fails, or
// gives everything that was synced; what is mended holds only what was written, and nothing is lost
// but what the damage touched.

import fs from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { type Disk, isCodedError, nodeDisk, SeededRandom } from "../../src/base/index.ts";
import { createClassicDriver, type Kv } from "../../src/kv/index.ts";
import { salvageLevel } from "../../src/kv/level/salvage.ts";
import { amount } from "../support/amount.ts";

const driver = createClassicDriver({ disk: nodeDisk });
const verifyBytesMax = 1024 * 1024 * 1024;
const writeBufferBytes = 64 * 1024;

let root = "";
beforeAll(async () => {
  root = await mkdtemp(join(tmpdir(), "flagstone-level-"));
});
afterAll(() => rm(root, { recursive: true }));

type Made = {
  readonly path: string;
  readonly proof: Buffer;
  readonly entries: Map<string, string>;
};

/** Tables on several levels, deletions, and a write log that is `logEntries` long. */
async function make(name: string, seed: number, logEntries: number): Promise<Made> {
  const path = join(root, name);
  const random = new SeededRandom(seed);
  const entries = new Map<string, string>();
  const write = async (kv: Kv, count: number): Promise<void> => {
    for (let left = count; left > 0;) {
      const batch = kv.batch();
      for (let at = Math.min(left, random.between(1, 20)); at > 0; at--, left--) {
        const key = `key-${random.below(700)}`;
        if (random.chance(0.2)) {
          entries.delete(key);
          batch.delete(Buffer.from(key));
          continue;
        }
        const value = `${key}=${random.bytes(4).toString("hex").repeat(random.between(1, 100))}`;
        entries.set(key, value);
        batch.put(Buffer.from(key), Buffer.from(value));
      }
      await batch.write();
    }
  };
  const tables = await driver.open(path, { writeBufferBytes });
  await write(tables, 3000);
  await tables.close();
  const log = await driver.open(path);
  await write(log, logEntries);
  const proof = await log.sync();
  await log.close();
  return { path, proof, entries };
}

type Difference = { missing: number; wrong: number; more: number };

function differenceOf(found: Map<string, string>, expected: Map<string, string>): Difference {
  const difference = { missing: 0, wrong: 0, more: 0 };
  for (const [key, value] of found) {
    if (!expected.has(key)) difference.more++;
    else if (expected.get(key) !== value) difference.wrong++;
  }
  for (const key of expected.keys()) if (!found.has(key)) difference.missing++;
  return difference;
}

const same: Difference = { missing: 0, wrong: 0, more: 0 };

async function read(kv: Kv): Promise<Map<string, string>> {
  const found = new Map<string, string>();
  const cursor = kv.cursor({});
  for (;;) {
    const page = await cursor.next(1000);
    if (page.length === 0) break;
    for (const [key, value] of page) found.set(key.toString(), value.toString());
  }
  await cursor.close();
  return found;
}

const harmless = /^(LOG|LOG\.old|LOCK)$/;

/** Every kind of damage at some places of a file. */
function damages(
  size: number,
  random: SeededRandom,
): Array<[name: string, (file: string) => void]> {
  const patch = (file: string, at: number, bytes: Buffer): void => {
    const fd = fs.openSync(file, "r+");
    fs.writeSync(fd, bytes, 0, bytes.length, at);
    fs.closeSync(fd);
  };
  const flip = (file: string, at: number): void => {
    const bytes = fs.readFileSync(file).subarray(at, at + 1);
    patch(file, at, Buffer.from([(bytes[0] as number) ^ (1 << random.below(8))]));
  };
  const places = [0, size >> 1, size - 1, ...Array.from({ length: 5 }, () => random.below(size))];
  return [
    ...places.map((at): [string, (file: string) => void] => [`flip ${at}`, (f) => flip(f, at)]),
    ["zero the middle", (f) => patch(f, size >> 2, Buffer.alloc(size >> 1))],
    ["truncate to half", (f) => fs.truncateSync(f, size >> 1)],
    ["truncate to nothing", (f) => fs.truncateSync(f, 0)],
    ["cut one byte", (f) => fs.truncateSync(f, size - 1)],
    ["garbage behind", (f) => fs.appendFileSync(f, random.bytes(500))],
    ["delete", (f) => fs.rmSync(f)],
  ];
}

describe.each([
  ["tables only", 1, 0],
  ["a long log", 2, 400],
  ["a short log", 3, 3],
] as const)("a store with %s", (name, seed, logEntries) => {
  test("never hides what was synced, and is mended to what is intact", async () => {
    const made = await make(name.replaceAll(" ", "-"), seed, logEntries);
    const random = new SeededRandom(seed);
    let [noticed, mended, turn] = [0, 0, 0];
    for (const file of fs.readdirSync(made.path)) {
      const size = fs.statSync(join(made.path, file)).size;
      for (const [title, damage] of size === 0 ? [] : damages(size, random)) {
        if (turn++ % amount(17, 5, 1) !== 0) continue;
        const copy = join(root, "copy");
        fs.cpSync(made.path, copy, { recursive: true });
        damage(join(copy, file));
        const where = `${file}: ${title}`;
        let kv: Kv;
        try {
          kv = await driver.open(copy, { proof: made.proof, verifyBytesMax });
          expect(differenceOf(await read(kv), made.entries), where).toEqual(same);
        } catch (error) {
          if (!isCodedError(error, "KV_CORRUPT")) throw error;
          expect(harmless.test(file), where).toBe(false);
          noticed++;
          await driver.salvage(copy, join(root, "aside"));
          expect(fs.existsSync(join(root, "aside", "LOG")), where).toBe(true);
          kv = await driver.open(copy);
          const found = await read(kv);
          const difference = differenceOf(found, made.entries);
          for (const [key, value] of found) expect(value.startsWith(`${key}=`), where).toBe(true);
          if (/MANIFEST|CURRENT/.test(file)) expect(difference, where).toEqual(same);
          // A flipped bit costs one 4 KiB block of a table, or one fragment of a log.
          if (title.startsWith("flip")) expect(difference.missing, where).toBeLessThan(100);
          if (difference.missing + difference.wrong + difference.more === 0) mended++;
        }
        await kv.close();
        fs.rmSync(copy, { recursive: true });
        fs.rmSync(join(root, "aside"), { recursive: true, force: true });
      }
    }
    expect(noticed).toBeGreaterThan(amount(1, 3, 10));
    expect(mended).toBeGreaterThan(amount(0, 1, 3));
  });
});

test("a batch with more entries than fit on the stack is salvaged", async () => {
  const path = join(root, "large-batch");
  const kv = await driver.open(path);
  const batch = kv.batch();
  for (let n = 0; n < 150_000; n++) batch.put(Buffer.from(`k${n}`), Buffer.from("v"));
  await batch.write();
  await kv.close();
  let count = 0;
  await salvageLevel(nodeDisk, path, ({ value }) => {
    if (value?.toString() === "v") count++;
    return undefined;
  });
  expect(count).toBe(150_000);
});

test("a file that is whole at a salvage's first reading only is told", async () => {
  const { path } = await make("failing", 4, 0);
  const seen = new Set<string>();
  const open: Disk["open"] = (file, mode) => {
    if (file.endsWith(".ldb") && seen.has(file)) fs.truncateSync(file, 100);
    seen.add(file);
    return nodeDisk.open(file, mode);
  };
  const { isWhole } = await salvageLevel({ ...nodeDisk, open }, path, () => undefined);
  expect(isWhole).toBe(false);
});

test("a salvage holds a bounded number of keys, and takes each once", async () => {
  const { path, entries } = await make("many-keys", 5, 100);
  const keysMax = Math.ceil(entries.size / 8);
  class SmallMap<K, V> extends Map<K, V> {
    override set(key: K, value: V): this {
      if (this.size > 2 * keysMax) throw new RangeError("Map maximum size exceeded");
      return super.set(key, value);
    }
  }
  const taken: string[][] = [];
  vi.stubGlobal("Map", SmallMap);
  await salvageLevel(
    nodeDisk,
    path,
    ({ key, value }) => void taken.push([`${key}`, `${value}`]),
    undefined,
    keysMax,
  ).finally(() => vi.unstubAllGlobals());
  expect(taken.sort()).toEqual([...entries].sort());
});

/** Salvages a write log of these rows, each a batch, with a bit flipped where `placeOf` says. */
async function salvageFlipped(rows: Record<string, Buffer>, placeOf: (log: Buffer) => number) {
  const path = await mkdtemp(join(root, "flipped-"));
  const kv = await driver.open(path);
  for (const [key, value] of Object.entries(rows)) {
    const batch = kv.batch();
    batch.put(Buffer.from(key), value);
    await batch.write();
  }
  await kv.close();
  const file = join(path, fs.readdirSync(path).find((name) => name.endsWith(".log"))!);
  const [whole, log] = [fs.readFileSync(file), fs.readFileSync(file)];
  log[placeOf(log)]! ^= 1;
  fs.writeFileSync(file, log);
  const keys: string[] = [];
  const { isWhole } = await salvageLevel(nodeDisk, path, ({ key }) => void keys.push(`${key}`));
  return { whole, keys, isWhole };
}

const row = Buffer.from("value");

test("a rotten length in the last block of a write log is not taken for its torn end", async () => {
  const found = await salvageFlipped({ a: row, b: row, c: row }, () => 5);
  expect(found).toMatchObject({ keys: ["b", "c"], isWhole: false });
});

test("a rotten value that holds a write log gives none of the rows of that one", async () => {
  const { whole } = await salvageFlipped({ forged: row }, () => 0);
  const own = Buffer.concat([Buffer.from("rots"), whole]);
  const flip = (log: Buffer) => log.indexOf("rots");
  expect((await salvageFlipped({ a: row, own, b: row }, flip)).keys).toEqual(["a", "b"]);
  expect((await salvageFlipped({ a: row, own }, flip)).keys).toEqual(["a"]);
});

test("a rotten length that ends where a later record begins costs no row between", async () => {
  // The record of b has the 256 bytes that the flip adds.
  const found = await salvageFlipped({ a: row, b: Buffer.alloc(232), c: row }, () => 5);
  expect(found).toMatchObject({ keys: ["b", "c"], isWhole: false });
});
