// How many shared groups are kept for durable sessions, and a start with many (decision 194).

import { expect, onTestFinished, test, vi } from "vitest";
import { groupPrefix } from "../../../src/session/keys.ts";
import { subscription, type TestClient, World } from "../../support/session-world.ts";

const full = 0x97;
const two = { settings: { sharedGroupsMax: 2 } };
const group = (name: string | number): string => `$share/${name}/t`;
const groupsUpTo = (count: number): string[] => Array.from({ length: count }, (_, n) => group(n));

async function askLater(client: TestClient, filters: readonly string[], qos: 0 | 1 | 2 = 1) {
  const results = await client.session!.subscribe(filters.map((one) => subscription(one, { qos })));
  return results.map(({ reasonCode }) => reasonCode);
}

const ask = (client: TestClient, filters: readonly string[], qos: 0 | 1 | 2 = 1) =>
  client.world.clock.complete(askLater(client, filters, qos));

const durableGroups = (world: World): string[] =>
  world.sessions.sharedGroups
    .list({}, { countMax: 1000 })
    .groups.flatMap((one) => (one.durable ? one.group : []));

const groupRows = (world: World): string[] =>
  world.store.stateShards.flatMap((one) => one.keys()).filter((key) => key.startsWith(groupPrefix));

async function fullWorld() {
  const world = await World.start(two);
  const a = await world.client("a").connect();
  expect(await ask(a, groupsUpTo(2))).toEqual([1, 1]);
  return { world, a, b: await world.client("b").connect() };
}

test("a filter that would make one group too many is refused, and no other", async () => {
  const world = await World.start(two);
  const a = await world.client("a").connect();
  expect(await ask(a, [...groupsUpTo(3), "plain", group(0)])).toEqual([1, 1, full, 1, 1]);
  expect(world.sessions.counters.groupsFull).toBe(1);
  await world.crash();
  expect(durableGroups(world)).toEqual(groupsUpTo(2));
});

test("at the limit a stored group is joined, and one in memory is not stored", async () => {
  const { world, b } = await fullWorld();
  const clean = await world.client("clean").connect({ expiryS: 0 });
  expect(await ask(clean, [group("live")])).toEqual([1]);
  expect(await ask(b, [group(0), group("live")], 2)).toEqual([2, full]);
});

test("a member at QoS 0 takes no place, and cannot rise without one", async () => {
  const { world, b } = await fullWorld();
  expect(await ask(b, [group("low")], 0)).toEqual([0]);
  expect(await ask(b, [group("low")], 1)).toEqual([full]);
  await world.publish("p", "t", "m", { qos: 0 });
  await world.advance(100);
  expect(b.take().filter((line) => line.startsWith("publish"))).toHaveLength(1);
  await world.restart();
  await b.connect();
  expect(await ask(b, [group("low")], 2)).toEqual([full]);
  expect(durableGroups(world)).toEqual(groupsUpTo(2));
});

test("SUBSCRIBEs that come at once make no more groups than the limit", async () => {
  const world = await World.start(two);
  const clients: TestClient[] = [];
  for (let n = 0; n < 10; n++) clients.push(await world.client(`c${n}`).connect());
  const all = Promise.all(clients.map((client, n) => askLater(client, [group(n)])));
  expect((await world.clock.complete(all)).flat().filter((code) => code === 1)).toHaveLength(2);
});

test("a place is freed by UNSUBSCRIBE, by QoS 0 and by the end of a session", async () => {
  const { world, a, b } = await fullWorld();
  await a.unsubscribe(group(0));
  expect(await ask(b, [group("b1"), group("b2")])).toEqual([1, full]);
  await ask(a, [group(1)], 0);
  await world.advance(100);
  expect(await ask(b, [group("b2"), group("b3")])).toEqual([1, full]);
  await b.disconnect(0);
  expect(await ask(a, groupsUpTo(3))).toEqual([1, 1, full]);
});

test("a start and a resume keep all groups beyond a limit that was lowered", async () => {
  const { world, a, b } = await fullWorld();
  await a.drop();
  await world.publish("p", "t", "m", { qos: 1 });
  Object.assign(world.settings, { sharedGroupsMax: 1 });
  await world.crash();
  await a.connect();
  await world.advance(100);
  expect(a.take().filter((line) => line.startsWith("publish"))).toHaveLength(2);
  expect(await ask(a, groupsUpTo(3))).toEqual([1, 1, full]);
  await b.connect();
  expect(await ask(b, [group(1)])).toEqual([1]);
});

test("the log tells of refused groups once a minute", async () => {
  const { world, b } = await fullWorld();
  await ask(b, groupsUpTo(10));
  await world.advance(59_000);
  await ask(b, groupsUpTo(10));
  expect(world.warned).toEqual(["session.groups_full"]);
  await world.advance(1_000);
  await ask(b, groupsUpTo(10));
  expect(world.warned).toHaveLength(2);
  expect(world.sessions.counters.groupsFull).toBe(24);
});

test("a start reads groups by the page, and not one by one", async () => {
  const world = await World.start();
  const a = await world.client("a").connect();
  await ask(a, groupsUpTo(600));
  await a.disconnect();
  const shards = Object.getPrototypeOf(
    world.store.state("a"),
  ) as (typeof world.store.stateShards)[0];
  const reads = [vi.spyOn(shards, "get"), vi.spyOn(shards, "list")];
  onTestFinished(() => void vi.restoreAllMocks());
  await world.crash();
  const keys = reads.flatMap((read) => read.mock.calls.map(([key]) => key));
  expect(keys.filter((key) => key.startsWith(groupPrefix)).length).toBeLessThan(30);
  expect(durableGroups(world)).toHaveLength(600);
});

test("groups that a crash has left without members share the syncs of their removal", async () => {
  const commitMs = 10;
  const world = await World.start({ store: { commitMs } });
  const a = await world.client("a").connect();
  await ask(a, groupsUpTo(600));
  await world.clock.complete(a.session!.unsubscribe(groupsUpTo(600)));
  expect(groupRows(world).length).toBeGreaterThan(600);
  const beforeMs = world.clock.elapsedMs();
  await world.crash();
  expect(groupRows(world)).toEqual([]);
  expect(world.clock.elapsedMs() - beforeMs).toBeLessThan(100 * commitMs);
});
