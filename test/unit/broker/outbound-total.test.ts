import { expect, test } from "vitest";
import { cutsPerTurnMax, stallMs, stallNearLimitMs } from "../../../src/broker/outbound-total.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import type { ConnectFields, RawMqtt } from "../../support/raw-mqtt.ts";

const totalBytes = 1_000_000;
const durable = { properties: { sessionExpiryS: 3600 } };
/** More than the simulated system takes of a connection. */
const large = "x".repeat(200_000);

async function start(outboundTotalBytesMax = totalBytes) {
  const settings = { outboundTotalBytesMax };
  const world = await BrokerWorld.start({ settings, isWhole: true });
  let made = 0;
  const readers = async (count: number, filter: string, fields: ConnectFields = {}) => {
    const all: RawMqtt[] = [];
    while (all.length < count) {
      const reader = await world.connect(`r${made++}`, fields);
      reader.subscribe(filter).autoAck = true;
      await world.advance();
      reader.take();
      all.push(reader);
    }
    return all;
  };
  const stalled = async (count: number, filter: string) => {
    const all = await readers(count, filter);
    for (const reader of all) reader.transport.pause();
    return all;
  };
  return { world, p: await world.connect("p"), readers, stalled };
}

test("those who do not read take half of the total, and who reads misses nothing", async () => {
  const { world, p, readers, stalled } = await start();
  await stalled(10, "t");
  const [quick] = await readers(1, "t");
  for (let n = 0; n < 40; n++) {
    p.publish("t", "x".repeat(20_000), { qos: 0 });
    await world.advance(100);
  }
  expect(quick!.take().length).toBe(40);
  expect(world.broker.outboundBytes).toBeGreaterThanOrEqual(totalBytes / 2);
  expect(world.broker.outboundBytes).toBeLessThan(totalBytes / 2 + 21_000);
  await world.advance(2 * stallMs);
  expect([world.broker.outboundBytes, quick!.isClosed]).toEqual([0, false]);
});

test("nobody is cut while half of the total is free", async () => {
  const { world, p, readers, stalled } = await start();
  await stalled(2, "t");
  await readers(3, "t");
  p.publish("t", large, { qos: 0 });
  await world.advance(2 * stallMs);
  expect(world.broker.outboundBytes).toBeGreaterThan(2 * large.length);
  expect(world.broker.counters.outboundCuts).toBe(0);
});

test.each([
  ["in memory", {}],
  ["durable", durable],
])("a broadcast larger than the total reaches everybody, in turns: %s", async (_name, fields) => {
  const { world, p, readers } = await start();
  const fleet = await readers(20, "t", fields);
  p.publish("t", large);
  let mostBytes = 0;
  await world.clock.runUntil(() => {
    mostBytes = Math.max(mostBytes, world.broker.outboundBytes);
    return fleet.every(({ lines }) => lines.length === 1);
  });
  await world.advance(2 * stallMs);
  expect(mostBytes).toBeLessThan(totalBytes + large.length + 100);
  expect(world.broker.counters.outboundTotalFull).toBeGreaterThan(0);
  expect([world.broker.outboundBytes, world.broker.counters.outboundCuts]).toEqual([0, 0]);
});

test("at the limit small messages pass, and large ones once stalled connections are cut", async () => {
  const { world, p, readers, stalled } = await start();
  await stalled(4, "stalled");
  const [quick] = await readers(1, "t");
  p.publish("stalled", large, { qos: 0 }).publish("t", "small", { id: 1 });
  p.publish("t", large, { id: 2 });
  await world.advance(stallNearLimitMs - 1000);
  expect(quick!.take()).toEqual(["publish t small q1 #1"]);
  await world.advance(3000);
  expect(quick!.take().length).toBe(1);
  expect(world.broker.counters.outboundCuts).toBe(4);
  expect(world.events("broker.outbound_stalled").length).toBe(4);
});

test("a crowd that has stalled is cut over several turns, to the last of it", async () => {
  const count = 3 * cutsPerTurnMax;
  const { world, p, stalled } = await start(count * large.length);
  await stalled(count, "t");
  p.publish("t", large, { id: 1 });
  const { counters } = world.broker;
  await world.clock.runUntil(() => counters.outboundCuts > 0);
  expect(counters.outboundCuts).toBe(cutsPerTurnMax);
  const holderCount = cutsPerTurnMax + Math.floor(world.broker.outboundBytes / large.length);
  await world.advance(10);
  expect(counters.outboundCuts).toBe(holderCount);
});

test("near the limit those who stall are cut in seconds, before a burst fills the queue of another", async () => {
  const { world, p, readers, stalled } = await start();
  await stalled(5, "stalled");
  const [quick] = await readers(1, "t");
  p.publish("stalled", large, { qos: 0 });
  await world.advance(2 * stallNearLimitMs);
  for (let id = 1; id <= 100; id++) p.publish("t", large, { id });
  await world.advance(5000);
  expect([quick!.take().length, quick!.isClosed]).toEqual([100, false]);
});

test("a line that takes long for one message is not cut", async () => {
  const { world, p, stalled } = await start();
  const slow = await stalled(2, "t");
  p.publish("t", "x".repeat(900_000));
  const startedMs = world.clock.elapsedMs();
  for (let step = 0; step < 100 && slow.some(({ lines }) => lines.length === 0); step++) {
    await world.advance(stallNearLimitMs - 1500);
    for (const { transport } of slow) transport.resume();
    await world.advance(0.2); // the longest delay of the network
    for (const { transport } of slow) transport.pause();
  }
  expect(world.clock.elapsedMs() - startedMs).toBeGreaterThan(3 * stallNearLimitMs);
  expect(slow.map(({ lines }) => lines.length)).toEqual([1, 1]);
  expect(world.broker.counters.outboundCuts).toBe(0);
});

test("a connection that ends gives its room to those who wait", async () => {
  const { world, p, readers, stalled } = await start();
  const gone = await stalled(5, "stalled");
  const [quick] = await readers(1, "t");
  p.publish("stalled", large, { qos: 0 }).publish("t", large);
  await world.advance(1000);
  expect(quick!.take()).toEqual([]);
  for (const reader of gone) reader.drop();
  await world.advance(1000);
  expect([quick!.take().length, world.broker.outboundBytes]).toEqual([1, 0]);
});

test("a message that is too large for its client takes no room", async () => {
  const { world, p, readers } = await start();
  await readers(1, "t", { properties: { maximumPacketSize: 1000 } });
  p.publish("t", large);
  await world.advance(1000);
  expect([world.broker.counters.deliveriesTooLarge, world.broker.outboundBytes]).toEqual([1, 0]);
});
