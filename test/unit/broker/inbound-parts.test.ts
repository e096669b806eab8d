// What a transport keeps of a message counts in the inbound total.

import { expect, test } from "vitest";
import { lookMs, silentMs } from "../../../src/broker/inbound-total.ts";
import { encodePacket } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { connecting, publishing } from "../../support/raw-mqtt.ts";

const large = encodePacket(publishing("t", "x".repeat(700_000), { qos: 0 }), 5);
const ignore = () => undefined;
const transport = { write: ignore, destroy: ignore, pause: ignore, resume: ignore, end: ignore };

test.each([
  ["stalls", 1],
  ["ends", 0],
  ["is given up", 0],
])("above the total, a message of WebSocket that %s costs %i cuts", async (fate, cuts) => {
  const settings = { inboundTotalBytesMax: 1024 * 1024 };
  const world = await BrokerWorld.start({ isWhole: true, settings });
  const [first, second] = ["a", "b"].map((id) => {
    const handlers = world.broker.accept({ remote: "10.0.0.1:1", unsentBytes: 0, ...transport });
    handlers.onData(encodePacket(connecting(id, { cleanStart: true, keepAliveS: 0 }), 5));
    return handlers;
  });
  await world.advance();
  first!.onPart?.(600_000);
  if (fate === "ends") first!.onData(large);
  if (fate === "is given up") first!.onClose(undefined);
  await world.advance(silentMs);
  second!.onPart?.(600_000);
  await world.advance(lookMs);
  expect(world.broker.counters.inboundCuts).toBe(cuts);
});
