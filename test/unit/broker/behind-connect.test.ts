// A client that resumes its session and does not wait for CONNACK.

import { expect, test } from "vitest";
import type { Qos } from "../../../src/mqtt/index.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { connecting, publishing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };

/** A durable client `c` with one filter. */
async function start(filter: string, qos: Qos, options: BrokerWorldOptions = {}) {
  const world = await BrokerWorld.start({ isWhole: true, syncMs: 5, ...options });
  const first = (await world.connect("c", durable)).subscribe(filter, { qos });
  await world.advance(200);
  return { world, first };
}

test.each<[string, Qos, Qos, number]>([
  ["t", 1, 0, 1],
  ["t", 0, 1, 1],
  ["t", 0, 0, 50],
  ["$share/g/t", 1, 0, 1],
])(
  "%s at QoS %i gets what its client publishes at %i, %i times",
  async (filter, own, qos, count) => {
    const { world, first } = await start(filter, own);
    first.disconnect();
    await world.advance(200);
    const messages = Array(count).fill(publishing("t", "x", { qos }));
    const client = (await world.dial()).say(connecting("c", durable), ...messages);
    await world.advance(200);
    const lines = client.take().filter((line) => !line.startsWith("puback"));
    expect(lines).toEqual(["connack 0x00 present", ...Array(count).fill("publish t x q0")]);
  },
);

test("a PUBREC has its PUBREL only when the release is durable", async () => {
  const { world, first } = await start("t", 2);
  (await world.connect("p")).publish("t", "x", { qos: 2 });
  await world.advance(200);
  expect(first.take().at(-1)).toBe("publish t x q2 #1");
  first.drop();
  await world.advance(200);
  const client = await world.dial();
  client.autoAck = true;
  const pubrec = { type: "pubrec", packetId: 1, reasonCode: 0, properties: {} } as const;
  client.say(connecting("c", durable), pubrec);
  await world.advance(200);
  expect(client.take()).toEqual(["connack 0x00 present", "pubrel #1"]);
});

test.each<[Qos, string]>([
  [0, "publish t waits q0"],
  [1, "publish t waits q1 #1"],
])("a backlog at QoS %i is kept from a client that publishes and leaves", async (qos, line) => {
  const stored = { storeQos0: true };
  const { world, first } = await start("t", 1, { settings: stored, sessions: stored });
  first.disconnect();
  await world.advance(200);
  (await world.connect("p")).publish("t", "waits", { qos });
  await world.advance(200);
  const goodbye = { type: "disconnect", reasonCode: 0, properties: {} } as const;
  const reading = publishing("sensor", "x", { qos: 0 });
  const leaver = (await world.dial()).say(connecting("c", durable), reading, goodbye);
  await world.advance(200);
  const stayer = await world.connect("c", durable);
  await world.advance(200);
  expect(stayer.take()).toEqual(["connack 0x00 present", line]);
  expect(leaver.take()).toEqual(["connack 0x00 present"]);
});
