// An ack that is late takes a proof away: not for longer, nor from more, than it must.

import { expect, test } from "vitest";
import { promptMs } from "../../../src/broker/outbound-total.ts";
import type { Qos } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import type { ConnectFields } from "../../support/raw-mqtt.ts";

const totalBytes = 8_000_000;
const crowdBytes = 500_000;
const durable = { properties: { sessionExpiryS: 3600 } };

async function start() {
  const settings = { outboundTotalBytesMax: totalBytes, messagesPerS: 10 };
  const world = await BrokerWorld.start({ settings, isWhole: true });
  let made = 0;
  const reader = async (filter: string, fields: ConnectFields = durable) => {
    const client = await world.connect(`r${made++}`, fields);
    client.subscribe(filter, { qos: 2 }).autoAck = true;
    await world.advance();
    client.take();
    return client;
  };
  const send = async (topic: string, qos: Qos = 1) => {
    const p = await world.connect(`p${made++}`);
    p.publish(topic, "x".repeat(crowdBytes), { qos });
    await world.advance(100);
  };
  /** Unproven, and so many that it outlasts the cuts of a test. */
  const crowd = async (fields: ConnectFields = durable) => {
    const all = [];
    while (all.length < (5 * totalBytes) / crowdBytes) all.push(await reader("crowd", fields));
    for (const { transport } of all) transport.pause();
    await send("crowd");
  };
  return { world, reader, send, crowd };
}

test.each([1, 2] as const)("a reader that acks at QoS %i keeps its proof", async (qos) => {
  const { world, reader, send, crowd } = await start();
  const quick = await reader("t");
  for (let n = 0; n < 2; n++) await send("t", qos);
  await crowd();
  await send("t", qos);
  await world.advance(promptMs + 1500);
  await send("t", qos);
  expect(quick.take().filter((line) => line.startsWith("publish")).length).toBe(4);
});

test.each([
  ["durable", durable],
  ["in memory", {}],
])("who acks late does not stay in the line of the crowd: %s", async (_, fields) => {
  const { world, reader, send, crowd } = await start();
  const worker = await reader("t", fields);
  worker.autoAck = false;
  await send("t");
  await crowd(fields);
  await send("t");
  await world.advance(promptMs + 1500);
  await send("t");
  expect(worker.take().length).toBe(2);
  worker.ack("puback", 1);
  await world.advance(100);
  expect(worker.take().length).toBe(1);
});

test("no ack is late while the broker does not read its client", async () => {
  const { world, reader, send, crowd } = await start();
  const gateway = await reader("t", {});
  await send("t");
  await crowd({});
  for (let n = 0; n < 200; n++) gateway.publish("up", "x", { qos: 0 });
  for (let n = 0; n < 2; n++) await send("t");
  await world.advance(promptMs + 1500);
  await send("t", 0);
  expect(gateway.take().length).toBe(4);
});
