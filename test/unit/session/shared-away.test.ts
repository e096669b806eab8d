// A durable shared group reads nothing while no member is connected (decision 199). On the real store.

import { expect, test, vi } from "vitest";
import type { SharedGroups } from "../../../src/session/groups/groups.ts";
import type { Member } from "../../../src/session/groups/member.ts";
import { consumedFloors } from "../../../src/session/index.ts";
import { groupKeys } from "../../../src/session/keys.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { storeError } from "../../support/fake-store.ts";
import { subscription, type TestClient, World } from "../../support/session-world.ts";

const shared = "$share/g/t/#";

const storeOf = (world: World) => world.anyStore as LocalStore;
const summaryOf = (world: World) =>
  world.sessions.sharedGroups.list({}, { countMax: 1 }).groups[0]!;
const published = (client: TestClient) => client.take().filter((one) => one.startsWith("publish"));
const payloadsOf = (client: TestClient) => published(client).map((one) => one.split(" ").at(-1));

function readerCount(world: World): number {
  const { tail, behind } = storeOf(world).pools();
  return tail + behind;
}

/** A member that hears of losses, and takes nothing. */
function join(world: World, lost: (count: number, heard?: () => void) => void): void {
  const member = { clientId: "loop", hearer: { lost }, deal: () => "wait" } as unknown as Member;
  (world.sessions.sharedGroups as SharedGroups).group(shared).connect(member, subscription(shared));
}

/** The only member of a group, which has left. */
async function startAway(qos: 1 | 2 = 1) {
  const world = await World.start({ machineSeed: 1 });
  const member = await world.client("member").connect();
  member.autoAck = true;
  await member.subscribe(shared, { qos });
  await world.advance(100);
  await member.disconnect();
  await world.advance(100);
  return { world, member };
}

async function withBacklogInDatabase() {
  const { world, member } = await startAway();
  const { operator } = storeOf(world);
  await world.clock.complete(operator.createDatabase({ name: "d", shards: 2, topics: ["t/d"] }));
  for (const text of "123") await world.publish("p", "t/d", text);
  await world.publish("p", "t/kept", "kept");
  const drop = (meanwhile?: () => Promise<void>) => {
    const giveUp = async (shards: readonly number[]) => {
      await world.sessions.inspector.giveUp(shards);
      await meanwhile?.();
    };
    return world.clock.complete(operator.dropDatabase("d", { force: true, giveUp }));
  };
  return { world, member, drop };
}

/** A packing has taken 20 messages in front of one that is kept. */
async function packBehindGap(world: World): Promise<void> {
  const { operator } = storeOf(world);
  for (let n = 0; n < 20; n++) await world.publish("p", "t/1", "brief", { expiryS: 1 });
  await world.publish("p", "t/1", "kept");
  await world.clock.complete(operator.rotate());
  await world.advance(2_000);
  await world.clock.complete(operator.repack({ all: true }));
}

test("messages for groups without a connected member are offered to none, and write no row", async () => {
  const { world, member } = await startAway();
  await member.connect();
  for (let n = 0; n < 20; n++) await member.subscribe(`$share/${n}/t/#`);
  await member.drop();
  await world.advance(1_000);
  const { fallBehinds } = storeOf(world).counters;
  const writes = world.sessions.counters.checkpointKeys;
  for (const text of "123") await world.publish("p", `t/${text}`, text);
  await world.advance(1_000);
  expect(readerCount(world)).toBe(0);
  expect(storeOf(world).counters.fallBehinds).toBe(fallBehinds);
  expect(world.sessions.counters.checkpointKeys).toBe(writes);
});

test.each(["crash", "restart"] as const)("a start behind a %s opens no reader", async (end) => {
  const { world, member } = await startAway();
  await world.publish("p", "t/1", "1");
  await world[end]();
  await world.advance(1_000);
  expect(readerCount(world)).toBe(0);
  expect(storeOf(world).counters.handOvers).toBe(0);
  await member.connect();
  await world.advance(1_000);
  expect(payloadsOf(member)).toEqual(["1"]);
});

