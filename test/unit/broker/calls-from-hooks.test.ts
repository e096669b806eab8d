// A program that publishes while it is asked about a delivery: nothing of that happens within it.

import { expect, test } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import type { Hooks } from "../../../src/broker/index.ts";
import { frameOf } from "../../../src/node/embed/message.ts";
import { BrokerWorld } from "../../support/broker-world.ts";

async function open(authorizeForward: NonNullable<Hooks["authorizeForward"]>) {
  const sessions = { memoryQueueMax: 1 };
  const world = await BrokerWorld.start({ hooks: [{ authorizeForward }], sessions });
  const program = world.broker.createPublisher();
  const publish = (topic: string): void => void program.publish(frameOf(topic, "m", { qos: 1 }));
  return { world, publish, device: await world.connect("device") };
}

test("a message gets its own verdict, not that of one which its hook has published", async () => {
  const { world, publish, device } = await open(async (_client, { topic }) => {
    if (topic === "secret") publish("notice");
    await sleep(world.clock, topic === "secret" ? 2 : 3);
    return topic !== "secret";
  });
  const reader = await world.connect("reader");
  reader.subscribe("#");
  await world.advance();
  device.publish("secret", "m");
  await world.advance();
  expect(reader.take()).toEqual(["suback #1 0x01", "publish notice m q1 #2"]);
});

test("a member that is overrun by what its hook publishes gives its message back once", async () => {
  const { world, publish, device } = await open(({ clientId }, { topic }) => {
    if (clientId !== "slow" || topic !== "work") return;
    publish("own");
    publish("own");
  });
  const slow = await world.connect("slow", { properties: { receiveMaximum: 1 } });
  slow.subscribe("own").subscribe("$share/g/work", {}, 2);
  const other = await world.connect("other");
  other.subscribe("$share/g/work");
  await world.advance();
  device.publish("work", "m");
  await world.advance();
  expect(world.events("session.memory_queue_full")).toHaveLength(1);
  expect(other.take()).toEqual(["suback #1 0x01", "publish work m q1 #1 dup"]);
});
