// A client that does not wait for SUBACK or UNSUBACK before it publishes there, or asks again.

import * as fc from "fast-check";
import { expect, onTestFinished, test, vi } from "vitest";
import { Reading } from "../../../src/broker/reading.ts";
import { SubscribePath } from "../../../src/broker/subscribe-path.ts";
import type { Packet, Qos } from "../../../src/mqtt/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { amount } from "../../support/amount.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import type { FakeStore } from "../../support/fake-store.ts";
import { publishing, type RawMqtt, subscribing, unsubscribing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const message = publishing("a/b", "x", { qos: 0 });

function payloadsOf({ packets }: RawMqtt): string[] {
  return packets.flatMap((packet) => (packet.type === "publish" ? [`${packet.payload}`] : []));
}

/** A durable client `c`, and one that hears all. */
async function start(commitMs: number) {
  const world = await BrokerWorld.start({ isWhole: true, store: { commitMs } });
  const witness = (await world.connect("witness")).subscribe("#", { qos: 0 });
  const client = (await world.dial()).connect("c", durable);
  await world.advance(3 * commitMs);
  client.take();
  return { world, client, witness };
}

const step = fc.record({
  kind: fc.constantFrom("subscribe", "unsubscribe", "publish", "publish"),
  topic: fc.constantFrom("a", "b"),
  qos: fc.constantFrom<Qos>(0, 1, 2),
});

test.each(["", "$share/g/"])("its packets take effect in order, under %s…/#", async (prefix) => {
  const holds = fc.asyncProperty(fc.array(step, { size: "+1" }), fc.nat(), async (steps, seed) => {
    const world = await BrokerWorld.start({ seed, isWhole: seed % 2 === 0 });
    const client = await world.connect("c", durable);
    client.autoAck = true;
    /** By the topics that are subscribed. What is not sent yet may go with its filter. */
    const owed = new Map<string, string[]>();
    const isLasting = new Map<string, boolean>();
    const allowed: string[] = [];
    const packets = steps.map(({ kind, topic, qos }, at) => {
      const filter = `${prefix}${topic}/#`;
      if (kind === "unsubscribe") {
        owed.delete(topic);
        return unsubscribing([filter], at + 1);
      }
      if (kind === "subscribe") {
        // Nor is it owed across a change from or to QoS 0.
        const isSame = isLasting.get(topic) === qos > 0;
        owed.set(topic, (isSame && owed.get(topic)) || []);
        isLasting.set(topic, qos > 0);
        return subscribing([filter], { qos }, at + 1);
      }
      owed.get(topic)?.push(`${at}`);
      // One that is not acked yet may still meet a later filter.
      const meets = steps.slice(at).some((one) => one.kind === "subscribe" && one.topic === topic);
      if (owed.has(topic) || meets) allowed.push(`${at}`);
      return publishing(topic, `${at}`, { qos, id: qos === 0 ? 0 : at + 1 });
    });
    client.say(...packets);
    await world.advance(3000);
    expect(payloadsOf(client)).toEqual(expect.arrayContaining([...owed.values()].flat()));
    expect(allowed).toEqual(expect.arrayContaining(payloadsOf(client)));
  });
  await fc.assert(holds, { numRuns: amount(25, 60, 1500) });
});

test("a burst that would go as a run waits too", async () => {
  const { world, client } = await start(100);
  client.say(subscribing(["a/+"]), ...Array(50).fill(message));
  await world.advance(300);
  expect(payloadsOf(client)).toHaveLength(50);
});

test("nothing waits for a filter that does not match it, nor for one that has changed", async () => {
  const { world, client, witness } = await start(100);
  client.say(subscribing(["a/+"]));
  await world.advance(300);
  client.say(subscribing(["b/#", "no#filter"], {}, 2), unsubscribing(["a"]), message, {
    type: "pingreq",
  });
  await world.advance(5);
  expect(payloadsOf(witness)).toEqual(["x"]);
  expect(client.take()).toContain("pingresp");
});

test("a disk that stands still holds a publish for a second, once", async () => {
  const { world, client, witness } = await start(5000);
  client.say(subscribing(["a/+"]), message, message);
  await world.advance(990);
  expect(payloadsOf(witness)).toEqual([]);
  await world.advance(20);
  expect(payloadsOf(witness)).toEqual(["x", "x"]);
});

test.each(["left", "taken over", "stopped"])("what waits is read when it has %s", async (end) => {
  const { world, client, witness } = await start(100);
  const round = (id: number): Packet[] => [subscribing(["a/+"], {}, id), message];
  client.say(...round(1), ...round(2), ...round(3));
  if (end === "left") client.disconnect().transport.end();
  await world.advance(5);
  expect(payloadsOf(witness)).toEqual([]);
  if (end === "taken over") (await world.dial()).connect("c", durable);
  if (end === "stopped") void world.broker.close();
  await world.advance(2000);
  expect(payloadsOf(witness)).toHaveLength(3);
});

test("a stop waits for one that its last reading has met", async () => {
  const { world, client, witness } = await start(100);
  vi.spyOn(Reading.prototype, "take").mockImplementationOnce(function (this: Reading, bytes) {
    this.putBack(Buffer.from(bytes));
  });
  onTestFinished(() => void vi.restoreAllMocks());
  client.say(subscribing(["a/+"]), message);
  await world.advance(5);
  void world.broker.close();
  await world.advance(2000);
  expect(payloadsOf(witness)).toEqual(["x"]);
});

const retainedStep = fc.record({
  kind: fc.constantFrom("subscribe", "unsubscribe", "publish"),
  qos: fc.constantFrom<Qos>(0, 1, 2),
  pauseMs: fc.constantFrom(0, 0, 0, 0.3, 1, 2, 5),
});

test.each([{}, durable])("the last SUBSCRIBE ends with the retained value: %j", async (fields) => {
  const steps = fc.array(retainedStep, { maxLength: 6 });
  const holds = fc.asyncProperty(steps, fc.nat(), async (between, seed) => {
    const world = await BrokerWorld.start({ seed, isWhole: true });
    const client = await world.connect("c", fields);
    client.autoAck = true;
    const qos = (seed % 3) as Qos;
    const first = { kind: "publish", qos, pauseMs: 0 };
    const last = { kind: "subscribe", qos: between[0]?.qos ?? 1, pauseMs: 0 };
    let value = "";
    for (const [at, step] of [first, ...between, last].entries()) {
      const id = at + 1;
      if (step.kind === "subscribe") client.subscribe("t", { qos: step.qos }, id);
      else if (step.kind === "unsubscribe") client.say(unsubscribing(["t"], id));
      else {
        value = `${at}`;
        client.publish("t", value, { qos, id: qos === 0 ? 0 : id, retain: true });
      }
      if (step.pauseMs > 0) await world.advance(step.pauseMs);
    }
    await world.advance(5000);
    expect(payloadsOf(client).at(-1)).toBe(value);
  });
  await fc.assert(holds, { numRuns: amount(40, 100, 3000) });
});

test("the SUBACK of a filter that was given up does not use up the next one's retained message", async () => {
  const { world, client, witness } = await start(100);
  witness.publish("t", "kept", { retain: true });
  await world.advance(500);
  client.say(subscribing(["t"]), unsubscribing(["t"], 2));
  await world.advance(50);
  client.subscribe("t", {}, 3);
  await world.advance(1000);
  expect(client.take().slice(-2)).toEqual(["suback #3 0x01", "publish t kept q1 #1 retain"]);
});

test("a retained message that was put off for a later SUBSCRIBE comes though that fails", async () => {
  const { world, client, witness } = await start(100);
  witness.publish("t", "kept", { retain: true });
  await world.advance(500);
  client.subscribe("t");
  await world.advance(50);
  const store = world.store.inner as FakeStore;
  store.failWrites = storeErrors.closed();
  client.subscribe("t", { retainHandling: 2 }, 2);
  await world.advance(160);
  store.failWrites = undefined;
  await world.advance(1000);
  expect(client.take()).toEqual([
    "suback #1 0x01",
    "suback #2 0x83",
    "publish t kept q1 #1 retain",
  ]);
});

test("a second UNSUBSCRIBE is not answered before the first, though SUBACK is still to come", async () => {
  const { world, client } = await start(100);
  client.subscribe("t");
  await world.advance(50);
  client.say(unsubscribing(["t"], 2), unsubscribing(["t"], 3));
  await world.advance(1000);
  expect(client.take()).toEqual(["suback #1 0x01", "unsuback #2 0x00", "unsuback #3 0x11"]);
});

test("an UNSUBSCRIBE that fails does not bring back what a later one gives up", async () => {
  const { world, client, witness } = await start(100);
  client.subscribe("t", { qos: 0 });
  await world.advance(500);
  const store = world.store.inner as FakeStore;
  store.failWrites = storeErrors.closed();
  client.say(unsubscribing(["t"], 2));
  await world.advance(50);
  store.failWrites = undefined;
  client.say(subscribing(["t"], {}, 3), unsubscribing(["t"], 4));
  await world.advance(1000);
  witness.publish("t", "unwanted", { qos: 0 });
  await world.advance(1000);
  expect(client.take().sort()).toEqual([
    "suback #1 0x00",
    "suback #3 0x01",
    "unsuback #2 0x83",
    "unsuback #4 0x00",
  ]);
});

test("the way of requests is one while they are under way, and is not kept behind them", async () => {
  const { world, client } = await start(100);
  const asked = vi.spyOn(SubscribePath.prototype, "subscribe");
  onTestFinished(() => void vi.restoreAllMocks());
  for (const [at, pauseMs] of [50, 100, 500, 5].entries()) {
    client.subscribe(`t${at}`, {}, at + 1);
    await world.advance(pauseMs);
  }
  const paths = asked.mock.contexts;
  expect(paths.map((path) => paths.indexOf(path))).toEqual([0, 0, 0, 3]);
});
