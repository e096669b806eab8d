// Writes of a shared group that a cut-off node has been told are of unknown fate, and that land
// behind what others have done since (docs/decisions/096).

import { beforeEach, expect, test, vi } from "vitest";
import { groupKeys, sessionKeys } from "../../src/session/keys.ts";
import type { MapWrite } from "../../src/store/index.ts";
import { group, startGroupCluster } from "../support/group-cluster.ts";
import type { MqttCluster, MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const inMemory = { cleanStart: true, properties: {} } as const;
const keys = groupKeys(group);

let cluster: MqttCluster;
/** Leads the shard of the group at first. */
let dealer: MqttMachine;
/** Is never cut off. */
let near: MqttMachine;
let far: MqttMachine;
let writer: SimClient;
let published: string[];

beforeEach(async () => {
  ({ cluster, dealer, near, far } = await startGroupCluster("late groups", "8s"));
  writer = await SimClient.connect(near, "writer", inMemory);
  published = [];
});

const until = (done: () => boolean) => cluster.clock.runUntil(done, 60_000);
const got = (...clients: SimClient[]) => clients.flatMap((client) => client.payloads("t"));

async function join(at: MqttMachine, id: string, more = {}): Promise<SimClient> {
  const client = await SimClient.connect(at, id, more);
  const suback = await client.ask(subscribePacket(group, 2), "suback");
  expect(suback).toMatchObject({ reasonCodes: [2] });
  return client;
}

async function publish(count: number): Promise<void> {
  for (let left = count; left > 0; left--) {
    const text = `${published.length}`.padStart(3, "0");
    const packet = publishPacket("t", text, 2, { packetId: published.push(text) });
    expect(await writer.ask(packet, "pubrec")).toMatchObject({ reasonCode: 0 });
  }
}

const discard = (id: string) => SimClient.connect(near, id, inMemory);
const rows = () =>
  cluster.clock.complete(near.parts!.store.state(group).list("group/", { countMax: 99 }));

type IsMeant = (write: MapWrite) => boolean;

const puts =
  (prefix: string): IsMeant =>
  ({ key, value }) =>
    key.startsWith(prefix) && value !== undefined;
const deletes =
  (prefix: string): IsMeant =>
  ({ key, value }) =>
    key.startsWith(prefix) && value === undefined;

/** Cuts a node off as it makes such a write to the shard of `owner`. */
function cutAt(machine: MqttMachine, isMeant: IsMeant, owner = group) {
  const shard = machine.parts!.store.state(owner);
  const write = shard.write.bind(shard);
  let mend: (() => void) | undefined;
  let heard: string | undefined;
  vi.spyOn(shard, "write").mockImplementation((writes, guards, done, ...more) => {
    if (mend !== undefined || !writes.some(isMeant)) return write(writes, guards, done, ...more);
    mend = cluster.cut(machine);
    const tell: typeof done = (error, timeUs) => {
      heard = error?.code ?? "done";
      done(error, timeUs);
    };
    write(writes, guards, tell, ...more);
  });
  const land = async (): Promise<void> => {
    mend?.();
    await cluster.clock.advance(20_000);
  };
  return {
    async givenUp(): Promise<void> {
      await until(() => heard !== undefined);
      expect(heard).toBe("STORE_FATE_UNKNOWN");
    },
    land,
    async landInVain(): Promise<void> {
      await cluster.clock.advance(3_000);
      const before = await rows();
      await land();
      expect(await rows()).toEqual(before);
    },
  };
}

/** By a dealer that has only the rows to go by. */
async function expectEachOnce(...clients: SimClient[]): Promise<void> {
  const leader = cluster.leaderOf(group)!;
  cluster.moveLeader(group, leader === near ? far : near);
  await cluster.clock.advance(3_000);
  await publish(1);
  await cluster.clock.advance(5_000);
  expect(got(...clients).sort()).toEqual(published);
}

test.each([
  ["record of a deal", puts(keys.outPrefix)],
  ["end of a deal", deletes(keys.outPrefix)],
])("a late %s takes no progress back, and takes no later deal", async (_, isMeant) => {
  const one = await join(near, "one");
  const late = cutAt(dealer, isMeant);
  await publish(1);
  await late.givenUp();
  await publish(3);
  await until(() => got(one).length === 4);
  await late.landInVain();
  await expectEachOnce(one);
  expect((await rows()).filter(({ key }) => key.startsWith(keys.outPrefix))).toEqual([]);
});

test("late progress leaves no row of a group that has ended since", async () => {
  await join(near, "one");
  const late = cutAt(dealer, puts(keys.outPrefix));
  await publish(1);
  await late.givenUp();
  await discard("one");
  await cluster.clock.advance(10_000);
  expect(await rows()).toEqual([]);
  await late.land();
  expect(await rows()).toEqual([]);
});

test.each([
  ["first", puts(keys.claim)],
  ["last", deletes(keys.claim)],
])("the late %s write of an end leaves a later group as it is", async (_, isMeant) => {
  await join(near, "one");
  await cluster.clock.advance(1_000);
  const late = cutAt(dealer, isMeant);
  await discard("one");
  await late.givenUp();
  (await join(near, "two")).drop();
  await publish(3);
  await late.landInVain();
  await expectEachOnce(await SimClient.connect(near, "two"));
});

test("a late claim of a dealer fences no later one", async () => {
  const one = await join(near, "one");
  await cluster.clock.advance(1_000);
  const late = cutAt(far, puts(keys.claim));
  cluster.moveLeader(group, far);
  await late.givenUp();
  await publish(2);
  await late.landInVain();
  await expectEachOnce(one);
});

/** `far` is cut off at such a write of the first SUBSCRIBE to the group. */
async function beginLate(isMeant: IsMeant) {
  const late = cutAt(far, isMeant);
  (await SimClient.connect(far, "one")).say(subscribePacket(group, 2));
  await late.givenUp();
  return late;
}

test.each([
  ["claim", puts(keys.claim)],
  ["start", puts(keys.start)],
])("the late first %s of a group takes no progress back", async (_, isMeant) => {
  const late = await beginLate(isMeant);
  const two = await join(near, "two");
  await discard("one");
  await publish(3);
  await cluster.clock.advance(3_000);
  // Not all rows: the node that is back is handed the shard, and claims the group.
  const positions = async () =>
    (await rows()).flatMap(({ key, value }) =>
      [keys.start, keys.cursor].includes(key) ? [value] : [],
    );
  const before = await positions();
  await late.land();
  expect(await positions()).toEqual(before);
  await expectEachOnce(two);
});

test("a late first claim makes an ended group anew, empty, until nobody is connected", async () => {
  const late = await beginLate(puts(keys.claim));
  await writer.ask(publishPacket("t", "backlog", 1), "puback");
  await discard("one");
  await cluster.clock.advance(10_000);
  expect(await rows()).toEqual([]);
  const loop = await join(near, "loop", inMemory);
  await late.land();
  expect(await rows()).not.toEqual([]);
  await expectEachOnce(loop);
  loop.drop();
  await cluster.clock.advance(10_000);
  expect(await rows()).toEqual([]);
});

test("QoS 2 that went to another member is not bound by a late write of the first", async () => {
  const one = await join(far, "one");
  const other = await join(near, "other");
  const late = cutAt(far, puts(sessionKeys("one").outPrefix), "one");
  await publish(1);
  await late.givenUp();
  await until(() => got(other).length === 1);
  await late.land();
  await expectEachOnce(one, other, await SimClient.connect(near, "one"));
});

test("a late UNSUBSCRIBE ends no group of which its client is a member elsewhere", async () => {
  const one = await join(far, "one");
  const late = cutAt(far, deletes(sessionKeys("one").sub(group)), "one");
  one.say({ type: "unsubscribe", packetId: 2, filters: [group], properties: {} });
  await late.givenUp();
  (await join(near, "one")).drop();
  await publish(2);
  await late.land();
  await expectEachOnce(await SimClient.connect(near, "one"));
});
