// Changes of one filter that are under way together, of which some cannot be written.

import * as fc from "fast-check";
import { expect, onTestFinished, test, vi } from "vitest";
import type { Packet, Qos } from "../../../src/mqtt/index.ts";
import { SharedGroups } from "../../../src/session/groups/groups.ts";
import { amount } from "../../support/amount.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { type FakeStore, storeError } from "../../support/fake-store.ts";
import { subscribing, unsubscribing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const shared = "$share/g/t";

async function start(settings: BrokerWorldOptions["settings"] = {}) {
  const world = await BrokerWorld.start({ isWhole: true, store: { commitMs: 10 }, settings });
  const client = await world.connect("c", durable);
  const publisher = await world.connect("p");
  /** `behind` is asked while the write of `packets` is under way, and is written. */
  const fail = async (packets: Packet[], behind: Packet[] = []): Promise<void> => {
    const store = world.store.inner as FakeStore;
    await world.advance(500);
    client.take();
    store.failWrites = storeError("STORE_NOT_LEADER", "retry");
    client.say(...packets);
    await world.advance(5);
    store.failWrites = undefined;
    if (behind.length > 0) client.say(...behind);
    await world.advance(1000);
  };
  return { world, client, publisher, fail };
}

test.each(["t", shared])("two SUBSCRIBEs of %s that fail leave nothing", async (filter) => {
  const { world, client, fail } = await start();
  await fail([subscribing([filter]), subscribing([filter], {}, 2)]);
  expect(world.store.interest.wants("t")).toBe(false);
  client.say(unsubscribing([filter], 3));
  await world.advance(500);
  expect(client.take()).toEqual(["suback #1 0x83", "suback #2 0x83", "unsuback #3 0x11"]);
});

test.each(["t", shared])("%s stands where UNSUBSCRIBE and SUBSCRIBE both fail", async (filter) => {
  const { world, client, publisher, fail } = await start();
  client.subscribe(filter);
  await fail([unsubscribing([filter], 2), subscribing([filter], {}, 3)]);
  publisher.publish("t", "owed");
  await world.advance(500);
  expect(client.take()).toEqual(["unsuback #2 0x83", "suback #3 0x83", "publish t owed q1 #1"]);
});

test("a member that could not go down to QoS 0 leaves its group by UNSUBSCRIBE", async () => {
  const { world, client, fail } = await start();
  client.subscribe(shared);
  await fail([subscribing([shared], { qos: 0 }, 2)], [unsubscribing([shared], 3)]);
  expect(client.take()).toEqual(["suback #2 0x83", "unsuback #3 0x00"]);
  expect(world.store.interest.wants("t")).toBe(false);
});

test("a second UNSUBSCRIBE ends a filter whose change and first UNSUBSCRIBE have failed", async () => {
  const { world, client, publisher, fail } = await start();
  client.subscribe("t", { qos: 0 });
  await fail(
    [subscribing(["t"], { qos: 0 }, 2), unsubscribing(["t"], 3)],
    [unsubscribing(["t"], 4)],
  );
  publisher.publish("t", "unwanted", { qos: 0 });
  await world.advance(500);
  expect(client.take().sort()).toEqual(["suback #2 0x83", "unsuback #3 0x83", "unsuback #4 0x11"]);
});

test("a repeated UNSUBSCRIBE beside a shared filter does not end the SUBSCRIBE behind it", async () => {
  const { world, client, publisher } = await start();
  // The group outlives this member.
  (await world.connect("other", durable)).subscribe("$share/g/u");
  client.say(subscribing(["t", "$share/g/u"]));
  await world.advance(500);
  client.say(unsubscribing(["t"], 2));
  await world.advance(5);
  client.say(unsubscribing(["t", "$share/g/u"], 3));
  client.subscribe("t", {}, 4);
  await world.advance(500);
  publisher.publish("t", "owed");
  await world.advance(500);
  expect(client.take().at(-1)).toBe("publish t owed q1 #1");
});

test("a SUBSCRIBE that fails does not take the retained message of one that is not answered yet", async () => {
  const { world, client, publisher } = await start();
  const store = world.store.inner as FakeStore;
  publisher.publish("t", "kept", { retain: true });
  await world.advance(500);
  let made = (): void => undefined;
  const created = vi.spyOn(SharedGroups.prototype, "created");
  onTestFinished(() => created.mockRestore());
  created.mockReturnValue(
    new Promise((resolve) => {
      made = resolve;
    }),
  );
  client.say(subscribing(["t", "$share/g/u"]));
  await world.advance(100);
  store.failWrites = storeError("STORE_NOT_LEADER", "retry");
  client.subscribe("t", { retainHandling: 2 }, 2);
  await world.advance(15);
  store.failWrites = undefined;
  made();
  await world.advance(2000);
  expect(client.take()).toContain("publish t kept q1 #1 retain");
});

const change = fc.record({
  subscribes: fc.boolean(),
  qos: fc.constantFrom<Qos>(0, 1),
  retainHandling: fc.constantFrom(0 as const, 2 as const),
  /** Its answer waits for the group, and may be overtaken. */
  filters: fc.constantFrom(["t"], ["t", "$share/g/u"]),
  fails: fc.constantFrom(false, false, false, true),
  pauseMs: fc.constantFrom(0, 0, 2, 6, 12, 25),
});

test("however changes overlap, fail and come late, the last answers hold", async () => {
  const changes = fc.array(change, { minLength: 2, maxLength: 8, size: "max" });
  const waits = fc.constantFrom(15, 25, 10_000);
  const holds = fc.asyncProperty(changes, waits, async (asked, subscribeWaitMs) => {
    const { world, client, publisher } = await start({ subscribeWaitMs });
    const store = world.store.inner as FakeStore;
    publisher.publish("t", "kept", { retain: true });
    await world.advance(100);
    client.autoAck = true;
    for (const [at, { subscribes, filters, fails, pauseMs, ...options }] of asked.entries()) {
      const packetId = at + 1;
      store.failWrites = fails ? storeError("STORE_NOT_LEADER", "retry") : undefined;
      if (subscribes) client.say(subscribing(filters, options, packetId));
      else client.say(unsubscribing(filters, packetId));
      if (pauseMs > 0) await world.advance(pauseMs);
    }
    store.failWrites = undefined;
    await world.advance(4000);
    publisher.publish("t", "probe");
    await world.advance(500);
    const answers = client.packets.filter((packet) => "reasonCodes" in packet);
    answers.sort((a, b) => a.packetId - b.packetId);
    expect(answers.map(({ packetId }) => packetId)).toEqual(asked.map((_, at) => at + 1));
    const succeeded = asked.filter((_, at) => answers[at]!.reasonCodes[0]! < 0x80);
    const since = asked.slice(asked.findLastIndex(({ subscribes }) => !subscribes) + 1);
    const granted = since.filter((one) => succeeded.includes(one));
    const heard = client.take().join();
    if (granted.length > 0) expect(heard).toContain("probe");
    if (granted.some(({ retainHandling }) => retainHandling === 0)) expect(heard).toContain("kept");
    if (since.length === 0 && succeeded.at(-1) === asked.at(-1))
      expect(heard).not.toContain("probe");
  });
  await fc.assert(holds, { numRuns: amount(200, 600, 10_000) });
});
