// Wall clocks of members that jump while they run (docs/decisions/111-clocks-that-jump.md).

import { expect, test } from "vitest";
import { ClockWatch } from "../../src/node/admin/clock-watch.ts";
import { ClusterMachine, ClusterWorld } from "../support/cluster-machine.ts";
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
  const watch = new ClockWatch(nodeOf(c));
  c.clockAheadMs = ms;
  await clock.advance(6_000);
  expect(Math.abs(aheadMs(c, three))).toBe(0);
  const message = expect.stringContaining(`2592000 s ${ms > 0 ? "ahead" : "back"}`);
  expect(watch.alarms()).toMatchObject([{ name: "clock_off", message }]);
  c.clockAheadMs = 0;
  await clock.advance(3_000);
  expect(watch.alarms()).toEqual([]);
});

test("a jump that was not yet noticed is no clock that the node goes by", async () => {
  const { c, clock } = await started("just jumped");
  const watch = new ClockWatch(nodeOf(c));
  await clock.advance(4_999);
  c.clockAheadMs = monthMs;
  const names = new Set<string>();
  for (let step = 0; step < 200; step++) {
    await clock.advance(10);
    for (const { name } of watch.alarms()) names.add(name);
  }
  expect([...names]).toEqual(["clock_off"]);
});

test.each([
  [3_600_000, "3600 s behind"],
  [-3_600_000, "3600 s ahead of"],
])("one that is left out of a step of %d ms has an alarm until it is set", async (ms, how) => {
  const three = await started("left out");
  const { a, b, c, clock } = three;
  const watches = [a, b, c].map((each) => new ClockWatch(nodeOf(each)));
  const alarms = () => watches.map((watch) => watch.alarms());
  for (const each of [a, b]) each.clockAheadMs = ms;
  await clock.advance(11_000);
  const alarm = { name: "clock_apart", message: expect.stringContaining(how) };
  expect(alarms()).toMatchObject([[], [], [alarm]]);
  c.clockAheadMs = ms;
  await clock.advance(6_000);
  expect(alarms()).toEqual([[], [], []]);
});

test("a clock that drifts has that alarm too; the others have none, also with one away", async () => {
  const three = await started("drift");
  const { a, b, c, clock } = three;
  const watches = [a, c].map((each) => new ClockWatch(nodeOf(each)));
  const names = () => watches.map((watch) => watch.alarms().map(({ name }) => name));
  for (const each of [a, b]) each.clockAheadMs = -6_000;
  c.clockAheadMs = 6_000;
  await clock.advance(6_000);
  expect(names()).toEqual([[], ["clock_apart"]]);
  b.end("kill");
  await clock.advance(12_000);
  expect(names()).toEqual([[], []]);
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

test("a node starts beside one whose clock has jumped, with the third away", async () => {
  const three = await started("beside a jump");
  const { a, b, c } = three;
  c.clockAheadMs = monthMs;
  for (const each of [a, b]) each.end("kill");
  three.machines = [b, c];
  await three.start();
  await three.append(b, "t", "acked");
});

test("of two that start with clocks that differ both wait, until the third says who is wrong", async () => {
  const three = await started("one against one");
  const { a, b, c, clock } = three;
  for (const each of three.machines) each.end("kill");
  c.clockAheadMs = monthMs;
  for (const each of [b, c]) each.start();
  await clock.advance(30_000);
  for (const { node, failure, events } of [b, c]) {
    expect(node ?? failure).toBeUndefined();
    expect(events.filter(({ event }) => event === "cluster.clock_disputed")).toHaveLength(1);
  }
  a.start();
  await clock.advance(10_000);
  expect([a, b].map(({ node }) => node?.node)).toEqual([1, 2]);
  expect(c.failure).toMatchObject({ code: "CLUSTER_CLOCK_OFF" });
});

test("a clock that was wrong before anybody agreed with it vouches for no other", async () => {
  const three = await started("both wrong at first");
  const { b, c, clock } = three;
  for (const each of three.machines) each.end("kill");
  for (const each of [b, c]) each.clockAheadMs = monthMs;
  b.start();
  await clock.advance(3_000);
  b.clockAheadMs = 0;
  c.start();
  await clock.advance(20_000);
  expect(c.node?.node).toBeUndefined();
});

test("two wrong clocks of five let none of them start while two right ones are away", async () => {
  const names = ["a", "b", "c", "d", "e"];
  const world = new ClusterWorld("two of five", names);
  const machines = names.map((name) => new ClusterMachine(name, world));
  for (const each of machines) each.start();
  await world.clock.runUntil(() => machines.every(({ node }) => node !== undefined), 60_000);
  for (const each of machines) each.end("kill");
  for (const each of machines.slice(0, 2)) each.clockAheadMs = monthMs;
  for (const each of machines.slice(0, 3)) each.start();
  await world.clock.advance(20_000);
  expect(machines.filter(({ node }) => node !== undefined).map(({ name }) => name)).toEqual([]);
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
