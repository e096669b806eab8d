// Several SUBSCRIBEs for one filter, of which some are answered as late and written all the same.

import { expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import { SharedGroups } from "../../../src/session/groups/groups.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import type { FakeStore } from "../../support/fake-store.ts";
import { subscribing } from "../../support/raw-mqtt.ts";

/** A durable client whose SUBSCRIBE is late behind 100 ms. */
async function start() {
  const pace = { commitMs: 1 };
  const world = await BrokerWorld.start({ store: pace, settings: { subscribeWaitMs: 100 } });
  const client = await world.connect("c", { properties: { sessionExpiryS: 3600 } });
  return { world, client, pace, store: world.store.inner as FakeStore };
}

function slowGroups(world: BrokerWorld): void {
  vi.spyOn(SharedGroups.prototype, "created").mockImplementation(() => sleep(world.clock, 500));
  onTestFinished(() => void vi.restoreAllMocks());
}

test("a filter that was granted is not taken back for late requests before and behind", async () => {
  const { world, client, pace } = await start();
  slowGroups(world);
  client.say(subscribing(["t", "$share/g/x"]), subscribing(["t"], {}, 2));
  await world.advance(1000);
  pace.commitMs = 200;
  client.subscribe("t", {}, 3);
  await world.advance(1000);
  expect(client.take()).toEqual(["suback #2 0x01", "suback #1 0x83 0x83", "suback #3 0x83"]);
  expect(world.store.interest.wants("t")).toBe(true);
  expect(world.store.interest.wants("x")).toBe(false);
});

test("a filter is taken back where two late requests finish out of order", async () => {
  const { world, client, pace } = await start();
  slowGroups(world);
  pace.commitMs = 150;
  client.say(subscribing(["t", "$share/g/x"]), subscribing(["t"], {}, 2));
  await world.advance(2000);
  expect(client.take()).toEqual(["suback #1 0x83 0x83", "suback #2 0x83"]);
  expect(world.store.interest.wants("t")).toBe(false);
});

test.each(["first", "second"])(
  "a late filter is taken back though the %s write fails",
  async (which) => {
    const { world, client, pace, store } = await start();
    const failure = storeErrors.closed();
    pace.commitMs = 200;
    store.failWrites = which === "first" ? failure : undefined;
    client.subscribe("t");
    await world.advance(150);
    store.failWrites = which === "second" ? failure : undefined;
    client.subscribe("t", {}, 2);
    await world.advance(150);
    store.failWrites = undefined;
    await world.advance(2000);
    expect(client.take()).toEqual(["suback #1 0x83", "suback #2 0x83"]);
    expect(world.store.interest.wants("t")).toBe(false);
  },
);
