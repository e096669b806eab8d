// Publishers of one node that together have more under way than may wait for the leader of a shard.

import { afterEach, expect, test, vi } from "vitest";
import { defaultForwardSettings } from "../../src/cluster/index.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => {
  cluster.end();
  vi.restoreAllMocks();
});

const numbers = Array.from({ length: 30 }, (_, n) => n + 1);

async function start() {
  vi.spyOn(defaultForwardSettings, "requestsMax", "get").mockReturnValue(200);
  vi.spyOn(defaultForwardSettings, "requestsBytesMax", "get").mockReturnValue(40_000);
  cluster = new MqttCluster("crowded");
  await cluster.start();
  const reader = await SimClient.connect(cluster.machine("b"), "reader");
  await reader.ask(subscribePacket("#", 1), "suback");
  const writers: SimClient[] = [];
  for (const n of numbers.slice(0, 12)) {
    const writer = await SimClient.connect(cluster.machine("a"), `writer ${n}`);
    writer.onPacket = (packet) => {
      if (packet.type !== "pubrec") return;
      writer.say({ type: "pubrel", packetId: packet.packetId, reasonCode: 0, properties: {} });
    };
    writers.push(writer);
  }
  const flood = (qos: 1 | 2): void => {
    for (const [index, writer] of writers.entries()) {
      const text = (n: number): string => `${n}`.padEnd(n % 3 === 0 ? 1000 : 10);
      writer.say(...numbers.map((n) => publishPacket(`${index}`, text(n), qos, { packetId: n })));
    }
  };
  /** Of all answers behind CONNACK. */
  const reasonCodes = (): number[] =>
    writers.flatMap(({ received }) =>
      received.slice(1).flatMap((one) => ("reasonCode" in one ? [one.reasonCode] : [])),
    );
  return { reader, writers, flood, reasonCodes };
}

test.each([1, 2] as const)(
  "what finds no room on the way to its leader is held back, and stored in order, at QoS %i",
  async (qos) => {
    const { reader, writers, flood, reasonCodes } = await start();
    flood(qos);
    await cluster.clock.advance(5000);
    expect(reasonCodes()).toEqual(Array(qos * writers.length * numbers.length).fill(0));
    for (const index of writers.keys()) {
      expect(reader.payloads(`${index}`).map(Number)).toEqual(numbers);
    }
    expect(cluster.machine("a").parts?.broker?.counters.publishesHeld).toBeGreaterThan(0);
  },
);

test("without a majority it waits as long as any publish, and is refused as that", async () => {
  const { writers, flood, reasonCodes } = await start();
  cluster.cut(cluster.machine("a"));
  flood(1);
  await cluster.clock.advance(14_000);
  expect(reasonCodes()).toEqual([]);
  await cluster.clock.advance(2000);
  expect(reasonCodes()).toEqual(Array(writers.length * numbers.length).fill(0x83));
});
