// Wall clocks of members that jump while they run (docs/decisions/111-clocks-that-jump.md).

import { expect, test } from "vitest";
import { clockAlarms } from "../../src/node/admin/clock-alarm.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

const monthMs = 30 * 86_400_000;

async function started(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  await three.start();
  return three;
}

const aheadMs = (machine: ClusterMachine, { clock }: ClusterThree): number =>
  Math.round((nodeOf(machine).clock.wallUs() - clock.wallUs()) / 1_000) + 0;

test.each(["a", "b", "c"] as const)(
  "a clock that jumps at %s alone drops no generation, and gives no commit time",
  async (name) => {
    const three = await started(`alone ${name}`);
    const { a, clock } = three;
    const values = ["1", "2", "3", "4", "5", "6"];
    for (const value of values) await three.append(a, "t", value);
    await clock.complete(nodeOf(a).store.rotate());
    three[name].clockAheadMs = monthMs;
    for (const value of values) {
      await clock.advance(5_000);
      await three.append(three[name], "t", `later ${value}`);
    }
    expect(await three.values(a)).toHaveLength(12);
    expect(Math.max(...nodeOf(a).store.tail().values())).toBeLessThanOrEqual(clock.wallUs() + 1e6);
  },
);

test.each([monthMs, -monthMs])("a jump of %d ms is an alarm until it is taken back", async (ms) => {
  const three = await started("alarm");
  const { c, clock } = three;
  c.clockAheadMs = ms;
  await clock.advance(3_000);
  expect(Math.abs(aheadMs(c, three))).toBe(0);
  const message = expect.stringContaining(`2592000 s ${ms > 0 ? "ahead" : "back"}`);
  expect(clockAlarms(nodeOf(c).clock.jump)).toMatchObject([{ name: "clock_off", message }]);
  c.clockAheadMs = 0;
  await clock.advance(3_000);
  expect(clockAlarms(nodeOf(c).clock.jump)).toEqual([]);
});

test("a jump is followed when a majority has made it, and a small one at once", async () => {
  const three = await started("majority");
  const { a, b, c, clock } = three;
  a.end("kill");
  b.clockAheadMs = 9_000;
  expect(aheadMs(b, three)).toBe(9_000);
  b.clockAheadMs = monthMs;
  await clock.advance(5_000);
  expect(aheadMs(b, three)).toBe(9_000);
  c.clockAheadMs = monthMs;
  await clock.advance(5_000);
  expect([b, c].map((each) => aheadMs(each, three))).toEqual([monthMs, monthMs]);
});

test("a start is not refused because the node whose clock has jumped is the first to answer", async () => {
  const three = await started("first to answer");
  const { a, b, c, clock } = three;
  c.clockAheadMs = monthMs;
  for (const each of [a, b]) each.end("kill");
  b.start();
  await clock.advance(3_000);
  await three.start();
});

test("a clock that is set while a node waits for its majority counts from its first entry on", async () => {
  const three = await started("set at the start");
  const { a, clock } = three;
  for (const each of three.machines) each.end("kill");
  a.clockAheadMs = -monthMs;
  a.start();
  await clock.advance(3_000);
  a.clockAheadMs = 0;
  for (const each of [three.b, three.c]) each.start();
  await three.until(() => a.node !== undefined);
  expect(Math.abs(aheadMs(a, three))).toBe(0);
});
