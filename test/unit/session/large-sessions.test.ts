// Sessions with many filters that come or go together do so a few at a time, and hold up no others.

import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { subscriptionPrefix } from "../../../src/session/keys.ts";
import {
  filtersUnderWayMax,
  LargeSessions,
  smallFiltersMax,
  underWayMsMax,
} from "../../../src/session/large-sessions.ts";
import { createSessionCounters } from "../../../src/session/settings.ts";
import { subscription, type TestClient, World } from "../../support/session-world.ts";

const filterCount = 500;
const crowdCount = 12;

async function connectWith(world: World, clientId: string, count: number): Promise<TestClient> {
  const client = await world.client(clientId).connect({ expiryS: 60 });
  const filters = Array.from({ length: count }, (_, at) =>
    subscription(`${clientId}/${at}`, { retainHandling: 2 }),
  );
  await world.clock.complete(client.session!.subscribe(filters));
  return client;
}

async function startCrowd() {
  const world = await World.start();
  const crowd: TestClient[] = [];
  for (let n = 0; n < crowdCount; n++) crowd.push(await connectWith(world, `c${n}`, filterCount));
  return { world, crowd };
}

/** What ends at one simulated moment has waited for one flush: a real node does it in one turn. */
function createTally({ clock }: World) {
  const counts = new Map<number, number>();
  return {
    add: (count: number) => {
      counts.set(clock.elapsedMs(), (counts.get(clock.elapsedMs()) ?? 0) + count);
    },
    most: () => Math.max(...counts.values()),
    total: () => [...counts.values()].reduce((sum, count) => sum + count, 0),
  };
}

const leave = (crowd: TestClient[]) => Promise.all(crowd.map((one) => one.disconnect()));
const startClean = (crowd: TestClient[]) =>
  Promise.all(crowd.map((one) => one.connectLater({ clean: true })));

const ends: Record<string, (world: World, crowd: TestClient[]) => Promise<unknown>> = {
  "are discarded": async (world, crowd) => {
    await leave(crowd);
    await world.clock.complete(startClean(crowd));
  },
  "are taken over by clean starts": (world, crowd) => world.clock.complete(startClean(crowd)),
  "end with their connections": (_, crowd) => Promise.all(crowd.map((one) => one.disconnect(0))),
  expire: async (world, crowd) => {
    await leave(crowd);
    await world.advance(61_000);
  },
  "are ended by an operator": async (world, crowd) => {
    await leave(crowd);
    await world.clock.complete(world.sessions.inspector.end({}, { countMax: 100, dryRun: false }));
  },
};

test.each(Object.keys(ends))("large sessions that %s together go a few at a time", async (how) => {
  const { world, crowd } = await startCrowd();
  const deleted = createTally(world);
  for (const shard of world.store.stateShards) {
    shard.watch(subscriptionPrefix, { applied: () => deleted.add(1), replaced: () => undefined });
  }
  await ends[how]!(world, crowd);
  expect(deleted.total()).toBe(crowdCount * filterCount);
  expect(deleted.most()).toBeLessThanOrEqual(filtersUnderWayMax);
});

test("large sessions that resume together are opened a few at a time", async () => {
  const { world, crowd } = await startCrowd();
  await leave(crowd);
  const opened = createTally(world);
  const resume = async (one: TestClient): Promise<void> => {
    await one.connectLater();
    opened.add(one.session!.subscriptionCount);
  };
  await world.clock.complete(Promise.all(crowd.map(resume)));
  expect(opened.total()).toBe(crowdCount * filterCount);
  expect(opened.most()).toBe(filtersUnderWayMax);
  const waited = crowdCount - filtersUnderWayMax / filterCount;
  expect(world.sessions.counters.largeSessionsWaited).toBe(waited);
});

test("a small session passes the line, and the connects of a client in it keep their order", async () => {
  const { world, crowd } = await startCrowd();
  const small = await connectWith(world, "small", smallFiltersMax);
  await leave([...crowd, small]);
  const { clientId } = crowd.at(-1)!;
  const again = world.client(clientId);
  const all = Promise.all([startClean(crowd), again.connectLater()]);
  await small.connect();
  expect(world.sessions.counters.sessionsRemoved).toBe(0);
  await world.clock.complete(all);
  expect([again.sessionPresent, again.session?.subscriptionCount]).toEqual([true, 0]);
  expect(crowd.at(-1)!.take()).toEqual(["end 0x8e"]);
});

test("a CONNECT that still waits in the line at a stop is refused, and discards nothing", async () => {
  const { world, crowd } = await startCrowd();
  await leave(crowd);
  const connects = crowd.map((one) => one.connectLater({ clean: true }));
  const refused = expect(connects.at(-1)).rejects.toMatchObject({ kind: "closed" });
  await Promise.all([Promise.allSettled(connects), world.restart(), refused]);
  const last = await crowd.at(-1)!.connect();
  expect(last.session?.subscriptionCount).toBe(filterCount);
});

test("a task that hangs or fails gives up its place, and only once", async () => {
  const clock = new SimClock();
  const line = new LargeSessions(clock, createSessionCounters(), () => 2 * filtersUnderWayMax);
  const begun: Array<(error: Error) => void> = [];
  const hang = () => new Promise((_, reject) => begun.push(reject));
  for (const clientId of "abcd") line.run(clientId, hang).catch(() => undefined);
  await clock.advance(0);
  await clock.advance(underWayMsMax);
  expect(begun).toHaveLength(2);
  for (const fail of begun) fail(new Error("lost"));
  await clock.advance(0);
  await clock.advance(1);
  expect(begun).toHaveLength(3);
});
