// A rate that several clients share, beside one that sends a minute's worth at once.

import { expect, test } from "vitest";
import { BrokerWorld } from "../../../support/broker-world.ts";
import { publishing } from "../../../support/raw-mqtt.ts";

test.each([
  [{ messagesPerS: 50 }, {}],
  [{ messagesPerS: 50 }, { properties: { topicAlias: 1 } }],
  [{ messagesPerSPerAddress: 50 }, {}],
  [{ bytesPerS: 1024 }, {}],
  [{ bytesPerSPerAddress: 1024 }, {}],
])("a burst is paced and whole, and stalls nobody who shares %j: %j", async (settings, more) => {
  const world = await BrokerWorld.start({ settings, isWhole: true });
  const reader = await world.connect("reader");
  reader.subscribe("t");
  const [p, other] = [await world.connect("p"), await world.connect("other")];
  await world.advance();
  reader.take();
  const payloads = Array.from({ length: 3000 }, (_, n) => `<${n}>`.padEnd(14, "."));
  p.say(...payloads.map((payload) => publishing("t", payload, { qos: 0, ...more })));
  p.disconnect();
  for (let id = 1; id <= 10; id++) {
    other.publish("u", "x", { id });
    await world.advance(300);
    expect(other.take()).toEqual([`puback #${id} 0x10`]);
  }
  expect(reader.lines.length).toBeLessThan(250);
  for (let s = 0; s < 70; s++) await world.advance(1000);
  expect(reader.lines.map((line) => /<\d+>\.+/.exec(line)?.[0])).toEqual(payloads);
  expect(p.isClosed).toBe(true);
});

test("a message far larger than a share arrives, however short its keep alive", async () => {
  const world = await BrokerWorld.start({ settings: { bytesPerS: 20_000 }, isWhole: true });
  const p = await world.connect("p", { keepAliveS: 2 });
  p.publish("t", "x".repeat(700_000), { id: 1, retain: true });
  for (let s = 0; s < 60 && p.lines.length === 0; s++) await world.advance(1000);
  expect([p.take(), p.isClosed]).toEqual([["puback #1 0x10"], false]);
});

test("what aliases stand for counts in a share of bytes", async () => {
  const world = await BrokerWorld.start({ settings: { bytesPerS: 10_000 }, isWhole: true });
  const reader = (await world.connect("reader")).subscribe("t/#");
  const [p, other] = [await world.connect("p"), await world.connect("other")];
  reader.take();
  const fields = { qos: 0, properties: { topicAlias: 1 } } as const;
  p.publish(`t/${"x".repeat(500)}`, "", fields);
  p.say(...Array.from({ length: 500 }, () => publishing("", "", fields)));
  for (let id = 1; id <= 10; id++) {
    other.publish("u", "x", { id });
    await world.advance(400);
    expect(other.take()).toEqual([`puback #${id} 0x10`]);
  }
  expect(reader.lines.length).toBeLessThan(150);
  await world.advance(25_000);
  expect(reader.lines).toHaveLength(501);
});
