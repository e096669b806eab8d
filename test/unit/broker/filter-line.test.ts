// Clients that ask for many filters at once. Each turn takes a millisecond.

import { expect, onTestFinished, test, vi } from "vitest";
import { SimProcessClock } from "../../../src/base/index.ts";
import {
  heldMsMax,
  littleFiltersMax,
  turnBytesMax,
  underWayMax,
} from "../../../src/broker/filter-line.ts";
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
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 160 } });
  const clients = texts(count).map((id) => attach(world, id));
  await world.advance();
  vi.spyOn(SimProcessClock.prototype, "soon").mockImplementation(
    (task) => void world.clock.schedule(1, task),
  );
  onTestFinished(() => void vi.restoreAllMocks());
  const { counters } = world.broker;
  return { world, clients, first: clients[0]!, last: clients.at(-1)!, counters };
}

/** It asks for all that may be under way, and has no answer until the result is called. */
function holdLine({ say }: ReturnType<typeof attach>): () => void {
  let finish = (): void => undefined;
  vi.spyOn(MemoryReceiver.prototype, "subscribe").mockReturnValueOnce(
    new Promise((resolve) => {
      finish = () => resolve([]);
    }),
  );
  say(subscribing(texts(underWayMax)));
  return finish;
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
  const { world, first, last, counters } = await start(2);
  holdLine(first);
  for (const count of [littleFiltersMax, littleFiltersMax, littleFiltersMax + 1]) {
    last.say(...texts(count).map((text) => subscribing([text])));
    await world.advance(5);
  }
  expect(counters).toMatchObject({ filterWaits: 1, subscribes: 3 * littleFiltersMax });
});

test.each([0, 1])("filters under way hold the line until they end; %i come then", async (count) => {
  const { world, clients, first, last, counters } = await start(3);
  await world.advance(2 * heldMsMax);
  const finish = holdLine(first);
  last.say(turnful, message);
  await world.advance(5);
  finish();
  await world.advance(0);
  if (count > 0) clients[1]!.say(turnful, message, message);
  expect(counters.publishesQos0, "and nobody pushes in").toBe(0);
  await world.advance(1);
  expect(counters.publishesQos0).toBe(1);
});

test("those that hang count no more after a while, nor does their end", async () => {
  const { world, first, last, counters } = await start(2);
  for (let round = 0; round < 2; round++) {
    const finish = holdLine(first);
    last.say(turnful);
    await world.advance(heldMsMax - 1);
    expect(counters.subscribes).toBe(round);
    await world.advance(20);
    expect(counters.subscribes).toBe(round + 1);
    finish();
    await world.advance(5);
  }
});

test("a client whose queue fills up passes: its acks may be behind its request", async () => {
  const { world, clients, first, last, counters } = await start(3);
  last.say(subscribing(["own"]));
  await world.advance();
  holdLine(first);
  last.say(turnful);
  await world.advance(50);
  clients[1]!.say(...texts(40).map((_, n) => publishing("own", "", { id: n + 1 })));
  last.say({ type: "puback", packetId: 1, reasonCode: 0, properties: {} });
  await world.advance(20);
  expect(counters.subscribes).toBe(2);
});

test.each(["closed", "taken over", "stopped"])("what waits is read when it is %s", async (end) => {
  const { world, first, last, counters } = await start(2);
  holdLine(first);
  last.say(subscribing(texts(300)), message);
  if (end === "closed") last.handlers.onClose(undefined);
  else if (end === "taken over") attach(world, "1");
  else await world.clock.complete(world.broker.close());
  await world.advance(end === "closed" ? 2 * heldMsMax : 8);
  expect(counters.publishesQos0).toBe(1);
});
