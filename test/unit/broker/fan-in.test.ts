// Many publishers that never rest, and one reader that keeps up if the broker lets it.

import { afterEach, expect, test, vi } from "vitest";
import { SimProcessClock } from "../../../src/base/index.ts";
import type { Packet } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { connecting, publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

const goodbye: Packet = { type: "disconnect", reasonCode: 0, properties: {} };

afterEach(() => void vi.restoreAllMocks());

function received({ packets }: RawMqtt) {
  return packets.filter((packet) => packet.type === "publish");
}

/** Each turn takes a millisecond. The windows of the publishers together are four of the reader's. */
async function flood(world: BrokerWorld, filter: string, windowMax: number) {
  const reader = await world.connect("reader");
  reader.subscribe(filter).autoAck = true;
  const publishers: RawMqtt[] = [];
  while (publishers.length * windowMax < 4000) {
    publishers.push(await world.connect(`p${publishers.length}`));
  }
  vi.spyOn(SimProcessClock.prototype, "soon").mockImplementation(
    (task) => void world.clock.schedule(1, task),
  );
  const rounds = 8;
  for (const publisher of publishers) {
    let [sent, acked] = [0, 0];
    const send = (): void => {
      const ids = Array.from({ length: windowMax }, () => ++sent);
      publisher.say(...ids.map((id) => publishing("t", "x", { id })));
    };
    publisher.onPacket = () => {
      if (++acked === sent && sent < rounds * windowMax) send();
    };
    send();
  }
  return { reader, count: rounds * 4000 };
}

test.each([
  ["a session in memory", "t", 1000],
  ["a session in memory", "t", 40],
  ["a shared group", "$share/g/t", 40],
])("%s (%s) is not overrun by publishers with windows of %i", async (_, filter, windowMax) => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 12_000 } });
  const { reader, count } = await flood(world, filter, windowMax);
  await world.advance(1000);
  expect([received(reader).length, reader.isClosed]).toEqual([count, false]);
});

test.each([0, 1] as const)(
  "who publishes at QoS %i, leaves and is back at once loses nothing",
  async (qos) => {
    const world = await BrokerWorld.start({ isWhole: true });
    const watcher = await world.connect("watcher");
    watcher.subscribe("own/#");
    const will = { topic: "own/will", payload: Buffer.alloc(0), qos: 0, retain: false } as const;
    const hello = connecting("sensor", { cleanStart: true, will: { ...will, properties: {} } });
    const [first, second] = [await world.dial(), await world.dial()];
    first.say(hello);
    await flood(world, "t", 40);
    await world.clock.runUntil(() => world.broker.counters.portionsCut > 50);
    first.say(publishing("own/value", "x", { qos }));
    await world.advance(1);
    first.say(publishing("own/more", "x", { qos, id: 2 * qos }), goodbye);
    first.transport.end();
    await world.advance(1);
    second.say(hello);
    await world.advance(1000);
    expect(received(watcher).map(({ topic }) => topic)).toEqual(["own/value", "own/more"]);
  },
);

test("a reader that takes all loses nothing at QoS 0 because one turn brought more than its buffer", async () => {
  const world = await BrokerWorld.start({
    isWhole: true,
    settings: { outboundBufferBytesMax: 2000 },
  });
  const reader = await world.connect("reader");
  reader.subscribe("t");
  const publisher = await world.connect("publisher");
  // Not as one run, which an empty buffer takes whole.
  const single = publishing("t", "x".repeat(600), { qos: 0, properties: { messageExpiryS: 9 } });
  publisher.say(...Array.from({ length: 10 }, () => single));
  await world.advance();
  expect(received(reader)).toHaveLength(10);
});
