// What the dealer of a shared group gives up is told, on simulated machines (docs/decisions/096).

import { beforeEach, expect, test } from "vitest";
import { InsideFace } from "../../src/node/embed/inside.ts";
import type { Qos } from "../../src/session/index.ts";
import { group, sessionsAt, startGroupCluster } from "../support/group-cluster.ts";
import type { MqttCluster, MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
let dealer: MqttMachine;
let near: MqttMachine;
let far: MqttMachine;

beforeEach(async () => {
  ({ cluster, dealer, near, far } = await startGroupCluster("group-losses", "8s"));
  const away = await SimClient.connect(near, "away");
  await away.ask(subscribePacket(group, 2), "suback");
  away.drop();
  await cluster.clock.advance(1_000);
});

function loopAt({ parts, clock }: MqttMachine, qos: Qos) {
  const { node } = parts!.member!.channel;
  const inside = new InsideFace({ store: parts!.store, clock, broker: parts!.broker!, node });
  return clock.complete(inside.subscribe(group, { qos }));
}

async function publish(): Promise<void> {
  const writer = await SimClient.connect(near, "writer");
  await writer.ask(publishPacket("t", "one", 2), "pubrec");
}

async function expectOneLost(loops: ReadonlyArray<{ readonly lostCount: number }>): Promise<void> {
  const alive = cluster.machines.filter(({ isAlive }) => isAlive).map(sessionsAt);
  const counted = () => alive.reduce((sum, { counters }) => sum + counters.groupMessagesDropped, 0);
  await cluster.clock.runUntil(() => counted() > 0, 40_000);
  // Before a round that comes by time, and behind several.
  for (const waitMs of [50, 10_000]) {
    await cluster.clock.advance(waitMs);
    expect(counted()).toBe(1);
    expect(loops.map(({ lostCount }) => lostCount)).toEqual(loops.map(() => 1));
    for (const { sharedGroups } of alive) {
      expect(sharedGroups.list({}, { countMax: 1 }).groups).toMatchObject([{ dropped: 1 }]);
    }
  }
}

test("loops at all nodes hear of QoS 2 that ends with the node of a member in memory", async () => {
  const member = await SimClient.connect(far, "member", { cleanStart: true, properties: {} });
  await member.ask(subscribePacket(group, 2), "suback");
  await publish();
  await member.has("publish");
  const loops = [await loopAt(dealer, 1), await loopAt(near, 1)];
  far.die("kill");
  await expectOneLost(loops);
});

test("a loop at QoS 0 hears of QoS 2 that a new dealer may not give to it", async () => {
  await publish();
  // The dealer reserves for what waits.
  await cluster.clock.advance(1_000);
  dealer.die("power");
  await expectOneLost([await loopAt(far, 0)]);
});
