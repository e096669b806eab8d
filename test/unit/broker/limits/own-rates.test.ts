// The rates that a listener gives each of its clients, over several connections.

import { expect, test } from "vitest";
import { AuthChain, type AuthMethod } from "../../../../src/broker/index.ts";
import { BrokerWorld } from "../../../support/broker-world.ts";
import { connecting, publishing } from "../../../support/raw-mqtt.ts";

const goodbye = { type: "disconnect", reasonCode: 0, properties: {} } as const;
const message = publishing("t", "x".repeat(100), { qos: 0 });

test.each([{ messagesPerS: 10 }, { bytesPerS: 1000 }])(
  "a listener's rate holds for who connects anew for each message, and loses none: %j",
  async (limits) => {
    const world = await BrokerWorld.start({ limits, isWhole: true });
    const reader = await world.connect("reader");
    reader.subscribe("t");
    await world.advance();
    const beganMs = world.clock.elapsedMs();
    for (let n = 0; n < 20; n++) {
      const client = await world.dial();
      client.say(connecting("p"), message, message, goodbye);
      while (!client.isClosed) await world.advance(1);
    }
    expect(world.clock.elapsedMs() - beganMs).toBeGreaterThan(2500);
    await world.advance(10);
    expect(reader.lines.filter((line) => line.startsWith("publish"))).toHaveLength(40);
  },
);

test("a debt passes to who takes its connection over, and to no other id or user", async () => {
  const trusting: AuthMethod = {
    name: "trusting",
    authenticate: ({ userName: user }) => ({
      kind: "allow",
      identity: { user, method: "trusting" },
    }),
  };
  const auth = new AuthChain([trusting]);
  const world = await BrokerWorld.start({ auth, limits: { messagesPerS: 10 }, isWhole: true });
  const burst = Array.from({ length: 110 }, () => message);
  (await world.connect("p", { userName: "a" })).say(...burst);
  (await world.connect("q", { userName: "a" })).say(...burst, goodbye);
  await world.advance(100);
  const clients = [
    await world.connect("p", { userName: "a" }),
    await world.connect("q", { userName: "b" }),
    await world.connect("r", { userName: "a" }),
  ];
  await world.advance(1100);
  for (const client of clients) client.publish("t", "x", { id: 1 });
  const areAcked = () => clients.map(({ lines }) => lines.includes("puback #1 0x10"));
  await world.advance(100);
  expect(areAcked()).toEqual([false, true, true]);
  await world.advance(10_000);
  expect(areAcked()).toEqual([true, true, true]);
});

test("logins leave a client id no more debt than one read can", async () => {
  const world = await BrokerWorld.start({ limits: { bytesPerS: 100_000 }, isWhole: true });
  const large = publishing("t", "x".repeat(60_000), { qos: 0 });
  for (let n = 0; n < 100; n++) {
    (await world.dial()).say(connecting("p"), large);
    await world.advance(5);
    world.broker.clients.kick("p");
  }
  const owner = await world.connect("p");
  owner.publish("t", "x", { id: 1 });
  await world.advance(12_000);
  expect(owner.take()).toEqual(["puback #1 0x10"]);
});
