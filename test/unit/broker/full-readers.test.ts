// Readers at QoS 0 whose buffers are full: what a run costs, and what is counted and still sent.

import { expect, test, vi } from "vitest";
import type { AccessPort } from "../../../src/broker/access.ts";
import { ClientLink } from "../../../src/broker/session-link.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing } from "../../support/raw-mqtt.ts";

const access: AccessPort = {
  authorize: (action, _client, topic) => action !== "receive" || topic !== "t/secret",
};
const payloadBytes = 1000;
const run = Array.from({ length: 20 }, () => message("t/a", payloadBytes));

function message(topic: string, sizeBytes: number) {
  return publishing(topic, "x".repeat(sizeBytes), { qos: 0 });
}

/** With a reader that has no room for one more message of `run`. */
async function start(limit: string, sessionExpiryS: number) {
  const world = await BrokerWorld.start({ access, settings: { [limit]: 100_000 }, isWhole: true });
  const reader = await world.connect("reader", { properties: { sessionExpiryS } });
  reader.subscribe("t/#", { qos: 0 });
  const publisher = await world.connect("publisher");
  await world.advance();
  reader.transport.pause();
  const { counters } = world.broker;
  const sessions = world.broker.sessions as unknown as { counters: { qos0Dropped: number } };
  /** What was counted for them. */
  const send = async (messages: typeof run) => {
    const before = { ...counters, ...sessions.counters };
    publisher.say(...messages);
    await world.advance(100);
    return {
      sent: counters.deliveriesQos0 - before.deliveriesQos0,
      denied: counters.deliveriesDenied - before.deliveriesDenied,
      full: counters.deliveriesFull - before.deliveriesFull,
      dropped: sessions.counters.qos0Dropped - before.qos0Dropped,
    };
  };
  for (let count = 0; count < 30; count++) await send(run);
  return { world, reader, send };
}

test.each([
  ["in memory", "outboundBufferBytesMax", 0],
  ["in memory", "outboundTotalBytesMax", 0],
  ["durable", "outboundBufferBytesMax", 3600],
  ["durable", "outboundTotalBytesMax", 3600],
])("a session %s drops a run as a whole at %s, and counts each", async (_kind, limit, expiryS) => {
  const { world, reader, send } = await start(limit, expiryS);
  using singly = vi.spyOn(ClientLink.prototype, "publish");
  expect(await send(run)).toEqual({ sent: 0, denied: 0, full: 20, dropped: 20 });
  expect(singly).toHaveBeenCalledTimes(0);
  reader.transport.resume();
  await world.advance(1000);
  expect(await send(run)).toEqual({ sent: 20, denied: 0, full: 0, dropped: 0 });
});

test("a small message of a run is sent where the large ones around it find no room", async () => {
  const { send } = await start("outboundBufferBytesMax", 0);
  const counted = await send([...run, message("t/a", 1), ...run]);
  expect(counted).toEqual({ sent: 1, denied: 0, full: 40, dropped: 40 });
});

test("what a full reader may not get is counted as denied, not as dropped", async () => {
  const { send } = await start("outboundBufferBytesMax", 0);
  const counted = await send([...run, message("t/secret", payloadBytes), ...run]);
  expect(counted).toEqual({ sent: 0, denied: 1, full: 40, dropped: 40 });
});
