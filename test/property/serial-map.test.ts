// A SerialMap answers as a Map does, order included, and hashes nothing while its keys count up.

import * as fc from "fast-check";
import { afterEach, expect, test, vi } from "vitest";
import { SerialMap, SlimMap } from "../../src/base/index.ts";

afterEach(() => void vi.restoreAllMocks());

/** So many times: the key moves on by `stride` and is set, then the entry at `ends` is deleted. */
const stretch = fc.record({
  times: fc.constantFrom(1, 3, 400),
  stride: fc.constantFrom(1, 1, 1, 1, 2, 17, 18, 0, -1, undefined),
  ends: fc.constantFrom(0, 0, 1, -1, undefined),
});

test("a SerialMap is a Map", async () => {
  const first = fc.constantFrom(0, 65_200, 65_534);
  const property = fc.property(first, fc.array(stretch), (firstKey, stretches) => {
    const [map, model] = [new SerialMap<number>(), new Map<number, number>()];
    let key: number = firstKey;
    for (const { times, stride, ends } of stretches) {
      for (let value = 0; value < times; value++) {
        key = (key + (stride ?? 0)) & 0xffff;
        if (stride !== undefined) for (const each of [map, model]) each.set(key, value);
        const ended = ends === undefined ? 30_000 : ([...model.keys()].at(ends) ?? key);
        expect(map.delete(ended)).toBe(model.delete(ended));
      }
      const view = (each: typeof map | typeof model) => ({
        size: each.size,
        order: [[...each.keys()], [...each.values()], [...each.entries()]],
        found: [key ^ 1, ...model.keys()].map((one) => [each.has(one), each.get(one)]),
      });
      expect(view(map)).toEqual(view(model));
    }
  });
  await fc.assert(property);
});

test("an iteration does not meet what is deleted ahead of it", () => {
  const map = new SerialMap<number>();
  for (const key of [1, 2, 3]) map.set(key, key);
  const met = Array.from(map.values(), (key) => [key, map.delete(key + 1)][0]);
  expect(met).toEqual([1, 3]);
});

test("a window of packet ids goes round without hashing, also behind one out of order", () => {
  const map = new SerialMap<true>();
  for (const key of [2, 1]) map.set(key, true);
  for (const key of [2, 1]) map.delete(key);
  const hashed = vi.spyOn(SlimMap.prototype, "set");
  for (let count = 0; count < 140_000; count++) {
    map.set(1 + (count % 65_535), true);
    if (count >= 100) map.delete(1 + ((count - 100) % 65_535));
  }
  expect([map.size, hashed.mock.calls.length]).toEqual([100, 0]);
});

test("an entry that stays behind does not keep the room of all that have passed it", () => {
  const map = new SerialMap<true>();
  const hashed = vi.spyOn(SlimMap.prototype, "set");
  for (let key = 0; key < 300; key++) {
    map.set(key, true);
    if (key > 0) map.delete(key);
  }
  expect(hashed).toHaveBeenCalledWith(0, true);
});
