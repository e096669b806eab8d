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
  await world.advance(roundMs);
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
