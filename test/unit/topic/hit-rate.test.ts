import { expect, test } from "vitest";
import { HitRate } from "../../../src/topic/index.ts";

/** Of 16,000 topics, which hit as `isHit` says of each that is asked for. */
function askedCount(rate: HitRate, isHit: (asked: number) => boolean): number {
  let asked = 0;
  for (let n = 0; n < 16_000; n++) {
    if (!rate.asks()) continue;
    if (isHit(asked++)) rate.hit();
    else rate.missed();
  }
  return asked;
}

test("a cache that mostly hits is always asked, also while it learns thousands of topics", () => {
  expect(askedCount(new HitRate(), (n) => n % 5 > 0)).toBe(16_000);
  expect(askedCount(new HitRate(), (n) => n > 8000)).toBe(16_000);
});

test("a cache that goes on missing is passed by until it hits again", () => {
  const rate = new HitRate();
  askedCount(rate, () => false);
  expect(askedCount(rate, () => false)).toBe(1000);
  expect(askedCount(rate, () => true)).toBeGreaterThan(14_000);
});
