// Topic aliases, of publishers and for subscribers, do not take messages off the path of runs.

import { afterEach, expect, test, vi } from "vitest";
import { PacketSender } from "../../../src/mqtt/core/packet-sender.ts";
import { PublishIntake } from "../../../src/mqtt/core/publish-intake.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

afterEach(() => void vi.restoreAllMocks());

const ids = Array.from({ length: 100 }, (_, n) => n + 1);
const byAlias = (topic: string, topicAlias: number, id: number) =>
  publishing(topic, `${id}`, { id, properties: { topicAlias } });

/** With the topics that its aliases stand for. */
function received({ packets }: RawMqtt): string[] {
  const topics = new Map<number | undefined, string>();
  return packets.flatMap((packet) => {
    if (packet.type !== "publish") return [];
    if (packet.topic !== "") topics.set(packet.properties.topicAlias, packet.topic);
    return [`${topics.get(packet.properties.topicAlias)} ${packet.payload}`];
  });
}

test.each([0, 60])(
  "only a PUBLISH that sets an alias is read by itself (expiry %i)",
  async (sessionExpiryS) => {
    const world = await BrokerWorld.start({ isWhole: true });
    const reader = await world.connect("s", { properties: { sessionExpiryS } });
    reader.subscribe("#").autoAck = true;
    const publisher = await world.connect("p");
    await world.advance();
    const singles = vi.spyOn(PublishIntake.prototype, "read");
    const setting: Record<number, string> = { 1: "old", 51: "new" };
    publisher.say(...ids.map((id) => byAlias(setting[id] ?? "", 1, id)));
    await world.advance(100);
    expect(received(reader)).toEqual(ids.map((id) => `${id <= 50 ? "old" : "new"} ${id}`));
    expect([publisher.take().length, singles.mock.calls.length]).toEqual([100, 2]);
  },
);

test("a fault among them ends the connection in its turn", async () => {
  const world = await BrokerWorld.start({ isWhole: true });
  const reader = await world.connect("s");
  reader.subscribe("#");
  const publisher = await world.connect("p");
  await world.advance();
  publisher.say(byAlias("t", 1, 1), byAlias("", 1, 2), byAlias("", 2, 3), byAlias("", 1, 4));
  await world.advance(100);
  expect([received(reader), publisher.isClosed]).toEqual([["t 1", "t 2"], true]);
});

test("nothing is taken behind the run that has ended its connection", async () => {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 5 } });
  const reader = await world.connect("s");
  reader.subscribe("other");
  const publisher = await world.connect("p", { properties: { receiveMaximum: 1 } });
  publisher.subscribe("own").autoAck = false;
  publisher.say(byAlias("own", 1, 101), byAlias("other", 2, 102));
  await world.advance();
  publisher.say(...ids.map((id) => byAlias("", id <= 50 ? 1 : 2, id)));
  await world.advance();
  expect([received(reader), publisher.isClosed]).toEqual([["other 102"], true]);
});

test("the row that blocks its client is the last of the portion", async () => {
  const settings = { publishBytesMax: 100_000 };
  const world = await BrokerWorld.start({ isWhole: true, syncMs: 100, settings });
  const reader = await world.connect("s", { properties: { sessionExpiryS: 60 } });
  await world.advance(3000);
  reader.subscribe("#").autoAck = true;
  const publisher = await world.connect("p");
  publisher.say(byAlias("t".repeat(1000), 1, 1));
  await world.advance(3000);
  publisher.say(...Array.from({ length: 1000 }, (_, n) => byAlias("", 1, n + 1)));
  await world.advance(50);
  // A batch of 256 KiB, and a row of 64.
  expect(world.broker.counters.publishesQos1).toBeLessThan(330);
  await world.clock.runUntil(() => world.broker.counters.publishesQos1 === 1001);
});

test.each([0, 60])(
  "a subscriber whose aliases are set gets runs, also of other topics (expiry %i)",
  async (sessionExpiryS) => {
    const world = await BrokerWorld.start({ isWhole: true });
    const properties = { sessionExpiryS, topicAliasMaximum: 2 };
    const reader = await world.connect("s", { properties });
    reader.subscribe("#").autoAck = true;
    const publisher = await world.connect("p");
    await world.advance();
    const singles = vi.spyOn(PacketSender.prototype, "sendPublish");
    for (const _ of ["sets them", "uses them"]) {
      singles.mockClear();
      publisher.say(...ids.map((id) => publishing(`t/${id % 3}`, `${id}`, { id })));
      await world.advance(100);
    }
    expect(received(reader)).toEqual([...ids, ...ids].map((id) => `t/${id % 3} ${id}`));
    const named = reader.packets.filter((one) => one.type === "publish" && one.topic !== "");
    expect([named.length, singles.mock.calls.length]).toEqual([2 + 2 * 33, 0]);
  },
);