test("what came while nobody was connected is not in doubt behind a crash", async () => {
  const { world, member } = await startAway();
  await world.publish("p", "t/1", "1");
  await world.advance(1_000);
  await world.crash();
  await member.connect();
  await world.advance(1_000);
  expect(published(member)).toEqual([expect.not.stringContaining("dup")]);
});

test.each([1, 2] as const)("a group goes on where it rested, at QoS %i", async (qos) => {
  const { world, member } = await startAway(qos);
  const sent: string[] = [];
  const send = async () => {
    sent.push(`m${sent.length}`);
    await world.publish("p", "t/1", sent.at(-1)!, { qos });
  };
  for (let round = 0; round < 3; round++) {
    await send();
    await member.connect();
    await send();
    await world.advance(500);
    await member.disconnect();
    await world.advance(round * 100);
  }
  expect(payloadsOf(member)).toEqual(sent);
});

test("a group reads until its last member has left", async () => {
  const { world, member } = await startAway();
  const worker = await world.client("worker").connect({ expiryS: 0 });
  await worker.subscribe(shared);
  await member.connect();
  await member.disconnect();
  await world.advance(100);
  await world.publish("p", "t/1", "1");
  await world.advance(100);
  expect(payloadsOf(worker)).toEqual(["1"]);
  await worker.disconnect();
  await world.advance(100);
  expect(readerCount(world)).toBe(0);
});

test("a member that comes again at once finds the reader that waited for it", async () => {
  const { world, member } = await startAway();
  member.autoAck = false;
  for (const text of "12") await world.publish("p", "t/1", text);
  await member.connect({ receiveMaximum: 1 });
  await world.advance(100);
  expect(payloadsOf(member)).toEqual(["1"]);
  const subscribe = vi.spyOn(world.anyStore, "subscribe");
  await member.drop();
  await world.advance(1_000);
  member.autoAck = true;
  await member.connect();
  await world.advance(6_000);
  await world.publish("p", "t/1", "3");
  await world.advance(100);
  expect(payloadsOf(member)).toEqual(["1", "2", "3"]);
  expect(subscribe.mock.calls.filter(([{ filters }]) => filters.length > 0)).toHaveLength(0);
});

test("that reader writes nothing for what comes meanwhile, and goes within seconds", async () => {
  const { world, member } = await startAway();
  await member.connect();
  await world.advance(100);
  member.areRulesStale = true;
  await world.publish("p", "t/1", "1");
  await world.advance(100);
  await member.drop();
  await world.advance(3_000);
  const writes = world.sessions.counters.checkpointKeys;
  // Some go to a shard in which it is at the tail.
  for (const publisher of "abcdef") await world.publish(publisher, "t/1", "later");
  expect(readerCount(world)).toBeGreaterThan(0);
  await world.advance(3_000);
  expect(world.sessions.counters.checkpointKeys).toBe(writes);
  expect(readerCount(world)).toBe(0);
});

test("a group that rests shows its backlog, and holds the floor by it", async () => {
  const { world } = await startAway();
  const other = await world.client("other").connect();
  other.autoAck = true;
  await other.subscribe("u");
  await world.publish("p", "u", "not for the group");
  await world.advance(3_000);
  await world.clock.complete(storeOf(world).checkpoint());
  await world.restart();
  const floors = () => world.clock.complete(consumedFloors(world.anyStore));
  expect(summaryOf(world).backlog).toBe(false);
  expect(await floors()).toEqual(world.anyStore.tail());
  await world.publish("p", "t/1", "1", { expiryS: 5 });
  expect(summaryOf(world).backlog).toBe(true);
  expect(await floors()).not.toEqual(world.anyStore.tail());
  await world.advance(6_000);
  expect(summaryOf(world).backlog).toBe(false);
});

test("a group that was drained when its member left shows what comes behind that", async () => {
  const { world } = await startAway();
  expect(summaryOf(world).backlog).toBe(false);
  await world.publish("p", "t/1", "1");
  expect(summaryOf(world).backlog).toBe(true);
});

