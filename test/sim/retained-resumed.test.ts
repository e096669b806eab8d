// A session is resumed while retained messages are still owed to it (docs/decisions/024).

import { expect, onTestFinished, test, vi } from "vitest";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { World } from "../support/session-world.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const topics = Array.from({ length: 9 }, (_, at) => `t/${at}`);

test("behind a resume no retained value at QoS 0 follows the one that has replaced it", async () => {
  for (const topic of topics) {
    const world = await World.start();
    for (const each of topics) await world.publish("p", each, "old", { qos: 0, retain: true });
    const reader = await world.client("reader").connect();
    const last = new Map<string, string>();
    reader.autoAck = true;
    reader.onPublish = (message) => void last.set(message.topic, `${message.frame}`);
    reader.room = 0;
    await reader.subscribe("t/#", { qos: 1 });
    await reader.drop();
    await reader.connect();
    await world.advance(100);
    await world.publish("p", topic, "new", { qos: 1, retain: true });
    await world.advance(100);
    reader.drain();
    await world.advance(1000);
    expect([topic, last.get(topic), last.size]).toEqual([topic, "new", topics.length]);
  }
});

test("nor at another node", async () => {
  const cluster = new MqttCluster(1, { databases: { state: { shards: 1 } } });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock } = cluster;
  const device = await SimClient.connect(cluster.machine("a"), "device");
  const retained = { retain: true };
  device.say(publishPacket("t/z", "old", 0, retained));
  for (const topic of topics) await device.ask(publishPacket(topic, "old", 1, retained), "puback");
  const narrow = { properties: { sessionExpiryS: 3600, receiveMaximum: 1 } };
  const first = await SimClient.connect(cluster.machine("a"), "reader", narrow);
  first.isMute = true;
  await first.ask(subscribePacket("t/#", 1), "publish");
  const second = await SimClient.begin(cluster.machine("b"), "reader", narrow);
  second.isMute = true;
  await clock.advance(1000);
  await device.ask(publishPacket("t/z", "new", 1, retained), "puback");
  await clock.advance(1000);
  second.isMute = false;
  const { packetId } = second.received.find((packet) => packet.type === "publish")!;
  second.say({ type: "puback", packetId, reasonCode: 0, properties: {} });
  await clock.advance(1000);
  expect([second.payloads("t/8"), second.payloads("t/z")]).toEqual([["old"], ["new"]]);
});

test("a node that lacks what was retained before the SUBSCRIBE waits for it", async () => {
  const cluster = new MqttCluster("lagging");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock } = cluster;
  const [a, b] = [cluster.machine("a"), cluster.machine("b")];
  // Those of the last shard, which the first connection does not reach.
  const { store } = a.parts!;
  const isLate = (key: string) => store.state(key) === store.stateShards.at(-1);
  const many = Array.from({ length: 40 }, (_, at) => `t/${at}`);
  const [added, replaced, cleared] = many.filter(isLate) as [string, string, string];
  const early = many.filter((topic) => !isLate(topic));
  const clientId = early[0]!;
  const device = await SimClient.connect(a, early[1]!);
  const retain = (topic: string, text: string) =>
    device.ask(publishPacket(topic, text, 1, { retain: true }), "puback");
  for (const topic of [...early, replaced, cleared]) await retain(topic, "old");
  cluster.moveLeader(added, a);
  await clock.advance(1000);
  const deaf = vi.spyOn(b.stateGroup(added)!, "receive").mockReturnValue();
  for (const topic of [added, replaced]) await retain(topic, "new");
  await retain(cleared, "");
  const narrow = { properties: { sessionExpiryS: 3600, receiveMaximum: 1 } };
  const first = await SimClient.connect(a, clientId, narrow);
  first.isMute = true;
  await first.ask(subscribePacket("t/#", 1), "publish");

  const second = await SimClient.connect(b, clientId);
  await clock.advance(500);
  deaf.mockRestore();
  await clock.advance(5000);
  const got = [added, replaced, cleared].map((topic) => second.payloads(topic));
  expect(got).toEqual([["new"], ["new"], []]);
});

test("behind a crash just after SUBACK, what is put once the reader is back comes once", async () => {
  const world = await World.start({ store: { commitMs: 5 } });
  for (const each of topics) await world.publish("p", each, "old", { qos: 0, retain: true });
  const reader = await world.client("reader").connect();
  const got: string[] = [];
  reader.autoAck = true;
  reader.onPublish = ({ topic }, { qos }) => void (qos === 2 && got.push(topic));
  reader.room = 0;
  await reader.subscribe("t/#", { qos: 2 });
  await world.crash();
  await reader.connect();
  for (const each of topics) await world.publish("p", each, "new", { qos: 2, retain: true });
  await reader.drop();
  reader.room = 1000;
  await reader.connect();
  await world.advance(1000);
  expect(got).toEqual(topics);
});

test("what was stored before the resume hides no newer retained value at QoS 0", async () => {
  const world = await World.start();
  for (const each of topics) await world.publish("p", each, "first", { qos: 0, retain: true });
  const reader = await world.client("reader").connect();
  const got: string[] = [];
  reader.autoAck = true;
  reader.onPublish = ({ topic, frame }) => void (`${frame}` === "new" && got.push(topic));
  reader.room = 0;
  await reader.subscribe("t/#", { qos: 1 });
  await reader.drop();
  for (const each of topics) await world.publish("p", each, "old", { qos: 1, retain: true });
  for (const each of topics) await world.publish("p", each, "new", { qos: 0, retain: true });
  reader.room = 1000;
  await reader.connect();
  await world.advance(1000);
  expect(got.sort()).toEqual(topics);
});
