// Retained messages of one SUBSCRIBE beside what other subscriptions of the client have under way.

import { expect, test } from "vitest";
import { BrokerWorld } from "../../support/broker-world.ts";
import { type RawMqtt, subscribing, unsubscribing } from "../../support/raw-mqtt.ts";

/** Topic, payload and identifiers of each PUBLISH. */
function got({ packets }: RawMqtt): string[] {
  return packets.flatMap((packet) => {
    if (packet.type !== "publish") return [];
    const identifiers = packet.properties.subscriptionIdentifiers ?? [];
    return [[packet.topic, packet.payload, ...identifiers].join(" ")];
  });
}

async function retain(world: BrokerWorld, values: ReadonlyArray<readonly [string, string]>) {
  const publisher = await world.connect("p");
  for (const [at, [topic, payload]] of values.entries()) {
    publisher.publish(topic, payload, { id: at + 1, retain: true });
  }
  await world.advance(200);
}

test("a filter gets its retained messages though an earlier one is answered behind it", async () => {
  const world = await BrokerWorld.start({ isWhole: true });
  await retain(world, [
    ["a/1", "x"],
    ["b/1", "y"],
  ]);
  const s = await world.connect("s");
  s.say(
    subscribing(["a/#"], { qos: 0 }, 1),
    subscribing(["b/1"], { qos: 0 }, 2),
    subscribing(["a/#"], { qos: 0, retainHandling: 1 }, 3),
  );
  await world.advance(5000);
  expect(got(s).sort()).toEqual(["a/1 x", "b/1 y"]);
});

test("values that wait in memory from before a SUBSCRIBE go ahead of the retained one", async () => {
  const world = await BrokerWorld.start();
  const s = await world.connect("s", { properties: { receiveMaximum: 1 } });
  s.subscribe("a/#");
  await world.advance();
  await retain(world, [
    ["a/1", "v1"],
    ["a/1", "v2"],
    ["a/1", "v3"],
  ]);
  s.say(unsubscribing(["a/#"], 2));
  await world.advance();
  await retain(world, [["a/1", "v4"]]);
  s.subscribe("a/#", {}, 3);
  await world.advance();
  s.autoAck = true;
  s.ack("puback", 1);
  await world.advance(1000);
  expect(got(s)).toEqual(["a/1 v1", "a/1 v2", "a/1 v3", "a/1 v4"]);
});

test.each(["a reconnect", "a crash"])(
  "a retained message in flight for one subscription still comes for another behind %s",
  async (end) => {
    const world = await BrokerWorld.start();
    await retain(world, [
      ["a/1", "x"],
      ["a/2", "y"],
    ]);
    const properties = { sessionExpiryS: 600, receiveMaximum: 1 };
    const first = await world.connect("s", { properties });
    first.say(subscribing(["a/#"], {}, 1, { subscriptionIdentifiers: [1] }));
    first.say(subscribing(["a/1", "a/2"], {}, 2, { subscriptionIdentifiers: [2] }));
    await world.advance(500);
    if (end === "a crash") await world.crash();
    else first.drop();
    const s = await world.dial();
    s.autoAck = true;
    s.connect("s", { properties });
    await world.advance(1000);
    expect(got(s).sort()).toEqual(["a/1 x 1", "a/1 x 2", "a/2 y 1", "a/2 y 2"]);
  },
);

test.each([
  ["under its identifier", { subscriptionIdentifiers: [2] }, ["a/1 v 1", "a/1 v 2"]],
  ["once, if it has none", {}, ["a/1 v 1"]],
])("a new filter gets a value that the backlog has for another %s", async (_, properties, all) => {
  const world = await BrokerWorld.start();
  const s = await world.connect("s", { properties: { sessionExpiryS: 60, receiveMaximum: 1 } });
  s.say(subscribing(["a/#"], {}, 1, { subscriptionIdentifiers: [1] }));
  await world.advance();
  await retain(world, [
    ["a/0", "first"],
    ["a/1", "v"],
  ]);
  // Its retained messages come first, so that the backlog is ahead of the next filter's.
  s.say(subscribing(["+/0"], {}, 2), subscribing(["+/1"], {}, 3, properties));
  await world.advance(200);
  s.autoAck = true;
  s.ack("puback", 1);
  await world.advance(1000);
  expect(got(s).filter((line) => line.startsWith("a/1"))).toEqual(all);
});
