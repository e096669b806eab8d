// QoS 2 into another database than `messages` takes two entries: what becomes of a packet id whose
// first one is there without the second. On the real store.

import { expect, test } from "vitest";
import type { LocalStore } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const syncMs = 10;
const exactly = (topic: string, retain = false) =>
  publishing(topic, "x", { qos: 2, id: 7, retain });

/** The power fails so long behind a PUBLISH. Its client is back, and has had no PUBREC. */
async function cutOff(afterMs: number) {
  const backend = { isDown: false };
  const authorizePublish = (): void => {
    if (backend.isDown) throw new Error("down");
  };
  const world = await BrokerWorld.start({ syncMs, hooks: [{ authorizePublish }] });
  const { operator } = world.store.inner as LocalStore;
  await world.clock.complete(operator.createDatabase({ name: "d", shards: 1, topics: ["d/#"] }));
  const keeper = await world.connect("keeper", durable);
  keeper.subscribe("d/#", { qos: 2 });
  await world.advance(200);
  keeper.disconnect();
  const first = await world.connect("p", durable);
  await world.advance(2000);
  first.say(exactly("d/t"));
  await world.advance(afterMs);
  await world.crash("power");
  const p = await world.connect("p", durable);
  await world.advance(200);
  expect([first.take(), p.take()]).toEqual([[], [expect.stringContaining("connack 0x00")]]);
  return { world, p, backend };
}

test("a repeat whose hook fails is not acked where a crash has left only its evidence", async () => {
  const { world, p, backend } = await cutOff(1.5 * syncMs);
  backend.isDown = true;
  p.say(exactly("d/t"));
  await world.advance(200);
  const keeper = await world.connect("keeper", durable);
  await world.advance(200);
  expect([p.take(), keeper.take().slice(1)]).toEqual([["pubrec #7 0x83"], []]);
});

test.each([
  ["is stored there", "d/t", false],
  ["is retained", "d/t", true],
  ["nobody durable wants", "live", false],
])("the next message under such an id, which %s, is new", async (_, topic, retain) => {
  const { world, p, backend } = await cutOff(1.5 * syncMs);
  const watcher = await world.connect("watcher");
  watcher.subscribe("#", { qos: 0 });
  backend.isDown = true;
  p.say(exactly("d/t"));
  await world.advance(200);
  backend.isDown = false;
  p.say(exactly(topic, retain), exactly(topic, retain));
  await world.advance(200);
  expect(p.take()).toEqual(["pubrec #7 0x83", "pubrec #7", "pubrec #7"]);
  expect(watcher.take().slice(1)).toEqual([`publish ${topic} x q0`]);
  watcher.subscribe(topic, { qos: 0 });
  await world.advance(200);
  expect(watcher.take().slice(1)).toHaveLength(retain ? 1 : 0);
});
