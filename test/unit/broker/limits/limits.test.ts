import { describe, expect, test } from "vitest";
import { SimClock } from "../../../../src/base/index.ts";
import { addressKey } from "../../../../src/broker/limits/address.ts";
import { fits } from "../../../../src/broker/limits/devices.ts";
import { Flapping, flappingSettingsDefault } from "../../../../src/broker/limits/flapping.ts";
import { Overload } from "../../../../src/broker/limits/overload.ts";
import { createRate, Rate, Traffic } from "../../../../src/broker/limits/rate.ts";

describe("rates", () => {
  test("a burst is free, then the debt is paid in time", () => {
    const rate = new Rate(10, 0);
    expect(rate.charge(10, 0)).toBe(0);
    expect(rate.charge(5, 0)).toBe(500);
    expect(rate.charge(0, 400)).toBe(100);
    expect(rate.charge(0, 500)).toBe(0);
    // Nothing is saved beyond the burst.
    expect(rate.charge(11, 100_000)).toBe(100);
  });

  test("take says no when there is none, and when there will be", () => {
    const rate = new Rate(2, 0);
    expect([rate.take(0), rate.take(0), rate.take(0)]).toEqual([true, true, false]);
    expect(rate.waitMs(0)).toBe(500);
    expect(rate.take(499)).toBe(false);
    expect(rate.take(500)).toBe(true);
  });

  test("a clock that steps back gives nothing away and takes nothing", () => {
    const rate = new Rate(1, 1000);
    expect(rate.take(1000)).toBe(true);
    expect(rate.take(0)).toBe(false);
    expect(rate.take(1000)).toBe(true);
  });

  test("the longest wait of all that are charged counts", () => {
    const traffic = new Traffic([new Rate(1, 0), undefined, new Rate(100, 0)], [new Rate(1000, 0)]);
    expect(traffic.charge(3, 1500, 0)).toBe(2000);
    expect(createRate(Number.POSITIVE_INFINITY, 0)).toBeUndefined();
    expect(new Traffic([undefined], [undefined]).isLimited).toBe(false);
  });
});

test.each([
  ["127.0.0.1:50312", "127.0.0.1"],
  ["[::ffff:10.0.0.1]:1", "10.0.0.1"],
  ["[2001:db8:1:2:3:4:5:6]:1", "2001:db8:1:2::/64"],
  ["[2001:db8::1]:1", "2001:db8:0:0::/64"],
  ["[::1]:1", "0:0:0:0::/64"],
  ["[fe80::1%eth0]:1", "fe80:0:0:0::/64"],
  ["unix", undefined],
])("%s counts as %s", (remote, key) => {
  expect(addressKey(remote)).toBe(key);
});

test.each([
  ["esp-*", "esp-12", true],
  ["esp-*", "esp", false],
  ["*", "", true],
  ["a*b*c", "a-b-b-c", true],
  ["a*b*c", "a-c-b", false],
  ["exact", "exact", true],
  ["exact", "exactly", false],
  ["a.c", "abc", false],
  [`${"a*".repeat(40)}b`, "a".repeat(5000), false],
])("device pattern %s fits %s: %s", (glob, text, expected) => {
  expect(fits(glob, text)).toBe(expected);
});

