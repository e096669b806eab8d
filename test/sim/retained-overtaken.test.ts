// More topics are retained anew during a SUBSCRIBE's job than its session remembers
// (docs/decisions/024-retained-beside-live.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import type { Qos } from "../../src/mqtt/index.ts";
import { RetainedStore } from "../../src/session/retained.ts";
import { sessionSettingsDefault } from "../../src/session/settings.ts";
import { BrokerWorld } from "../support/broker-world.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import type { RawMqtt } from "../support/raw-mqtt.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const liveTopicsMax = 4;
const topics = Array.from({ length: 120 }, (_, at) => `r/${at}`);

async function retainedOld(readerExpiryS: number) {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { liveTopicsMax } });
  const writer = await world.connect("writer");
  writer.autoAck = true;
  const retain = async (some: readonly string[], payload: string, qos: Qos) => {
    for (const [at, topic] of some.entries()) {
      writer.publish(topic, payload, { qos, retain: true, id: qos === 0 ? 0 : at + 1 });
    }
    await world.advance(100);
  };
  await retain(topics, "old", 1);
  const properties = { receiveMaximum: 1, sessionExpiryS: readerExpiryS };
  return { world, retain, reader: await world.connect("reader", { properties }) };
}

/** What came of each topic, like `old new`. */
function storiesOf({ lines }: RawMqtt, some = topics): string[] {
  const words = lines.map((line) => line.split(" "));
  return some.map((topic) => words.flatMap((all) => (all[1] === topic ? all[2] : [])).join(" "));
}

const cases = [0, 60].flatMap((expiryS) => ([0, 1, 2] as const).map((qos) => ({ expiryS, qos })));

test.each(cases)("a page that waits for room brings no older value: %j", async (how) => {
  const { world, retain, reader } = await retainedOld(how.expiryS);
  reader.subscribe("r/+", { qos: 2 });
  await world.advance(100);
  await retain(topics, "new", how.qos);
  reader.autoAck = true;
  reader.ack("puback", 1);
  await world.advance(20_000);

  // At QoS 0 a later page may have it once more, as the retained message that it is.
  const right = how.qos === 0 ? /^(old )?new( new)?$/ : /^(old )?new$/;
  expect(storiesOf(reader).filter((story) => !right.test(story))).toEqual([]);
});

test.each([
  ["a few", 2 * liveTopicsMax],
  ["many", topics.length],
])("nor does one that was being read while %s were sent live", async (_, count) => {
  const { world, retain, reader } = await retainedOld(0);
  const { readPage } = RetainedStore.prototype;
  const slow = vi.spyOn(RetainedStore.prototype, "readPage");
  onTestFinished(() => slow.mockRestore());
  let read: string[] = [];
  slow.mockImplementationOnce(async function (this: RetainedStore, ...all) {
    const page = await readPage.apply(this, all);
    read = page.entries.map(({ message }) => message.topic);
    await sleep(world.clock, 1000);
    return page;
  });
  reader.autoAck = true;
  reader.subscribe("r/+", { qos: 0 });
  await world.advance(100);
  expect(read.length).toBeGreaterThanOrEqual(2 * liveTopicsMax);
  const changed = count < read.length ? read.slice(0, count) : topics;
  await retain(changed, "new", 0);
  await world.advance(5000);

  expect(storiesOf(reader, changed).filter((story) => !/^new( new)?$/.test(story))).toEqual([]);
  expect(storiesOf(reader)).not.toContain("");
});

test.each([
  {
    qos: 2,
    filter: "cmd/x",
    others: ["r/#", "r/+", "r/+/#", "r/1/#", "r/2/#", "r/3/#"],
  },
  { qos: 0, filter: "cmd/+", others: ["r/#"] },
] as const)("other jobs leave a later one room for what is sent live: %j", async (how) => {
  const { world, retain, reader } = await retainedOld(0);
  for (const [at, filter] of how.others.entries()) reader.subscribe(filter, {}, at + 1);
  await world.advance(100);
  await retain(topics, "new", 1);
  reader.subscribe(how.filter, { qos: 2 }, 99);
  await world.advance(100);
  await retain(["cmd/x"], "open", how.qos);
  reader.autoAck = true;
  reader.ack("puback", 1);
  await world.advance(20_000);
  expect(storiesOf(reader, ["cmd/x"])).toEqual(["open"]);
});

test("on a cluster the next page waits until its node has what was sent live", async () => {
  const none = vi.spyOn(sessionSettingsDefault, "liveTopicsMax", "get").mockReturnValue(0);
  onTestFinished(() => none.mockRestore());
  const cluster = new MqttCluster("overtaken");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { machines, clock } = cluster;
  const writer = await SimClient.connect(machines[0]!, "writer");
  writer.say(...topics.map((topic) => publishPacket(topic, "old", 0, { retain: true })));
  await clock.advance(1000);
  const reader = await SimClient.connect(machines[1]!, "reader", { properties: {} });
  const { readPage } = RetainedStore.prototype;
  const reads = vi.spyOn(RetainedStore.prototype, "readPage");
  onTestFinished(() => reads.mockRestore());
  reads.mockImplementationOnce(function (this: RetainedStore, ...all) {
    return sleep(clock, 500).then(() => readPage.apply(this, all));
  });
  await reader.ask(subscribePacket("r/+", 0), "suback");
  vi.spyOn(machines[1]!.parts!.store, "barrier").mockImplementation(() => sleep(clock, 2000));

  writer.say(publishPacket("r/1", "new", 0, { retain: true }));
  await clock.advance(1500);
  expect([reader.payloads("r/1"), reads.mock.calls.length]).toEqual([["new"], 1]);
  await clock.advance(30_000);
  expect(topics.filter((topic) => reader.payloads(topic).at(-1) !== "old")).toEqual(["r/1"]);
});
