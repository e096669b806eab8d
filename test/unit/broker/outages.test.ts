// What a fault of the store leaves behind once it has passed.

import { expect, test } from "vitest";
import { CodedError } from "../../../src/base/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import type { FakeStore } from "../../support/fake-store.ts";

const durable = { properties: { sessionExpiryS: 36_000 } };
const busy = new CodedError("CLUSTER_FORWARDS_CROWDED", "retry", "busy", {});

test.each(["refusal", "failAppends"] as const)("a new outage has a new wait: %s", async (how) => {
  const world = await BrokerWorld.start({ store: {} });
  (await world.connect("s", durable)).subscribe("t");
  const p = await world.connect("p");
  for (const [id, ms, told] of [
    [1, 16_000, "puback #1 0x83"],
    [2, 300, "puback #2"],
  ] as const) {
    world.store[how] = busy;
    p.publish("t", "x", { id });
    await world.advance(ms);
    world.store[how] = undefined;
    world.store.recover();
    await world.advance(600_000);
    expect(p.take()).toEqual([told]);
  }
});

test("a subscription that stands loses no retained messages to a repeat that fails", async () => {
  const world = await BrokerWorld.start({ store: {} });
  const p = await world.connect("p");
  for (const id of [1, 2, 3]) p.publish(`a/${id}`, "m", { id, retain: true });
  const s = await world.connect("s", { properties: { ...durable.properties, receiveMaximum: 1 } });
  s.subscribe("a/#");
  await world.advance(5_000);
  (world.store.inner as FakeStore).failWrites = busy;
  s.subscribe("a/#");
  await world.advance(500);
  expect(s.lines.at(-1)).toBe("suback #1 0x83");
  (world.store.inner as FakeStore).failWrites = undefined;
  s.autoAck = true;
  s.say({ type: "puback", packetId: 1, reasonCode: 0, properties: {} });
  await world.advance(30_000);
  expect(new Set(s.take().join().match(/a\/\d/g)).size).toBe(3);
});
