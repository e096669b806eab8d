// Clients that ask for many filters at once. Each turn takes a millisecond.

import { expect, onTestFinished, test, vi } from "vitest";
import { SimProcessClock } from "../../../src/base/index.ts";
import { littleFiltersMax, turnBytesMax } from "../../../src/broker/filter-line.ts";
import { encodePacket, type Packet } from "../../../src/mqtt/index.ts";
import { MemoryReceiver } from "../../../src/session/memory-receiver.ts";
import { attach } from "../../support/attached-client.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, subscribing } from "../../support/raw-mqtt.ts";

const texts = (count: number): string[] => Array.from({ length: count }, (_, n) => `${n}`);
const filters = ["x".repeat(turnBytesMax)];
const turnful = subscribing(filters);
const leaving: Packet = { type: "unsubscribe", packetId: 1, filters, properties: {} };
const message = publishing("t", "", { qos: 0 });

async function start(count: number) {
  const [settings, sessions] = [{ filterBytesMax: 65_535 }, { memoryQueueMax: 160 }];
  const world = await BrokerWorld.start({ isWhole: true, settings, sessions });
  const clients = texts(count).map((id) => attach(world, id));
  await world.advance();
  vi.spyOn(SimProcessClock.prototype, "soon").mockImplementation(
    (task) => void world.clock.schedule(1, task),
  );
  onTestFinished(() => void vi.restoreAllMocks());
  const { counters } = world.broker;
  return { world, clients, first: clients[0]!, last: clients.at(-1)!, counters };
}

/** A line of a hundred turns, which `last` and `other` are not in. */
async function startCrowd() {
  const all = await start(102);
  for (const { say } of all.clients.slice(2)) say(leaving);
  return { ...all, other: all.first, last: all.clients[1]! };
}

test.each([turnful, leaving])("a turn reads one large $type, in order", async (packet) => {
  const { world, clients, counters } = await start(5);
  const asked = vi.spyOn(MemoryReceiver.prototype, packet.type as "subscribe");
  for (const { say } of clients) say(packet, message);
  for (let turns = 1; turns <= 5; turns++) {
    expect(asked.mock.contexts).toMatchObject(texts(turns).map((clientId) => ({ clientId })));
    expect(counters.publishesQos0).toBe(turns);
    await world.advance(1);
  }
  expect(counters.filterWaits).toBe(4);
});

test("one that comes in several reads waits too, and is read whole", async () => {
  const { world, first, last, counters } = await start(2);
  const bytes = encodePacket(subscribing(["y".repeat(40_000)]), 5);
  first.say(turnful);
  for (const part of [bytes.subarray(0, 20_000), bytes.subarray(20_000)])
    last.handlers.onData(part);
  await world.advance();
  expect(counters).toMatchObject({ filterWaits: 1, subscribes: 2 });
});

test("who asks for little passes the line, again and again; many small requests do not", async () => {
  const { world, last, counters } = await startCrowd();
  for (const count of [littleFiltersMax, littleFiltersMax, littleFiltersMax + 1]) {
    last.say(...texts(count).map((text) => subscribing([text])));
    await world.advance(5);
  }
  expect(counters.subscribes).toBe(3 * littleFiltersMax);
});

test("requests that hang do not hold the line", async () => {
  const { world, clients, counters } = await start(5);
  vi.spyOn(MemoryReceiver.prototype, "subscribe").mockReturnValue(new Promise(() => undefined));
  for (const { say } of clients) say(subscribing(texts(1000)), message);
  await world.advance(10);
  expect(counters.publishesQos0).toBe(5);
});

test("a client whose queue fills up passes: its acks may be behind its request", async () => {
  const { world, other, last, counters } = await startCrowd();
  last.say(subscribing(["own"]), turnful);
  await world.advance(5);
  other.say(...texts(40).map((_, n) => publishing("own", "", { id: n + 1 })));
  last.say({ type: "puback", packetId: 1, reasonCode: 0, properties: {} });
  await world.advance(20);
  expect(counters.subscribes).toBe(2);
});

test.each(["closed", "taken over", "stopped"])("what waits is read when it is %s", async (end) => {
  const { world, last, counters } = await startCrowd();
  last.say(subscribing(texts(300)), message);
  if (end === "closed") last.handlers.onClose(undefined);
  else if (end === "taken over") attach(world, "1");
  else void world.broker.close();
  await world.advance(end === "closed" ? 200 : 8);
  expect(counters.publishesQos0).toBe(1);
});
