// A client that is taken over in the middle of what it asks for is no failure.

import { expect, test } from "vitest";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import type { ConnectFields, RawMqtt } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };

const requests = {
  SUBSCRIBE: (client: RawMqtt) => client.subscribe("u"),
  UNSUBSCRIBE: (client: RawMqtt) =>
    client.say({ type: "unsubscribe", packetId: 1, filters: ["t"], properties: {} }),
  PUBLISH: (client: RawMqtt) => client.publish("t", "x", { qos: 2, retain: true }).ack("pubrel", 1),
};

test.each([
  ["SUBSCRIBE", 5],
  ["UNSUBSCRIBE", 5],
  ["UNSUBSCRIBE", 4],
  ["PUBLISH", 5],
] as const)(
  "%s at level %i beside a takeover is neither logged nor refused",
  async (what, level) => {
    const world = await BrokerWorld.start({ isWhole: true });
    const fields: ConnectFields = level === 5 ? durable : { level };
    const steps = 12;
    for (let step = 0; step < steps; step++) {
      const [client, next] = [await world.connect(`c${step}`, fields), await world.dial()];
      client.subscribe("t");
      await world.advance();
      next.connect(`c${step}`, durable);
      await world.advance(step * 0.1);
      requests[what](client);
      await world.advance();
      expect(client.take().join()).not.toContain("0x83");
    }
    expect(world.logged).toEqual([]);
    expect(world.broker.counters).toMatchObject({ takeovers: steps, subscribesRefused: 0 });
  },
);

test.each(["PUBLISH", "PUBREL"])(
  "nor is a %s that the store takes of a newer owner only",
  async (what) => {
    const world = await BrokerWorld.start();
    const client = await world.connect("c", durable);
    const error = storeErrors.ownerFenced({ publisher: "c" });
    world.store.failAppends = error;
    Object.assign(world.store.evidence, {
      release: (...all: [string, object, number, (error: Error) => void]) => all[3](error),
    });
    if (what === "PUBLISH") client.publish("t", "x", { qos: 2 });
    else client.ack("pubrel", 1);
    await world.advance();
    expect(client.take()).toEqual(["disconnect 0x8e"]);
    expect(world.logged).toEqual([]);
  },
);
