// Wills whose topics lead to other databases than `messages`. On the real store.

import { expect, test } from "vitest";
import type { LocalStore } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";

test.each([
  ["will", "d/will"],
  ["d/will", "will"],
])("a will on %s that a hook moves to %s, in another database, goes out", async (from, topic) => {
  const world = await BrokerWorld.start({ hooks: [{ authorizePublish: () => ({ topic }) }] });
  const { operator } = world.store.inner as LocalStore;
  await world.clock.complete(operator.createDatabase({ name: "d", shards: 1, topics: ["d/#"] }));
  const watcher = await world.connect("watcher");
  watcher.subscribe("#");
  const will = {
    topic: from,
    payload: Buffer.of(1),
    qos: 1,
    retain: false,
    properties: {},
  } as const;
  const client = await world.connect("client", { will, properties: { sessionExpiryS: 60 } });
  watcher.take();
  client.drop();
  await world.advance(5_000);
  expect(watcher.take()).toEqual([expect.stringContaining(` ${topic} `)]);
  expect(world.events("session.will_failed")).toEqual([]);
});
