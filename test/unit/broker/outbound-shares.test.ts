// What many connections have in common at QoS 0 counts once in the outbound total.

import { expect, test } from "vitest";
import { nearLimitShare, stallMs, turnTotalsMax } from "../../../src/broker/outbound-total.ts";
import { largeTurnBytesMax } from "../../../src/broker/write-path.ts";
import { attach } from "../../support/attached-client.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { type RawMqtt, subscribing } from "../../support/raw-mqtt.ts";

const sizeBytes = 500_000;
/** Of one message in memory: the copies that were made before it was known to repeat, and one. */
const onceBytes = (Math.ceil(largeTurnBytesMax / sizeBytes) + 1) * sizeBytes;
const totalBytes = 5 * onceBytes;
/** One message for each of them is more than the total. */
const fleetCount = 60;
/** Of a fleet, where the message counts for each. */
const admittedCount = Math.ceil((nearLimitShare * totalBytes) / sizeBytes);

async function start(outboundTotalBytesMax = totalBytes) {
  const world = await BrokerWorld.start({ settings: { outboundTotalBytesMax }, isWhole: true });
  const p = await world.connect("p");
  let made = 0;
  const reader = async (filter = "t") => {
    const client = await world.connect(`r${made++}`);
    client.subscribe(filter).autoAck = true;
    await world.advance();
    client.take();
    return client;
  };
  const stalled = async (count: number, filter = "t") => {
    const all: RawMqtt[] = [];
    while (all.length < count) all.push(await reader(filter));
    for (const { transport } of all) transport.pause();
    return all;
  };
  const send = async (topic = "t", qos: 0 | 1 = 0) => {
    p.publish(topic, `${made++}`.padStart(sizeBytes, "x"), { qos });
    await world.advance(100);
  };
  return { world, reader, stalled, send };
}

test("who reads misses nothing beside a fleet that stalls on the same messages", async () => {
  const { stalled, reader, send } = await start();
  await stalled(fleetCount);
  const quick = await reader();
  for (let n = 0; n < 10; n++) await send();
  expect(quick.take().length).toBe(10);
});

test("a message at QoS 1 does not wait for what a fleet shares at QoS 0", async () => {
  const { stalled, reader, send } = await start();
  await stalled(fleetCount);
  const quick = await reader("other");
  await send();
  await send("other", 1);
  expect(quick.take().length).toBe(1);
});

test("a shared message counts once, also behind a busy network, until its last holder has gone", async () => {
  const { world, stalled, send } = await start();
  const fleet = await stalled(fleetCount);
  await send();
  await send();
  expect(world.broker.outboundBytes / onceBytes).toBeCloseTo(2, 1);
  for (const client of fleet.slice(0, -1)) client.drop();
  await world.advance(1000);
  expect(world.broker.outboundBytes / sizeBytes).toBeCloseTo(2, 1);
  fleet.at(-1)!.drop();
  await world.advance(1000);
  expect(world.broker.outboundBytes).toBe(0);
});

test("a network that has taken one shared message still shares the next", async () => {
  const { world, stalled, send } = await start();
  const fleet = await stalled(fleetCount);
  await send();
  await send();
  for (const { transport } of fleet) transport.resume();
  await world.clock.runUntil(() => {
    for (const { lines, transport } of fleet) if (lines.length > 0) transport.pause();
    return fleet.every(({ lines }) => lines.length > 0);
  });
  expect(world.broker.outboundBytes / onceBytes).toBeCloseTo(1, 1);
  for (const { transport } of fleet) transport.resume();
  await world.advance(1000);
  expect(world.broker.outboundBytes).toBe(0);
});

test("shared messages still count where a network takes only the first of a write", async () => {
  const { world, send } = await start(2 * totalBytes);
  const fleet = Array.from({ length: fleetCount }, (_, n) => attach(world, `a${n}`));
  for (const { say } of fleet) say(subscribing(["t"]));
  await world.advance();
  const networks = fleet.map(({ transport }) => {
    const network = Object.assign(transport, { writesInPlace: true, unsentBytes: 0, roomBytes: 0 });
    network.write = ({ length }) => {
      network.roomBytes -= length;
      if (network.roomBytes < 0) network.unsentBytes += length;
    };
    return network;
  });
  for (let n = 0; n < 4; n++) await send();
  for (const network of networks)
    Object.assign(network, { unsentBytes: 0, roomBytes: 2.5 * sizeBytes });
  for (const { handlers } of fleet) handlers.onDrain();
  expect(world.broker.outboundBytes).toBeGreaterThanOrEqual(onceBytes - sizeBytes);
  expect(world.broker.outboundBytes).toBeLessThan(3 * onceBytes);
  for (const network of networks) network.unsentBytes = 0;
  for (const { handlers } of fleet) handlers.onDrain();
  expect(world.broker.outboundBytes).toBe(0);
});

test("a fleet that shares little memory is cut after a minute, and not in seconds", async () => {
  const { world, stalled, send } = await start();
  await stalled(fleetCount);
  await send();
  const sentMs = world.clock.elapsedMs();
  await world.advance(stallMs - 2000);
  expect(world.broker.counters.outboundCuts).toBe(0);
  await world.clock.runUntil(() => world.broker.counters.outboundCuts > 0);
  expect(world.clock.elapsedMs() - sentMs).toBeLessThan(stallMs + 3000);
  expect([world.broker.counters.outboundCuts, world.broker.outboundBytes]).toEqual([fleetCount, 0]);
});

test("a message that can wait counts for each, so that a fleet gets it in turns", async () => {
  const { world, stalled, send } = await start();
  await stalled(fleetCount);
  await send("t", 1);
  expect(world.broker.counters.deliveriesQos1).toBe(admittedCount);
});

test("a message counts for each whose transport copies it", async () => {
  const { world, stalled, send } = await start();
  const accept = world.broker.accept.bind(world.broker);
  world.broker.accept = (transport) => accept(Object.assign(transport, { writesInPlace: false }));
  await stalled(fleetCount);
  await send();
  expect(world.broker.counters.deliveriesQos0).toBe(admittedCount);
});

test("a turn shares a few totals at most, and the next as many again", async () => {
  const smallBytes = (1.2 * onceBytes) / nearLimitShare;
  const { world, stalled, send } = await start(smallBytes);
  const sharedCount = (turnTotalsMax * smallBytes) / sizeBytes;
  const fleet = await stalled(sharedCount + 30);
  for (const { transport } of fleet) transport.resume();
  for (const round of [1, 2]) {
    await send();
    const count = world.broker.counters.deliveriesQos0 / round;
    expect(count).toBeGreaterThan(sharedCount);
    expect(count).toBeLessThan(sharedCount + 15);
  }
});
