import { expect, test } from "vitest";
import { HitRate } from "../../../src/topic/index.ts";

/** Of 16,000 topics, which hit as `isHit` says of each that is asked for. */
function askedCount(rate: HitRate, heldCount: number, isHit: (asked: number) => boolean): number {
  let asked = 0;
  for (let n = 0; n < 16_000; n++) {
    if (!rate.asks(heldCount)) continue;
    if (isHit(asked++)) rate.hit();
    else rate.missed();
  }
  return asked;
}

test("a small cache is always asked, and a large one that mostly hits", () => {
  expect(askedCount(new HitRate(), 1000, () => false)).toBe(16_000);
  expect(askedCount(new HitRate(), 5000, (n) => n % 5 > 0)).toBe(16_000);
});

test("a large cache that misses is passed by until it hits again", () => {
  const rate = new HitRate();
  expect(askedCount(rate, 5000, () => false)).toBeLessThan(1100);
  expect(askedCount(rate, 5000, () => true)).toBeGreaterThan(14_000);
});
