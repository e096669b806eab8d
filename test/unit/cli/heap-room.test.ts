import { spawnSync } from "node:child_process";
import { totalmem } from "node:os";
import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/sim-clock.ts";
import { keepHeapRoom } from "../../../src/cli/heap-room.ts";

const mib = 1024 * 1024;
const percentOf128Mib =
  (100 * 128 * mib) / Math.min(totalmem(), process.constrainedMemory() || 2 ** 53);

/** A heap of 16 MiB without Buffers, which has been looked at once. */
function watchedHeap() {
  const clock = new SimClock();
  const sizes = { oldBytes: 16 * mib, bufferBytes: 0, limitBytes: 4096 * mib };
  const percents: number[] = [];
  const together: boolean[] = [];
  keepHeapRoom(clock, {
    sizes: () => sizes,
    growBy: (percent) => percents.push(percent),
    countTogether: (isTogether) => together.push(isTogether),
  });
  return { clock, sizes, percents, together };
}

/** What `program` prints, with this module as `heap`. */
function printedBy(program: string, nodeArgs: string[] = [], options = "") {
  const module = new URL("../../../dist/cli/heap-room.js", import.meta.url);
  const whole = `const heap = await import("${module}"); ${program}`;
  const args = [...nodeArgs, "--input-type=module", "-e", whole];
  const run = spawnSync(process.execPath, args, { env: { ...process.env, NODE_OPTIONS: options } });
  expect([run.status, String(run.stderr)]).toEqual([0, ""]);
  return String(run.stdout);
}

/** While 1 GiB of Buffers is made, of which the last 4 MiB are alive, beside `keptMib` that stay. */
function fullCollections(keptMib: number, nodeArgs: string[], options = ""): number {
  const program = `const { GCProfiler } = await import("node:v8");
    const { setImmediate } = await import("node:timers/promises");
    globalThis.kept = [Array.from({ length: 500_000 }, (_, at) => ({ at }))];
    let look = () => heap.keepHeapRoom({ schedule: (_, next) => { look = next; } });
    look();
    kept.push(Buffer.allocUnsafeSlow(${keptMib * mib}));
    heap.collectGarbage();
    const [profiler, last] = [new GCProfiler(), []];
    profiler.start();
    for (let at = 0; at < 4096; at++) {
      if (at % 256 === 0) look();
      last[at % 16] = Buffer.allocUnsafeSlow(256 * 1024).fill(1);
      await setImmediate();
    }
    console.log(profiler.stop().statistics.filter((one) => /Mark.*Compact/.test(one.gcType)).length)`;
  return Number(printedBy(program, nodeArgs, options));
}

test("a small heap has room for 64 MiB of garbage, a large one for half of itself", async () => {
  const { clock, sizes, percents } = watchedHeap();
  for (sizes.oldBytes of [64 * mib, 1024 * mib]) await clock.advance(1000);
  expect([...new Set(percents)]).toEqual([400, 100, 50]);
});

test("Buffers add to the room what of them may be young", async () => {
  const { clock, sizes, percents } = watchedHeap();
  for (sizes.bufferBytes of [16 * mib, 64 * mib, 512 * mib]) await clock.advance(1000);
  expect([...new Set(percents)]).toEqual([400, 500, 800]);
});

test("near the limit of the heap Buffers are counted apart, and add no room", async () => {
  const { clock, sizes, percents, together } = watchedHeap();
  for (sizes.bufferBytes of [1024 * mib, 2048 * mib, 1024 * mib]) await clock.advance(2000);
  expect(together).toEqual([true, false, true]);
  expect(percents.filter((one, at) => one !== percents[at - 1])).toEqual([400, 800, 400, 800]);
});

test("the share follows a growing heap closely, and one at rest once a second", async () => {
  const { clock, sizes, percents } = watchedHeap();
  for (sizes.oldBytes of [32 * mib, 64 * mib]) await clock.advance(50);
  expect(percents).toEqual([400, 200, 100]);
  await clock.advance(5000);
  percents.length = 0;
  await clock.advance(3000);
  expect(percents).toHaveLength(3);
});

test("the V8 of this Node knows the flags", () => {
  expect(printedBy("heap.stopPretenuring(); heap.keepHeapRoom({ schedule() {} })")).toBe("");
});

test("Buffers that die young cost next to no full collection", () => {
  expect(fullCollections(16, ["--max-old-space-size=2048"])).toBeLessThanOrEqual(3);
});

test("more Buffers than the heap may take cost no more than V8 by itself would make", () => {
  expect(fullCollections(512, ["--max-old-space-size=128"])).toBeLessThanOrEqual(32);
});

test.each([
  { args: ["--max-semi-space-size=256"], options: "--max-semi-space-size=1" },
  { args: [], options: "--max_semi_space_size=129" },
])("a large young generation is no room for Buffers: $args $options", ({ args, options }) => {
  const nodeArgs = ["--max-old-space-size=128", ...args];
  expect(fullCollections(320, nodeArgs, options)).toBeLessThanOrEqual(32);
});

test.each(["--max-old-space-size=128", `--max-old-space-size-percentage=${percentOf128Mib}`])(
  "nor is one that --max-heap-size leaves beside %s",
  (flag) => {
    expect(fullCollections(320, ["--max-heap-size=2048"], flag)).toBeLessThanOrEqual(32);
  },
);

test("Buffers that are alive, as those of stalled readers, add no room beyond that", () => {
  const program = `const { getHeapStatistics } = await import("node:v8");
    const { setTimeout } = await import("node:timers/promises");
    globalThis.kept = Buffer.allocUnsafeSlow(${1024 * mib});
    heap.keepHeapRoom({ schedule() {} });
    heap.collectGarbage();
    const before = getHeapStatistics().external_memory;
    let [last, most] = [[], 0];
    for (let at = 0; at < 512; at++) {
      // These live long enough to get old.
      last[at % 64] = Buffer.allocUnsafeSlow(${mib});
      if (at % 16 === 0) gc({ type: "minor" });
      most = Math.max(most, getHeapStatistics().external_memory - before);
      await setTimeout(1);
    }
    console.log(most)`;
  const nodeArgs = ["--max-old-space-size=4096", "--expose-gc", "--single-threaded-gc"];
  expect(Number(printedBy(program, nodeArgs)) / mib).toBeLessThan(320);
});
