// Behind a crash a group does not know what it has sent, and spares members at QoS 0 the repeats.

import { expect, test } from "vitest";
import { type TestClient, World } from "../../support/session-world.ts";

function payloadsOf(client: TestClient): string[] {
  const published = client.take().filter((line) => line.startsWith("publish"));
  return published.map((line) => line.split(" ").at(-1)!);
}

/** Two durable members, at QoS 0 and at QoS 1, are away. */
async function afterCrash() {
  const world = await World.start();
  const low = await world.client("low").connect();
  const high = await world.client("high").connect();
  await low.subscribe("$share/g/t", { qos: 0 });
  await high.subscribe("$share/g/t", { qos: 1 });
  await world.publish("p", "t", "before");
  await world.advance(1_500);
  low.take();
  await world.crash();
  return { world, low, high };
}

test.each([1, 10])("a member at QoS 0 costs one with %i slots no message", async (slots) => {
  const { world, low, high } = await afterCrash();
  await high.connect({ receiveMaximum: slots });
  await low.connect();
  const sent = ["m1", "m2", "m3", "m4"];
  for (const payload of sent) await world.publish("p", "t", payload);
  const got: string[] = [];
  for (const _ of sent) {
    for (const line of high.take().filter((one) => one.startsWith("publish"))) {
      got.push(line.split(" ").at(-1)!);
      high.puback(Number(/\b(\d+)\b/.exec(line)![1]));
    }
    await world.advance(100);
  }
  expect(got).toEqual(sent);
  expect(payloadsOf(low)).toEqual([]);
});

test("where only such members are connected they get QoS 1; QoS 2 is counted as dropped", async () => {
  const { world, low } = await afterCrash();
  await low.connect();
  await world.publish("p", "t", "may-repeat", { qos: 1 });
  await world.publish("p", "t", "must-not", { qos: 2 });
  await world.advance(5_000);
  await world.publish("p", "t", "sure", { qos: 2 });
  await world.advance(100);
  expect(payloadsOf(low)).toEqual(["may-repeat", "sure"]);
  expect(world.sessions.counters.groupMessagesDropped).toBe(1);
});
