// A crowd that says DISCONNECT in one turn leaves in many, and what each has said of its will holds.

import { expect, test } from "vitest";
import type { ByteConnection, ConnectionHandlers } from "../../../src/base/index.ts";
import { settle } from "../../../src/base/sim-clock.ts";
import { disconnectsPerTurnMax } from "../../../src/broker/reading.ts";
import { encodePacket } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { connecting } from "../../support/raw-mqtt.ts";

const crowdCount = 10 * disconnectsPerTurnMax;
const lastId = `c${crowdCount - 1}`;
const will = { topic: "will", payload: Buffer.from("gone"), qos: 1, retain: false } as const;
const fields = { will: { ...will, properties: {} }, properties: { sessionExpiryS: 3600 } };

/** Without the network, which would spread them over time. */
function connect({ broker }: BrokerWorld, clientId: string): ConnectionHandlers {
  const nothing = (): void => undefined;
  const calls = { write: nothing, pause: nothing, resume: nothing, end: nothing, destroy: nothing };
  const transport: ByteConnection = { remote: `${clientId}:1`, unsentBytes: 0, ...calls };
  const handlers = broker.accept(transport);
  handlers.onData(encodePacket(connecting(clientId, fields), 5));
  return handlers;
}

/** All have said DISCONNECT and closed, in the turn that is under way. */
async function leaveTogether() {
  const world = await BrokerWorld.start();
  const crowd = Array.from({ length: crowdCount }, (_, index) => connect(world, `c${index}`));
  await world.advance(500);
  for (const one of crowd) {
    one.onData(Buffer.from([0xe0, 0]));
    one.onClose(undefined);
  }
  return world;
}

test("DISCONNECTs that come together are served a few in each turn, and no will goes out", async () => {
  const world = await leaveTogether();
  const { counters } = world.broker;
  expect(counters.disconnects).toBe(disconnectsPerTurnMax);
  const nextTurn = new Promise((tell) => world.clock.soon(() => tell(counters.disconnects)));
  await world.advance(500);
  expect(await nextTurn).toBe(2 * disconnectsPerTurnMax);
  expect([counters.disconnects, world.broker.counts().connections]).toEqual([crowdCount, 0]);
  expect(world.broker.sessions).toHaveProperty("counters.willsPublished", 0);
});

test("a client that is back before its DISCONNECT had its turn takes nothing over", async () => {
  const world = await leaveTogether();
  connect(world, lastId);
  await settle();
  await world.advance(500);
  expect(world.broker.counters).toMatchObject({ disconnects: crowdCount, takeovers: 0 });
  expect(world.broker.sessions).toHaveProperty("counters.willsPublished", 0);
});

test("a stop reads the DISCONNECTs that wait", async () => {
  const world = await leaveTogether();
  const closing = world.broker.close();
  await settle();
  await world.clock.complete(closing);
  expect(world.broker.counters).toMatchObject({ disconnects: crowdCount, endsServer: 0 });
});