test("a forced drop is counted by a group that rests, durably and once", async () => {
  const { world, member, drop } = await withBacklogInDatabase();
  await drop();
  expect(readerCount(world)).toBe(0);
  await world.crash();
  expect(summaryOf(world).dropped).toBe(3);
  await member.connect();
  await world.advance(1_000);
  expect(payloadsOf(member)).toEqual(["kept"]);
  expect(summaryOf(world).dropped).toBe(3);
});

test("what no member has heard of it goes with the group", async () => {
  const { world, member, drop } = await withBacklogInDatabase();
  await drop();
  const { prefix, untold } = groupKeys(shared);
  const rows = () => world.anyStore.state(shared).list(prefix, { countMax: 10 });
  expect((await world.clock.complete(rows())).map(({ key }) => key)).toContain(untold);
  await member.connect({ clean: true });
  await world.advance(1_000);
  expect(await world.clock.complete(rows())).toEqual([]);
});

test("what a member has heard stays heard behind a write of unknown fate", async () => {
  const { world, drop } = await withBacklogInDatabase();
  const shard = world.anyStore.state(shared);
  const { untold } = groupKeys(shared);
  const write = shard.write.bind(shard);
  const unsure = vi.spyOn(shard, "write").mockImplementation((rows, guards, done, admission) => {
    const failing = () => done(storeError("STORE_OUTCOME_UNKNOWN", "retry"), 0);
    write(rows, guards, rows.some(({ key }) => key === untold) ? failing : done, admission);
  });
  await drop();
  unsure.mockRestore();
  join(world, (_count, heard) => heard?.());
  await world.advance(5_000);
  expect(await world.clock.complete(shard.get(untold))).toBeUndefined();
});

test("damage to that figure leaves all that the group has lost to be told", async () => {
  const { world, drop } = await withBacklogInDatabase();
  await drop();
  const shard = world.anyStore.state(shared);
  const damage = shard.transact(async (tx) => tx.put(groupKeys(shared).untold, Buffer.of(1)));
  await world.clock.complete(damage);
  await world.crash();
  const lost = vi.fn();
  join(world, (count) => lost(count));
  expect(lost.mock.calls).toEqual([[3]]);
});

test.each(["stays", "leaves"])("and by one whose slow member %s during the drop", async (how) => {
  const { world, member, drop } = await withBacklogInDatabase();
  member.room = 0;
  await member.connect();
  await world.advance(100);
  await drop(async () => {
    if (how === "leaves") await member.session!.detach({ kind: "lost", expiryS: undefined });
  });
  await world.advance(1_000);
  expect(summaryOf(world).dropped).toBe(3);
});

test("what a packing took is counted once, however often a member without room comes", async () => {
  const { world, member } = await startAway();
  await packBehindGap(world);
  member.areRulesStale = true;
  for (const end of [() => world.advance(6_000), () => world.crash()]) {
    await member.connect();
    await world.advance(200);
    await member.drop();
    await end();
  }
  member.areRulesStale = false;
  await member.connect();
  await world.advance(200);
  expect(payloadsOf(member)).toEqual(["kept"]);
  expect(summaryOf(world).dropped).toBe(20);
});

test.each([
  [shared, "during the read behind it"],
  ["t/#", "during the read behind it"],
  ["t/#", "without room"],
])("a gap is counted once for %s, whose reader leaves %s", async (filter, how) => {
  const world = await World.start({ machineSeed: 1 });
  const reader = await world.client("reader").connect();
  await reader.subscribe(filter);
  await reader.disconnect();
  await world.publish("p", "t/1", "fills the window");
  await packBehindGap(world);
  const { counters } = world.sessions;
  await reader.connect({ hold: true, receiveMaximum: 1 });
  reader.session!.open();
  await world.clock.runUntil(() => counters.missed > 0);
  if (how === "without room") await world.advance(200);
  await reader.drop();
  await world.advance(6_000);
  reader.autoAck = true;
  await reader.connect();
  await world.advance(200);
  expect(payloadsOf(reader).at(-1)).toBe("kept");
  expect(counters.missed).toBe(20);
});