describe("overload", () => {
  function world() {
    const clock = new SimClock();
    const levels: number[] = [];
    let [memory, used] = [0, 0];
    const told: Array<number | "collect"> = [];
    const overload = new Overload(
      { lagMsMax: 500, memoryBytesMax: 1000 },
      clock,
      {
        residentBytes: () => memory,
        usedBytes: () => used,
        collectGarbage: () => told.push("collect"),
        kept: (sizeBytes) => told.push(sizeBytes),
      },
      (level) => levels.push(level),
    );
    overload.start();
    const use = (bytes: number, usedBytes = bytes): void => {
      [memory, used] = [bytes, usedBytes];
    };
    return { clock, levels, overload, told, use };
  }

  test("what stands still and is not in use counts no more; what comes on top does", async () => {
    const { clock, overload, told, use } = world();
    use(2000, 200);
    await clock.advance(10_000);
    expect([overload.level, told]).toEqual([2, ["collect"]]);
    await clock.advance(60_000);
    expect([overload.level, told]).toEqual([0, ["collect", 1100]]);
    // Garbage.
    use(2000, 800);
    await clock.advance(1500);
    expect(overload.level).toBe(0);
    use(2150, 200);
    await clock.advance(500);
    expect(overload.level).toBe(1);
  });

  test.each([
    ["is in use again", [[2000, 750]]],
    [
      "was given back, and taken again",
      [
        [1000, 200],
        [1400, 200],
      ],
    ],
  ])("kept memory counts where it %s", async (_, steps) => {
    const { clock, overload, use } = world();
    use(2000, 200);
    await clock.advance(20_000);
    for (const [bytes, usedBytes] of steps) {
      use(bytes!, usedBytes);
      await clock.advance(2500);
    }
    expect(overload.level).toBe(2);
  });

  test("memory that grows, or is in use, sheds for as long as it does", async () => {
    const { clock, levels, told, use } = world();
    for (let bytes = 2000; bytes < 2300; bytes += 5) {
      use(bytes, 200);
      await clock.advance(1000);
    }
    use(2300, 750);
    await clock.advance(600_000);
    expect([levels, told]).toEqual([[2], Array(20).fill("collect")]);
    use(2300, 700);
    await clock.advance(1500);
    expect(levels).toEqual([2, 0]);
  });

  /** Each look comes so much late. */
  function levelsAt(lagsMs: readonly number[]): number[] {
    const levels: number[] = [];
    let [nowMs, look] = [0, (): void => undefined];
    const clock = Object.assign(new SimClock(), {
      elapsedMs: () => nowMs,
      schedule: (waitMs: number, task: () => void) => {
        look = () => {
          nowMs += waitMs;
          task();
        };
        return () => undefined;
      },
    });
    const gauges = { residentBytes: () => 0, usedBytes: () => 0, kept: () => undefined };
    const settings = { lagMsMax: 500, memoryBytesMax: Infinity };
    new Overload(settings, clock, gauges, (level) => levels.push(level)).start();
    for (const lagMs of lagsMs) {
      nowMs += lagMs;
      look();
    }
    return levels;
  }

  test("a lag that wavers between two levels reaches the lower one", () => {
    expect(levelsAt([600, 1100, 600, 1100, 600, 1100])).toEqual([1]);
    expect(levelsAt([1100, 0, 1100, 0])).toEqual([]);
  });

  test("QoS 0 is taken again where the lag wavers below half of its bound", () => {
    expect(levelsAt([1100, 1100, 0, 0, 300, 0, 0, 300, 0, 0, 300])).toEqual([2, 1]);
  });

  test("memory above the bound sheds connections, a tenth more QoS 0, and it recovers", async () => {
    const { clock, levels, overload, use } = world();
    use(1050);
    await clock.advance(250);
    expect(overload.level).toBe(0);
    await clock.advance(250);
    expect(overload.level).toBe(1);
    use(1200);
    await clock.advance(500);
    expect(overload.level).toBe(2);
    // The edge does not flutter.
    use(990);
    await clock.advance(5000);
    expect(overload.level).toBe(1);
    use(800);
    await clock.advance(750);
    expect(overload.level).toBe(1);
    await clock.advance(250);
    expect(overload.level).toBe(0);
    expect(levels).toEqual([1, 2, 1, 0]);
  });
});

describe("flapping", () => {
  test("R43: the id is told once in a window, and is slowed down when it goes on and on", () => {
    const flapping = new Flapping({
      ...flappingSettingsDefault,
      takeoversMax: 3,
      unhurriedMax: 5,
      idsMax: 2,
    });
    for (let n = 0; n < 4; n++) flapping.note("brisk", 0);
    expect(flapping.isSlowed("brisk", 1)).toBe(false);
    const told = Array.from({ length: 6 }, (_, n) => flapping.note("id", n * 1000));
    expect(told).toEqual([false, false, true, false, false, false]);
    expect(flapping.isSlowed("id", 5000)).toBe(true);
    expect(flapping.isSlowed("other", 5000)).toBe(false);
    expect(flapping.isSlowed("id", 60_000)).toBe(false);
    // Ids are bounded: the one not seen longest is forgotten.
    for (const id of ["a", "b", "c"]) flapping.note(id, 5000);
    expect(flapping.isSlowed("id", 5000)).toBe(false);
  });
});
