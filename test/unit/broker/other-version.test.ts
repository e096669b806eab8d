// A durable session that is resumed in another version of MQTT than it was made in.

import { expect, test } from "vitest";
import { BrokerWorld } from "../../support/broker-world.ts";
import { type ConnectFields, type RawMqtt, subscribing } from "../../support/raw-mqtt.ts";

const v5 = { properties: { sessionExpiryS: 60 } };
const v4 = { level: 4 } as const;
const bridge = { level: 4, bridge: true } as const;

const publishes = (client: RawMqtt) => client.take().filter((line) => line.startsWith("publish"));

async function comeBack(world: BrokerWorld, former: RawMqtt, fields: ConnectFields) {
  former.drop();
  await world.advance();
  const client = await world.connect("s", fields);
  await world.advance();
  expect(client.lines[0]).toBe("connack 0x00 present");
  return client;
}

test.each([
  ["no hooks", []],
  ["a hook", [{ authorizeForward: () => true }]],
])(
  "No Local and Retain As Published rest while a client cannot have them: %s",
  async (_, hooks) => {
    const world = await BrokerWorld.start({ hooks });
    const p = await world.connect("p");
    let s = await world.connect("s", v5);
    s.subscribe("t", { qos: 0, noLocal: true, retainAsPublished: true });
    await world.advance();
    const heard: string[][] = [];
    for (const fields of [v4, bridge, v5]) {
      s = await comeBack(world, s, fields);
      s.publish("t", "own");
      await world.advance();
      p.publish("t", "kept", { retain: true });
      await world.advance();
      heard.push(publishes(s));
    }
    const asked = ["publish t kept q0 retain"];
    expect(heard).toEqual([["publish t own q0", "publish t kept q0"], asked, asked]);
  },
);

test.each(["t", "$share/g/t"])(
  "what is in flight is sent again in the form of each connection: %s",
  async (filter) => {
    const world = await BrokerWorld.start();
    const p = await world.connect("p");
    let s = await world.connect("s", v5);
    s.say(subscribing([filter], { qos: 2 }, 1, { subscriptionIdentifiers: [7] }));
    await world.advance();
    p.publish("t", "x", { qos: 2, properties: { contentType: "text" } });
    await world.advance(200);
    s = await comeBack(world, s, v4);
    expect(publishes(s)).toEqual(["publish t x q2 #1 dup"]);
    await world.crash();
    s = await comeBack(world, s, v5);
    expect(publishes(s)).toEqual(["publish t x q2 #1 dup"]);
    const properties = { contentType: "text", subscriptionIdentifiers: [7] };
    expect(s.packets.at(-1)).toMatchObject({ properties });
  },
);

test("Receive Maximum and Maximum Packet Size are those of the connection", async () => {
  const world = await BrokerWorld.start();
  const p = await world.connect("p", v4);
  const narrow = { properties: { ...v5.properties, receiveMaximum: 1, maximumPacketSize: 100 } };
  let s = await world.connect("s", narrow);
  s.subscribe("t");
  await world.advance();
  s = await comeBack(world, s, v4);
  for (const [at, text] of ["x".repeat(200), "a", "b"].entries())
    p.publish("t", text, { id: at + 1 });
  await world.advance();
  expect(publishes(s)).toHaveLength(3);
  s = await comeBack(world, s, narrow);
  expect(publishes(s)).toEqual(["publish t a q1 #2 dup"]);
  s.ack("puback", 2);
  await world.advance();
  expect(publishes(s)).toEqual(["publish t b q1 #3 dup"]);
});

test("a session expires as its last connection has asked", async () => {
  const world = await BrokerWorld.start();
  let s = await comeBack(world, await world.connect("s", v5), v4);
  s.drop();
  await world.advance(70_000);
  s = await comeBack(world, s, v5);
  s.drop();
  await world.advance(70_000);
  expect((await world.connect("s", v4)).take()).toEqual([]);
});
