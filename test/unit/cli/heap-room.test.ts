import { spawnSync } from "node:child_process";
import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/sim-clock.ts";
import { keepHeapRoom } from "../../../src/cli/heap-room.ts";

const mib = 1024 * 1024;

test("a small heap has room for 64 MiB of garbage, a large one for half of itself", async () => {
  const clock = new SimClock();
  const percents: number[] = [];
  let oldBytes = 16 * mib;
  keepHeapRoom(clock, { oldBytes: () => oldBytes, growBy: (percent) => percents.push(percent) });
  for (oldBytes of [64 * mib, 1024 * mib]) await clock.advance(1000);
  expect([...new Set(percents)]).toEqual([400, 100, 50]);
});

test("the share follows a growing heap closely, and one at rest once a second", async () => {
  const clock = new SimClock();
  const percents: number[] = [];
  let oldBytes = 16 * mib;
  keepHeapRoom(clock, { oldBytes: () => oldBytes, growBy: (percent) => percents.push(percent) });
  for (oldBytes of [32 * mib, 64 * mib]) await clock.advance(50);
  expect(percents).toEqual([400, 200, 100]);
  await clock.advance(5000);
  percents.length = 0;
  await clock.advance(3000);
  expect(percents).toHaveLength(3);
});

test("the V8 of this Node knows the flags", () => {
  const module = new URL("../../../dist/cli/heap-room.js", import.meta.url);
  const program = `const heap = await import("${module}");
    heap.stopPretenuring();
    heap.keepHeapRoom({ schedule() {} })`;
  const run = spawnSync(process.execPath, ["--input-type=module", "-e", program]);
  expect([run.status, String(run.stdout), String(run.stderr)]).toEqual([0, "", ""]);
});
