import { beforeEach, expect, test } from "vitest";
import { createCounters, hash32, SeededRandom } from "../../../src/base/index.ts";
import { RowCache, rowCacheCounterHelp } from "../../../src/store/map/row-cache.ts";
import type { Version } from "../../../src/store/map/value.ts";

const small = { pageBytesMax: 8192, pageCount: 2, largeBytesMax: 8192 };
const versionOf = (text: string): Version => ({ timeUs: 1, value: Buffer.from(text) });
const textOf = (version?: Version) => `${version?.timeUs} ${version?.value?.toString("hex")}`;

let counters = createCounters(rowCacheCounterHelp);
beforeEach(() => {
  counters = createCounters(rowCacheCounterHelp);
});

test.each([1, 2, 3])("a row is its last version or unknown, in bounded memory: seed %i", (seed) => {
  const random = new SeededRandom(seed);
  const cache = new RowCache(counters, small);
  const model = new Map<string, Version>();
  // The low bytes of "a" and "š" are the same.
  const starts = ["", "a", "é", "š", "a".repeat(511)];
  const anyKey = () => `${random.pick(starts)}${random.below(10 ** seed)}`;
  for (let step = 0; step < 5000; step++) {
    const [key, other] = [anyKey(), anyKey()];
    const sizeBytes = random.chance(0.1) ? random.between(500, 520) : random.below(60);
    const value = random.chance(0.3) ? undefined : random.bytes(sizeBytes);
    const version = { timeUs: Number.MAX_SAFE_INTEGER - step, value };
    cache.set(key, version);
    model.set(key, version);
    expect(textOf(cache.get(key))).toBe(textOf(value && version));
    expect([textOf(), textOf(model.get(other))]).toContain(textOf(cache.get(other)));
    expect(cache.sizeBytes).toBeLessThanOrEqual(3.5 * 8192);
  }
});

test("at the brim the oldest rows go", () => {
  const cache = new RowCache(counters, small);
  const keys = Array.from({ length: 2000 }, (_, n) => `k${n}`);
  for (const key of keys) cache.set(key, versionOf("v".repeat(50)));
  expect(keys.slice(0, 1500).filter((key) => cache.get(key))).toEqual([]);
  expect(keys.slice(-50).filter((key) => !cache.get(key))).toEqual([]);
});

test.each([50, 600])("rows of %i bytes that go at the brim are counted", (sizeBytes) => {
  const cache = new RowCache(counters, small);
  const keys = Array.from({ length: 2000 }, (_, n) => `k${n}`);
  // One that is replaced does not count.
  for (const key of ["k0", ...keys]) cache.set(key, versionOf("v".repeat(sizeBytes)));
  expect(counters.rowsEvicted).toBe(keys.filter((key) => !cache.get(key)).length);
});

test("memory goes with the rows, and one that is written again and again pushes out no other", () => {
  const cache = new RowCache(counters, { ...small, pageBytesMax: 2 ** 20, pageCount: 1 });
  cache.set("kept", versionOf("k"));
  for (let n = 0; n < 5000; n++) cache.set(`k${n}`, versionOf("v".repeat(50)));
  for (let n = 0; n < 5000; n++) cache.set(`k${n}`, { timeUs: 2, value: undefined });
  expect(cache.sizeBytes).toBeLessThan(4096);
  for (let n = 0; n < 50_000; n++) cache.set("busy", versionOf(`v${n}`));
  expect(cache.sizeBytes).toBeLessThan(4096);
  expect(cache.get("kept")).toEqual(versionOf("k"));
});

test("keys of one hash are told apart", () => {
  const random = new SeededRandom(1);
  const byHash = new Map<number, string>();
  let key = "0".repeat(16);
  for (; !byHash.has(hash32(key)); key = random.bytes(8).toString("hex")) {
    byHash.set(hash32(key), key);
  }
  const twins = [key, byHash.get(hash32(key))!];
  const cache = new RowCache(counters);
  for (const twin of twins) cache.set(twin, versionOf(twin));
  expect(twins.map((twin) => cache.get(twin))).toEqual(twins.map(versionOf));
});

test("of keys that want one slot only a few are kept, each as it was set last", () => {
  const cache = new RowCache(counters, { ...small, pageCount: 1 });
  const keys = Array.from({ length: 30_000 }, (_, n) => `k${n}`).filter(
    (key) => hash32(key) % 256 === 0,
  );
  for (const key of keys) cache.set(key, versionOf("old"));
  expect([counters.rowsUnplaced, counters.rowsEvicted]).toEqual([keys.length - 32, 0]);
  for (const key of keys.toReversed()) cache.set(key, versionOf("new"));
  expect(keys.flatMap((key) => cache.get(key) ?? [])).toEqual(Array(32).fill(versionOf("new")));
});
