// Shared groups of a cluster to which nothing happens, on simulated machines (docs/decisions/197).

import { beforeEach, expect, test, vi } from "vitest";
import { claimGroup } from "../../src/session/dealing/group-life.ts";
import { group, sessionsAt, startGroupCluster } from "../support/group-cluster.ts";
import type { MqttCluster, MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
let dealer: MqttMachine;
let near: MqttMachine;
let far: MqttMachine;

beforeEach(async () => {
  ({ cluster, dealer, near, far } = await startGroupCluster("resting-groups", "2s"));
});

const shownAt = (at: MqttMachine) => sessionsAt(at).sharedGroups.list({}, { countMax: 1 }).groups;
const until = (done: () => boolean) => cluster.clock.runUntil(done, 40_000);

function total(counter: "groupLooks" | "groupsClaimed"): number {
  const alive = cluster.machines.filter(({ isAlive }) => isAlive);
  return alive.reduce((sum, machine) => sum + sessionsAt(machine).counters[counter], 0);
}

/** `group` and so many others, of one member. Resolves when all are at rest. */
async function makeGroups(otherCount: number): Promise<SimClient> {
  const member = await SimClient.connect(near, "member");
  const others = Array.from({ length: otherCount }, (_, at) => `$share/other${at}/u`);
  const filters = [group, ...others].flatMap((name) => subscribePacket(name, 1).filters);
  await member.ask({ ...subscribePacket(group, 1), filters }, "suback");
  await until(() => total("groupsClaimed") === filters.length);
  await cluster.clock.advance(5_000);
  return member;
}

async function publish(properties = {}): Promise<void> {
  const writer = await SimClient.connect(near, "writer");
  await writer.ask(publishPacket("t", "one", 1, { properties }), "puback");
}

test.each(["connected", "away"])(
  "idle groups cost no round, and no looks by their number: member %s",
  async (state) => {
    const member = await makeGroups(400);
    if (state === "away") member.drop();
    await cluster.clock.advance(5_000);
    const asks = cluster.machines.map(({ parts }) => vi.spyOn(parts!.member!.channel, "ask"));
    const looksBefore = total("groupLooks");
    await cluster.clock.advance(5_000);
    // 20 passes at the leaders of two shards, each with its sweep of 64.
    expect(total("groupLooks") - looksBefore).toBeLessThanOrEqual(20 * 2 * 64);
    const kinds = asks.flatMap(({ mock }) => mock.calls.map(([, kind]) => kind));
    expect(kinds.filter((kind) => kind.startsWith("group."))).toEqual([]);
  },
);

test("groups at rest get a new dealer, more of them than are claimed at a time", async () => {
  (await makeGroups(400)).drop();
  const orphanCount = sessionsAt(dealer).counters.groupsClaimed;
  expect(orphanCount).toBeGreaterThan(128);
  dealer.die("kill");
  await until(() => total("groupsClaimed") === 401);
  await publish();
  await (await SimClient.connect(far, "member")).has("publish");
});

test("a dealer at rest whose claim is written over is followed by another", async () => {
  await makeGroups(0);
  await cluster.clock.complete(claimGroup(far.parts!.store, group, () => undefined));
  await cluster.clock.advance(2_000);
  expect(total("groupsClaimed")).toBe(2);
});

test("a member that comes back at a node that has started anew gets the backlog", async () => {
  (await makeGroups(0)).drop();
  await publish();
  far.die("kill");
  await cluster.clock.advance(10_000);
  await cluster.start();
  await (await SimClient.connect(far, "member")).has("publish");
});

test("other nodes hear that a group at rest has a backlog, and that it has expired", async () => {
  (await makeGroups(0)).drop();
  await cluster.clock.advance(5_000);
  await publish({ messageExpiryS: 10 });
  await cluster.clock.advance(3_000);
  expect(shownAt(far)).toMatchObject([{ backlog: true }]);
  await cluster.clock.advance(15_000);
  expect(shownAt(far)).toMatchObject([{ backlog: false }]);
});
