// What sessions in memory miss of other nodes is counted, or said in the log
// (docs/decisions/093-sessions-across-nodes.md).

import { afterEach, expect, test } from "vitest";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

/** A session in memory at the second machine wants `t`. */
async function start(seed: string) {
  cluster = new MqttCluster(seed);
  await cluster.start();
  const [a, b] = cluster.machines as [MqttMachine, MqttMachine];
  const reader = await SimClient.connect(b, "reader", { cleanStart: true, properties: {} });
  await reader.ask(subscribePacket("t", 1), "suback");
  const writer = await SimClient.connect(a, "writer");
  const burst = async (qos: 0 | 1): Promise<void> => {
    const ids = Array.from({ length: 20 }, (_, at) => qos * (at + 1));
    writer.say(...ids.map((packetId) => publishPacket("t", "v", qos, { packetId })));
    await cluster.clock.advance(8_000);
  };
  return { a, b, reader, burst };
}

const lostAt = ({ parts }: MqttMachine) => parts?.broker?.counters.routedLost;
const toldAt = ({ events }: MqttMachine) =>
  events.map(({ event }) => event).filter((event) => event.startsWith("broker.peer_"));

test("bursts that a subscriber misses while its node is cut off are counted", async () => {
  const { a, b, reader, burst } = await start("cut");
  const mend = cluster.cut(b);
  for (const qos of [0, 0, 1] as const) await burst(qos);
  mend();
  await cluster.clock.advance(15_000);
  await burst(1);
  expect(reader.payloads("t").length).toBeLessThan(80);
  expect(lostAt(a)).toBe(60);
  expect(toldAt(a)).toEqual(["broker.peer_lost", "broker.peer_missed"]);
});

test("nothing is counted for a node that has let its clients go and stopped", async () => {
  const { a, b, burst } = await start("stop");
  await b.stop();
  await burst(0);
  expect(lostAt(a)).toBe(0);
});

test("a node that starts without hearing another says so", async () => {
  const { a, b } = await start("unheard");
  await a.stop();
  b.die("kill");
  a.begin();
  await cluster.clock.advance(30_000);
  expect(toldAt(a)).toEqual(["broker.peer_unheard"]);
});

test.each(["dies", "gives it up"])(
  "a QoS 2 message that is stored while its node %s is counted at its repeat",
  async (fault) => {
    const { a, b, reader } = await start(fault);
    const c = cluster.machine("c");
    const keeper = await SimClient.connect(c, "keeper");
    await keeper.ask(subscribePacket("t", 2), "suback");
    const writer = await SimClient.connect(a, "meter");
    // Its own replica is the last to have it.
    const recover = a.crawl(0, fault === "dies" ? 1_000 : 0);
    const mend = fault === "dies" ? undefined : cluster.cut(a);
    const shard = b.parts!.store.shardOf("t", "meter");
    const indexElsewhere = () =>
      Math.max(...[b, c].map(({ parts }) => parts!.member!.host.group(shard)!.appliedIndex));
    const before = indexElsewhere();
    writer.say(publishPacket("t", "once", 2));
    if (mend === undefined) {
      await cluster.clock.runUntil(() => indexElsewhere() > before);
      a.die("kill");
    } else {
      await cluster.clock.advance(16_000);
      mend();
    }
    recover();
    await cluster.clock.advance(10_000);

    const again = await SimClient.connect(c, "meter");
    const answer = await again.ask(publishPacket("t", "once", 2, { dup: true }), "pubrec");
    await cluster.clock.advance(1_000);
    expect([answer, reader.payloads("t")]).toMatchObject([{ reasonCode: 0 }, []]);
    expect(keeper.payloads("t")).toEqual(["once"]);
    const { counters } = c.parts!.broker!;
    expect(counters).toMatchObject({ publishesRepeated: 1, repeatsUnsent: 1 });
  },
);

test("a repeat is not counted where only durable sessions want it", async () => {
  const { a, b } = await start("durable");
  const reader = await SimClient.connect(b, "keeper");
  await reader.ask(subscribePacket("kept", 2), "suback");
  for (const dup of [false, true]) {
    const writer = await SimClient.connect(a, "meter");
    await writer.ask(publishPacket("kept", "once", 2, { dup }), "pubrec");
  }
  expect(a.parts!.broker!.counters).toMatchObject({ publishesRepeated: 1, repeatsUnsent: 0 });
});
