import { expect, test, vi } from "vitest";
import { World } from "../../support/session-world.ts";

/** A round has begun and ended. */
const roundMs = 610_000;

function topicsOf(world: World): string[] {
  const keys = world.store.stateShards.flatMap((shard) => shard.keys());
  return keys.flatMap((key) => /^retained\/(.*)/.exec(key)?.[1] ?? []).sort();
}

function retain(world: World, topic: string, expiryS?: number) {
  return world.publish("p", topic, "m", { retain: true, ...(expiryS && { expiryS }) });
}

test("rows of retained messages go when they have expired, though nobody asks for them", async () => {
  const world = await World.start({ settings: { retainedPageMax: 2 } });
  await world.advance(roundMs);
  for (let number = 0; number < 20; number++) await retain(world, `soon/${number}`, 5);
  await retain(world, "later", 1_000);
  await retain(world, "never");
  await world.advance(roundMs);
  expect(topicsOf(world)).toEqual(["later", "never"]);
  // A short rest has come between.
  await world.advance(1.1 * roundMs);
  expect(topicsOf(world)).toEqual(["never"]);
  expect(world.sessions.counters.retainedExpired).toBe(21);
});

test("what an earlier process has retained goes too", async () => {
  const world = await World.start();
  await retain(world, "t", 5);
  await world.restart();
  await world.advance(roundMs);
  expect(topicsOf(world)).toEqual([]);
});

test("what is retained anew while the expired one is being deleted stays", async () => {
  const world = await World.start();
  await retain(world, "t", 5);
  const shard = world.store.state("t");
  const list = shard.list.bind(shard);
  vi.spyOn(shard, "list").mockImplementation(async (prefix, options) => {
    const page = await list(prefix, options);
    if (prefix === "retained/") await world.publishLater("p", "t", "anew", { retain: true });
    return page;
  });
  await world.advance(roundMs);
  expect(topicsOf(world)).toEqual(["t"]);
});

test("retained messages are not read again while none has expired", async () => {
  const world = await World.start();
  await retain(world, "t", 100_000);
  await world.advance(roundMs);
  const list = vi.spyOn(world.store.state("t"), "list");
  await retain(world, "t");
  await world.advance(3 * roundMs);
  expect(list).not.toHaveBeenCalled();
});

test("a shard that hangs does not end the sweeps of the others", async () => {
  const world = await World.start();
  const other = world.store.stateShards.find((shard) => shard !== world.store.state("t"))!;
  const list = vi.spyOn(other, "list").mockReturnValue(new Promise(() => undefined));
  await world.advance(roundMs);
  await retain(world, "t", 5);
  await world.advance(3 * roundMs);
  expect(topicsOf(world)).toEqual([]);
  expect(list.mock.calls.filter(([prefix]) => prefix === "retained/")).toHaveLength(1);
});

/** How long each of so many waves of rows that expire at once stays, beside others that never do. */
async function lifetimesMs(waveCount: number, expiringCount: number, lastingCount: number) {
  const world = await World.start({ settings: { retainedPageMax: 2 } });
  for (let number = 0; number < lastingCount; number++) await retain(world, `lasts/${number}`);
  const lifetimes: number[] = [];
  for (let wave = 0; wave < waveCount; wave++) {
    for (let number = 0; number < expiringCount; number++) await retain(world, `w/${number}`, 1);
    let tookMs = 0;
    for (; topicsOf(world).length > lastingCount; tookMs += 1000) await world.advance(1000);
    lifetimes.push(tookMs);
  }
  return lifetimes;
}

test("where most rows have expired, pages and rounds follow each other sooner", async () => {
  const [first, second] = await lifetimesMs(2, 200, 0);
  // With a full pause behind each, a hundred pages would take ten seconds.
  expect(first).toBeLessThan(603_000);
  expect(second).toBeLessThan(35_000);
});

test("where few have, they do not", async () => {
  const [, second] = await lifetimesMs(2, 1, 100);
  expect(second).toBeGreaterThan(500_000);
});

test("nor does a round count what those before it have found", async () => {
  const world = await World.start();
  for (let number = 0; number < 50; number++) await retain(world, `w/${number}`, 1);
  await retain(world, "lasts", 100_000);
  await world.advance(roundMs + 60_000);
  await retain(world, "late", 1);
  await world.advance(120_000);
  expect(topicsOf(world)).toEqual(["lasts", "late"]);
});

test("shards are swept side by side, in longer pages behind one that has expired", async () => {
  const world = await World.start({ settings: { retainedPageMax: 2 } });
  for (let number = 0; number < 100; number++) await retain(world, `w/${number}`, 1);
  const lists = world.store.stateShards.map((shard) => vi.spyOn(shard, "list"));
  await world.advance(roundMs);
  const orders = lists.map(({ mock }) =>
    mock.invocationCallOrder.filter((_, at) => mock.calls[at]![0] === "retained/"),
  );
  expect(orders.flat().length).toBeLessThan(25);
  expect(orders[1]![0]).toBeLessThan(orders[0]![1]!);
});

test("a pass does not pause for rows that were put since it began", async () => {
  const world = await World.start({ settings: { retainedPageMax: 2 } });
  await retain(world, "a", 1);
  const shard = world.store.state("a");
  const list = shard.list.bind(shard);
  const timesMs: number[] = [];
  vi.spyOn(shard, "list").mockImplementation(async (prefix, options) => {
    if (prefix === "retained/" && timesMs.push(world.clock.elapsedMs()) === 1) {
      const later = (n: number) => world.publishLater("p", `b/${n}`, "m", { retain: true });
      await Promise.all(Array.from({ length: 200 }, (_, n) => later(n)));
    }
    return list(prefix, options);
  });
  await world.advance(roundMs);
  expect(timesMs.length).toBeGreaterThan(3);
  expect(timesMs.at(-1)! - timesMs[1]!).toBeLessThan(500);
});

test("what one write deletes fits the smallest log entry, however long the topics", async () => {
  const world = await World.start();
  for (let n = 0; n < 400; n++) await retain(world, `${"long".repeat(2_000)}/${n}`, 1);
  const writes = world.store.stateShards.map((shard) => vi.spyOn(shard, "write"));
  await world.advance(roundMs);
  expect(topicsOf(world)).toEqual([]);
  const counts = writes.flatMap(({ mock }) => mock.calls.map(([each]) => each.length));
  expect(Math.max(...counts) * 3 * 8_000).toBeLessThan(1024 * 1024);
});
