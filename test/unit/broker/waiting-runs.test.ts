// Unstored messages behind one that is being written wait as a run, and fare as each would by itself.

import { afterEach, expect, test, vi } from "vitest";
import { FanOut } from "../../../src/broker/fan-out.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { storeError } from "../../support/fake-store.ts";
import { publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const payloadsOf = (client: RawMqtt): string =>
  client.packets.flatMap((each) => (each.type === "publish" ? [each.payload] : [])).join("");

afterEach(() => void vi.restoreAllMocks());

/** `0` is on its way to the disk; `1` to `4` of these topics wait behind it. */
async function waitingBehindWrite(topics = ["live/a", "live/b", "live/a", "live/b"]) {
  const world = await BrokerWorld.start({ isWhole: true });
  const [keeper, reader] = [await world.connect("keeper", durable), await world.connect("reader")];
  keeper.subscribe("kept");
  reader.subscribe("live/#");
  const publisher = await world.connect("publisher");
  world.store.keepsAnswers = true;
  const behind = topics.map((topic, at) => publishing(topic, `${at + 1}`, { id: at + 2 }));
  publisher.say(publishing("kept", "0", { id: 1 }), ...behind);
  await world.advance();
  world.store.keepsAnswers = false;
  const commit = (): Promise<void> => {
    world.store.kept[0]!.commit();
    return world.advance(100);
  };
  return { world, keeper, reader, publisher, commit };
}

test("they are acked and fanned out together, and not before the write is durable", async () => {
  const { reader, publisher, commit } = await waitingBehindWrite();
  expect([publisher.take(), payloadsOf(reader)]).toEqual([[], ""]);
  const runs = vi.spyOn(FanOut.prototype, "deliverRun");
  await commit();
  expect(publisher.take()).toEqual([1, 2, 3, 4, 5].map((id) => `puback #${id}`));
  expect([payloadsOf(reader), runs.mock.calls.length]).toEqual(["1234", 1]);
});

test("those that nobody takes are acked as that", async () => {
  const { world, publisher, commit } = await waitingBehindWrite(["x", "x", "x", "x"]);
  await commit();
  expect(publisher.take().slice(1)).toEqual([2, 3, 4, 5].map((id) => `puback #${id} 0x10`));
  expect(world.broker.counters.publishesUnmatched).toBe(4);
});

test.each([
  ["live/a", "13"],
  ["live/b", "24"],
])("who subscribes to %s meanwhile gets %s and no others", async (filter, payloads) => {
  const { world, reader, commit } = await waitingBehindWrite();
  const late = await world.connect("late");
  late.subscribe(filter);
  await world.advance();
  await commit();
  expect([payloadsOf(reader), payloadsOf(late)]).toEqual(["1234", payloads]);
});

test("a message of their topic that is stored from then on does not overtake them", async () => {
  const { world, keeper, reader, publisher, commit } = await waitingBehindWrite();
  keeper.subscribe("live/b");
  await world.advance(100);
  publisher.say(publishing("live/b", "5", { id: 7 }));
  await world.advance(100);
  expect(world.store.appended.map(({ topic }) => topic)).toEqual(["kept"]);
  await commit();
  expect(world.store.appended.map(({ topic }) => topic)).toEqual(["kept", "live/b"]);
  expect(payloadsOf(reader)).toBe("12345");
});

test("behind a write that fails when their client has gone, none is delivered", async () => {
  const { world, reader, publisher } = await waitingBehindWrite();
  publisher.drop();
  await world.advance();
  world.store.kept[0]!.fail(storeError("STORE_LIMIT_REACHED", "limit"));
  await world.advance(100);
  expect([payloadsOf(reader), world.broker.counters.publishesAbandoned]).toEqual(["", 5]);
  await world.clock.complete(world.broker.close());
});

test("behind a write that is tried again each has its turn once", async () => {
  const { world, reader, publisher } = await waitingBehindWrite();
  world.store.refusal = storeError("STORE_WRITE_BUFFER_FULL", "retry");
  world.store.kept[0]!.fail(world.store.refusal);
  await world.advance(100);
  world.store.recover();
  await world.advance(500);
  expect([publisher.take().length, payloadsOf(reader)]).toEqual([5, "1234"]);
});
