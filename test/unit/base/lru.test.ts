import { expect, test } from "vitest";
import { createLru } from "../../../src/base/index.ts";

test("a cache that has shrunk keeps its entries, their bytes and their order of use", () => {
  const cache = createLru<{ sizeBytes: number }>(2_000, ({ sizeBytes }) => sizeBytes);
  for (let n = 0; n < 2_000; n++) cache.set(`${n}`, { sizeBytes: 1 });
  cache.get("0");
  for (let n = 3; n < 2_000; n++) cache.delete(`${n}`);
  expect([cache.count, cache.sizeBytes]).toEqual([3, 3]);
  cache.set("large", { sizeBytes: 1_998 });
  expect(["0", "1", "2"].filter((key) => cache.get(key))).toEqual(["0", "2"]);
});
