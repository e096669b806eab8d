import { spawnSync } from "node:child_process";
import { expect, test, vi } from "vitest";
import { silentLogger } from "../../../src/base/index.ts";
import { watchStartGarbage } from "../../../src/cli/start-garbage.ts";

const mib = 1024 * 1024;

function memoryThatGrowsBy(addedBytes: number) {
  const sizes = [500 * mib, 500 * mib + addedBytes];
  return { residentBytes: () => sizes.shift()!, shrink: vi.fn(async () => undefined) };
}

test("only a start that has taken much memory waits for a collection", async () => {
  const [small, large] = [memoryThatGrowsBy(20 * mib), memoryThatGrowsBy(40 * mib)];
  for (const memory of [small, large]) await watchStartGarbage(silentLogger, memory)();
  expect([small, large].map(({ shrink }) => shrink.mock.calls.length)).toEqual([0, 1]);
});

test("a collection that is refused does not fail the start", async () => {
  const [memory, debug] = [memoryThatGrowsBy(40 * mib), vi.fn()];
  memory.shrink.mockRejectedValue(new Error("no inspector"));
  await watchStartGarbage({ ...silentLogger, debug }, memory)();
  expect(debug).toHaveBeenCalledOnce();
});

test("the V8 of this Node gives its young generation back, and takes it again in one step", () => {
  const module = new URL("../../../dist/cli/start-garbage.js", import.meta.url);
  const program = `
    import { getHeapSpaceStatistics } from "node:v8";
    import { processMemory } from "${module}";
    const young = () => getHeapSpaceStatistics().find((s) => s.space_name === "new_space").space_size;
    Array.from({ length: 1e6 }, (_, at) => ({ at }));
    const before = young();
    await processMemory.shrink();
    const after = young();
    for (const kept = []; young() <= 2 * after; ) kept.push({});
    console.log(after < before / 4, young() >= 8 * after);`;
  const run = spawnSync(process.execPath, ["--input-type=module", "-e", program]);
  expect([run.status, String(run.stdout), String(run.stderr)]).toEqual([0, "true true\n", ""]);
});
